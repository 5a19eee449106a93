//! Row and table locks, held to the end of the transaction. ROLLBACK TO SAVEPOINT releases the
//! locks that were taken after the savepoint.
//!
//! This module tracks holders and waiters, and implements fairness, timeouts and deadlock
//! detection. `write` and `foreign_keys` decide which locks a statement needs. A row lock covers a
//! key's bytes. Row keys and keys of unique index entries have different storage IDs, so they share
//! one lock space. Waiters are served in order, but a waiter that conflicts with no earlier waiter
//! may pass. A request that closes a cycle in the wait-for graph is the deadlock victim, unless a
//! schema change in the cycle is about to give way. Among transactions that wait across shards,
//! the highest ID loses, or each shard could choose another victim.
//!
//! A large transaction keeps its uncontended row locks in `bulk_locks` instead of the table.

use std::{
    collections::VecDeque,
    hash::{Hash, Hasher},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use cortex_shard_api::{
    Oid, ShardError, ShardId, TableMode, TxnId,
    client::{RequestContext, RowLock, TableLock, WaitPolicy},
    cross_shard::locked_key,
    usage::{BRIEF_WAIT, LockTarget, LockWait},
};
use hashbrown::{Equivalent, HashMap, HashSet};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::{bulk_locks::BulkLocks, pending_keys::PendingKeys};
use crate::{moves::Ranges, stats::storage_of, storage::storage_error};

/// After so many locks, the row locks of a transaction go to its `BulkLocks`.
const LISTED_LOCKS_MAX: usize = if cfg!(test) { 16 } else { 10_000 };

/// They go there at once after a write of so many keys. A gateway sends that many only if its
/// request is full, so more will probably follow.
const BULK_REQUEST_KEYS: usize = 4_096;

/// The limit for tables, and for rows that others have locked too: about 1 GiB of memory.
const LOCKS_PER_TRANSACTION_MAX: usize = 4_000_000;

/// Each waiter on a hot row is blocked by all earlier ones, so a full report would be quadratic.
const BLOCKERS_REPORTED_MAX: usize = 64;

/// The mark of a lock that is released at once. No statement has it.
const PASSING_MARK: u32 = u32::MAX;

/// What is locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LockKey {
    Table(Oid),
    Row(Bytes),
}

/// A row hashes like its bytes, so that they find it.
impl Hash for LockKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            LockKey::Table(table) => table.hash(state),
            LockKey::Row(key) => key[..].hash(state),
        }
    }
}

impl Equivalent<LockKey> for [u8] {
    fn equivalent(&self, key: &LockKey) -> bool {
        matches!(key, LockKey::Row(row) if **row == *self)
    }
}

impl LockKey {
    /// Returns a copy that does not keep a storage block or a whole request alive.
    fn alone(&self) -> LockKey {
        match self {
            LockKey::Table(table) => LockKey::Table(*table),
            LockKey::Row(key) => LockKey::Row(Bytes::copy_from_slice(key)),
        }
    }
}

/// The mode of a lock. Each mode conflicts with everything that the earlier modes of its kind
/// conflict with, except where `with` specifies otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockMode {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
    /// Held by writers and by LOCK TABLE. It prevents schema changes.
    Table(TableMode),
    /// A schema change.
    Schema,
}

impl From<RowLock> for LockMode {
    fn from(lock: RowLock) -> LockMode {
        match lock {
            RowLock::KeyShare => LockMode::KeyShare,
            RowLock::Share => LockMode::Share,
            RowLock::NoKeyUpdate => LockMode::NoKeyUpdate,
            RowLock::Update => LockMode::Update,
        }
    }
}

impl LockMode {
    /// Every writer of the table.
    pub(crate) const WRITER: LockMode = LockMode::Table(TableMode::RowExclusive);

    /// PostgreSQL's tables of conflicts.
    pub(crate) fn conflicts_with(self, other: LockMode) -> bool {
        use LockMode::{KeyShare, NoKeyUpdate, Schema, Share, Table, Update};
        match self {
            KeyShare => other == Update,
            Share => matches!(other, NoKeyUpdate | Update),
            NoKeyUpdate => matches!(other, Share | NoKeyUpdate | Update),
            Update => matches!(other, KeyShare | Share | NoKeyUpdate | Update),
            Table(mode) => match other {
                Table(other) => mode.conflicts_with(other),
                Schema => true,
                KeyShare | Share | NoKeyUpdate | Update => false,
            },
            Schema => matches!(other, Table(_) | Schema),
        }
    }

