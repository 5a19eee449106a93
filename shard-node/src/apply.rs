//! Applies log entries to the state: on commit, during replay and on followers.
//!
//! `Applier` also deletes a storage or a range in batches. The entries come from `txn::sequencer`
//! and `recovery`. Their effects on the shard's in-memory metadata are in `effects`.

use std::{cell::Cell, ops::Range};

use bytes::{BufMut, Bytes};
use cortex_shard_api::{LogIndex, StorageId};

use crate::{
    entry::{Entry, OpenChunks, StoredOps},
    log::{LogError, ShardLog},
    reference_copies::storage_key,
    sequence_keys::sequence_key,
    stats::Change,
    storage::{KeyRange, Keyspace, Op, Storage, StorageError, StorageSnapshot, after},
};

/// Transactions with at least this many chunks are ingested directly into SSTables, bypassing the
/// memtable.
const INGEST_CHUNKS_MIN: u64 = 8;

/// Operations applied at a time during replay and cleaning.
pub(crate) const APPLY_OPS_MAX: usize = 10_000;

/// `Keyspace::Meta`: index of the last applied entry.
pub(crate) const APPLIED_KEY: &[u8] = b"applied";
/// `Keyspace::Meta`: storages whose keys are being deleted, `[prefix][storage u32 BE]`.
pub(crate) const DROP_PREFIX: &[u8] = b"drop/";

/// Callback for every applied change, with the index of the entry that makes it visible.
pub(crate) type OnChange<'a> = Option<&'a mut dyn FnMut(LogIndex, &Op)>;

/// Applies entries to the storage, in log order.
pub(crate) struct Applier<'a> {
    storage: &'a dyn Storage,
    log: &'a dyn ShardLog,
    ops: Vec<Op>,
    changes: Vec<Change>,
    begun: Option<OpenChunks>,
    on_change: OnChange<'a>,
}

