//! Transactions in one shard.
//!
//! `write_set` and `locks` hold a transaction's state, `snapshot` defines what a reader sees, and
//! `sequencer` makes a commit durable and visible. The rules of SQL writes are in `write`.
//! `read_set` and `history` validate the reads of SERIALIZABLE transactions.
//!
//! ```text
//!  statement ─► locks ─► newest published snapshot ∪ own writes ─► write set
//!  commit    ─► sequencer: append ─► fdatasync (one for the group) ─► apply ─► publish ─► release locks ─► answer
//! ```

mod bulk_locks;

/// Entries of a commit.
mod commit_entry;

pub(crate) mod history;

pub(crate) mod locks;

pub(crate) mod marker;

pub(crate) mod pending_keys;

pub(crate) mod read_set;

pub(crate) mod receipts;

mod recent;
pub(crate) mod records;

pub(crate) mod removals;

pub(crate) mod request;

pub(crate) mod sequencer;

pub(crate) mod snapshot;

pub(crate) mod staging;

pub(crate) mod validated;

pub(crate) mod write_set;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, OnceLock},
    time::Instant,
};

use self::{locks::LockMode, read_set::ReadSet, snapshot::ReadView, write_set::WriteSet};
use cortex_shard_api::{
    LogIndex, Oid, ShardError, ShardId, StorageId, TableDescriptor, TxnId, commits::CommitNote,
    descriptor::Fence, notifications::Notification,
};
use hashbrown::HashSet;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use crate::{
    core::Core,
    fences::{FenceKey, Used},
    moves::Step,
    simulation::Protection,
    storage::{Keyspace, StorageError},
};

/// A transaction's state in one shard.
pub(crate) struct Txn {
    pub id: TxnId,
    /// The tenure in which the transaction began. Its locks are invalid in any other tenure.
    pub tenure: u64,
    pub begun: Instant,
    pub writes: Arc<RwLock<WriteSet>>,
    pub state: Mutex<TxnState>,
    /// Set above READ COMMITTED.
    pub base: OnceLock<TxnBase>,
    /// The disk space for the commit.
    pub space: crate::space::CommitSpace,
}

/// See `isolation::Base`.
pub(crate) struct TxnBase {
    /// The snapshot, and the transaction's writes as of each read.
    pub view: ReadView,
    pub validates: bool,
}

#[derive(Default)]
pub(crate) struct TxnState {
    /// Tables on which the transaction holds a lock, so that later statements need not request it.
    pub tables: HashSet<Oid>,
    /// Tables that it holds exclusively: it may be changing their schema.
    pub exclusive: HashSet<Oid>,
    /// The oldest versions that the transaction wrote with. No fence may pass them before it
    /// commits.
    pub used: SmallVec<Used, 2>,
    /// Fences that it raises, each with the mark of its statement.
    pub fences: Vec<(u32, Fence)>,
    /// Versions of tables that the transaction wrote under an exclusive lock. After the commit they
    /// apply to other transactions, until a restart. Each has the mark of the first statement that
    /// wrote with it.
    pub versions: BTreeMap<(FenceKey, u64), u32>,
    /// The running statement's pending checks of self-referencing foreign keys.
    pub deferred: Option<crate::write::Deferred>,
    /// Deferred checks that must run before the commit.
    pub put_off: crate::write::DeferredChecks,
    /// Storages of reference tables that it may have written, on their primary copy.
    pub copied: BTreeSet<StorageId>,
    /// Set if the transaction applies changes of another shard's reference tables. Its values are
    /// in stored form, including their versions.
    pub follows: Option<Follows>,
    /// Set if the transaction is a step of a move on the target shard.
    pub moving: Option<Step>,
    /// Tables that it has indexed or rewritten, from their newest rows.
    pub rebuilt: Vec<Oid>,
    pub notifications: Vec<Notification>,
    /// True if the commit stores a `marker`.
    pub has_marker: bool,
    pub note: CommitNote,
    /// The response that the receipt stores.
    pub response: Vec<u8>,
    /// True after commit or rollback. A request that is still running must not write.
    pub is_over: bool,
    pub staged: Option<staging::Staged>,
    pub commit: CommitStep,
    pub validation: Option<validated::Validation>,
}

/// The state of a queued commit: either the sequencer takes it, or the requester withdraws it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CommitStep {
    #[default]
    Open,
    Taken,
    Withdrawn,
}