    /// Returns the mode of a transaction that has taken both modes.
    fn with(self, other: LockMode) -> LockMode {
        match (self, other) {
            (LockMode::Table(one), LockMode::Table(other)) => LockMode::Table(one.with(other)),
            _ => self.max(other),
        }
    }
}

/// Details of how a lock was acquired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Granted {
    /// True if another transaction held the lock first, so earlier reads may be stale.
    pub has_waited: bool,
    /// A schema change of the table was committed while we waited.
    pub schema_changed: bool,
}

/// The transaction that requests a lock, and how long it may wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockRequest {
    pub txn: TxnId,
    /// The mark of the statement that takes the lock.
    pub mark: u32,
    pub mode: LockMode,
    pub wait: WaitPolicy,
    pub timeout: Option<Duration>,
    /// See `RequestContext::waits_across_shards`.
    pub across_shards: bool,
}

impl LockRequest {
    pub(crate) fn new(
        txn: TxnId,
        mode: LockMode,
        wait: WaitPolicy,
        context: &RequestContext,
    ) -> LockRequest {
        let (timeout, across_shards) = (context.lock_timeout, context.waits_across_shards);
        LockRequest { txn, mark: context.mark, mode, wait, timeout, across_shards }
    }
}

struct Waiter {
    id: u64,
    txn: TxnId,
    mark: u32,
    mode: LockMode,
    schema_changed: bool,
    grant: oneshot::Sender<Result<Granted, ShardError>>,
    since_micros: i64,
    bulk_blockers: Vec<TxnId>,
    gives_way: bool,
    is_brief: bool,
    across_shards: bool,
}

/// The effect of bulk locks on a request.
#[derive(Default)]
struct InBulk {
    blockers: Vec<TxnId>,
    /// True if the transaction has the key among its own.
    is_held: bool,
}

/// One step by which a transaction took a lock or made it stronger.
struct Grant {
    key: LockKey,
    mark: u32,
    /// The mode that the transaction held before.
    before: Option<LockMode>,
}

#[derive(Default)]
struct LockState {
    holders: SmallVec<(TxnId, LockMode), 1>,
    queue: VecDeque<Waiter>,
}

impl LockState {
    fn held_by(&self, txn: TxnId) -> Option<LockMode> {
        self.holders.iter().find(|(holder, _)| *holder == txn).map(|(_, mode)| *mode)
    }

    fn fits_holders(&self, txn: TxnId, mode: LockMode) -> bool {
        !self.holders.iter().any(|(holder, held)| *holder != txn && mode.conflicts_with(*held))
    }

    fn hold(&mut self, txn: TxnId, mode: LockMode) {
        match self.holders.iter_mut().find(|(holder, _)| *holder == txn) {
            Some((_, held)) => *held = held.with(mode),
            None => self.holders.push((txn, mode)),
        }
    }

    /// Grants the lock to compatible waiters, and returns them.
    fn grant_waiters(&mut self, key: &LockKey) -> SmallVec<(TxnId, Grant), 2> {
        let mut granted = SmallVec::new();
        let mut blocked: SmallVec<LockMode, 4> = SmallVec::new();
        let mut position = 0;
        while let Some(waiter) = self.queue.get(position) {
            let passes = waiter.bulk_blockers.is_empty()
                && !blocked.iter().any(|mode| waiter.mode.conflicts_with(*mode));
            if !(passes && self.fits_holders(waiter.txn, waiter.mode)) {
                blocked.push(waiter.mode);
                position += 1;
                continue;
            }
            let Some(waiter) = self.queue.remove(position) else { break };
            let how = Granted { has_waited: true, schema_changed: waiter.schema_changed };
            // A receiver that is gone gave up between our removal and its own: it never held the lock.
            if waiter.grant.send(Ok(how)).is_ok() {
                let (mark, before) = (waiter.mark, self.held_by(waiter.txn));
                self.hold(waiter.txn, waiter.mode);
                granted.push((waiter.txn, Grant { key: key.alone(), mark, before }));
            }
        }
        granted
    }
}

