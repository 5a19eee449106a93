//! Tracks the advisory locks of one session, with their counts and scopes.
//!
//! The gateway acquires each lock of a session once; only this module counts repeated acquisitions.
//! Session locks last until they are released. Transaction locks last until the transaction ends,
//! or until ROLLBACK TO an earlier savepoint.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    advisory::{AdvisoryKey, AdvisoryLock},
    cluster::LockId,
    version::is_spoken_by_all,
};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use super::{AdvisoryLocks, Holder, NotTaken, Wait};
use crate::{catalog::objects, shield::CommitShield};

/// Returns the error that terminates a session whose locks were lost.
pub fn lost() -> PgError {
    PgError::fatal(
        SqlState::ADMIN_SHUTDOWN,
        "terminating connection because its advisory locks can no longer be guaranteed",
    )
    .with_detail("The gateway cannot reach the meta process, which will release the locks.")
    .with_hint("Reconnect and acquire the locks again.")
}

/// Identifies the current transaction to a background task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    n_ended: u64,
    mark: u32,
}

/// The scope of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Session,
    Transaction,
}

#[derive(Debug, Default)]
struct HeldLock {
    /// Usually one ID; several if a statement acquired the lock concurrently.
    ids: Vec<LockId>,
    /// Number of acquisitions in session scope.
    n_session: u64,
    /// The mark at which the transaction first acquired the lock.
    transaction: Option<u32>,
    /// True while a committed temporary object needs the lock.
    is_retained: bool,
}

impl HeldLock {
    fn is_held(&self) -> bool {
        self.n_session > 0 || self.transaction.is_some() || self.is_retained
    }
}

/// Locks that the session has not recorded yet. Dropping this releases them.
struct Granted<'g> {
    gateway: &'g Arc<AdvisoryLocks>,
    ids: Vec<LockId>,
}

impl Drop for Granted<'_> {
    fn drop(&mut self) {
        if !self.ids.is_empty() {
            self.gateway.give_up(&self.ids);
        }
    }
}

#[derive(Debug, Default)]
struct Locks {
    held: BTreeMap<AdvisoryLock, HeldLock>,
    is_closed: bool,
}

/// The advisory locks of one session.
#[derive(Debug)]
pub struct SessionLocks {
    pub(super) gateway: Arc<AdvisoryLocks>,
    holder: Holder,
    locks: Mutex<Locks>,
    /// False if the session has never requested a lock, as most sessions.
    is_used: AtomicBool,
    /// The transaction's mark at the current statement.
    mark: AtomicU32,
    /// Number of transactions that have ended.
    n_ended: AtomicU64,
    holds_rows: AtomicBool,
    warnings: Mutex<Vec<String>>,
}

impl SessionLocks {
    pub fn new(
        gateway: Arc<AdvisoryLocks>,
        process_id: i32,
        shield: Arc<CommitShield>,
    ) -> SessionLocks {
        let holder = Holder { number: gateway.number_session(), process_id, shield };
        SessionLocks {
            gateway,
            holder,
            locks: Mutex::default(),
            is_used: AtomicBool::new(false),
            mark: AtomicU32::new(0),
            n_ended: AtomicU64::new(0),
            holds_rows: AtomicBool::new(false),
            warnings: Mutex::default(),
        }
    }

    /// Starts a statement. `holds_rows` is true if its transaction holds locks that can block other
    /// transactions.
    pub fn begin_statement(&self, mark: u32, holds_rows: bool) -> Result<(), PgError> {
        self.mark.store(mark, Ordering::Relaxed);
        self.holds_rows.store(holds_rows, Ordering::Relaxed);
        self.check()
    }

    /// Fails if the session's locks may have been reassigned. The session is then already being
    /// ended; this check covers a statement that runs first, for example after the process was
    /// paused.
    pub fn check(&self) -> Result<(), PgError> {
        if !self.is_used.load(Ordering::Acquire) {
            return Ok(());
        }
        let is_holding = self.locks.lock().held.keys().any(objects::is_relied_on);
        if self.holder.shield.is_ended() || is_holding && !self.gateway.is_valid() {
            return Err(lost());
        }
        Ok(())
    }

    /// Returns true if the transaction holds row locks. Shards manage those, so a deadlock with
    /// them would not be detected.
    pub fn holds_rows(&self) -> bool {
        self.holds_rows.load(Ordering::Relaxed)
    }

    /// Returns a permit to wait for a lock, unless too many sessions are waiting.
    pub fn enter(&self) -> Option<OwnedSemaphorePermit> {
        self.gateway.places.clone().try_acquire_owned().ok()
    }

    pub async fn lock(&self, lock: AdvisoryLock, scope: Scope, wait: Wait) -> Result<(), NotTaken> {
        self.is_used.store(true, Ordering::Release);
        if self.note(lock, scope, &[]) {
            return Ok(());
        }
        let mut granted = Granted { gateway: &self.gateway, ids: Vec::new() };
        // Before protocol version 11 all databases share their keys. While such a process may run,
        // both keys are taken, so that the lock also holds across the end of the upgrade.
        if lock.key.database != 0 && !is_spoken_by_all(11) {
            let shared = AdvisoryLock { key: AdvisoryKey { database: 0, ..lock.key }, ..lock };
            granted.ids.push(self.gateway.take(&self.holder, shared, wait).await?);
        }
        granted.ids.push(self.gateway.take(&self.holder, lock, wait).await?);
        // This fails if the session has ended meanwhile.
        if self.note(lock, scope, &granted.ids) {
            granted.ids.clear();
        }
        Ok(())
    }

