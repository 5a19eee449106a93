//! What one session holds, how often, and until when.
//!
//! The gateway has each lock of a session once; that it was taken several times is known here
//! alone. Locks of a session last until they are given back, those of a transaction until its end,
//! or until ROLLBACK TO a savepoint before them.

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

/// What becomes of a session that relied on locks which are lost.
pub fn lost() -> PgError {
    PgError::fatal(
        SqlState::ADMIN_SHUTDOWN,
        "terminating connection because its advisory locks can no longer be guaranteed",
    )
    .with_detail("The gateway has lost the meta process, which gives them to others soon.")
    .with_hint("Connect again, and take the locks again.")
}

/// A transaction, for who acts beside it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    n_ended: u64,
    mark: u32,
}

/// Whose lock it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Session,
    Transaction,
}

#[derive(Debug, Default)]
struct Held {
    /// One; more when a statement took it in several places at once.
    ids: Vec<LockId>,
    /// How often it was taken for the session.
    n_session: u64,
    /// The first mark of the transaction with which it was taken for that.
    transaction: Option<u32>,
}

impl Held {
    fn is_held(&self) -> bool {
        self.n_session > 0 || self.transaction.is_some()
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
    held: BTreeMap<AdvisoryLock, Held>,
    is_closed: bool,
}

/// The advisory locks of one session.
#[derive(Debug)]
pub struct SessionLocks {
    pub(super) gateway: Arc<AdvisoryLocks>,
    holder: Holder,
    locks: Mutex<Locks>,
    /// Whether there may be any: most sessions never have one.
    is_used: AtomicBool,
    /// Of the transaction, at the statement that runs.
    mark: AtomicU32,
    /// Transactions that have ended.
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

    /// A statement begins. `holds_rows`: its transaction has locks that others may wait for.
    pub fn begin_statement(&self, mark: u32, holds_rows: bool) -> Result<(), PgError> {
        self.mark.store(mark, Ordering::Relaxed);
        self.holds_rows.store(holds_rows, Ordering::Relaxed);
        self.check()
    }

    /// Refuses to go on with locks that somebody else may have by now. The session is being ended
    /// then; this is for who comes first, as after the process was stopped for a while.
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

    /// Whether a wait without end may be part of a circle that nobody sees: with row locks, which
    /// are the shards'.
    pub fn holds_rows(&self) -> bool {
        self.holds_rows.load(Ordering::Relaxed)
    }

    /// A place among those who may wait.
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

    /// Counts a lock that is held already, or was just granted. `false`: it is not held.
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

    /// Gives a session's lock back once; `false` with a warning if the session does not hold it.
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

    /// Gives all locks of the session back; those of the transaction stay.
    pub async fn unlock_all(&self) {
        self.change(|held| held.n_session = 0).await;
    }

    /// The transaction that runs, and where it is.
    pub(super) fn running(&self) -> Running {
        let mark = self.mark.load(Ordering::Relaxed);
        Running { n_ended: self.n_ended.load(Ordering::SeqCst), mark }
    }

    /// Takes a lock for a transaction, if it is free, while the session goes on with whatever it
    /// does. `false`: the transaction has ended, or the lock cannot be had.
    pub(super) async fn lock_within(&self, running: Running, lock: AdvisoryLock) -> bool {
        self.is_used.store(true, Ordering::SeqCst);
        let is_over = || self.n_ended.load(Ordering::SeqCst) != running.n_ended;
        if is_over() {
            return false;
        }
        let Ok(id) = self.gateway.take(&self.holder, lock, Wait::No).await else { return false };
        let is_noted = {
            let mut locks = self.locks.lock();
            // Who ends the transaction counts first, and looks for locks then.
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

    /// The transaction has ended.
    pub async fn end_transaction(&self) {
        self.n_ended.fetch_add(1, Ordering::SeqCst);
        self.change(|held| held.transaction = None).await;
    }

    /// ROLLBACK TO the savepoint of this mark.
    pub async fn return_to(&self, mark: u32) {
        self.change(|held| held.transaction = held.transaction.filter(|first| *first < mark)).await;
    }

    /// Changes what is held, and gives back what is not any more.
    async fn change(&self, change: impl Fn(&mut Held)) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let mut released = Vec::new();
        self.locks.lock().held.retain(|_, held| {
            change(held);
            if !held.is_held() {
                released.append(&mut held.ids);
            }
            held.is_held()
        });
        self.gateway.release(released).await;
    }

    /// The session ends. What is granted from now on is given back.
    pub async fn close(&self) {
        let held = self.take_all();
        self.gateway.release(held).await;
    }

    fn take_all(&self) -> Vec<LockId> {
        let mut locks = self.locks.lock();
        locks.is_closed = true;
        std::mem::take(&mut locks.held).into_values().flat_map(|held| held.ids).collect()
    }

    /// Warnings since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        self.gateway.forget_session(self.holder.number);
        // A session that was closed has none.
        let held = self.take_all();
        if !held.is_empty() {
            self.gateway.give_up(&held);
        }
    }
}