#[derive(Default)]
struct Inner {
    locks: HashMap<LockKey, LockState>,
    /// The grants of each transaction, oldest first.
    held: HashMap<TxnId, Vec<Grant>>,
    bulk: Vec<(TxnId, BulkLocks)>,
    /// What each waiting transaction waits for.
    waiting: HashMap<TxnId, LockKey>,
    next_waiter: u64,
    /// Transactions that cannot commit any more, until they have ended.
    doomed: HashSet<TxnId>,
}

/// All locks of a shard.
pub(crate) struct LockManager {
    shard: ShardId,
    spill_directory: PathBuf,
    inner: Mutex<Inner>,
    /// True if any transaction is doomed. Otherwise the check skips the lock.
    has_doomed: AtomicBool,
    pub pending: PendingKeys,
}

enum Attempt {
    Granted,
    /// Not now, and the request does not wait.
    Refused,
    Queued {
        id: u64,
        grant: oneshot::Receiver<Result<Granted, ShardError>>,
    },
}

impl LockManager {
    pub(crate) fn new(shard: ShardId, spill_directory: PathBuf) -> LockManager {
        LockManager {
            shard,
            spill_directory,
            inner: Mutex::default(),
            has_doomed: false.into(),
            pending: PendingKeys::default(),
        }
    }

    /// Takes a lock. `None`: left out under `SkipLocked`.
    pub(crate) async fn acquire(
        &self,
        key: LockKey,
        request: LockRequest,
    ) -> Result<Option<Granted>, ShardError> {
        // Even a moment in the queue could make another transaction the victim of a deadlock.
        let is_brief = request.timeout == Some(Duration::ZERO) && request.wait == WaitPolicy::Wait;
        let wait = if is_brief { WaitPolicy::NoWait } else { request.wait };
        let (id, grant) = match self.attempt(&key, LockRequest { wait, ..request })? {
            Attempt::Granted => return Ok(Some(Granted::default())),
            Attempt::Refused if request.wait == WaitPolicy::SkipLocked => return Ok(None),
            Attempt::Refused => {
                let what = match &key {
                    LockKey::Table(_) => "could not obtain lock on relation",
                    LockKey::Row(_) => "could not obtain lock on row",
                };
                return Err(ShardError::LockNotAvailable { message: what.to_owned() });
            }
            Attempt::Queued { id, grant } => (id, grant),
        };
        let waiting = Waiting { manager: self, key, txn: request.txn, id, is_over: false };
        let granted = match request.timeout {
            Some(timeout) => tokio::time::timeout(timeout, grant).await.map_err(|_elapsed| {
                ShardError::LockNotAvailable {
                    message: "canceling statement due to lock timeout".to_owned(),
                }
            })?,
            None => grant.await,
        };
        waiting.finish();
        granted
            .map_err(|_closed| ShardError::LockNotAvailable {
                message: "the shard shut down during a lock wait".to_owned(),
            })?
            .map(Some)
    }

    /// Takes the row locks that are free, and returns the positions of the others.
    pub(crate) fn acquire_free(
        &self,
        txn: TxnId,
        mark: u32,
        mode: LockMode,
        keys: &[Bytes],
    ) -> Result<Vec<usize>, ShardError> {
        let mut inner = self.inner.lock();
        let request = LockRequest {
            txn,
            mark,
            mode,
            wait: WaitPolicy::NoWait,
            timeout: None,
            across_shards: false,
        };
        let is_large = keys.len() >= BULK_REQUEST_KEYS && mode >= LockMode::NoKeyUpdate;
        if is_large && inner.bulk.iter().all(|it| it.0 != txn) {
            inner.held.entry(txn).or_default();
            inner.bulk.push((txn, BulkLocks::new(&self.spill_directory)));
        }
        let mut taken = Vec::new();
        for (position, key) in keys.iter().enumerate() {
            if !matches!(self.attempt_row(&mut inner, key, request)?, Attempt::Granted) {
                taken.push(position);
            }
        }
        self.maybe_spill(&mut inner, txn)?;
        Ok(taken)
    }

