//! Tests cancelling an autocommit write: it is rolled back, or its outcome is awaited.

use std::{
    sync::{Arc, mpsc},
    thread::JoinHandle,
    time::Duration,
};

use cortex_shard_api::{
    ShardError, StorageId, TxnId,
    client::{RequestContext, SequenceSpec, SequenceState, ShardClient, WriteOutcome},
};
use tokio_util::sync::CancellationToken;

use super::{in_txn, insert, int_row, open, request, rows, table, write};
use crate::{Shard, StorageKind, shard::OpenWork};

/// Keeps the sequencer from ending what it has begun, until this is dropped.
struct Stall {
    end: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Stall {
    fn new(shard: &Arc<Shard>) -> Stall {
        let (end, ended) = mpsc::channel();
        let (ready, is_ready) = mpsc::channel();
        let shard = shard.clone();
        let thread = std::thread::spawn(move || {
            let _counters = shard.core.counters.lock();
            ready.send(()).expect("somebody waits");
            let _ = ended.recv();
        });
        is_ready.recv().expect("the thread runs");
        Stall { end: Some(end), thread: Some(thread) }
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.end.take();
        self.thread.take().expect("once").join().expect("no panic");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_taken_back_or_its_outcome_is_awaited() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let table = Arc::new(table(20_000));
    let begin = |id| {
        let cancel = CancellationToken::new();
        let context = RequestContext { cancel: Some(cancel.clone()), ..Default::default() };
        let request = request(context, &table, insert(vec![int_row(id, id)]));
        let shard = shard.clone();
        (cancel, tokio::spawn(async move { shard.write(request).await }))
    };
    let stall = Stall::new(&shard);
    let before = shard.core.log.last_index();
    let (cancel_first, first) = begin(1);
    while shard.core.log.last_index() == before {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // It is queued after the first one, which is in the log.
    let (cancel_second, second) = begin(2);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!second.is_finished());
    cancel_second.cancel();
    let second = second.await.expect("no panic");
    assert!(matches!(second, Err(ShardError::Canceled)), "{second:?}");
    cancel_first.cancel();
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!first.is_finished(), "its outcome is not known yet");
    drop(stall);
    let first = first.await.expect("no panic");
    assert!(matches!(first, Ok(WriteOutcome::Done { .. })), "{first:?}");
    assert_eq!(rows(&shard, RequestContext::default(), &table).await, [(1, Some(1))]);
    assert_eq!(shard.open_work(), OpenWork::default());
}

#[tokio::test]
async fn a_write_that_waits_for_a_lock_is_cancelled_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let table = Arc::new(table(20_000));
    write(&shard, in_txn(5, 1), &table, insert(vec![int_row(1, 1)])).await.expect("written");
    let cancel = CancellationToken::new();
    let context = RequestContext { cancel: Some(cancel.clone()), ..Default::default() };
    let waiting = write(&shard, context, &table, insert(vec![int_row(1, 2)]));
    let (waiting, ()) = tokio::join!(waiting, async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        cancel.cancel();
    });
    assert!(matches!(waiting, Err(ShardError::Canceled)), "{waiting:?}");
    shard.rollback(TxnId(5)).await.expect("rolled back");
    assert_eq!(shard.open_work(), OpenWork::default());
}

/// The log had the new value and the counter the old one: after a crash numbers were given again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_setval_that_is_cancelled_leaves_log_and_counter_together() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (storage, start, increment) = (StorageId(20_000), 1, 1);
    let spec = SequenceSpec { storage, start, increment, min: 1, max: i64::MAX, cycle: false };
    assert_eq!(shard.sequence_next(&spec, 1).await.expect("a value").first, 1);
    let stall = Stall::new(&shard);
    let set = SequenceState { last_value: 500, is_called: true, ..SequenceState::default() };
    let setting = shard.sequence_set(&spec, set);
    tokio::time::timeout(Duration::from_millis(50), setting).await.expect_err("it is held");
    drop(stall);
    assert_eq!(shard.sequence_next(&spec, 1).await.expect("a value").first, 501);
}
