//! Table locks of this gateway's transactions.
//!
//! A statement takes a shared lock on each table *before* it trusts its plan, and keeps the lock
//! until its transaction ends. A schema change holds an exclusive lock until the new catalog is
//! published. So no statement uses a descriptor that a commit in progress is about to replace.
//!
//! Shards have table locks too, but release them at the shard's commit, which precedes the
//! catalog's. This module detects deadlocks among its own locks (40P01).
//!
//! Conflicting requests are served in arrival order, unless that order alone causes a deadlock.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Oid, TableMode, TxnId, client::TableLock};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::changes::TableChanges;

/// Longest wait without `lock_timeout`, because deadlocks that involve another gateway may not be
/// detected. It does not apply to a table whose rows are being copied: the copy waits for no lock.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Time for a waiter to reach the shards after its grant, before conflicting requests follow it.
/// They cannot wait here for longer, because the shards would not detect their deadlocks.
const HEAD_START: Duration = Duration::from_secs(1);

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
    waiting: HashMap<TxnId, Request>,
    /// See `TableLocks::announcing`.
    announced: HashMap<TxnId, Request>,
    /// The waiters that were granted their locks, each with the end of its `HEAD_START`.
    served: Vec<(TxnId, Request, Instant)>,
    next_ticket: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    table: Oid,
    lock: TableLock,
    /// The arrival order.
    ticket: u64,
    /// True if waiting for earlier requests would be a deadlock.
    skips_queue: bool,
    /// See `TableLock::gives_way`.
    gives_way: bool,
}