    fn attempt(&self, key: &LockKey, request: LockRequest) -> Result<Attempt, ShardError> {
        let inner = &mut self.inner.lock();
        let LockKey::Row(key) = key else { return inner.attempt(key, request, InBulk::default()) };
        self.maybe_spill(inner, request.txn)?;
        self.attempt_row(inner, key, request)
    }

    fn attempt_row(
        &self,
        inner: &mut Inner,
        key: &Bytes,
        request: LockRequest,
    ) -> Result<Attempt, ShardError> {
        let LockRequest { txn, mark, mode, .. } = request;
        let blockers = self.bulk_blockers(inner, txn, key, mode)?;
        let mut is_held = false;
        if let Some((_, own)) = inner.bulk.iter_mut().find(|it| it.0 == txn) {
            // Waiters would not notice a bulk lock that is added after their request.
            if blockers.is_empty() && !inner.locks.contains_key(&key[..]) {
                own.add(key, mode, mark);
                return Ok(Attempt::Granted);
            }
            is_held =
                own.blocks(key, LockMode::Update).map_err(|it| storage_error(self.shard, it))?;
        }
        inner.attempt(&LockKey::Row(key.clone()), request, InBulk { blockers, is_held })
    }

    fn maybe_spill(&self, inner: &mut Inner, txn: TxnId) -> Result<(), ShardError> {
        if let Some((_, own)) = inner.bulk.iter_mut().find(|it| it.0 == txn) {
            return own.maybe_spill().map_err(|error| storage_error(self.shard, error));
        }
        if inner.held.get(&txn).is_some_and(|grants| grants.len() >= LISTED_LOCKS_MAX) {
            inner.bulk.push((txn, BulkLocks::new(&self.spill_directory)));
        }
        Ok(())
    }

    /// Returns the other transactions whose bulk locks conflict with a request.
    fn bulk_blockers(
        &self,
        inner: &Inner,
        txn: TxnId,
        key: &[u8],
        mode: LockMode,
    ) -> Result<Vec<TxnId>, ShardError> {
        let mut blockers = Vec::new();
        for (other, locks) in inner.bulk.iter().filter(|it| it.0 != txn) {
            if locks.blocks(key, mode).map_err(|error| storage_error(self.shard, error))? {
                blockers.push(*other);
            }
        }
        Ok(blockers)
    }

    /// Whether no other transaction holds the row in a conflicting mode.
    pub(crate) fn is_row_free(
        &self,
        txn: TxnId,
        key: &[u8],
        mode: LockMode,
    ) -> Result<bool, ShardError> {
        let inner = self.inner.lock();
        Ok(inner.locks.get(key).is_none_or(|it| it.fits_holders(txn, mode))
            && self.bulk_blockers(&inner, txn, key, mode)?.is_empty())
    }

    /// True if the transaction holds the row in any mode.
    pub(crate) fn holds(&self, txn: TxnId, key: &[u8]) -> Result<bool, ShardError> {
        let inner = self.inner.lock();
        if inner.locks.get(key).is_some_and(|it| it.held_by(txn).is_some()) {
            return Ok(true);
        }
        let Some((_, own)) = inner.bulk.iter().find(|it| it.0 == txn) else { return Ok(false) };
        own.blocks(key, LockMode::Update).map_err(|error| storage_error(self.shard, error))
    }

    /// Waits like `acquire`, but keeps no lock. The transaction need not have begun on this shard.
    /// Returns false if the lock is taken under `SkipLocked`.
    pub(crate) async fn await_free(
        &self,
        key: LockKey,
        request: LockRequest,
    ) -> Result<bool, ShardError> {
        if let LockKey::Row(key) = &key
            && self.is_row_free(request.txn, key, request.mode)?
        {
            return Ok(true);
        }
        let _passing = Passing { manager: self, txn: request.txn };
        Ok(self.acquire(key, LockRequest { mark: PASSING_MARK, ..request }).await?.is_some())
    }