impl<'a> Applier<'a> {
    pub(crate) fn new(
        storage: &'a dyn Storage,
        log: &'a dyn ShardLog,
        begun: Option<OpenChunks>,
        on_change: OnChange<'a>,
    ) -> Applier<'a> {
        Applier { storage, log, ops: Vec::new(), changes: Vec::new(), begun, on_change }
    }

    /// Returns the chunked transaction whose commit record has not arrived yet.
    pub(crate) fn begun(&self) -> Option<OpenChunks> {
        self.begun
    }

    pub(crate) fn apply(&mut self, index: LogIndex, entry: Entry) -> Result<(), StorageError> {
        let begun = self.begun.take();
        match entry {
            Entry::Batch { deltas, ops } => {
                self.push_ops(index, ops.at(index))?;
                if !deltas.is_empty() {
                    self.changes.push(Change::Add(deltas));
                }
            }
            // Waits for its commit record, which may never come.
            Entry::Chunk { id, .. } => {
                self.begun = Some(OpenChunks::with(begun, id, index));
            }
            Entry::Commit { chunks, n_chunks, deltas } => {
                let first = chunks.begin_at(begun)?;
                self.flush()?;
                self.apply_chunks(first..index, n_chunks, index)?;
                self.changes.push(Change::Add(deltas));
            }
            Entry::Drop { storages } => {
                for storage in storages {
                    let key = drop_key(storage);
                    let value = Some(Bytes::from_static(b"1"));
                    self.push(index, Op { keyspace: Keyspace::Meta, key, value });
                    self.changes.push(Change::Remove(storage));
                }
            }
            Entry::Dropped { storage } => {
                for key in [drop_key(storage), sequence_key(storage), storage_key(storage)] {
                    self.push(index, Op { keyspace: Keyspace::Meta, key, value: None });
                }
                self.changes.push(Change::Remove(storage));
            }
        }
        if self.ops.len() >= APPLY_OPS_MAX { self.flush() } else { Ok(()) }
    }

    /// Applies the remaining operations and records the applied index. Returns the changes to the
    /// counts.
    pub(crate) fn finish(mut self, applied: LogIndex) -> Result<Vec<Change>, StorageError> {
        let value = Some(Bytes::copy_from_slice(&applied.0.to_be_bytes()));
        let key = Bytes::from_static(APPLIED_KEY);
        self.ops.push(Op { keyspace: Keyspace::Meta, key, value });
        self.flush()?;
        Ok(self.changes)
    }

    /// Deletes the remaining keys of a storage that an entry reports as deleted. Replay restores
    /// keys, and a follower deletes them at its own pace.
    pub(crate) fn delete_storage(&mut self, storage: StorageId) -> Result<(), StorageError> {
        self.flush()?;
        for keyspace in [Keyspace::Rows, Keyspace::Index] {
            let mut left = storage_range(storage);
            while let Some(ops) = next_deletes(&*self.storage.snapshot(), keyspace, &mut left)? {
                self.storage.apply(ops)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        if self.ops.is_empty() {
            return Ok(());
        }
        self.storage.apply(std::mem::take(&mut self.ops))
    }

    fn push(&mut self, index: LogIndex, op: Op) {
        if let Some(on_change) = &mut self.on_change {
            on_change(index, &op);
        }
        self.ops.push(op);
    }

    fn push_ops(&mut self, index: LogIndex, ops: StoredOps) -> Result<(), StorageError> {
        for op in ops {
            self.push(index, op?);
        }
        Ok(())
    }

    fn apply_chunks(
        &mut self,
        range: Range<LogIndex>,
        n_chunks: u64,
        index: LogIndex,
    ) -> Result<(), StorageError> {
        let log_error = |error: LogError| match error {
            LogError::Io { .. } => StorageError::Io(error.to_string()),
            other => StorageError::Corrupt(other.to_string()),
        };
        let n_found = Cell::new(0);
        let mut chunks = self.log.replay(range).filter_map(|entry| {
            let decoded = entry.map_err(log_error).and_then(|it| Ok(Entry::decode(&it.payload)?));
            match decoded {
                Ok(Entry::Chunk { ops, .. }) => {
                    n_found.set(n_found.get() + 1);
                    Some(Ok(ops.at(index)))
                }
                // Entries that do not change the state may lie in between.
                Ok(_) => None,
                Err(error) => Some(Err(error)),
            }
        });
        let check_number = || match n_found.get() {
            found if found == n_chunks => Ok(()),
            found => Err(StorageError::Corrupt(format!(
                "commit record {index} has {found} chunks of {n_chunks}"
            ))),
        };
        if n_chunks < INGEST_CHUNKS_MIN {
            for ops in chunks {
                self.push_ops(index, ops?)?;
                self.flush()?;
            }
            return check_number();
        }
        // Nested iterator adapters would copy each of millions of operations several times.
        let mut current: Option<StoredOps> = None;
        let mut next_op = || loop {
            if let Some(op) = current.as_mut().and_then(Iterator::next) {
                let op = op?;
                if let Some(on_change) = &mut self.on_change {
                    on_change(index, &op);
                }
                return Ok(Some(op));
            }
            current = chunks.next().transpose()?;
            if current.is_none() {
                return Ok::<_, StorageError>(None);
            }
        };
        let mut head = next_op()?;
        while let Some(first) = head.take() {
            let keyspace = first.keyspace;
            let rest = std::iter::from_fn(|| match next_op() {
                Ok(Some(op)) if op.keyspace != keyspace => {
                    head = Some(op);
                    None
                }
                op => op.transpose(),
            });
            self.storage.ingest(keyspace, &mut std::iter::once(Ok(first)).chain(rest.fuse()))?;
        }
        check_number()
    }
}

/// All keys of a storage.
pub(crate) fn storage_range(storage: StorageId) -> KeyRange {
    KeyRange::prefix(&cortex_shard_api::key::storage_prefix(storage))
}

/// Returns deletes for the next keys of a range and advances its start, or `None` if no keys
/// remain.
pub(crate) fn next_deletes(
    snapshot: &dyn StorageSnapshot,
    keyspace: Keyspace,
    left: &mut KeyRange,
) -> Result<Option<Vec<Op>>, StorageError> {
    let mut ops: Vec<Op> = Vec::new();
    for entry in snapshot.range(keyspace, left.clone(), false).take(APPLY_OPS_MAX) {
        let (key, _) = entry?;
        // A key that was read is a slice of its block. Without a copy, the memtable would keep the
        // whole block alive.
        ops.push(Op { keyspace, key: Bytes::copy_from_slice(&key), value: None });
    }
    let Some(last) = ops.last() else { return Ok(None) };
    left.start = after(&last.key);
    Ok(Some(ops))
}

/// Storages whose deletion is not finished.
pub(crate) fn dropping(snapshot: &dyn StorageSnapshot) -> Result<Vec<StorageId>, StorageError> {
    let entries = snapshot.range(Keyspace::Meta, KeyRange::prefix(DROP_PREFIX), false);
    let mut storages = Vec::new();
    for entry in entries {
        let (key, _) = entry?;
        if let Some(bytes) = key.last_chunk::<4>() {
            storages.push(StorageId(u32::from_be_bytes(*bytes)));
        }
    }
    Ok(storages)
}

/// Returns the storage whose deletion an operation starts.
pub(crate) fn dropped_storage(op: &Op) -> Option<StorageId> {
    let storage = op.key.strip_prefix(DROP_PREFIX)?.first_chunk::<4>()?;
    op.value.is_some().then(|| StorageId(u32::from_be_bytes(*storage)))
}

fn drop_key(storage: StorageId) -> Bytes {
    let mut key = DROP_PREFIX.to_vec();
    key.put_u32(storage.0);
    Bytes::from(key)
}
