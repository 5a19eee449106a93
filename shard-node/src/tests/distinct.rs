//! UNIQUE constraints that are checked before the commit.

use std::{collections::HashSet, sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, Oid, ShardError, TableDescriptor, TxnId,
    client::{CheckDeferredRequest, RequestContext, ShardClient, WriteOp, WriteRequest},
    descriptor::IndexDescriptor,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{in_txn, insert, int_row, key_of, open, request, rows, table};
use crate::{Shard, StorageKind};

const UNIQUE: Oid = Oid(101);

/// `v` is UNIQUE DEFERRABLE.
fn distinct() -> Arc<TableDescriptor> {
    let mut table = table(100);
    table.indexes = vec![IndexDescriptor { constraint: true, ..super::index(UNIQUE.0, 1, false) }];
    Arc::new(table)
}

async fn write(
    shard: &Shard,
    context: RequestContext,
    table: &Arc<TableDescriptor>,
    op: WriteOp,
) -> Result<(), ShardError> {
    let deferred = if context.txn.is_some() { Arc::new([UNIQUE]) as _ } else { Arc::default() };
    shard.write(WriteRequest { deferred, ..request(context, table, op) }).await.map(drop)
}

/// As a gateway does it.
async fn commit(
    shard: &Shard,
    table: &Arc<TableDescriptor>,
    txn: u64,
) -> Result<LogIndex, ShardError> {
    let tables = Arc::new([table.clone()]);
    let request = CheckDeferredRequest { context: in_txn(txn, 9), tables, constraints: None };
    if let Err(error) = shard.check_deferred(request).await {
        shard.rollback(TxnId(txn)).await.expect("rolled back");
        return Err(error);
    }
    shard.commit(TxnId(txn)).await
}

#[tokio::test]
async fn writer_of_an_uncommitted_duplicate_waits() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let table = distinct();
    let first = write(&shard, RequestContext::default(), &table, insert(vec![int_row(1, 7)]));
    first.await.expect("a row");
    for (txn, deletes) in [(10, false), (20, true)] {
        let op = match deletes {
            true => WriteOp::DeleteByKey {
                key: key_of(&table, 1),
                predicate: None,
                parameters: Arc::new([]),
            },
            false => insert(vec![int_row(2, 8)]),
        };
        write(&shard, in_txn(txn, 1), &table, op).await.expect("written");
        let value = if deletes { 7 } else { 8 };
        let second = tokio::spawn({
            let (shard, table) = (shard.clone(), table.clone());
            async move {
                let row = insert(vec![int_row(value + 100, value)]);
                write(&shard, in_txn(txn + 1, 1), &table, row).await?;
                commit(&shard, &table, txn + 1).await
            }
        });
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(!second.is_finished(), "it waits for the first");
        commit(&shard, &table, txn).await.expect("nobody else has the value");
        let committed = second.await.expect("no panic");
        assert_eq!(committed.is_ok(), deletes, "{committed:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_two_rows_are_alike_after_any_commits() {
    const TASKS: u64 = 6;
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let table = distinct();
    let tasks = (0..TASKS).map(|task| {
        let (shard, table) = (shard.clone(), table.clone());
        tokio::spawn(async move {
            let mut rng = StdRng::seed_from_u64(task);
            let mut n_committed = 0;
            for round in 0..60 {
                let txn = 1 + task + round * TASKS;
                let ids = [0, 1].map(|n| (txn * 2 + n) as i32);
                let values = ids.map(|_| rng.random_range(0..200));
                let mut done = Ok(());
                for (id, value) in ids.into_iter().zip(values) {
                    if done.is_ok() {
                        let row = insert(vec![int_row(id, value)]);
                        done = write(&shard, in_txn(txn, 1), &table, row).await;
                    }
                }
                match done {
                    Ok(()) => {
                        n_committed += u64::from(commit(&shard, &table, txn).await.is_ok());
                    }
                    // Of two that wait for each other.
                    Err(error) => {
                        assert!(matches!(error, ShardError::Deadlock { .. }), "{error:?}");
                        shard.rollback(TxnId(txn)).await.expect("rolled back");
                    }
                }
            }
            n_committed
        })
    });
    let mut n_committed = 0;
    for task in tasks.collect::<Vec<_>>() {
        n_committed += task.await.expect("no panic");
    }
    let stored = rows(&shard, RequestContext::default(), &table).await;
    let values: HashSet<_> = stored.iter().map(|(_, value)| value).collect();
    assert_eq!(values.len(), stored.len(), "{stored:?}");
    assert_eq!(stored.len() as u64, 2 * n_committed);
    assert!(n_committed > 10, "{n_committed} committed");
}