    /// Releases the rows that the transaction holds only in the mode `KeyShare`. Bulk locks stay.
    pub(crate) fn release_shared(&self, txn: TxnId, keys: &[Bytes]) {
        let mut inner = self.inner.lock();
        for key in keys {
            if inner.locks.get(&key[..]).and_then(|it| it.held_by(txn)) == Some(LockMode::KeyShare)
            {
                let key = LockKey::Row(key.clone());
                inner.held.get_mut(&txn).into_iter().for_each(|it| it.retain(|it| it.key != key));
                inner.weaken(txn, &key, None);
            }
        }
    }

    /// Returns the number of a transaction's grants, for `release_deleted`.
    pub(crate) fn n_grants(&self, txn: TxnId) -> usize {
        self.inner.lock().held.get(&txn).map_or(0, Vec::len)
    }

    /// Undoes the grants after the first `n_earlier` for rows that have turned out to be deleted.
    /// Their locks would block new rows with the same keys.
    pub(crate) fn release_deleted<'k>(
        &self,
        (txn, n_earlier): (TxnId, usize),
        rows: impl IntoIterator<Item = &'k Bytes>,
    ) {
        let rows = HashSet::<&Bytes>::from_iter(rows);
        let mut inner = self.inner.lock();
        let Some(grants) = inner.held.get_mut(&txn) else { return };
        let is_deleted =
            |it: &mut Grant| matches!(&it.key, LockKey::Row(key) if rows.contains(key));
        let released = Vec::from_iter(grants.extract_if(n_earlier.min(grants.len()).., is_deleted));
        for Grant { key, before, .. } in released.into_iter().rev() {
            inner.weaken(txn, &key, before);
        }
    }

    /// Returns the transactions that hold a lock in these tables' ranges or on a whole table. For a
    /// table marked `true`, returns every writer.
    pub(crate) fn holders_inside(
        &self,
        tables: &HashMap<Oid, bool>,
        ranges: &Ranges,
    ) -> Vec<TxnId> {
        let inner = self.inner.lock();
        let counts = |txn: TxnId, key: &LockKey| match key {
            LockKey::Row(key) => ranges.contains(key),
            LockKey::Table(table) => match tables.get(table) {
                Some(true) => true,
                Some(false) => {
                    let mode = inner.locks.get(key).and_then(|state| state.held_by(txn));
                    matches!(mode, Some(LockMode::Table(mode)) if mode.outlives_moves())
                        || mode == Some(LockMode::Schema)
                }
                None => false,
            },
        };
        let held = inner.held.iter();
        let inside = held.filter(|(txn, grants)| grants.iter().any(|it| counts(**txn, &it.key)));
        let bulk =
            inner.bulk.iter().filter(|it| ranges.spans().iter().any(|span| it.1.may_have(span)));
        inside.map(|(txn, _)| *txn).chain(bulk.map(|it| it.0)).collect()
    }

    /// Whether a transaction has not ended yet.
    pub(crate) fn holds_any(&self, txn: TxnId) -> bool {
        self.inner.lock().held.contains_key(&txn)
    }

    /// The transaction cannot commit any more.
    pub(crate) fn doom(&self, txn: TxnId) {
        let mut inner = self.inner.lock();
        if inner.held.contains_key(&txn) {
            inner.doomed.insert(txn);
            self.has_doomed.store(true, Ordering::SeqCst);
        }
    }

    /// Rejects any request of a doomed transaction.
    pub(crate) fn check_doomed(&self, txn: TxnId) -> Result<(), ShardError> {
        if self.has_doomed.load(Ordering::SeqCst) && self.inner.lock().doomed.contains(&txn) {
            let reason = "rows that the transaction wrote or locked moving to another shard";
            return Err(ShardError::Conflict { reason: reason.to_owned() });
        }
        Ok(())
    }

    /// Releases all locks. With `committed`, transactions waiting for a table learn that its schema
    /// may have changed.
    pub(crate) fn release_all(&self, txn: TxnId, committed: bool) {
        self.pending.release(txn, None);
        let mut inner = self.inner.lock();
        let Some(grants) = inner.held.remove(&txn) else { return };
        if inner.doomed.remove(&txn) && inner.doomed.is_empty() {
            self.has_doomed.store(false, Ordering::SeqCst);
        }
        for Grant { key, .. } in grants.into_iter().filter(|grant| grant.before.is_none()) {
            let Some(state) = inner.locks.get_mut(&key) else { continue };
            let mode = state.held_by(txn);
            state.holders.retain(|(holder, _)| *holder != txn);
            if committed && mode == Some(LockMode::Schema) {
                state.queue.iter_mut().for_each(|waiter| waiter.schema_changed = true);
            }
            inner.serve(&key);
        }
        if let Some(at) = inner.bulk.iter().position(|it| it.0 == txn) {
            let _released = inner.bulk.remove(at);
            inner.serve_waiters_of(txn);
            // Their files are deleted without the lock.
            drop(inner);
        }
    }

    /// Returns locks to the modes that the transaction held at `mark`. Calls `weakened` with each
    /// affected table and its remaining mode.
    pub(crate) fn release_after(
        &self,
        txn: TxnId,
        mark: u32,
        mut weakened: impl FnMut(Oid, Option<LockMode>),
    ) {
        if mark < PASSING_MARK - 1 {
            self.pending.release(txn, Some(mark));
        }
        let mut inner = self.inner.lock();
        let Some(grants) = inner.held.get_mut(&txn) else { return };
        let first = grants.iter().rposition(|grant| grant.mark <= mark).map_or(0, |last| last + 1);
        let released = grants.split_off(first);
        for Grant { key, before, .. } in released.into_iter().rev() {
            inner.weaken(txn, &key, before);
            if let LockKey::Table(table) = key {
                weakened(table, before);
            }
        }
        if let Some((_, locks)) = inner.bulk.iter_mut().find(|it| it.0 == txn) {
            locks.release_after(mark);
            inner.serve_waiters_of(txn);
        }
    }

    /// Returns the number of waiting transactions, and the number of waits so far.
    pub(crate) fn wait_counts(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.waiting.len() as u64, inner.next_waiter)
    }

    /// Describes each waiting transaction. A firm wait is not about to give way.
    pub(crate) fn waits(&self, only_firm: bool) -> Vec<LockWait> {
        let inner = self.inner.lock();
        let describe = |(txn, key): (&TxnId, &LockKey)| {
            let waiter =
                inner.waiter(*txn).filter(|it| !(only_firm && (it.gives_way || it.is_brief)))?;
            let target = match key {
                LockKey::Table(table) => LockTarget::Table(*table),
                LockKey::Row(key) => LockTarget::Row(storage_of(locked_key(key))),
            };
            let mut blockers = inner.blockers(*txn);
            blockers.truncate(BLOCKERS_REPORTED_MAX);
            Some(LockWait { txn: *txn, blockers, target, since_micros: waiter.since_micros })
        };
        inner.waiting.iter().filter_map(describe).collect()
    }

    /// Answers `end_deadlock`.
    pub(crate) fn end_deadlock(&self, cycle: &[TxnId], since_micros: i64) {
        let mut inner = self.inner.lock();
        let waiter = cycle.first().and_then(|victim| inner.waiter(*victim));
        if let Some(&Waiter { txn, id, .. }) = waiter.filter(|it| it.since_micros == since_micros) {
            inner.fail_wait(txn, id, ShardError::Deadlock { detail: describe_cycle(cycle) });
        }
    }

    /// Transactions that hold locks.
    pub(crate) fn n_holders(&self) -> usize {
        self.inner.lock().held.len()
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        inner.locks.is_empty()
            && inner.bulk.is_empty()
            && inner.held.is_empty()
            && inner.waiting.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn n_waiting(&self) -> usize {
        self.inner.lock().waiting.len()
    }
}