/// Returns the mode that a lock has on the shards.
fn mode_of(lock: TableLock) -> TableMode {
    match lock {
        TableLock::Shared => TableMode::RowExclusive,
        TableLock::Exclusive => TableMode::AccessExclusive,
        TableLock::Mode(mode) => mode,
    }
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
    fn request(&mut self, table: Oid, lock: TableLock) -> Request {
        self.next_ticket += 1;
        Request { table, lock, ticket: self.next_ticket, skips_queue: false, gives_way: false }
    }

    fn lock_of(&self, txn: TxnId, table: Oid) -> Option<TableLock> {
        self.tables.get(&table)?.get(&txn).copied()
    }

    fn conflicting_holders(&self, txn: TxnId, Request { table, lock, .. }: Request) -> Vec<TxnId> {
        // A schema change can hold its lock beside an adopted one, for which it waits on a shard.
        if lock == TableLock::Shared
            && self.lock_of(txn, table).is_some_and(|it| stronger(it, lock) == it)
        {
            return Vec::new();
        }
        // After LOCK TABLE, the other holders are later readers, or wait on a shard for that lock.
        let is_alone =
            matches!(self.lock_of(txn, table), Some(EXCLUDES_READERS | TableLock::Exclusive));
        if lock == TableLock::Exclusive && is_alone {
            let holders = self.tables.get(&table).into_iter().flatten();
            return holders
                .filter(|it| *it.0 != txn && *it.1 == TableLock::Exclusive)
                .map(|it| *it.0)
                .collect();
        }
        // Readers hold no lock in the shards, so LOCK TABLE must wait for them here.
        let awaits_readers =
            lock == EXCLUDES_READERS && self.lock_of(txn, table) != Some(EXCLUDES_READERS);
        let conflicts = |held: TableLock| {
            [lock, held].contains(&TableLock::Exclusive) || awaits_readers && held == READER
        };
        let holders = self.tables.get(&table).into_iter().flatten();
        holders
            .filter(|(holder, held)| **holder != txn && conflicts(**held))
            .map(|it| *it.0)
            .collect()
    }

    /// Returns the transactions that block a request: the holders of a conflicting lock and, for a
    /// new holder, the earlier requests that it must not overtake.
    fn blockers(&self, txn: TxnId, request: Request) -> Vec<TxnId> {
        let Request { table, lock, ticket, skips_queue, .. } = request;
        let mut blockers = self.conflicting_holders(txn, request);
        let has_queue = !self.waiting.is_empty() || !self.served.is_empty();
        if !has_queue || skips_queue || self.lock_of(txn, table).is_some() {
            return blockers;
        }
        let is_ahead = |other: &Request| {
            other.table == table
                && other.ticket < ticket
                && mode_of(other.lock).conflicts_with(mode_of(lock))
        };
        for (waiter, other) in self.waiting.iter().filter(|it| is_ahead(it.1)) {
            // A blocked LOCK TABLE may wait for a reader that waits for `txn` on a shard.
            if other.lock == TableLock::Exclusive
                || lock == READER
                || self.conflicting_holders(*waiter, *other).is_empty()
            {
                blockers.push(*waiter);
            }
        }
        for (holder, other, until) in &self.served {
            if lock != READER
                && is_ahead(other)
                && Instant::now() < *until
                && !blockers.contains(holder)
            {
                blockers.push(*holder);
            }
        }
        blockers
    }

    fn is_deadlocked(&self, txn: TxnId) -> bool {
        self.awaited(txn, |it| !it.gives_way).contains(&txn)
    }

    /// Lets the oldest queued requests in a cycle overtake others, until `txn` is in no cycle.
    /// Returns false if a cycle remains.
    fn reorder(&mut self, txn: TxnId) -> bool {
        while self.is_deadlocked(txn) {
            let queued = self.waiting.iter().filter(|&(&waiter, &request)| {
                self.blockers(waiter, request) != self.conflicting_holders(waiter, request)
                    && self.is_deadlocked(waiter)
            });
            let Some((&oldest, _)) = queued.min_by_key(|it| it.1.ticket) else { return false };
            self.waiting.entry(oldest).and_modify(|it| it.skips_queue = true);
        }
        true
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
    /// `txn`. `counts` selects the requests of the other transactions.
    fn awaited(&self, txn: TxnId, counts: fn(&Request) -> bool) -> HashSet<TxnId> {
        let mut seen = HashSet::new();
        let mut queue = vec![txn];
        while let Some(waiter) = queue.pop() {
            let request = self.waiting.get(&waiter).filter(|it| waiter == txn || counts(it));
            let Some(request) = request else { continue };
            for blocker in self.blockers(waiter, *request) {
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
        let mut state = self.locks.state.lock();
        state.announced.remove(&self.txn);
        if state.waiting.remove(&self.txn).is_some() {
            self.locks.released.notify_waiters();
        }
    }
}

impl TableLocks {
    /// Acquires a lock if it is free. This is the path of almost every statement.
    pub fn try_lock(&self, txn: TxnId, table: Oid, lock: TableLock) -> bool {
        let mut state = self.state.lock();
        let request = state.request(table, lock);
        if !state.blockers(txn, request).is_empty() {
            return false;
        }
        state.grant(txn, table, lock);
        true
    }

    /// Records a lock that the transaction already has on a shard, regardless of other holders.
    #[doc(hidden)]
    pub fn adopt(&self, txn: TxnId, table: Oid, lock: TableLock) {
        self.state.lock().grant(txn, table, lock);
    }

    #[doc(hidden)]
    pub fn held_by(&self, txn: TxnId) -> Vec<(Oid, TableLock)> {
        let state = self.state.lock();
        let tables = state.held.get(&txn).into_iter().flatten().filter(|it| it.1.is_none());
        tables.filter_map(|(table, _)| Some((*table, state.lock_of(txn, *table)?))).collect()
    }

    #[doc(hidden)]
    pub fn has_waiters(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    /// Returns true if the transaction holds any lock on the table.
    pub fn is_held(&self, txn: TxnId, table: Oid) -> bool {
        self.state.lock().lock_of(txn, table).is_some()
    }

    /// Returns each waiting transaction with the transactions that block it.
    pub fn waits(&self) -> Vec<(TxnId, Vec<TxnId>)> {
        let state = self.state.lock();
        let waiting = state.waiting.iter();
        waiting.map(|(txn, request)| (*txn, state.blockers(*txn, *request))).collect()
    }

    /// Awaits another lock, after which the transaction will lock a table exclusively. Meanwhile
    /// `firm_waits` reports a wait for the table's holders, which delays no other request.
    #[doc(hidden)]
    pub async fn announcing<F: Future>(&self, txn: TxnId, table: Oid, locked: F) -> F::Output {
        let _waiting = Waiting { locks: self, txn };
        let request = self.state.lock().request(table, TableLock::Exclusive);
        self.state.lock().announced.insert(txn, Request { skips_queue: true, ..request });
        locked.await
    }

    /// Like `waits`, without those that give way, and with a number that identifies each wait.
    pub fn firm_waits(&self) -> Vec<(TxnId, u64, Vec<TxnId>)> {
        let state = self.state.lock();
        let waiting = state.waiting.iter().chain(&state.announced).filter(|it| !it.1.gives_way);
        waiting.map(|(txn, it)| (*txn, it.ticket, state.blockers(*txn, *it))).collect()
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
        let gives_way = lock == TableLock::Exclusive && TableLock::gives_way(timeout);
        let wait = async {
            loop {
                // Registered before the check, so that no release is missed.
                let released = self.released.notified();
                {
                    let mut state = self.state.lock();
                    let request = state
                        .waiting
                        .get(&txn)
                        .copied()
                        .unwrap_or_else(|| Request { gives_way, ..state.request(table, lock) });
                    if state.blockers(txn, request).is_empty() {
                        state.grant(txn, table, lock);
                        state.served.push((txn, request, Instant::now() + HEAD_START));
                        return Ok(());
                    }
                    state.waiting.insert(txn, request);
                    if state.is_deadlocked(txn) {
                        self.released.notify_waiters();
                        if !state.reorder(txn) {
                            // Otherwise a second member of the cycle could become a victim.
                            state.waiting.remove(&txn);
                            return Err(PgError::new(
                                SqlState::DEADLOCK_DETECTED,
                                "deadlock detected",
                            )
                            .with_detail("Transactions wait for each other's table locks.")
                            .with_hint("The transaction was chosen as the victim. Retry it."));
                        }
                    }
                }
                // The end of a head start sends no notification.
                let _ = tokio::time::timeout(HEAD_START, released).await;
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
        let awaited = self.state.lock().awaited(txn, |_| true);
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
        state.served.retain(|it| it.0 != txn);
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
        let waiting = state.waiting.iter().map(|(txn, it)| (it.table, *txn, it.lock, false));
        held.chain(waiting).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::Arc};

    use futures::poll;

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

    #[tokio::test(start_paused = true)]
    async fn conflicting_waiters_are_served_in_arrival_order() {
        use TableLock::{Exclusive, Shared};
        for (held, first, second) in [
            (READER, EXCLUDES_READERS, EXCLUDES_READERS),
            (Shared, Exclusive, Exclusive),
            (Exclusive, Shared, Exclusive),
            (Exclusive, TableLock::Mode(TableMode::Share), Shared),
        ] {
            let locks = TableLocks::default();
            assert!(locks.try_lock(TxnId(1), Oid(1), held));
            let mut first = pin!(locks.lock(TxnId(2), Oid(1), first, None));
            let mut second = pin!(locks.lock(TxnId(3), Oid(1), second, None));
            assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
            locks.release(TxnId(1));
            assert!(poll!(&mut second).is_pending());
            first.await.expect("granted");
            assert!(poll!(&mut second).is_pending());
            locks.release(TxnId(2));
            second.await.expect("granted");
        }
    }

    #[tokio::test]
    async fn request_overtakes_a_waiter_to_avoid_a_deadlock() {
        let (locks, a, b) = (TableLocks::default(), Oid(1), Oid(2));
        assert!(locks.try_lock(TxnId(1), a, TableLock::Shared));
        assert!(locks.try_lock(TxnId(2), b, TableLock::Shared));
        let mut change = pin!(locks.lock(TxnId(3), a, TableLock::Exclusive, None));
        let mut queued = pin!(locks.lock(TxnId(2), a, TableLock::Shared, None));
        let mut last = pin!(locks.lock(TxnId(1), b, TableLock::Exclusive, None));
        assert!(poll!(&mut change).is_pending() && poll!(&mut queued).is_pending());
        assert!(poll!(&mut last).is_pending());
        queued.await.expect("granted");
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
