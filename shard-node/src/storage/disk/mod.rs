//! Storage in one LSM tree for each keyspace.
//!
//! The trees have no log of their own. After a restart the state is what their files hold, and the
//! shard replays its log from the last checkpoint (docs/adr/0004).

pub(super) mod directory;
mod snapshot;
#[cfg(test)]
mod tests;

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{LogIndex, StorageId, ids::NodeId, usage::StorageHealth};
use lsm_tree::{InternalValue, SeqNo, ValueType};
use parking_lot::Mutex;

use self::snapshot::DiskSnapshot;
use super::{
    Fill, FlushToken, Keyspace, Op, PendingWrites, Prepared, ScrubStep, Storage, StorageError,
    StorageSnapshot, Versions,
    arena::Arena,
    gaps::Gaps,
    hot_keys::HotKeys,
    sources::{Caches, FilteredMemtable, maintain_page_cache},
    tree::{GARBAGE_SHARE_ON_FULL_DISK, Sizes, Tree},
};
use crate::budget::MemtableMemory;

/// Memory that rows may fill before they go to an SSTable.
const ROWS_MEMTABLE_BYTES: u64 = 32 << 20;
const INDEX_MEMTABLE_BYTES: u64 = 16 << 20;
/// Small keyspaces with few keys.
const SMALL_MEMTABLE_BYTES: u64 = 4 << 20;

/// A memtable takes at most this part of the memory of the process.
const MEMTABLE_PART: usize = 64;

/// A longer value fills most of its allocation, so a memtable needs no copy of it.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// A delete frees space only once it is flushed, which a quiet shard would never do.
const DELETE_AGE_MAX: Duration = Duration::from_secs(30);

/// The storage on disk.
pub(crate) struct DiskStorage {
    trees: [Arc<Tree>; 4],
    writer: Mutex<Writer>,
    gaps: Arc<Gaps>,
}

/// The state that changes with each write.
struct Writer {
    next_seqno: SeqNo,
    active: [Active; 4],
}

/// The memtable that takes the writes of a keyspace.
struct Active {
    memtable: Arc<FilteredMemtable>,
    memory: MemtableMemory,
    arena: Arena,
    hot_keys: HotKeys,
    first_delete: Option<Instant>,
}

impl Active {
    fn of(tree: &Arc<Tree>) -> Active {
        Active {
            memtable: tree.active(),
            memory: MemtableMemory::default(),
            arena: Arena::default(),
            hot_keys: HotKeys::default(),
            first_delete: None,
        }
    }

    /// Starts flushing the memtable, and replaces it.
    fn rotate(&mut self, tree: &Arc<Tree>) {
        tree.seal();
        *self = Active::of(tree);
        tree.wake();
    }
}

/// The parts of a state that must already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// A missing state is created empty.
    Anything,
    /// All parts must exist. A missing part was lost.
    Whole,
}

/// How to open a state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskOptions {
    /// This storage's part of the page cache's minimum size.
    pub cache_bytes: u64,
    /// Maximum number of open SSTables, at least 10.
    pub open_tables_max: usize,
    pub expect: Expect,
}

impl DiskStorage {
    /// Opens the state in `path` as its files have it, or creates it.
    pub(crate) fn open(path: &Path, options: DiskOptions) -> Result<DiskStorage, StorageError> {
        directory::prepare(path, options.expect)?;
        let caches = Arc::new(Caches::new(options.cache_bytes, options.open_tables_max.max(10)));
        let open = |keyspace| {
            Tree::open(&directory::tree_path(path, keyspace), caches.clone(), Sizes::DEFAULT)
                .inspect(|tree| _ = tree.opener.keyspace.set(keyspace))
        };
        let [rows, index, kv, meta] = Keyspace::ALL;
        let trees = [open(rows)?, open(index)?, open(kv)?, open(meta)?];
        trees.iter().for_each(Tree::wake);
        let writer = Mutex::new(Writer { next_seqno: 1, active: trees.each_ref().map(Active::of) });
        Ok(DiskStorage { trees, writer, gaps: Arc::default() })
    }

