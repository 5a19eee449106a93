//! The registry of a shard's vector indexes, of those that the sequencer notifies, and of their
//! threads.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
};

use cortex_shard_api::{ShardId, StorageId, TableDescriptor, vector::VectorProblem};
use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::{Mutex, RwLock};

use super::{
    feed::{Feed, Followers},
    index::{Index, IndexId},
    memory::Memory,
    saved,
    workers::{self, Job, WORKERS},
};
use crate::{blocking::IS_SIMULATED, core::Core};

/// All vector indexes of a shard.
pub(crate) struct VectorIndexes {
    shard: ShardId,
    /// Where their snapshots are.
    directory: PathBuf,
    indexes: RwLock<HashMap<IndexId, Arc<Index>>>,
    followers: RwLock<Followers>,
    /// Each index is in the queue once at the most.
    jobs: (Sender<Job>, Receiver<Job>),
    threads: Mutex<Vec<JoinHandle<()>>>,
    pub(crate) memory: Memory,
}

impl VectorIndexes {
    pub(crate) fn new(shard: ShardId, directory: &Path) -> VectorIndexes {
        VectorIndexes {
            shard,
            directory: directory.join("vectors"),
            indexes: RwLock::default(),
            followers: RwLock::default(),
            jobs: unbounded(),
            threads: Mutex::default(),
            memory: Memory::default(),
        }
    }