/// The copies that a transaction advances, with the old and new index in the source's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follows {
    pub source: ShardId,
    pub from: LogIndex,
    pub to: LogIndex,
    /// The source's leader incarnation that wrote `to`.
    pub opening: u64,
}

impl TxnState {
    /// Removes `versions` and returns the highest version of each table.
    pub(crate) fn take_versions(&mut self) -> BTreeMap<FenceKey, u64> {
        let mut highest = BTreeMap::new();
        for (key, version) in std::mem::take(&mut self.versions).into_keys() {
            highest.insert(key, version);
        }
        highest
    }

    /// Returns the keys of the fences that reject the earlier writes of other transactions.
    pub(crate) fn strict_fences(&self) -> BTreeSet<FenceKey> {
        let strict = self.fences.iter().filter(|(_, it)| !matches!(it, Fence::Privileges { .. }));
        strict.map(|(_, fence)| FenceKey::of(*fence).0).collect()
    }

    /// Forgets what relied on a table lock that a rollback has reduced to `left`.
    pub(crate) fn weaken(&mut self, table: Oid, left: Option<LockMode>) {
        self.tables.remove(&table);
        self.exclusive.remove(&table);
        if left.is_none() {
            // No write of the table remains, so a schema change must not fail the commit.
            self.used.retain(|used| used.table != table);
            self.rebuilt.retain(|rebuilt| *rebuilt != table);
        }
    }

    /// Notes with which versions it writes a table.
    pub(crate) fn note_used(&mut self, table: &TableDescriptor) {
        for (key, version) in FenceKey::of_table(table) {
            let used = Used { table: table.oid, key, version };
            match self.used.iter_mut().find(|it| it.key == key && it.table == table.oid) {
                Some(known) => known.version = version.min(known.version),
                None => self.used.push(used),
            }
        }
    }
}

impl Txn {
    /// Returns the mark of the write that replaced the row as it was before the mark `first`.
    pub(crate) fn written_since(
        &self,
        key: &[u8],
        first: u32,
    ) -> Result<Option<u32>, StorageError> {
        self.writes.read().first_mark_since(Keyspace::Rows, key, first)
    }

    pub(crate) fn has_written_row(&self, key: &[u8]) -> Result<bool, StorageError> {
        Ok(self.writes.read().get(Keyspace::Rows, key, write_set::NEWEST)?.is_some())
    }

    pub(crate) fn new(id: TxnId, tenure: u64, spill_directory: &Path, budget: usize) -> Txn {
        let writes = WriteSet::new(spill_directory.to_owned(), budget);
        Txn {
            id,
            tenure,
            begun: Instant::now(),
            writes: Arc::new(RwLock::new(writes)),
            state: Mutex::default(),
            base: OnceLock::new(),
            space: Default::default(),
        }
    }

    /// Fails with 40001 if the replica has stepped down since the transaction began.
    pub(crate) fn check_tenure(&self, core: &Core) -> Result<(), ShardError> {
        if Protection::TransactionTenure.is_off() {
            return Ok(());
        }
        core.check_tenure(self.tenure).map_err(|_| ShardError::TransactionLost { shard: core.id })
    }

    /// Claims the commit for the sequencer. Returns `false` if it was withdrawn.
    pub(crate) fn take_commit(&self) -> bool {
        self.decide(CommitStep::Taken)
    }

    /// Withdraws a queued commit. Returns `false` if it is too late.
    pub(crate) fn withdraw_commit(&self) -> bool {
        self.decide(CommitStep::Withdrawn)
    }

    /// The first caller decides.
    fn decide(&self, step: CommitStep) -> bool {
        let mut state = self.state.lock();
        let is_first = state.commit == CommitStep::Open;
        if is_first {
            state.commit = step;
        }
        is_first
    }

    pub(crate) fn has_written(&self) -> bool {
        !self.writes.read().is_empty()
    }

    /// Whether its commit leaves anything in the log.
    pub(crate) fn is_writing(&self) -> bool {
        self.has_written() || {
            let state = self.state.lock();
            !state.fences.is_empty() || !state.notifications.is_empty() || state.has_marker
        }
    }

    /// Returns the reads that must be unchanged at the commit. A transaction without writes takes
    /// effect at its snapshot, so it has none.
    pub(crate) fn validated_reads(&self) -> Option<&ReadSet> {
        self.base.get().filter(|base| base.validates && self.has_written())?.view.reads()
    }

    /// Returns the write set, if the transaction has written.
    pub(crate) fn written(&self) -> Option<&Arc<RwLock<WriteSet>>> {
        self.has_written().then_some(&self.writes)
    }
}