    /// Returns true if a commit must check the session's locks.
    #[doc(hidden)]
    pub fn holds_any(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
            && self.locks.lock().held.keys().any(objects::is_relied_on)
    }

    pub(super) fn is_holding(&self, lock: &AdvisoryLock) -> bool {
        self.locks.lock().held.contains_key(lock)
    }

    /// Counts a lock that is already held or was just granted. Returns false if it is not held.
    fn note(&self, lock: AdvisoryLock, scope: Scope, granted: &[LockId]) -> bool {
        let mut locks = self.locks.lock();
        if locks.is_closed || granted.is_empty() && !locks.held.contains_key(&lock) {
            return false;
        }
        let held = locks.held.entry(lock).or_default();
        held.ids.extend_from_slice(granted);
        match scope {
            Scope::Session => held.n_session += 1,
            Scope::Transaction => {
                let mark = self.mark.load(Ordering::Relaxed);
                held.transaction = Some(held.transaction.map_or(mark, |first| first.min(mark)));
            }
        }
        true
    }

    /// Releases a session lock once. Returns false and adds a warning if the session does not hold
    /// it.
    pub async fn unlock(&self, lock: AdvisoryLock) -> bool {
        let released = {
            let held = &mut self.locks.lock().held;
            let Some(one) = held.get_mut(&lock).filter(|one| one.n_session > 0) else {
                let warning = format!("you don't own a lock of type {}", lock.mode_name());
                self.warnings.lock().push(warning);
                return false;
            };
            one.n_session -= 1;
            let is_over = !one.is_held();
            if is_over { held.remove(&lock).map(|one| one.ids) } else { None }
        };
        self.gateway.release(released.unwrap_or_default()).await;
        true
    }

    /// Releases all session locks. Transaction locks remain.
    pub async fn unlock_all(&self) {
        self.change(|held| held.n_session = 0).await;
    }

    /// Returns the current transaction and its mark.
    pub(super) fn running(&self) -> Running {
        let mark = self.mark.load(Ordering::Relaxed);
        Running { n_ended: self.n_ended.load(Ordering::SeqCst), mark }
    }

    pub(super) fn has_ended(&self, running: Running) -> bool {
        self.n_ended.load(Ordering::SeqCst) != running.n_ended
    }

    /// Acquires a free lock for a transaction without blocking the session. Returns false if the
    /// transaction has ended or the lock is unavailable.
    pub(super) async fn lock_within(&self, running: Running, lock: AdvisoryLock) -> bool {
        self.is_used.store(true, Ordering::SeqCst);
        let is_over = || self.has_ended(running);
        if is_over() {
            return false;
        }
        let Ok(id) = self.gateway.take(&self.holder, lock, Wait::No).await else { return false };
        let is_noted = {
            let mut locks = self.locks.lock();
            // Ending a transaction increments the counter before it looks for locks.
            let is_wanted = !locks.is_closed && !is_over();
            if is_wanted {
                let held = locks.held.entry(lock).or_default();
                held.ids.push(id);
                let first = held.transaction.unwrap_or(running.mark);
                held.transaction = Some(first.min(running.mark));
            }
            is_wanted
        };
        if !is_noted {
            self.gateway.release(vec![id]).await;
        }
        is_noted
    }

    /// Chooses the held locks that outlast transactions and `unlock_all`.
    pub fn retain(&self, is_needed: impl Fn(&AdvisoryLock) -> bool) {
        self.locks
            .lock()
            .held
            .iter_mut()
            .for_each(|(lock, held)| held.is_retained = is_needed(lock));
    }

    /// Releases the locks of the transaction that has ended.
    pub async fn end_transaction(&self) {
        self.n_ended.fetch_add(1, Ordering::SeqCst);
        self.change(|held| held.transaction = None).await;
    }

    /// Releases the transaction's announcements of table reads, which its commit does not need.
    #[doc(hidden)]
    pub async fn end_reads(&self) {
        self.n_ended.fetch_add(1, Ordering::SeqCst);
        let is_read = |lock: &AdvisoryLock| lock.is_shared && objects::relation(lock).is_some();
        self.change_some(is_read, |held| held.transaction = None).await;
    }

    /// Releases the transaction locks acquired after the savepoint with this mark.
    pub async fn return_to(&self, mark: u32) {
        self.change(|held| held.transaction = held.transaction.filter(|first| *first < mark)).await;
    }

    /// Applies `change` to each lock, and releases the locks that are no longer held.
    async fn change(&self, change: impl Fn(&mut HeldLock)) {
        self.change_some(|_| true, change).await;
    }

    async fn change_some(
        &self,
        is_changed: impl Fn(&AdvisoryLock) -> bool,
        change: impl Fn(&mut HeldLock),
    ) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let mut released = Vec::new();
        self.locks.lock().held.retain(|lock, held| {
            if is_changed(lock) {
                change(held);
            }
            if !held.is_held() {
                released.append(&mut held.ids);
            }
            held.is_held()
        });
        self.gateway.release(released).await;
    }

    /// Releases all locks at the end of the session, including any that are granted later.
    pub async fn close(&self) {
        let held = self.take_all();
        self.gateway.release(held).await;
    }

    fn take_all(&self) -> Vec<LockId> {
        let mut locks = self.locks.lock();
        locks.is_closed = true;
        std::mem::take(&mut locks.held).into_values().flat_map(|held| held.ids).collect()
    }

    /// Returns the warnings since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        self.gateway.forget_session(self.holder.number);
        // A closed session holds no locks.
        let held = self.take_all();
        if !held.is_empty() {
            self.gateway.give_up(&held);
        }
    }
}
