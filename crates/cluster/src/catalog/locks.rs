//! Table locks of this gateway's transactions.
//!
//! A statement takes a shared lock on each table *before* it trusts its plan, and keeps the lock
//! until its transaction ends. A schema change holds an exclusive lock until the new catalog is
//! published. So no statement uses a descriptor that a commit in progress is about to replace.
//!
//! Shards have table locks too, but release them at the shard's commit, which precedes the
//! catalog's. This module detects deadlocks among its own locks (40P01).

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Oid, TableMode, TxnId, client::TableLock};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::changes::TableChanges;

/// Longest wait without `lock_timeout`, because deadlocks that involve a shard's row lock are not
/// detected. It does not apply to a table whose rows are being copied: the copy waits for no lock.
const WAIT_MAX: Duration = Duration::from_secs(60);

const READER: TableLock = TableLock::Mode(TableMode::AccessShare);
const EXCLUDES_READERS: TableLock = TableLock::Mode(TableMode::AccessExclusive);

/// The holders and waiters of each table.
#[derive(Debug, Default)]
pub struct TableLocks {
    state: Mutex<State>,
    released: Notify,
    changes: Arc<TableChanges>,
}

#[derive(Debug, Default)]
struct State {
    tables: HashMap<Oid, BTreeMap<TxnId, TableLock>>,
    /// The grants of each transaction, oldest first, each with the lock that it replaced.
    held: HashMap<TxnId, Vec<(Oid, Option<TableLock>)>>,
    waiting: HashMap<TxnId, (Oid, TableLock)>,
}

/// Returns the lock of a transaction that took both. The modes of LOCK TABLE act like `Shared`
/// here, because shards enforce their other conflicts for all gateways. The modes are kept for
/// display.
fn stronger(held: TableLock, lock: TableLock) -> TableLock {
    match (held, lock) {
        (TableLock::Exclusive, _) | (_, TableLock::Exclusive) => TableLock::Exclusive,
        (TableLock::Mode(held), TableLock::Mode(mode)) => TableLock::Mode(held.with(mode)),
        (TableLock::Mode(mode), TableLock::Shared) | (TableLock::Shared, TableLock::Mode(mode)) => {
            TableLock::Mode(mode.with(TableMode::RowExclusive))
        }
        (TableLock::Shared, TableLock::Shared) => held,
    }
}

impl State {
    /// Returns the transactions that block this request: holders of a conflicting lock and, for a
    /// new holder, waiters for an exclusive lock, which would otherwise starve.
    fn blockers(&self, txn: TxnId, table: Oid, lock: TableLock) -> Vec<TxnId> {
        let holders = self.tables.get(&table);
        // Readers hold no lock in the shards, so LOCK TABLE must wait for them here.
        let own = holders.and_then(|holders| holders.get(&txn));
        let awaits_readers = lock == EXCLUDES_READERS && own != Some(&EXCLUDES_READERS);
        let conflicts = |held: TableLock| {
            [lock, held].contains(&TableLock::Exclusive) || awaits_readers && held == READER
        };
        let mut blockers: Vec<TxnId> = holders
            .into_iter()
            .flatten()
            .filter(|(holder, held)| **holder != txn && conflicts(**held))
            .map(|(holder, _)| *holder)
            .collect();
        if lock != TableLock::Exclusive && own.is_none() && !self.waiting.is_empty() {
            blockers.extend(self.waiting.iter().filter_map(|(waiter, wanted)| {
                let is_ahead = *wanted == (table, TableLock::Exclusive)
                    || lock == READER && *wanted == (table, EXCLUDES_READERS);
                (*waiter != txn && is_ahead).then_some(*waiter)
            }));
        }
        blockers
    }

    fn grant(&mut self, txn: TxnId, table: Oid, lock: TableLock) {
        let holders = self.tables.entry(table).or_default();
        let before = holders.get(&txn).copied();
        let after = before.map_or(lock, |held| stronger(held, lock));
        if before != Some(after) {
            holders.insert(txn, after);
            self.held.entry(txn).or_default().push((table, before));
        }
    }

