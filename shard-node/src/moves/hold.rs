//! Holds: block writers from moving ranges during a cutover.
//!
//! A writer locks its keys and then checks for a hold (`Holds::enter`). A hold is installed and
//! then inspects the locks. So one always sees the other: either the hold counts the transaction as
//! inside and waits for it, or the transaction waits. A transaction inside continues until the
//! grace period ends. It is then doomed (`LockManager::doom`) and can no longer commit. Earlier
//! commits are in the log once the sequencer has passed a barrier.
//!
//! `fences` rejects writers with an old map afterwards; a hold keeps the time until then short and
//! free of writes. A fence that is raised under a complete hold still lets transactions commit that
//! wrote other parts of the tables (`seal`), because they cannot have written moved rows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, ShardError, TableDescriptor, TxnId, moves::HoldRanges,
};
use hashbrown::{HashMap, HashSet};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::Ranges;
use crate::{core::Core, fences::Excused};

/// How often a hold checks whether the transactions inside have ended. Far below a noticeable
/// stall.
const TICK: Duration = Duration::from_millis(1);

/// Maximum duration of a hold, regardless of the request, because a dead coordinator keeps writers
/// waiting.
const LIMIT_MAX: Duration = Duration::from_secs(30);

/// Holds at a time: one for each move, and moves run one by one.
const HOLDS_MAX: usize = 64;

struct Hold {
    id: MoveId,
    tenure: u64,
    ranges: Ranges,
    /// The tables, each with whether every writer of it counts as inside: rows without a primary key are not locked.
    tables: HashMap<Oid, bool>,
    /// The placements that it is a cutover of, with the epochs that it began with.
    placements: Vec<(Oid, u64)>,
    deadline: Instant,
    /// True while the sequencer raises the following fence. The hold does not end before that.
    is_sealed: AtomicBool,
    inside: Mutex<Inside>,
    /// Set when it ends.
    is_over: watch::Sender<bool>,
}

#[derive(Default)]
struct Inside {
    txns: HashSet<TxnId>,
    /// True once no transaction is inside and none may enter.
    is_drained: bool,
}

impl Hold {
    fn is_in_force(&self) -> bool {
        self.is_sealed.load(Ordering::SeqCst) || self.is_within_its_time()
    }

    fn is_within_its_time(&self) -> bool {
        Instant::now() < self.deadline && !*self.is_over.borrow()
    }

    fn covers(&self, table: Oid, keys: &[Bytes]) -> bool {
        self.tables.contains_key(&table) && keys.iter().any(|key| self.ranges.contains(key))
    }
}

/// All holds of a shard.
#[derive(Default)]
pub(crate) struct Holds {
    /// True if a hold may exist. Otherwise writers skip the lock.
    is_used: AtomicBool,
    active: RwLock<Vec<Arc<Hold>>>,
}

/// Which rows of a table are written.
#[derive(Clone, Copy)]
pub(crate) enum WrittenRows<'a> {
    Keys(&'a [Bytes]),
    All,
}

impl Holds {
    fn find(&self, table: Oid, wanted: WrittenRows<'_>) -> Vec<Arc<Hold>> {
        if !self.is_used.load(Ordering::SeqCst) {
            return Vec::new();
        }
        let active = self.active.read();
        let covers = |hold: &&Arc<Hold>| {
            hold.is_in_force()
                && match wanted {
                    WrittenRows::Keys(keys) => hold.covers(table, keys),
                    WrittenRows::All => hold.tables.contains_key(&table),
                }
        };
        active.iter().filter(covers).cloned().collect()
    }

