//! Tests the lease check, and that a leader's in-memory state is discarded when it steps down.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, MoveId, ShardError, ShardId, StorageId, TxnId,
    client::{RequestContext, SequenceSpec, ShardClient},
    copies::{ChangesRequest, CopyCursor},
    ids::{NodeId, Term},
    replica::BACKUP,
};
use tokio::time::timeout;

use super::{in_txn, insert, int_row, open, rows, table, write};
use crate::{Shard, StorageKind, shard::OpenWork};

const PATIENCE: Duration = Duration::from_secs(20);

const SEQUENCE: SequenceSpec = SequenceSpec {
    storage: StorageId(77),
    start: 1,
    increment: 1,
    min: 1,
    max: i64::MAX,
    cycle: false,
};

fn own() -> RequestContext {
    RequestContext::default()
}

async fn lead_again(shard: &Shard) {
    shard.step_down();
    shard.lead(Term(shard.term().0 + 1)).await.expect("leads");
}

fn is_lost<T>(result: Result<T, ShardError>) -> bool {
    matches!(result, Err(ShardError::TransactionLost { .. }))
}

fn is_refused<T>(result: Result<T, ShardError>) -> bool {
    matches!(result, Err(ShardError::NotLeader { .. }))
}

#[tokio::test]
async fn gate_refuses_requests_without_a_lease() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (start, now) = (LogIndex(0), Duration::ZERO);
    // The other voters never answer.
    shard.set_voters(Some(&[NodeId(2), NodeId(3)]));
    assert!(is_refused(shard.copy_position(ShardId(1), start, now).await));
    assert!(is_refused(shard.sequence_get(&SEQUENCE).await));
    for _role in ["leader", "follower"] {
        let changes = ChangesRequest::Log { cursor: CopyCursor::behind(start), wait: now };
        assert!(is_refused(shard.read_changes(changes).await));
        assert!(is_refused(shard.meta_scan(&[]).await));
        assert!(is_refused(shard.meta_watch(start, now).await));
        assert!(is_refused(shard.meta_write((vec![1], None), Vec::new()).await));
        assert!(is_refused(shard.sequence_next(&SEQUENCE, 1).await));
        assert!(is_refused(shard.move_position(MoveId(1)).await));
        assert!(is_refused(shard.is_range_clean(MoveId(1)).await));
        assert!(is_refused(shard.begin_copy(BACKUP).await));
        shard.status().await.expect("any replica answers");
        shard.step_down();
    }
    // Read-only gateways send these to followers.
    shard.copy_position(ShardId(1), start, now).await.expect("a position");
    shard.sequence_get(&SEQUENCE).await.expect("a sequence");
}

#[tokio::test]
async fn transaction_ends_with_its_tenure() {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, t) = (open(directory.path(), StorageKind::Memory), Arc::new(table(1)));
    write(&shard, in_txn(1, 1), &t, insert(vec![int_row(1, 1)])).await.expect("a write");
    lead_again(&shard).await;

    let same_key = write(&shard, own(), &t, insert(vec![int_row(1, 2)]));
    timeout(PATIENCE, same_key).await.expect("the lock is released").expect("a write");
    shard.rollback_to(TxnId(1), 2).await.expect("a rollback to a savepoint");
    assert!(is_lost(write(&shard, in_txn(1, 3), &t, insert(vec![int_row(2, 1)])).await));
    assert!(is_lost(shard.open_snapshot(&in_txn(1, 4), &[]).await));
    assert!(is_lost(shard.validate(TxnId(1)).await));
    assert!(is_lost(shard.commit(TxnId(1)).await));
    assert_eq!(rows(&shard, own(), &t).await, [(1, Some(2))]);
    assert_eq!(shard.open_work(), OpenWork::default());
}

#[tokio::test]
async fn lock_waiters_wake_when_the_leader_steps_down() {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, t) = (open(directory.path(), StorageKind::Memory), Arc::new(table(1)));
    let add = |context| write(&shard, context, &t, insert(vec![int_row(1, 1)]));
    add(in_txn(1, 1)).await.expect("a write");
    let step_down = async {
        while shard.core.locks.n_waiting() < 2 {
            tokio::task::yield_now().await;
        }
        shard.step_down();
    };
    let all = async { tokio::join!(add(in_txn(2, 1)), add(own()), step_down) };
    let (in_transaction, autocommit, ()) = timeout(PATIENCE, all).await.expect("they wake");
    assert!(is_refused(in_transaction) && is_refused(autocommit));
    assert!(shard.core.locks.is_idle());

    // A refused commit ends the transaction, because its connection has forgotten it.
    assert!(is_refused(shard.commit(TxnId(1)).await));
    assert_eq!(shard.open_work().transactions, 1);
}

#[tokio::test]
async fn cached_sequence_values_end_with_their_tenure() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    assert_eq!(shard.sequence_next(&SEQUENCE, 1).await.expect("a value").first, 1);
    lead_again(&shard).await;
    // Values up to 33 were logged ahead.
    assert_eq!(shard.sequence_next(&SEQUENCE, 1).await.expect("a value").first, 34);
}

#[tokio::test]
async fn row_ids_are_not_used_without_a_committed_reservation() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    shard.pause_writes(PATIENCE).await.expect("a pause");
    assert!(is_refused(shard.row_ids.take(&shard, 1).await));
    shard.pause_writes(Duration::ZERO).await.expect("the end of the pause");
    let first = shard.row_ids.take(&shard, 1).await.expect("an ID");
    lead_again(&shard).await;
    assert!(shard.row_ids.take(&shard, 1).await.expect("an ID") > first);
}