    /// Returns all transactions that `txn` waits for, also indirectly. In a deadlock this includes
    /// `txn`.
    fn awaited(&self, txn: TxnId) -> HashSet<TxnId> {
        let mut seen = HashSet::new();
        let mut queue = vec![txn];
        while let Some(waiter) = queue.pop() {
            let Some((table, lock)) = self.waiting.get(&waiter) else { continue };
            for blocker in self.blockers(waiter, *table, *lock) {
                if seen.insert(blocker) {
                    queue.push(blocker);
                }
            }
        }
        seen
    }
}

/// Takes a waiter out of the queue when its request ends, however it ends.
struct Waiting<'a> {
    locks: &'a TableLocks,
    txn: TxnId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.locks.state.lock().waiting.remove(&self.txn).is_some() {
            self.locks.released.notify_waiters();
        }
    }
}

impl TableLocks {
    /// Acquires a lock if it is free. This is the path of almost every statement.
    pub fn try_lock(&self, txn: TxnId, table: Oid, lock: TableLock) -> bool {
        let mut state = self.state.lock();
        if !state.blockers(txn, table, lock).is_empty() {
            return false;
        }
        state.grant(txn, table, lock);
        true
    }

    /// Returns true if the transaction holds any lock on the table.
    pub fn is_held(&self, txn: TxnId, table: Oid) -> bool {
        self.state.lock().tables.get(&table).is_some_and(|holders| holders.contains_key(&txn))
    }

    /// Returns each waiting transaction with the transactions that block it.
    pub fn waits(&self) -> Vec<(TxnId, Vec<TxnId>)> {
        let state = self.state.lock();
        let waiting = state.waiting.iter();
        waiting.map(|(txn, (table, lock))| (*txn, state.blockers(*txn, *table, *lock))).collect()
    }

    /// Acquires a lock, waiting if needed. Fails with 55P03 after `timeout`, and with 40P01 in a
    /// deadlock.
    pub async fn lock(
        &self,
        txn: TxnId,
        table: Oid,
        lock: TableLock,
        timeout: Option<Duration>,
    ) -> Result<(), PgError> {
        if self.try_lock(txn, table, lock) {
            return Ok(());
        }
        let waiting = Waiting { locks: self, txn };
        let wait = async {
            loop {
                // Registered before the check, so that no release is missed.
                let released = self.released.notified();
                {
                    let mut state = self.state.lock();
                    if state.blockers(txn, table, lock).is_empty() {
                        state.grant(txn, table, lock);
                        return Ok(());
                    }
                    state.waiting.insert(txn, (table, lock));
                    if state.awaited(txn).contains(&txn) {
                        return Err(PgError::new(SqlState::DEADLOCK_DETECTED, "deadlock detected")
                            .with_detail("Transactions wait for each other's table locks.")
                            .with_hint("The transaction was chosen as the victim. Retry it."));
                    }
                }
                released.await;
            }
        };
        let limit = timeout.unwrap_or(WAIT_MAX);
        let mut wait = std::pin::pin!(wait);
        let mut waited = tokio::time::timeout(limit, &mut wait).await;
        while waited.is_err() && timeout.is_none() && self.awaits_copying(txn) {
            waited = tokio::time::timeout(limit, &mut wait).await;
        }
        let result = waited.unwrap_or_else(|_| {
            Err(match timeout {
                Some(_) => PgError::new(
                    SqlState::LOCK_NOT_AVAILABLE,
                    "canceling statement due to lock timeout",
                ),
                None => PgError::new(SqlState::DEADLOCK_DETECTED, "deadlock detected").with_detail(
                    format!("A table lock was not granted within {} seconds.", limit.as_secs()),
                ),
            })
        });
        drop(waiting);
        result
    }

