//! Tests TTL: each reader decides expiry by its own time, and the sweeper deletes rows without
//! blocking other work.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, ShardError, ShardId, SqlType, StorageId, TableDescriptor, TxnId,
    TypeMod,
    client::{
        LockRowsRequest, LockedRow, OnConflict, RequestContext, RowLock, ShardClient, TableLock,
        WaitPolicy, WriteOp,
    },
    descriptor::{Fence, IndexDescriptor, IndexMethod, Placement, SLOTS, SlotMap},
    expiry::ExpiryStatus,
};
use rand::{SeedableRng, rngs::StdRng};

use super::{
    column,
    copies::{Node, catch_up, dump},
    get, in_txn, index, insert, key_of, rows, table, write,
};
use crate::Shard;

/// Table 100: `id`, `v` with a unique index (101), `w` with another (102), and the expiry time
/// (103).
fn expiring() -> TableDescriptor {
    let expires = ScalarExpr::Column { position: 3, ty: TypeMod::plain(SqlType::Timestamptz) };
    let has_end = ScalarExpr::Not(Box::new(ScalarExpr::IsNull(Box::new(expires))));
    let expiry = IndexDescriptor {
        method: IndexMethod::Expiry,
        predicate: Some(has_end),
        ..index(103, 3, false)
    };
    let columns = vec![
        column("id", SqlType::Int4, true),
        column("v", SqlType::Int4, false),
        column("w", SqlType::Int4, false),
        column("expires", SqlType::Timestamptz, false),
    ];
    let indexes = vec![index(101, 1, true), index(102, 2, false), expiry];
    TableDescriptor { columns, indexes, ttl: Some(3), ..table(100) }
}

fn row(id: i32, expires: Option<i64>) -> Vec<Datum> {
    let expires = expires.map_or(Datum::Null, Datum::Timestamptz);
    vec![Datum::Int4(id), Datum::Int4(id), Datum::Int4(id % 3), expires]
}

/// A statement that began at a time.
fn at(statement_micros: i64) -> RequestContext {
    RequestContext { statement_micros, ..RequestContext::default() }
}

fn put(id: i32, expires: Option<i64>) -> WriteOp {
    let assignments = (1..4).map(|position| {
        let ty = expiring().columns[position].ty;
        (position, ScalarExpr::Column { position: position + 4, ty })
    });
    let on_conflict = OnConflict::DoUpdate {
        arbiter: cortex_shard_api::client::Arbiter::PrimaryKey,
        assignments: assignments.collect(),
        predicate: None,
        parameters: Arc::from([]),
    };
    WriteOp::Insert { rows: vec![row(id, expires)], on_conflict }
}

async fn ids(shard: &Shard, t: &Arc<TableDescriptor>, micros: i64) -> Vec<i32> {
    rows(shard, at(micros), t).await.into_iter().map(|(id, _)| id).collect()
}

/// Rows and entries that are stored, by storage id.
async fn stored(shard: &Shard, t: &TableDescriptor) -> Vec<u64> {
    let storages: Vec<StorageId> =
        t.indexes.iter().map(|index| index.storage).chain([t.storage]).collect();
    let (entries, counts) = dump(shard, &storages).await;
    let counted: Vec<u64> = counts.iter().map(|(rows, _)| *rows).collect();
    assert_eq!(entries.len() as u64, counted.iter().sum::<u64>(), "counts are off");
    assert!(entries.is_empty() == counts.iter().all(|(_, bytes)| *bytes == 0), "bytes are off");
    counted
}

async fn status(shard: &Shard, t: &Arc<TableDescriptor>) -> ExpiryStatus {
    shard.expiry(vec![t.clone()]).await.expect("a status")[0]
}

#[tokio::test]
async fn the_statement_s_time_decides_and_space_comes_back() {
    let node = Node::new(ShardId(1));
    let (shard, t) = (&node.shard, Arc::new(expiring()));
    let many = (0..2000).map(|id| row(id, (id % 4 != 0).then_some(i64::from(id))));
    write(shard, at(0), &t, insert(many.collect())).await.expect("rows");
    // Rows without an expiry time have no entry in the expiry index.
    assert_eq!(stored(shard, &t).await, [2000, 2000, 1500, 2000]);
    assert_eq!(ids(shard, &t, 9).await[..6], [0, 4, 8, 10, 11, 12]);
    assert!(
        get(shard, at(9), &t, 10).await.is_some() && get(shard, at(10), &t, 10).await.is_none()
    );
    // The table has not been reported to the shard.
    shard.sweep_once(1000).await;
    assert_eq!(stored(shard, &t).await, [2000, 2000, 1500, 2000]);
    assert_eq!(status(shard, &t).await, ExpiryStatus { rows_expiring: 1500, ..Default::default() });
    let old = shard.open_snapshot(&at(500), &[]).await.expect("a snapshot");
    shard.sweep_once(1000).await;
    assert_eq!(stored(shard, &t).await, [1250, 1250, 750, 1250]);
    let done = status(shard, &t).await;
    assert_eq!((done.rows_swept, done.rows_expiring), (750, 750));
    assert_eq!(done.earliest_micros, Some(1001));
    // A snapshot keeps its rows, and its time.
    let old = RequestContext { snapshot: Some(old), ..at(5000) };
    assert!(get(shard, old.clone(), &t, 501).await.is_some());
    assert!(get(shard, old, &t, 499).await.is_none());
    shard.sweep_once(i64::MAX - 1).await;
    assert_eq!(stored(shard, &t).await, [500, 500, 0, 500]);
    assert_eq!(status(shard, &t).await.earliest_micros, None);
    assert!(shard.core.locks.is_idle());
}

