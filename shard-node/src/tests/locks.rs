//! Tests locks: which transactions wait, in which order, and which fail.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_shard_api::{ShardError, ShardId, TxnId, client::WaitPolicy};
use futures::FutureExt;

use crate::{
    storage::Keyspace,
    txn::{
        locks::{LockKey, LockManager, LockMode, LockRequest},
        write_set::WriteSet,
    },
};

fn manager() -> LockManager {
    LockManager::new(ShardId(1), std::env::temp_dir())
}

fn key(name: &'static str) -> LockKey {
    LockKey::Row(Bytes::from_static(name.as_bytes()))
}

fn wait(txn: u64, mode: LockMode) -> LockRequest {
    LockRequest::new(TxnId(txn), mode, WaitPolicy::Wait, &Default::default())
}

/// Starts a request and lets it come to rest.
async fn start(
    locks: &Arc<LockManager>,
    on: &'static str,
    request: LockRequest,
) -> tokio::task::JoinHandle<Result<bool, ShardError>> {
    let locks = locks.clone();
    let task = tokio::spawn(async move {
        locks.acquire(key(on), request).await.map(|granted| granted.is_some_and(|g| g.has_waited))
    });
    tokio::time::sleep(Duration::from_millis(5)).await;
    task
}

#[test]
fn modes_conflict_as_in_postgres() {
    use LockMode::{KeyShare, NoKeyUpdate, Share, Update};
    let modes = [KeyShare, Share, NoKeyUpdate, Update];
    let conflicts = [[0, 0, 0, 1], [0, 0, 1, 1], [0, 1, 1, 1], [1, 1, 1, 1]];
    for (a, row) in modes.iter().zip(conflicts) {
        for (b, expected) in modes.iter().zip(row) {
            assert_eq!(a.conflicts_with(*b), expected == 1, "{a:?} {b:?}");
        }
    }
}

/// Keys that were read are parts of blocks of many rows: a transaction that changes a row here and
/// there would keep all of them.
#[test]
fn a_transaction_keeps_keys_and_not_what_they_were_read_from() {
    struct Block {
        _is_kept: Arc<()>,
    }
    impl AsRef<[u8]> for Block {
        fn as_ref(&self) -> &[u8] {
            b"some rows of a block"
        }
    }
    let is_kept = Arc::new(());
    let block = Bytes::from_owner(Block { _is_kept: is_kept.clone() });
    let directory = tempfile::tempdir().expect("a directory");
    let mut writes = WriteSet::new(directory.path().to_owned(), 1 << 20);
    let locks = manager();
    let taken = locks.acquire_free(TxnId(1), 0, LockMode::Update, &[block.slice(5..9)]);
    assert!(taken.expect("locks").is_empty());
    writes.put(Keyspace::Rows, &block.slice(5..9), None, 1, None);
    drop(block);
    assert_eq!(Arc::strong_count(&is_kept), 1);
    let again = locks.acquire_free(TxnId(2), 0, LockMode::Update, &[Bytes::from_static(b"rows")]);
    assert_eq!(again.expect("an answer"), [0]);
}

#[tokio::test]
async fn waiters_are_served_in_order_and_readers_do_not_starve_a_writer() {
    let locks = Arc::new(manager());
    let share = start(&locks, "a", wait(1, LockMode::Share)).await;
    let writer = start(&locks, "a", wait(2, LockMode::Update)).await;
    let late_reader = start(&locks, "a", wait(3, LockMode::Share)).await;
    assert!(!share.await.expect("task").expect("granted"));
    assert!(!writer.is_finished() && !late_reader.is_finished());
    locks.release_all(TxnId(1), true);
    assert!(writer.await.expect("task").expect("granted"));
    assert!(!late_reader.is_finished());
    locks.release_all(TxnId(2), true);
    assert!(late_reader.await.expect("task").expect("granted"));
    locks.release_all(TxnId(3), true);
    assert!(locks.is_idle());
}

#[tokio::test]
async fn the_request_that_closes_a_cycle_is_the_victim() {
    let locks = Arc::new(manager());
    for (txn, on) in [(1, "a"), (2, "b"), (3, "c")] {
        start(&locks, on, wait(txn, LockMode::Update)).await.await.expect("task").expect("free");
    }
    let first = start(&locks, "b", wait(1, LockMode::Update)).await;
    let second = start(&locks, "c", wait(2, LockMode::Update)).await;
    let third = start(&locks, "a", wait(3, LockMode::Update)).await;
    let error = third.await.expect("task").expect_err("a deadlock");
    assert!(matches!(error, ShardError::Deadlock { .. }), "{error}");
    locks.release_all(TxnId(3), false);
    assert!(second.await.expect("task").expect("granted"));
    locks.release_all(TxnId(2), true);
    assert!(first.await.expect("task").expect("granted"));
    locks.release_all(TxnId(1), true);
    assert!(locks.is_idle());
}