impl Inner {
    /// Reduces a transaction's lock to the mode `left`, and serves the waiters.
    fn weaken(&mut self, txn: TxnId, key: &LockKey, left: Option<LockMode>) {
        if let Some(state) = self.locks.get_mut(key) {
            state.holders.retain(|(holder, _)| *holder != txn);
            state.holders.extend(left.map(|mode| (txn, mode)));
            self.serve(key);
        }
    }

    fn attempt(
        &mut self,
        key: &LockKey,
        request: LockRequest,
        bulk: InBulk,
    ) -> Result<Attempt, ShardError> {
        let LockRequest { txn, mark, mut mode, wait, timeout, across_shards } = request;
        if !bulk.blockers.is_empty() {
            if wait != WaitPolicy::Wait {
                return Ok(Attempt::Refused);
            }
            self.locks.entry(key.alone()).or_default();
        }
        let Some(state) = self.locks.get_mut(key) else {
            let key = key.alone();
            self.note_held(txn, Grant { key: key.clone(), mark, before: None })?;
            let mut state = LockState::default();
            state.hold(txn, mode);
            self.locks.insert(key, state);
            return Ok(Attempt::Granted);
        };
        let held = state.held_by(txn);
        if let Some(held) = held {
            mode = held.with(mode);
            if mode == held {
                return Ok(Attempt::Granted);
            }
        }
        // A transaction that already holds the lock goes first, because the other waiters wait for
        // it anyway.
        let is_held = held.is_some() || bulk.is_held;
        let passes = is_held || !state.queue.iter().any(|waiter| mode.conflicts_with(waiter.mode));
        if passes && bulk.blockers.is_empty() && state.fits_holders(txn, mode) {
            self.note_held(txn, Grant { key: key.alone(), mark, before: held })?;
            if let Some(state) = self.locks.get_mut(key) {
                state.hold(txn, mode);
            }
            return Ok(Attempt::Granted);
        }
        if wait != WaitPolicy::Wait {
            return Ok(Attempt::Refused);
        }
        let id = self.next_waiter;
        self.next_waiter += 1;
        let (sender, grant) = oneshot::channel();
        let waiter = Waiter {
            id,
            txn,
            mark,
            mode,
            schema_changed: false,
            grant: sender,
            since_micros: UNIX_EPOCH.elapsed().map_or(0, |it| it.as_micros() as i64),
            bulk_blockers: bulk.blockers,
            gives_way: mode == LockMode::Schema && TableLock::gives_way(timeout),
            is_brief: !across_shards && timeout.is_some_and(|it| it <= BRIEF_WAIT),
            across_shards,
        };
        if is_held {
            state.queue.push_front(waiter);
        } else {
            state.queue.push_back(waiter);
        }
        self.waiting.insert(txn, key.clone());
        while let Some(cycle) = self.find_cycle(txn) {
            let error = ShardError::Deadlock { detail: describe_cycle(&cycle) };
            let rivals = cycle.iter().filter_map(|it| self.waiter(*it));
            let rivals = rivals.filter(|it| across_shards && it.across_shards && it.txn > txn);
            let Some((victim, its_id)) = rivals.map(|it| (it.txn, it.id)).max() else {
                self.give_up(key, txn, id);
                return Err(error);
            };
            self.fail_wait(victim, its_id, error);
        }
        Ok(Attempt::Queued { id, grant })
    }