#[tokio::test]
async fn sweeper_skips_a_locked_row() {
    let node = Node::new(ShardId(1));
    let (shard, t) = (&node.shard, Arc::new(expiring()));
    let all = (1..6).map(|id| row(id, Some(10))).collect();
    write(shard, at(0), &t, insert(all)).await.expect("rows");
    status(shard, &t).await;
    // One renews its row, another only looks at one, a third takes a key that belongs to a row.
    write(shard, RequestContext { txn: Some(TxnId(1)), ..at(5) }, &t, put(1, Some(99)))
        .await
        .expect("a renewal");
    let seen = get(shard, at(5), &t, 2).await.expect("a row").version;
    let lock = LockRowsRequest {
        context: RequestContext { txn: Some(TxnId(2)), ..at(5) },
        table: t.clone(),
        rows: vec![(key_of(&t, 2), seen)],
        lock: RowLock::KeyShare,
        wait: WaitPolicy::Wait,
    };
    let locked = shard.lock_rows(lock).await.expect("a lock");
    assert!(matches!(locked[0], LockedRow::Same(_)));
    // Its own time is later: for it, row 3 has expired, and its key in the unique index is free.
    let mut taker = row(30, None);
    taker[1] = Datum::Int4(3);
    write(shard, RequestContext { txn: Some(TxnId(3)), ..at(20) }, &t, insert(vec![taker]))
        .await
        .expect("the key is free");
    tokio::time::timeout(Duration::from_secs(5), shard.sweep_once(50)).await.expect("no wait");
    let done = status(shard, &t).await;
    assert_eq!((done.rows_swept, done.earliest_micros), (2, Some(10)));
    for txn in 1..4 {
        shard.commit(TxnId(txn)).await.expect("a commit");
    }
    shard.sweep_once(50).await;
    assert_eq!(ids(shard, &t, 50).await, [1, 30]);
    assert_eq!(stored(shard, &t).await, [2, 2, 1, 2]);
    assert!(shard.core.locks.is_idle());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_and_the_sweeper_race_and_no_renewal_is_lost() {
    const KEYS: i32 = 8;
    let node = Node::new(ShardId(1));
    let (shard, t) = (node.shard.clone(), Arc::new(expiring()));
    status(&shard, &t).await;
    let sweeping = {
        let shard = shard.clone();
        tokio::spawn(async move {
            for now in 0..300 {
                shard.sweep_once(now).await;
                tokio::task::yield_now().await;
            }
        })
    };
    let putting: Vec<_> = (0..KEYS)
        .map(|id| {
            let (shard, t) = (shard.clone(), t.clone());
            tokio::spawn(async move {
                for now in 0..100 {
                    // There for a moment, and the last time for long.
                    let until = if now == 99 { 1_000_000 } else { now * 3 + 1 };
                    write(&shard, at(now * 3), &t, put(id, Some(until))).await.expect("a put");
                }
            })
        })
        .collect();
    for task in putting {
        task.await.expect("puts");
    }
    sweeping.await.expect("sweeps");
    shard.sweep_once(500).await;
    assert_eq!(ids(&shard, &t, 500).await, (0..KEYS).collect::<Vec<_>>());
    assert_eq!(stored(&shard, &t).await, [KEYS as u64; 4]);
}

#[tokio::test]
async fn ttl_deletes_survive_a_crash() {
    let mut node = Node::new(ShardId(1));
    let t = Arc::new(expiring());
    let all = (0..100).map(|id| row(id, Some(i64::from(id)))).collect();
    write(&node.shard, at(0), &t, insert(all)).await.expect("rows");
    let mut rng = StdRng::seed_from_u64(7);
    for round in 1..5 {
        status(&node.shard, &t).await;
        node.shard.sweep_once(round * 20 - 1).await;
        if round == 2 {
            node.shard.checkpoint().await.expect("a checkpoint");
        }
        node.crash(&mut rng);
        assert_eq!(stored(&node.shard, &t).await, [100 - round as u64 * 20; 4]);
    }
}

#[tokio::test]
async fn a_changed_table_is_swept_when_the_change_is_known() {
    let node = Node::new(ShardId(1));
    let (shard, old) = (&node.shard, Arc::new(expiring()));
    let all = (1..11).map(|id| row(id, Some(i64::from(id)))).collect();
    write(shard, at(0), &old, insert(all)).await.expect("rows");
    status(shard, &old).await;
    let mut new = TableDescriptor::clone(&old);
    new.version = 2;
    new.indexes.insert(0, index(105, 2, false));
    let new = Arc::new(new);
    // What has expired when an index is built goes at once, and has no entry that could be missed.
    let context = RequestContext { statement_micros: 3, ..in_txn(1, 1) };
    shard.lock_table(&context, old.oid, TableLock::Exclusive).await.expect("a lock");
    tokio::time::timeout(Duration::from_secs(5), shard.sweep_once(20)).await.expect("no wait");
    shard.build_index(&context, new.clone(), 0).await.expect("an index");
    let fence = vec![Fence::Shape { table: Oid(100), version: 2 }];
    shard.fence(&context, fence).await.expect("a fence");
    shard.commit(TxnId(1)).await.expect("a commit");
    assert_eq!(stored(shard, &new).await, [7; 5]);
    shard.sweep_once(5).await;
    assert_eq!(stored(shard, &new).await, [7; 5], "the old version does not know the index");
    // Somebody who does not know either changes nothing.
    status(shard, &old).await;
    shard.sweep_once(5).await;
    assert_eq!(stored(shard, &new).await, [7; 5]);
    status(shard, &new).await;
    status(shard, &old).await;
    shard.sweep_once(5).await;
    assert_eq!(stored(shard, &new).await, [5; 5]);
    assert!(shard.core.locks.is_idle());
}

#[tokio::test]
async fn sweeper_deletes_only_rows_of_owned_slots() {
    let node = Node::new(ShardId(1));
    let placed = |epoch, elsewhere: bool| {
        let owner = |slot| ShardId(if elsewhere && slot % 2 == 0 { 2 } else { 1 });
        let map = SlotMap { group: Oid(7), epoch, owner: (0..SLOTS).map(owner).collect() };
        let placement = Placement::Hash { key: vec![0], map: Arc::new(map) };
        Arc::new(TableDescriptor { placement, ..expiring() })
    };
    let (shard, t) = (&node.shard, placed(1, false));
    let all = (0..3000).map(|id| row(id, Some(i64::from(id % 10)))).collect();
    write(shard, at(-1), &t, insert(all)).await.expect("rows");
    status(shard, &t).await;
    shard.sweep_once(4).await;
    assert_eq!(stored(shard, &t).await, [1500; 4]);
    assert_eq!(status(shard, &t).await.earliest_micros, Some(5));
    // Half of the slots go. What they had is the move's to delete.
    let moved = placed(2, true);
    let left = rows(shard, at(4), &moved).await.len();
    assert!((600..900).contains(&left), "{left} rows stay");
    status(shard, &moved).await;
    shard.sweep_once(20).await;
    assert_eq!(stored(shard, &t).await, [1500 - left as u64; 4]);
    assert!(ids(shard, &moved, 4).await.is_empty());
}

#[tokio::test]
async fn a_copy_is_swept_by_way_of_its_primary_copy() {
    let (source, copy) = (Node::new(ShardId(1)), Node::new(ShardId(2)));
    let placement = Placement::Reference(vec![ShardId(1), ShardId(2)]);
    let t = Arc::new(TableDescriptor { placement, ..expiring() });
    let all = (0..10).map(|id| row(id, Some(i64::from(id)))).collect();
    write(&source.shard, at(-1), &t, insert(all)).await.expect("rows");
    catch_up(&copy, &source).await.expect("catches up");
    assert_eq!(ids(&copy.shard, &t, 6).await, [7, 8, 9]);
    for node in [&copy, &source] {
        status(&node.shard, &t).await;
        node.shard.sweep_once(6).await;
    }
    assert_eq!(stored(&copy.shard, &t).await, [10; 4]);
    catch_up(&copy, &source).await.expect("catches up");
    assert_eq!(stored(&copy.shard, &t).await, [3; 4]);
    let error = write(&source.shard, at(6), &t, insert(vec![row(9, None)])).await;
    assert!(matches!(error, Err(ShardError::UniqueViolation { .. })), "{error:?}");
}
