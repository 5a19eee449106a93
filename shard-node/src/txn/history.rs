//! The keys that recent commits changed, and the validation of SERIALIZABLE transactions.
//!
//! A SERIALIZABLE writer commits only if nothing that it read has changed since its snapshot. The
//! log order is then a serial order, and every snapshot is a prefix of it, so readers need no
//! check. Keys are kept only while a snapshot that tracks its reads is open. The history covers the
//! commits of this leader, which is enough because a transaction ends with its leader's tenure.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use cortex_shard_api::{LogIndex, Oid, ShardError, StorageId, TableDescriptor};
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;

use super::{
    Txn,
    read_set::{ReadSet, Reads},
    snapshot::{Published, Readers},
};
use crate::{
    core::Core,
    fences::{FenceKey, Raised, Used},
    stats::storage_of,
};

/// Number of keys that are kept. Older ones count as changes of their whole table or index. This
/// also bounds the time for which a validation delays other commits.
const KEYS_MAX: usize = if cfg!(test) { 64 } else { 1 << 17 };

/// The same limit for the total length of the keys.
const KEY_BYTES_MAX: usize = 16 << 20;

/// Number of tables above which changes before the oldest snapshot are forgotten.
const TABLES_MIN: usize = 4096;

#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The number of tracking snapshots at each log index.
    watches: BTreeMap<LogIndex, usize>,
    commits: VecDeque<Changes>,
    n_keys: usize,
    n_bytes: usize,
    /// The newest commit that changed a storage and whose keys are not kept.
    storages: HashMap<StorageId, LogIndex>,
    /// The newest commit that wrote or locked each table, whether or not a snapshot is open.
    tables: HashMap<Oid, LogIndex>,
    /// The size of `tables` after it was last pruned.
    n_tables_kept: usize,
}

/// The changes of one commit.
#[derive(Default)]
pub(super) struct Changes {
    index: LogIndex,
    keys: Vec<Box<[u8]>>,
    n_bytes: usize,
    /// Storages with more changes than `keys` may hold.
    storages: HashSet<StorageId>,
}

impl Changes {
    pub(super) fn of(txn: &Txn, index: LogIndex) -> Changes {
        let mut changes = Changes { index, ..Changes::default() };
        let spilled = txn.writes.read().changed_keys(|key| changes.add(key));
        changes.storages.extend(spilled);
        changes
    }

    fn add(&mut self, key: &[u8]) {
        if self.keys.len() < KEYS_MAX && self.n_bytes < KEY_BYTES_MAX {
            self.n_bytes += key.len();
            self.keys.push(key.into());
        } else {
            self.storages.insert(storage_of(key));
        }
    }
}

/// Keeps the changes after a snapshot in the history.
pub(crate) struct Watch {
    history: History,
    since: LogIndex,
}

impl Watch {
    pub(super) fn since(&self) -> LogIndex {
        self.since
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut state = self.history.0.lock();
        if let Some(count) = state.watches.get_mut(&self.since) {
            *count -= 1;
            if *count == 0 {
                state.watches.remove(&self.since);
                state.forget_unwatched();
            }
        }
    }
}

impl History {
    /// Returns the newest state, and keeps all later changes.
    pub(crate) fn watch(&self, readers: &Readers) -> (Arc<Published>, Watch) {
        // The sequencer publishes before it calls `record`. So under the lock, a commit is either
        // in the state, or `record` sees the watch.
        let mut state = self.0.lock();
        let published = readers.load_full();
        let since = published.applied;
        *state.watches.entry(since).or_default() += 1;
        (published, Watch { history: self.clone(), since })
    }

    /// Adds a commit that has been published. `known` are its changes, if they were computed.
    pub(super) fn record(
        &self,
        readers: &Readers,
        (txn, index): (&Txn, LogIndex),
        known: Option<Changes>,
    ) {
        let used = txn.state.lock().used.clone();
        let mut state = self.0.lock();
        state.tables.extend(used.iter().map(|used| (used.table, index)));
        if state.tables.len() > TABLES_MIN + 2 * state.n_tables_kept {
            let oldest = readers.oldest();
            state.tables.retain(|_, changed| *changed > oldest);
            state.n_tables_kept = state.tables.len();
        }
        if state.watches.first_key_value().is_some_and(|(since, _)| *since < index) {
            drop(state);
            let changes = known.unwrap_or_else(|| Changes::of(txn, index));
            self.0.lock().push(changes);
        }
    }

