//! Tests that expression indexes and partial indexes stay consistent with their rows.

use std::sync::Arc;

use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, SqlType, TableDescriptor, TypeMod,
    client::{Access, RequestContext, ScanRowsRequest, ShardClient, TableLock, WriteOp},
    descriptor::{IndexColumn, IndexDescriptor, IndexExpression},
    key,
};

use super::{decode, in_txn, index, insert, int_row, key_of, open, rows, scan_spec, table, write};
use crate::{StorageKind, shard::Shard};

fn call(function: &str, args: [ScalarExpr; 2], ty: SqlType) -> ScalarExpr {
    let function = format!("{function}(int4,int4)");
    ScalarExpr::Call { function, args: args.into(), ty: TypeMod::plain(ty) }
}

fn v() -> ScalarExpr {
    ScalarExpr::Column { position: 1, ty: TypeMod::plain(SqlType::Int4) }
}

fn number(value: i32) -> ScalarExpr {
    ScalarExpr::literal(Datum::Int4(value), SqlType::Int4)
}

/// Over one expression.
fn over(storage: u32, unique: bool, expr: ScalarExpr, sql: &str) -> IndexDescriptor {
    IndexDescriptor {
        columns: vec![IndexColumn { column: None, descending: true, nulls_first: false }],
        expressions: vec![IndexExpression { expr, name: "expr".into(), sql: sql.into() }],
        ..index(storage, 1, unique)
    }
}

/// `UNIQUE ((v % 10)) WHERE v > 0` and `((100 / v))`.
fn indexed() -> Arc<TableDescriptor> {
    let mut t = table(100);
    let last_digit = call("int4mod", [v(), number(10)], SqlType::Int4);
    let positive = call("int4gt", [v(), number(0)], SqlType::Bool);
    let share = call("int4div", [number(100), v()], SqlType::Int4);
    t.indexes = vec![
        IndexDescriptor { predicate: Some(positive), ..over(101, true, last_digit, "(v % 10)") },
        over(102, false, share, "(100 / v)"),
    ];
    Arc::new(t)
}

async fn n_entries(shard: &Shard, t: &TableDescriptor) -> [u64; 2] {
    let mut counts = [0; 2];
    for (count, index) in counts.iter_mut().zip(&t.indexes) {
        *count = shard.storage_stats(index.storage).await.expect("stats").rows;
    }
    counts
}

/// Ids of the rows that an index has under a value of its expression.
async fn found(shard: &Shard, t: &Arc<TableDescriptor>, index: usize, value: i32) -> Vec<i32> {
    let mut start = key::storage_prefix(t.indexes[index].storage).to_vec();
    let order = t.indexes[index].columns[0].order();
    key::encode_datum(&mut start, &Datum::Int4(value), SqlType::Int4, order);
    let end = key::prefix_end(&start).expect("an end");
    let access = Access::IndexRanges { index, ranges: vec![(start.into(), end)] };
    let spec = scan_spec(t, access);
    let request = ScanRowsRequest { context: RequestContext::default(), spec, reverse: false };
    let stored = shard.scan_rows(request).await.expect("a scan");
    stored.iter().map(|stored| decode(t, stored).0).collect()
}

fn update(t: &TableDescriptor, id: i32, to: ScalarExpr) -> WriteOp {
    WriteOp::UpdateByKey {
        key: key_of(t, id),
        predicate: None,
        assignments: vec![(1, to)],
        parameters: Arc::from([]),
    }
}

#[tokio::test]
async fn entries_follow_what_is_computed_of_a_row() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = indexed();
    let auto = RequestContext::default;
    let several = insert(vec![int_row(1, 11), int_row(2, 12), int_row(3, -12), int_row(4, -12)]);
    assert_eq!(write(&shard, auto(), &t, several).await.expect("rows"), 4);
    // The negative ones are not in the partial index, and so not in each other's way.
    assert_eq!(n_entries(&shard, &t).await, [2, 4]);
    assert_eq!(found(&shard, &t, 0, 2).await, [2]);
    assert_eq!(found(&shard, &t, 1, -8).await, [3, 4]);
    // A row comes into the partial index with an update, and leaves it.
    write(&shard, auto(), &t, update(&t, 3, number(13))).await.expect("an update");
    write(&shard, auto(), &t, update(&t, 1, number(-11))).await.expect("an update");
    assert_eq!((found(&shard, &t, 0, 3).await, found(&shard, &t, 0, 1).await), (vec![3], vec![]));
    assert_eq!(n_entries(&shard, &t).await, [2, 4]);
    let key = key_of(&t, 2);
    let delete = WriteOp::DeleteByKey { key, predicate: None, parameters: Arc::from([]) };
    assert_eq!(write(&shard, auto(), &t, delete).await.expect("a deletion"), 1);
    assert_eq!(n_entries(&shard, &t).await, [1, 3]);
}

#[tokio::test]
async fn write_rejected_by_an_index_leaves_no_trace() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = indexed();
    let auto = RequestContext::default;
    write(&shard, auto(), &t, insert(vec![int_row(1, 11)])).await.expect("a row");
    let taken = write(&shard, auto(), &t, insert(vec![int_row(2, 5), int_row(3, 21)])).await;
    match taken.expect_err("a duplicate") {
        ShardError::UniqueViolation { constraint, detail, .. } => {
            assert_eq!(constraint, "index_101");
            assert_eq!(detail, "Key ((v % 10))=(1) already exists.");
        }
        other => panic!("{other}"),
    }
    // Division by zero.
    for op in [insert(vec![int_row(4, 7), int_row(5, 0)]), update(&t, 1, number(0))] {
        let refused = write(&shard, auto(), &t, op).await.expect_err("no share");
        assert!(matches!(refused, ShardError::Value(_)), "{refused}");
    }
    assert_eq!(rows(&shard, auto(), &t).await, [(1, Some(11))]);
    assert_eq!(n_entries(&shard, &t).await, [1, 1]);
}

#[tokio::test]
async fn an_index_is_built_from_the_rows_that_it_is_for() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let mut before = TableDescriptor::clone(&indexed());
    let indexes = std::mem::take(&mut before.indexes);
    let before = Arc::new(before);
    let auto = RequestContext::default;
    let all = (1..=5).map(|id| int_row(id, id * 3 - 6)).collect();
    write(&shard, auto(), &before, insert(all)).await.expect("rows");
    let mut after = TableDescriptor::clone(&before);
    after.indexes = indexes;
    after.version += 1;
    let after = Arc::new(after);
    let id = in_txn(1, 0).txn.expect("a transaction");
    shard.lock_table(&in_txn(1, 0), after.oid, TableLock::Exclusive).await.expect("the table");
    shard.build_index(&in_txn(1, 0), after.clone(), 0).await.expect("the partial one");
    // One of the values is 0.
    let failed = shard.build_index(&in_txn(1, 1), after.clone(), 1).await;
    assert!(matches!(failed, Err(ShardError::Value(_))));
    shard.commit(id).await.expect("a commit");
    assert_eq!(n_entries(&shard, &after).await, [3, 0]);
    assert_eq!(found(&shard, &after, 0, 9).await, [5]);
}