    fn fail_wait(&mut self, txn: TxnId, id: u64, error: ShardError) {
        if let Some(waiter) = self.give_up(&self.waiting[&txn].clone(), txn, id) {
            // A request that is dropped needs no answer.
            let _ = waiter.grant.send(Err(error));
        }
    }

    fn note_held(&mut self, txn: TxnId, grant: Grant) -> Result<(), ShardError> {
        let held = self.held.entry(txn).or_default();
        if held.len() >= LOCKS_PER_TRANSACTION_MAX {
            return Err(ShardError::LimitExceeded {
                what: "number of locks of the transaction".to_owned(),
                limit: LOCKS_PER_TRANSACTION_MAX.to_string(),
            });
        }
        held.push(grant);
        Ok(())
    }

    /// Serves the queue of a released or weakened lock, and removes the lock if it has no holders
    /// or waiters.
    fn serve(&mut self, key: &LockKey) {
        let Some(state) = self.locks.get_mut(key) else { return };
        let granted = state.grant_waiters(key);
        if state.holders.is_empty() && state.queue.is_empty() {
            self.locks.remove(key);
        }
        for (txn, grant) in granted {
            self.waiting.remove(&txn);
            self.held.entry(txn).or_default().push(grant);
        }
    }

    /// Serves the requests that the bulk locks of a transaction no longer block.
    fn serve_waiters_of(&mut self, txn: TxnId) {
        let left = self.bulk.iter().find(|it| it.0 == txn);
        let keys: HashSet<LockKey> = self.waiting.values().cloned().collect();
        for key in &keys {
            let (LockKey::Row(row), Some(state)) = (key, self.locks.get_mut(key)) else { continue };
            for Waiter { bulk_blockers, mode, .. } in &mut state.queue {
                // A lock that cannot be read lasts until its transaction ends.
                let blocks = || left.is_some_and(|it| it.1.blocks(row, *mode).unwrap_or(true));
                bulk_blockers.retain(|blocker| *blocker != txn || blocks());
            }
        }
        keys.iter().for_each(|key| self.serve(key));
    }