    /// True if a commit after `since` may have changed the table. A snapshot at `since` must be
    /// open.
    pub(crate) fn has_changed(&self, table: Oid, since: LogIndex) -> bool {
        self.0.lock().tables.get(&table).is_some_and(|changed| *changed > since)
    }
}

impl State {
    fn push(&mut self, changes: Changes) {
        self.n_keys += changes.keys.len() + 1;
        self.n_bytes += changes.n_bytes;
        self.commits.push_back(changes);
        self.forget_unwatched();
        while (self.n_keys > KEYS_MAX || self.n_bytes > KEY_BYTES_MAX)
            && let Some(oldest) = self.pop()
        {
            let storages = oldest.keys.iter().map(|key| storage_of(key)).chain(oldest.storages);
            self.storages.extend(storages.map(|storage| (storage, oldest.index)));
        }
    }

    fn pop(&mut self) -> Option<Changes> {
        let oldest = self.commits.pop_front()?;
        self.n_keys -= oldest.keys.len() + 1;
        self.n_bytes -= oldest.n_bytes;
        Some(oldest)
    }

    fn forget_unwatched(&mut self) {
        let since = self.watches.first_key_value().map_or(LogIndex(u64::MAX), |(it, _)| *it);
        while self.commits.front().is_some_and(|it| it.index <= since) {
            self.pop();
        }
        if !self.storages.is_empty() {
            self.storages.retain(|_, changed| *changed > since);
        }
    }
}

/// Fails if anything that a transaction has read has changed since its snapshot. `pending` and
/// `fences` are from entries that are logged but not published.
pub(super) fn validate(
    core: &Core,
    set: &ReadSet,
    pending: &[Changes],
    fences: &[Raised],
) -> Result<(), ShardError> {
    set.inspect(|reads| {
        // After a move or a rewrite, the rows change under other keys or on another shard.
        let is_fenced = |used: Used| match used.key {
            FenceKey::Shape(_) => {
                core.fences.check_used(&[used]).is_err()
                    || fences.iter().any(|it| it.forbids(&used))
            }
            // A move excuses writers outside of its ranges, but their reads may lie inside.
            FenceKey::Placement(_) => {
                core.fences.current(used.key) > used.version
                    || fences.iter().any(|it| it.key == used.key && it.version > used.version)
            }
        };
        let is_replaced = |it: &&TableDescriptor| {
            FenceKey::of_table(it)
                .into_iter()
                .any(|(key, version)| is_fenced(Used { table: it.oid, key, version }))
        };
        if let Some(table) = reads.tables().find(is_replaced) {
            return Err(ShardError::ReadConflict { table: Some(table.qualified_name()) });
        }
        let state = core.history.0.lock();
        let Some(storage) = find_conflict(&state, set.since(), reads, pending) else {
            return Ok(());
        };
        let has_storage = |table: &&TableDescriptor| {
            let mut storages = table.indexes.iter().map(|it| it.storage).chain([table.storage]);
            storages.any(|it| it == storage)
        };
        let table = reads.tables().find(has_storage).map(TableDescriptor::qualified_name);
        Err(ShardError::ReadConflict { table })
    })
}

/// Returns a storage with a conflict.
fn find_conflict(
    state: &State,
    since: LogIndex,
    reads: &Reads,
    pending: &[Changes],
) -> Option<StorageId> {
    let first = state.commits.partition_point(|it| it.index <= since);
    let commits = || state.commits.range(first..).chain(pending);
    if let Some(key) = commits().flat_map(|it| &it.keys).find(|key| reads.has_key(key)) {
        return Some(storage_of(key));
    }
    let older = state.storages.iter().filter(|(_, changed)| **changed > since).map(|(it, _)| it);
    let mut changed = older.chain(commits().flat_map(|it| &it.storages)).peekable();
    changed.peek()?;
    let read = reads.all_storages();
    changed.find(|storage| read.contains(*storage)).copied()
}

/// Like `validate`, outside the sequencer. A commit can still fail later.
pub(crate) fn check_current(core: &Core, reads: &ReadSet) -> Result<(), ShardError> {
    validate(core, reads, &[], &[])
}