    /// Returns the schema changes that are moving rows.
    pub fn changes(&self) -> &Arc<TableChanges> {
        &self.changes
    }

    /// Whether a transaction waits for one that copies a table's rows.
    fn awaits_copying(&self, txn: TxnId) -> bool {
        let awaited = self.state.lock().awaited(txn);
        awaited.into_iter().any(|awaited| self.changes.is_copying(awaited))
    }

    /// Releases everything a transaction holds.
    pub fn release(&self, txn: TxnId) {
        self.rollback_to(txn, 0);
    }

    /// Returns the argument with which `rollback_to` restores the transaction's present locks.
    pub fn savepoint(&self, txn: TxnId) -> usize {
        self.state.lock().held.get(&txn).map_or(0, Vec::len)
    }

    /// Releases the locks that a transaction took after `savepoint`.
    pub fn rollback_to(&self, txn: TxnId, savepoint: usize) {
        let mut state = self.state.lock();
        let undone = match savepoint {
            0 => state.held.remove(&txn),
            n => state.held.get_mut(&txn).filter(|it| it.len() > n).map(|it| it.split_off(n)),
        };
        let Some(undone) = undone else { return };
        for (table, before) in undone.into_iter().rev() {
            if let Some(holders) = state.tables.get_mut(&table) {
                holders.remove(&txn);
                holders.extend(before.map(|lock| (txn, lock)));
                if holders.is_empty() {
                    state.tables.remove(&table);
                }
            }
        }
        let anyone = !state.waiting.is_empty();
        drop(state);
        if anyone {
            self.released.notify_waiters();
        }
    }

    /// Returns (table, transaction, lock, granted) for `pg_locks`.
    pub fn snapshot(&self) -> Vec<(Oid, TxnId, TableLock, bool)> {
        let state = self.state.lock();
        let held = state.tables.iter().flat_map(|(table, holders)| {
            holders.iter().map(|(txn, lock)| (*table, *txn, *lock, true))
        });
        let waiting = state.waiting.iter().map(|(txn, (table, lock))| (*table, *txn, *lock, false));
        held.chain(waiting).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn exclusive_waits_for_shared_and_keeps_newcomers_out() {
        let locks = Arc::new(TableLocks::default());
        let table = Oid(1);
        locks.lock(TxnId(1), table, TableLock::Shared, None).await.expect("free");
        let waiter = {
            let locks = locks.clone();
            tokio::spawn(
                async move { locks.lock(TxnId(2), table, TableLock::Exclusive, None).await },
            )
        };
        while locks.snapshot().len() < 2 {
            tokio::task::yield_now().await;
        }
        let short = Some(Duration::from_millis(10));
        let refused = locks.lock(TxnId(3), table, TableLock::Shared, short).await;
        assert_eq!(refused.expect_err("behind the waiter").code, SqlState::LOCK_NOT_AVAILABLE);
        locks.release(TxnId(1));
        waiter.await.expect("joins").expect("granted");
        locks.release(TxnId(2));
        assert!(locks.snapshot().is_empty());
    }

    #[tokio::test]
    async fn lock_cycle_is_a_deadlock() {
        let locks = Arc::new(TableLocks::default());
        let (a, b) = (Oid(1), Oid(2));
        locks.lock(TxnId(1), a, TableLock::Shared, None).await.expect("free");
        locks.lock(TxnId(2), b, TableLock::Shared, None).await.expect("free");
        let first = {
            let locks = locks.clone();
            tokio::spawn(async move { locks.lock(TxnId(1), b, TableLock::Exclusive, None).await })
        };
        while locks.snapshot().len() < 3 {
            tokio::task::yield_now().await;
        }
        let refused = locks.lock(TxnId(2), a, TableLock::Exclusive, None).await;
        assert_eq!(refused.expect_err("a circle").code, SqlState::DEADLOCK_DETECTED);
        locks.release(TxnId(2));
        first.await.expect("joins").expect("granted");
    }
}