    fn add_files(&self, Prepared { keyspace, files, .. }: Prepared) -> Result<(), StorageError> {
        let tree = &self.trees[keyspace.position()];
        self.writer.lock().active[keyspace.position()].rotate(tree);
        // No snapshot has the new keys before this call returns.
        let linked = tree.link(files);
        self.gaps.forget(keyspace);
        tree.wake();
        linked
    }

    fn commit(&self, ops: Vec<Op>) {
        let Writer { next_seqno, active } = &mut *self.writer.lock();
        for mut op in ops {
            let active = &mut active[op.keyspace.position()];
            active.hot_keys.note(&op.key, op.value.is_none());
            if op.value.is_none() {
                active.first_delete.get_or_insert_with(Instant::now);
            }
            op.key = active.arena.copy(&op.key);
            if let Some(value) = op.value.as_mut().filter(|it| it.len() < COPIED_BYTES_MAX) {
                *value = active.arena.copy(value);
            }
            active.memtable.insert(entry_of(op, *next_seqno));
            *next_seqno += 1;
        }
        for ((active, tree), keyspace) in active.iter_mut().zip(&self.trees).zip(Keyspace::ALL) {
            let bytes = active.memtable.bytes();
            if active.hot_keys.take_due()
                || bytes >= memtable_bytes(keyspace)
                || active.memory.must_flush(bytes)
            {
                active.rotate(tree);
            }
        }
    }
}

impl Drop for DiskStorage {
    fn drop(&mut self) {
        self.trees.iter().for_each(|tree| tree.close());
    }
}

fn entry_of(op: Op, seqno: SeqNo) -> InternalValue {
    let kind = if op.value.is_some() { ValueType::Value } else { ValueType::Tombstone };
    InternalValue::from_components(op.key, op.value.unwrap_or_default(), seqno, kind)
}

fn memtable_bytes(keyspace: Keyspace) -> u64 {
    let most = match keyspace {
        Keyspace::Rows => ROWS_MEMTABLE_BYTES,
        Keyspace::Index => INDEX_MEMTABLE_BYTES,
        Keyspace::Kv | Keyspace::Meta => SMALL_MEMTABLE_BYTES,
    };
    (cortex_limits::process::share(MEMTABLE_PART) as u64).clamp(SMALL_MEMTABLE_BYTES, most)
}

impl Storage for DiskStorage {
    fn apply(&self, ops: Vec<Op>) -> Result<(), StorageError> {
        let mut sizes = [0; 4];
        for op in &ops {
            sizes[op.keyspace.position()] +=
                op.key.len() + op.value.as_ref().map_or(0, |it| it.len());
        }
        for (tree, n_bytes) in self.trees.iter().zip(sizes).filter(|it| it.1 > 0) {
            tree.admit(n_bytes)?;
        }
        self.gaps.apply(ops, |ops| self.commit(ops));
        Ok(())
    }

    fn ingest(
        &self,
        keyspace: Keyspace,
        ops: &mut dyn Iterator<Item = Result<Op, StorageError>>,
    ) -> Result<(), StorageError> {
        self.add_files(self.prepare(keyspace, &mut |sink| {
            for op in &mut *ops {
                op.and_then(|op| sink(&op.key, op.value.as_deref()))?;
            }
            Ok(())
        })?)?;
        self.trees[keyspace.position()].save().map(drop)
    }

    fn prepare(&self, keyspace: Keyspace, fill: Fill<'_>) -> Result<Prepared, StorageError> {
        let tree = &self.trees[keyspace.position()];
        let files = tree.prepare(fill)?;
        tree.admit(memtable_bytes(keyspace) as usize)?;
        // The link has to flush only what is written from now on.
        self.writer.lock().active[keyspace.position()].rotate(tree);
        Ok(Prepared { keyspace, files, ops: Vec::new() })
    }