    /// Takes a waiter out of its queue. If it was granted in the meantime, the lock stays with the transaction.
    fn give_up(&mut self, key: &LockKey, txn: TxnId, id: u64) -> Option<Waiter> {
        self.waiting.remove(&txn);
        let queue = &mut self.locks.get_mut(key)?.queue;
        let waiter = queue.remove(queue.iter().position(|waiter| waiter.id == id)?);
        self.serve(key);
        waiter
    }

    fn waiter(&self, txn: TxnId) -> Option<&Waiter> {
        self.locks.get(self.waiting.get(&txn)?)?.queue.iter().find(|it| it.txn == txn)
    }

    /// Returns the transactions that block a waiting transaction.
    fn blockers(&self, txn: TxnId) -> Vec<TxnId> {
        let Some(state) = self.waiting.get(&txn).and_then(|key| self.locks.get(key)) else {
            return Vec::new();
        };
        let Some(position) = state.queue.iter().position(|waiter| waiter.txn == txn) else {
            return Vec::new();
        };
        let Some(mode) = state.queue.get(position).map(|waiter| waiter.mode) else {
            return Vec::new();
        };
        let holders = state.holders.iter().filter(|(_, held)| mode.conflicts_with(*held));
        let ahead = state.queue.iter().take(position).filter(|w| mode.conflicts_with(w.mode));
        let mut blockers: Vec<TxnId> = holders.map(|(holder, _)| *holder).collect();
        blockers.extend(&state.queue[position].bulk_blockers);
        blockers.extend(ahead.map(|waiter| waiter.txn));
        blockers.retain(|blocker| *blocker != txn);
        blockers
    }

    /// The path from `start` back to itself in the wait-for graph.
    fn find_cycle(&self, start: TxnId) -> Option<Vec<TxnId>> {
        let mut seen = HashSet::new();
        let mut path = vec![start];
        let mut pending = vec![self.blockers(start)];
        while let Some(next) = pending.last_mut() {
            let Some(txn) = next.pop() else {
                pending.pop();
                path.pop();
                continue;
            };
            if txn == start {
                return Some(path);
            }
            if seen.insert(txn) && !self.waiter(txn).is_some_and(|it| it.gives_way) {
                path.push(txn);
                pending.push(self.blockers(txn));
            }
        }
        None
    }
}

fn describe_cycle(cycle: &[TxnId]) -> String {
    let lines = cycle.iter().enumerate().map(|(position, txn)| {
        let next = cycle.get((position + 1) % cycle.len()).unwrap_or(txn);
        format!("Transaction {txn} waits for a lock; blocked by transaction {next}.")
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Releases the lock of `await_free`, even if it is granted to a request that is dropped.
struct Passing<'a> {
    manager: &'a LockManager,
    txn: TxnId,
}

impl Drop for Passing<'_> {
    fn drop(&mut self) {
        self.manager.release_after(self.txn, PASSING_MARK - 1, |_, _| {});
        let mut inner = self.manager.inner.lock();
        if inner.held.get(&self.txn).is_some_and(Vec::is_empty) && !inner.doomed.contains(&self.txn)
        {
            inner.held.remove(&self.txn);
        }
    }
}

/// Leaves the queue when the request is dropped.
struct Waiting<'a> {
    manager: &'a LockManager,
    key: LockKey,
    txn: TxnId,
    id: u64,
    is_over: bool,
}

impl Waiting<'_> {
    fn finish(mut self) {
        self.is_over = true;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.manager.inner.lock().give_up(&self.key, self.txn, self.id);
        }
    }
}
