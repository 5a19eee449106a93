//! The times at which rows last left their keys, for WHERE CURRENT OF on a cursor without locks.
//!
//! Neither the state nor the log tells an update from a delete and an insert. The leader therefore
//! keeps its recent removals in memory. Where it lacks details, it reports a later time, never an
//! earlier one.

use std::time::{Duration, Instant};

use cortex_shard_api::{
    LogIndex, StorageId,
    removals::{RemovalAges, RemovalKind},
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::stats::storage_of;

/// Keys that a transaction lists. This bounds the sequencer's work for a large delete.
const LISTED_MAX: usize = 256;

/// Entries in each of the two generations, which then take about 1 MB together.
const GENERATION_MAX: usize = 14_000;

/// The times of log positions are thinned out at this number. Each time then stands for the earlier
/// ones within a fraction of its age, which leaves fewer than a third.
const SAMPLES_MAX: usize = 4096;
const AGE_DIVISOR: u32 = 32;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Keys {
    /// The hash of one row key.
    One(u64),
    /// The keys of a table that a large transaction has not listed.
    Unlisted(StorageId),
    Any(StorageId),
}

/// The removals of one transaction, each with its mark.
#[derive(Default)]
pub(crate) struct Removed(Vec<(u32, StorageId, (Keys, RemovalKind))>);

impl Removed {
    pub fn add<'k>(&mut self, mark: u32, kind: RemovalKind, keys: impl Iterator<Item = &'k [u8]>) {
        for key in keys {
            let storage = storage_of(key);
            let Some(unlisted) = self.0.get(LISTED_MAX..) else {
                self.0.push((mark, storage, (Keys::One(xxh3_64(key)), kind)));
                continue;
            };
            // All keys of a call belong to one table.
            let entry = (Keys::Unlisted(storage), kind);
            if unlisted.iter().all(|it| it.2 != entry) {
                self.0.push((mark, storage, entry));
            }
            return;
        }
    }

    pub fn rollback_to(&mut self, mark: u32) {
        self.0.retain(|it| it.0 < mark);
    }
}

pub(crate) struct Removals(Mutex<State>);

struct State {
    newer: HashMap<(Keys, RemovalKind), Instant>,
    older: HashMap<(Keys, RemovalKind), Instant>,
    /// For each kind, the time of the last removal that may have no entry.
    unknown: [Instant; 3],
    /// Log positions, each with the time of its publication.
    samples: Vec<(LogIndex, Instant)>,
    last_published: Instant,
}

impl Default for Removals {
    fn default() -> Removals {
        let ((newer, older, samples), now) = (Default::default(), Instant::now());
        Removals(Mutex::new(State {
            newer,
            older,
            unknown: [now; 3],
            samples,
            last_published: now,
        }))
    }
}

impl Removals {
    /// Called when a new state has replaced the one at `previous`.
    pub fn advance(&self, previous: LogIndex) {
        let (state, now) = (&mut *self.0.lock(), Instant::now());
        let published = std::mem::replace(&mut state.last_published, now);
        state.samples.push((previous, published));
        if state.samples.len() >= SAMPLES_MAX {
            state.samples.reverse();
            state.samples.dedup_by(|older, kept| kept.1 - older.1 <= (now - kept.1) / AGE_DIVISOR);
            state.samples.reverse();
        }
    }

    /// Records that rows have arrived from another leader, whose removals are unknown.
    pub fn interrupt(&self) {
        self.0.lock().unknown = [Instant::now(); 3];
    }

    /// Adds the removals of a published commit, before its locks are released.
    pub fn record(&self, removed: &Removed) {
        if removed.0.is_empty() {
            return;
        }
        let (state, now) = (&mut *self.0.lock(), Instant::now());
        if state.newer.len() >= GENERATION_MAX {
            std::mem::swap(&mut state.newer, &mut state.older);
            for ((_, kind), time) in state.newer.drain() {
                state.unknown[kind as usize] = time.max(state.unknown[kind as usize]);
            }
        }
        for &(_, storage, entry) in &removed.0 {
            state.newer.extend([(entry, now), ((Keys::Any(storage), entry.1), now)]);
        }
    }

    /// Answers `removal_ages`. `version` is that of the row that has the key now.
    pub fn ages(&self, storage: StorageId, key: &[u8], version: Option<LogIndex>) -> RemovalAges {
        let state = self.0.lock();
        let own = if key.is_empty() { Keys::Any(storage) } else { Keys::One(xxh3_64(key)) };
        // No removal has followed the commit of that row.
        let sample = version.and_then(|version| state.samples.iter().find(|it| it.0 >= version));
        let unchanged = sample.map_or(Duration::ZERO, |it| it.1.elapsed());
        RemovalKind::ALL.map(|kind| {
            let time = |keys| state.newer.get(&(keys, kind)).or(state.older.get(&(keys, kind)));
            let times = [own, Keys::Unlisted(storage)].into_iter().filter_map(time).copied();
            times.fold(state.unknown[kind as usize], Instant::max).elapsed().max(unchanged)
        })
    }
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::key::storage_prefix;

    use super::*;

    const TABLE: StorageId = StorageId(7);

    fn key(n: usize) -> Vec<u8> {
        [&storage_prefix(TABLE)[..], &n.to_be_bytes()].concat()
    }

    #[test]
    fn removal_is_reported_after_its_details_are_dropped() {
        for (n_commits, n_keys) in [(1, 1), (1, 2 * LISTED_MAX), (3 * GENERATION_MAX, 1)] {
            let removals = Removals::default();
            let hour = Duration::from_secs(3600);
            let state = || removals.0.lock();
            state().last_published -= hour;
            state().unknown.iter_mut().for_each(|it| *it -= hour);
            removals.advance(LogIndex(5));
            for commit in 0..n_commits {
                let keys = Vec::from_iter((commit..commit + n_keys).map(key));
                let mut removed = Removed::default();
                removed.add(1, RemovalKind::Deleted, keys.iter().map(Vec::as_slice));
                removed.add(2, RemovalKind::Moved, keys.iter().map(Vec::as_slice));
                removed.rollback_to(2);
                removals.record(&removed);
            }
            let are_recent = |key: &[u8], version| {
                removals.ages(TABLE, key, Some(LogIndex(version))).map(|age| age < hour)
            };
            assert_eq!(are_recent(&key(n_keys - 1), 6), [true, false, false]);
            assert_eq!(are_recent(&[], 6), [true, false, false]);
            assert_eq!(are_recent(&key(usize::MAX), 5), [false; 3]);
            assert_eq!(are_recent(&key(usize::MAX), 6)[0], n_commits * n_keys > 1);
            assert!(state().newer.len() <= GENERATION_MAX);
        }
    }
}