#[tokio::test(start_paused = true)]
async fn deadlock_across_shards_has_the_same_victim_in_any_order() {
    let timeout = Some(Duration::from_secs(1));
    let request = |txn| LockRequest { timeout, across_shards: true, ..wait(txn, LockMode::Update) };
    for (order, n_shards) in [([0, 1], 1), ([1, 0], 1), ([0, 1], 2), ([1, 0], 2)] {
        let shards = [Arc::new(manager()), Arc::new(manager())];
        let lock = |txn: usize, row: usize| {
            start(&shards[row % n_shards], ["a", "b"][row], request(txn as u64))
        };
        for txn in order {
            lock(txn, txn).await.await.expect("task").expect("free");
        }
        let mut waits = [lock(order[0], order[1]).await, lock(order[1], order[0]).await];
        waits.rotate_left(order[0]);
        let [spared, victim] = waits;
        for wait in shards[0].waits(true) {
            // The first call names an earlier wait.
            shards[0].end_deadlock(&[wait.txn], wait.since_micros - 1);
            assert_eq!(shards[0].n_waiting(), 1);
            shards[0].end_deadlock(&[TxnId(1), TxnId(0)], wait.since_micros);
        }
        assert!(matches!(victim.await.expect("task"), Err(ShardError::Deadlock { .. })));
        // The gateway needs time to roll the victim back.
        tokio::time::sleep(Duration::from_millis(500)).await;
        shards.iter().for_each(|it| it.release_all(TxnId(1), false));
        assert!(spared.await.expect("task").expect("granted"));
    }
}

#[tokio::test]
async fn two_holders_that_both_upgrade_are_a_deadlock() {
    let locks = Arc::new(manager());
    for txn in [1, 2] {
        start(&locks, "a", wait(txn, LockMode::KeyShare)).await.await.expect("task").expect("ok");
    }
    let first = start(&locks, "a", wait(1, LockMode::Update)).await;
    let second = start(&locks, "a", wait(2, LockMode::Update)).await;
    assert!(matches!(second.await.expect("task"), Err(ShardError::Deadlock { .. })));
    locks.release_all(TxnId(2), false);
    assert!(first.await.expect("task").expect("granted"));
    locks.release_all(TxnId(1), true);
    assert!(locks.is_idle());
}

#[tokio::test]
async fn a_dropped_or_timed_out_request_leaves_the_queue() {
    let locks = Arc::new(manager());
    start(&locks, "a", wait(1, LockMode::Share)).await.await.expect("task").expect("free");
    let dropped = start(&locks, "a", wait(2, LockMode::Update)).await;
    let behind = start(&locks, "a", wait(3, LockMode::Share)).await;
    assert_eq!(locks.n_waiting(), 2);
    dropped.abort();
    assert!(behind.await.expect("task").expect("granted"));
    let timeout = Some(Duration::from_millis(10));
    let request = LockRequest { timeout, ..wait(4, LockMode::Update) };
    let error = start(&locks, "a", request).await.await.expect("task").expect_err("a timeout");
    assert!(matches!(error, ShardError::LockNotAvailable { .. }), "{error}");
    let request = LockRequest { wait: WaitPolicy::SkipLocked, ..wait(4, LockMode::Update) };
    assert!(locks.acquire(key("a"), request).await.expect("skipped").is_none());
    locks.release_all(TxnId(1), true);
    locks.release_all(TxnId(3), true);
    assert!(locks.is_idle());
}

fn row(n: u64) -> Bytes {
    [&[0; 4][..], &n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()].concat().into()
}

/// Locks rows in requests of 100, and returns how many were not free.
fn lock_rows(
    locks: &LockManager,
    (txn, mark): (u64, u32),
    mode: LockMode,
    rows: std::ops::Range<u64>,
) -> usize {
    let keys: Vec<Bytes> = rows.map(row).collect();
    let lock = |keys| locks.acquire_free(TxnId(txn), mark, mode, keys).expect("an answer").len();
    keys.chunks(100).map(lock).sum()
}

#[test]
fn large_transactions_lock_exactly_their_rows() {
    let locks = manager();
    assert_eq!(lock_rows(&locks, (1, 1), LockMode::NoKeyUpdate, 0..3_000), 0);
    assert_eq!(lock_rows(&locks, (1, 3), LockMode::Update, 2_000..4_000), 0);
    assert_eq!(lock_rows(&locks, (2, 1), LockMode::KeyShare, 0..5_000), 2_000);
    assert_eq!(lock_rows(&locks, (3, 1), LockMode::Update, 0..6_000), 5_000);
    locks.release_all(TxnId(2), false);
    locks.release_after(TxnId(1), 2, |_, _| {});
    assert_eq!(lock_rows(&locks, (4, 1), LockMode::KeyShare, 0..5_000), 0);
    assert_eq!(lock_rows(&locks, (4, 1), LockMode::Share, 0..5_000), 3_000);
    (1..=4).for_each(|txn| locks.release_all(TxnId(txn), true));
    assert!(locks.is_idle());
}

#[test]
fn waits_for_a_large_transaction_end_and_reveal_deadlocks() {
    let (locks, mode) = (manager(), LockMode::Update);
    lock_rows(&locks, (1, 1), mode, 0..1_000);
    lock_rows(&locks, (1, 3), mode, 1_000..2_000);
    lock_rows(&locks, (2, 1), mode, 2_000..3_000);
    let ask = |txn, n| Box::pin(locks.acquire(LockKey::Row(row(n)), wait(txn, mode)));
    let (mut early, mut late) = (ask(2, 500), ask(3, 1_500));
    assert!((&mut early).now_or_never().is_none() && (&mut late).now_or_never().is_none());
    assert!(matches!(ask(1, 2_500).now_or_never(), Some(Err(ShardError::Deadlock { .. }))));
    locks.release_after(TxnId(1), 2, |_, _| {});
    assert!(matches!(late.now_or_never(), Some(Ok(Some(_)))));
    assert!(matches!(ask(1, 500).now_or_never(), Some(Ok(Some(_)))), "the holder does not queue");
    assert!((&mut early).now_or_never().is_none());
    locks.release_all(TxnId(1), true);
    assert!(matches!(early.now_or_never(), Some(Ok(Some(_)))));
    (2..=3).for_each(|txn| locks.release_all(TxnId(txn), true));
    assert!(locks.is_idle());
}