    fn link(&self, prepared: Prepared, commit: LogIndex) -> Result<(), StorageError> {
        if prepared.keyspace == Keyspace::Rows {
            prepared.files.iter().for_each(|file| _ = file.commit.set(commit));
        }
        self.add_files(prepared)
    }

    fn drop_files(&self, keyspace: Keyspace, prefix: &[u8]) -> Result<bool, StorageError> {
        let tree = &self.trees[keyspace.position()];
        let has_files = tree.drop_files(prefix)? | tree.drop_damage(prefix)?;
        if has_files {
            self.gaps.forget(keyspace);
            tree.wake();
        }
        Ok(has_files)
    }

    fn snapshot(&self) -> Arc<dyn StorageSnapshot> {
        let (sources, batches) = self.gaps.snapshot(|| {
            let writer = self.writer.lock();
            Arc::new(self.trees.each_ref().map(|tree| tree.sources(writer.next_seqno)))
        });
        Arc::new(DiskSnapshot { sources, gaps: self.gaps.clone(), batches })
    }

    fn has_new_layout(&self) -> bool {
        self.trees.iter().any(|tree| tree.has_new_layout())
    }

    fn begin_flush(&self) -> Result<FlushToken, StorageError> {
        let active = &mut self.writer.lock().active;
        active.iter_mut().zip(&self.trees).for_each(|(active, tree)| active.rotate(tree));
        Ok(FlushToken(active.iter().map(|it| it.memtable.id()).collect()))
    }

    fn is_flushed(&self, token: &FlushToken) -> bool {
        self.trees.iter().zip(&token.0).all(|(tree, next)| tree.is_flushed_before(*next))
    }

    fn is_persistent(&self) -> bool {
        true
    }

    fn versions(&self) -> std::io::Result<Versions> {
        let names = Keyspace::ALL.into_iter().map(directory::tree_name);
        Ok(Versions(names.zip(self.trees.iter().map(|tree| tree.durable_version())).collect()))
    }

    fn bytes_kept(&self) -> u64 {
        self.trees.iter().map(|tree| tree.retained_bytes()).sum()
    }

    fn ahead(&self) -> PendingWrites {
        PendingWrites {
            flush: 2 * self.trees.iter().map(|tree| tree.unflushed_bytes()).sum::<u64>(),
            compaction: self.trees.iter().map(|tree| tree.compaction_bytes()).max().unwrap_or(0),
            height: self.trees.iter().map(|tree| tree.height()).max().unwrap_or(0),
        }
    }

    fn check(&self) -> Result<(), StorageError> {
        self.trees.iter().try_for_each(|tree| tree.check())
    }

    fn health(&self) -> StorageHealth {
        let mut health = StorageHealth::default();
        self.trees.iter().for_each(|tree| tree.report(&mut health));
        health
    }

    fn scrub(&self) -> Vec<ScrubStep> {
        self.trees.iter().flat_map(|tree| tree.scrub()).collect()
    }

    fn set_node(&self, node: NodeId) {
        self.trees.iter().for_each(|tree| _ = tree.opener.node.set(node));
    }

    fn tick(&self) {
        maintain_page_cache();
        for (active, tree) in self.writer.lock().active.iter_mut().zip(&self.trees) {
            if active.first_delete.is_some_and(|it| it.elapsed() >= DELETE_AGE_MAX)
                || active.memory.must_flush(active.memtable.bytes())
            {
                active.rotate(tree);
            }
            tree.retry();
        }
    }

    fn vacuum(
        &self,
        storages: &[StorageId],
        continues: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        for at in [Keyspace::Rows, Keyspace::Index].map(Keyspace::position) {
            self.writer.lock().active[at].rotate(&self.trees[at]);
            self.trees[at].vacuum(storages, continues)?;
            self.trees[at].wake();
        }
        Ok(())
    }

    fn compact(&self) -> Result<bool, StorageError> {
        let mut has_compacted = false;
        for tree in &self.trees {
            has_compacted |= tree.compact_once(GARBAGE_SHARE_ON_FULL_DISK)?;
        }
        Ok(has_compacted)
    }
}