    /// Waits until no hold keeps the transaction from these rows, before it locks them. Returns whether it waited.
    pub(crate) async fn wait(&self, txn: TxnId, table: Oid, wanted: WrittenRows<'_>) -> bool {
        let mut has_waited = false;
        loop {
            let mut holds = self.find(table, wanted);
            holds.retain(|hold| !hold.inside.lock().txns.contains(&txn));
            let Some(hold) = holds.first() else { return has_waited };
            has_waited = true;
            let mut is_over = hold.is_over.subscribe();
            let until = tokio::time::Instant::from_std(hold.deadline);
            // The hold ended or timed out. Both are checked again.
            let _ = tokio::time::timeout_at(until, is_over.wait_for(|is_over| *is_over)).await;
            if hold.is_in_force() {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    /// Whether the transaction, which has locked these rows, may write them. If so, holds wait for its end.
    pub(crate) fn enter(&self, txn: TxnId, table: Oid, wanted: WrittenRows<'_>) -> bool {
        self.find(table, wanted).iter().all(|hold| {
            let mut inside = hold.inside.lock();
            if !inside.is_drained {
                inside.txns.insert(txn);
            }
            inside.txns.contains(&txn)
        })
    }

    fn put_up(&self, hold: Arc<Hold>) -> bool {
        let mut active = self.active.write();
        active.retain(|hold| hold.is_in_force());
        if active.len() >= HOLDS_MAX {
            return false;
        }
        // A repeated request takes over from the one before it.
        let before = active.iter().position(|other| other.id == hold.id);
        active.push(hold);
        self.is_used.store(true, Ordering::SeqCst);
        if let Some(before) = before {
            active.remove(before).is_over.send_replace(true);
        }
        true
    }

    /// Called before a placement's fence is raised. If a hold has kept all writers out of the
    /// moving ranges, writers of other parts of its tables may commit after the fence. The hold
    /// lasts until `unseal`.
    pub(crate) fn seal(&self, placement: Oid, version: u64) -> Excused {
        if !self.is_used.load(Ordering::SeqCst) {
            return None;
        }
        let active = self.active.read();
        let is_of = |hold: &&Arc<Hold>| {
            hold.placements.iter().any(|(id, epoch)| *id == placement && epoch + 1 == version)
        };
        let mut holds = active.iter().filter(is_of);
        let (Some(hold), None) = (holds.next(), holds.next()) else { return None };
        let was_sealed = hold.is_sealed.swap(true, Ordering::SeqCst);
        if !(hold.is_within_its_time() && hold.inside.lock().is_drained) {
            hold.is_sealed.store(was_sealed, Ordering::SeqCst);
            return None;
        }
        Some(Arc::new(hold.tables.keys().copied().collect()))
    }

    /// Called once the fences are raised.
    pub(crate) fn unseal(&self) {
        let mut active = self.active.write();
        active.retain(|hold| {
            hold.is_sealed.store(false, Ordering::SeqCst);
            hold.is_in_force()
        });
        self.is_used.store(!active.is_empty(), Ordering::SeqCst);
    }

    /// Ends the holds of a move.
    pub(crate) fn release(&self, id: MoveId) {
        self.release_where(|hold| hold.id == id);
    }

    /// Ends the holds of tenures before this one.
    pub(crate) fn release_before(&self, tenure: u64) {
        self.release_where(|hold| hold.tenure < tenure);
    }

    fn release_where(&self, ends: impl Fn(&Hold) -> bool) {
        let mut active = self.active.write();
        active.retain(|hold| {
            if ends(hold) {
                hold.is_over.send_replace(true);
            }
            hold.is_in_force()
        });
        self.is_used.store(!active.is_empty(), Ordering::SeqCst);
    }
}

/// Ends a hold that could not be established.
struct EndOnDrop<'a> {
    hold: &'a Hold,
    is_armed: bool,
}

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        if self.is_armed {
            self.hold.is_over.send_replace(true);
        }
    }
}

/// Answers `hold_ranges`. `barrier` passes through the sequencer when it is awaited.
pub(crate) async fn hold(
    core: &Core,
    tenure: u64,
    request: HoldRanges,
    barrier: impl Future<Output = Result<LogIndex, ShardError>>,
) -> Result<LogIndex, ShardError> {
    let HoldRanges { id, tables, grace, limit } = request;
    let (holds, locks) = (&core.moves.holds, &core.locks);
    let ranges = Ranges::new(core.id, &tables)?;
    let started = Instant::now();
    let is_keyless = |table: &TableDescriptor| table.primary_key.is_empty();
    let oids: HashMap<Oid, bool> =
        tables.iter().map(|part| (part.table.oid, is_keyless(&part.table))).collect();
    let hold = Arc::new(Hold {
        id,
        tenure,
        ranges,
        tables: oids,
        placements: tables.iter().map(|it| (it.table.placement_id(), it.table.epoch())).collect(),
        is_sealed: AtomicBool::new(false),
        deadline: started + limit.min(LIMIT_MAX),
        inside: Mutex::default(),
        is_over: watch::Sender::new(false),
    });
    if !holds.put_up(hold.clone()) {
        return Err(ShardError::LimitExceeded {
            what: "number of held moves".to_owned(),
            limit: HOLDS_MAX.to_string(),
        });
    }
    let mut end = EndOnDrop { hold: &hold, is_armed: true };
    let found = locks.holders_inside(&hold.tables, &hold.ranges);
    hold.inside.lock().txns.extend(found);
    loop {
        if !hold.is_in_force() {
            let reason = "the end of a hold before it was complete".to_owned();
            return Err(ShardError::Conflict { reason });
        }
        {
            let mut inside = hold.inside.lock();
            inside.txns.retain(|txn| locks.holds_any(*txn));
            if started.elapsed() >= grace {
                // A validated transaction may be committed on other shards already.
                inside.txns.retain(|txn| !core.validated.try_abort(*txn, || locks.doom(*txn)));
            }
            if inside.txns.is_empty() {
                inside.is_drained = true;
                break;
            }
        }
        tokio::time::sleep(TICK).await;
    }
    // A doomed transaction may already be queued for the sequencer. After this barrier it is
    // rejected or in the log.
    let index = barrier.await?;
    if !hold.is_in_force() {
        let reason = "the end of a hold before it was complete".to_owned();
        return Err(ShardError::Conflict { reason });
    }
    end.is_armed = false;
    Ok(index)
}