    /// For the changes of one group, until it is published.
    pub(crate) fn feed(&self) -> Feed<'_> {
        Feed::new(self, self.followers.read())
    }

    /// True if an index follows the changes of this table, or if the followers are just changing.
    pub(crate) fn is_followed(&self, storage: StorageId) -> bool {
        // The sequencer may hold a feed while it waits for the caller, so this must not queue
        // behind a writer.
        self.followers.try_read().is_none_or(|it| it.contains_key(&storage))
    }

    /// Schedules an index for a worker.
    pub(super) fn wake(&self, index: &Arc<Index>) {
        if index.turn.wake() {
            self.queue(index);
        }
    }

    pub(super) fn queue(&self, index: &Arc<Index>) {
        // The queue is unbounded, and `self` holds its receiver.
        let _ = self.jobs.0.send(Job::Index(index.clone()));
    }

    /// Returns the index at a position of the table, creating it if needed. Returns `None` if that
    /// is not a vector index, or if its storage or the table's is dropped.
    pub(super) fn get(
        &self,
        core: &Arc<Core>,
        table: &Arc<TableDescriptor>,
        position: usize,
        is_dropped: impl Fn(StorageId) -> bool,
    ) -> Option<Arc<Index>> {
        let descriptor = table.indexes.get(position)?;
        let id = IndexId { table: table.storage, index: descriptor.storage };
        if let Some(index) = self.indexes.read().get(&id) {
            let index = index.clone();
            if index.learn(table) {
                self.wake(&index);
            }
            return Some(index);
        }
        let spec = descriptor.vector()?.clone();
        let mut indexes = self.indexes.write();
        // Checked under the same lock that a drop holds while it looks for the index.
        if is_dropped(id.table) || is_dropped(id.index) {
            return None;
        }
        let make = || Arc::new(Index::new(self.shard, table.clone(), id, spec));
        let index = indexes.entry(id).or_insert_with(make).clone();
        drop(indexes);
        self.start(core);
        self.wake(&index);
        Some(index)
    }

    /// True if an index has replaced this descriptor with one that contradicts it.
    pub(crate) fn has_discarded(&self, table: &TableDescriptor, position: usize) -> bool {
        let id = table
            .indexes
            .get(position)
            .map(|it| IndexId { table: table.storage, index: it.storage });
        id.is_some_and(|id| self.indexes.read().get(&id).is_some_and(|it| it.has_discarded(table)))
    }

    /// Returns the started indexes that fit.
    pub(super) fn find(&self, fits: impl Fn(&IndexId) -> bool) -> Vec<Arc<Index>> {
        self.indexes.read().values().filter(|it| fits(&it.id)).cloned().collect()
    }

    /// Answers `vector_problems`.
    pub(crate) fn problems(&self) -> Vec<(StorageId, VectorProblem)> {
        self.find(|_| true).iter().filter_map(|it| Some((it.id.index, it.problem()?))).collect()
    }

    /// All indexes, each by its table and its position there.
    pub(crate) fn all(&self) -> Vec<(Arc<TableDescriptor>, usize)> {
        let indexes = self.indexes.read();
        let find = |(id, index): (&IndexId, &Arc<Index>)| {
            let table = index.table.load_full();
            let position = table.indexes.iter().position(|it| it.storage == id.index)?;
            Some((table, position))
        };
        indexes.iter().filter_map(find).collect()
    }

    /// Starts loading the saved indexes before any request needs them.
    pub(crate) fn open(&self, core: &Arc<Core>) {
        for (table, position) in saved::indexes(self.shard, &self.directory) {
            self.get(core, &table, position, |_| false);
        }
    }

    /// Saves the indexes that changed since their last save. Called after the threads have ended.
    pub(crate) fn save(&self, core: &Core) {
        for index in self.indexes.read().values() {
            if let Some(built) = index.built.load_full()
                && index.n_unsaved() > 0
            {
                saved::save(core, index, &built);
            }
        }
    }

    /// Starts the threads, if there are none.
    fn start(&self, core: &Arc<Core>) {
        if IS_SIMULATED.get() {
            return drop(tokio::spawn(workers::simulate(
                Arc::downgrade(core),
                self.jobs.1.clone(),
            )));
        }
        let mut threads = self.threads.lock();
        if !threads.is_empty() || core.is_stopping.load(Ordering::Acquire) {
            return;
        }
        for n in 0..WORKERS {
            match workers::start(core, self.jobs.1.clone(), n) {
                Ok(thread) => threads.push(thread),
                Err(error) => {
                    tracing::error!(
                        shard = %self.shard,
                        %error,
                        "could not start a vector index thread; searches scan all rows"
                    );
                }
            }
        }
    }

    /// Stops the threads. The core must already be marked as stopping.
    pub(crate) fn stop(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        for _ in &threads {
            // The queue is unbounded.
            let _ = self.jobs.0.send(Job::Stop);
        }
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!(shard = %self.shard, "a thread for vector indexes panicked");
            }
        }
        self.find(|_| true).iter().for_each(|it| it.rebuilds.lock().clear());
    }

    /// Subscribes the index to the changes of all groups that are not yet published when this
    /// returns.
    pub(super) fn follow(&self, index: &Arc<Index>) {
        let mut followers = self.followers.write();
        let of_table = followers.entry(index.id.table).or_default();
        if !index.is_gone() && !of_table.iter().any(|other| Arc::ptr_eq(other, index)) {
            of_table.push(index.clone());
        }
    }

    pub(super) fn unfollow(&self, index: &Arc<Index>) {
        let mut followers = self.followers.write();
        if let Some(of_table) = followers.get_mut(&index.id.table) {
            of_table.retain(|other| !Arc::ptr_eq(other, index));
            if of_table.is_empty() {
                followers.remove(&index.id.table);
            }
        }
    }

    /// Wakes the indexes that have time-based work due.
    pub(super) fn wake_aged(&self, core: &Core) {
        let indexes = self.find(|_| true);
        indexes.iter().filter(|index| index.is_work_due(core)).for_each(|index| self.wake(index));
    }

    /// Removes a dropped storage's indexes from memory and disk.
    pub(crate) fn drop_storage(&self, storage: StorageId) {
        let is_of = |id: &IndexId| id.table == storage || id.index == storage;
        let gone: Vec<Arc<Index>> =
            self.indexes.write().extract_if(|id, _| is_of(id)).map(|(_, index)| index).collect();
        for index in gone {
            index.give_up();
            self.unfollow(&index);
        }
        saved::remove(self.shard, &self.directory, is_of);
    }

    /// Returns the storages of vector indexes. They have no keys from which they could be
    /// discovered.
    pub(crate) fn storages(&self) -> Vec<StorageId> {
        self.indexes.read().keys().map(|id| id.index).collect()
    }

    /// Rows linked since the shard was opened.
    #[cfg(test)]
    pub(crate) fn rows_linked(&self) -> u64 {
        let linked = |index: &Arc<Index>| index.progress.rows_linked.load(Ordering::Relaxed);
        self.indexes.read().values().map(linked).sum()
    }

    /// Changed rows that are not appended yet.
    #[cfg(test)]
    pub(crate) fn n_changed(&self) -> usize {
        self.indexes.read().values().map(|it| it.delta.len()).sum()
    }

    /// Numbers in all indexes of row versions that have ended.
    #[cfg(test)]
    pub(crate) fn numbers_ended(&self) -> usize {
        let indexes = self.indexes.read();
        let built = indexes.values().filter_map(|index| index.built.load_full());
        built.map(|built| built.contents.rows.counts().ended).sum()
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }
}
