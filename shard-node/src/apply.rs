//! Applies log entries to the state: on commit, during replay and on followers.
//!
//! `Applier` also deletes a storage or a range in batches. The entries come from `txn::sequencer`
//! and `recovery`. Their effects on the shard's in-memory metadata are in `effects`.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use cortex_shard_api::{LogIndex, StorageId};

use crate::{
    entry::{Chunks, Entry, OpReader, OpenChunks, StoredOps},
    log::{LogError, ShardLog},
    reference_copies::storage_key,
    sequence_keys::sequence_key,
    stats::Change,
    storage::{KeyRange, Keyspace, Op, Prepared, Storage, StorageError, StorageSnapshot, after},
    txn::staging::{builder::Built, stages::stage_op},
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

/// A change that is applied.
#[derive(Clone, Copy)]
pub(crate) enum Seen<'a> {
    /// The value of a row may be missing.
    Op(&'a Op),
    /// Any keys of one table or index, from this one on.
    KeysFrom(&'a [u8]),
}

/// Callback for every applied change, with the index of the entry that makes it visible.
pub(crate) type OnChange<'a> = Option<&'a mut dyn FnMut(LogIndex, Seen<'_>)>;

/// Applies entries to the storage, in log order.
pub(crate) struct Applier<'a> {
    storage: &'a dyn Storage,
    log: &'a dyn ShardLog,
    ops: Vec<Op>,
    changes: Vec<Change>,
    begun: Option<OpenChunks>,
    on_change: OnChange<'a>,
    /// The files of the next entry, if that commits a stage and they were built.
    pub built: Option<Built>,
    ended_stages: Vec<LogIndex>,
}

impl<'a> Applier<'a> {
    pub(crate) fn new(
        storage: &'a dyn Storage,
        log: &'a dyn ShardLog,
        begun: Option<OpenChunks>,
        on_change: OnChange<'a>,
    ) -> Applier<'a> {
        let (ops, changes, ended_stages) = Default::default();
        Applier { storage, log, ops, changes, begun, on_change, built: None, ended_stages }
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
            Entry::Commit { chunks, n_chunks, deltas, ops } => {
                let first = chunks.begin_at(begun)?;
                self.flush()?;
                let found = self.apply_chunks(chunks, first..index, n_chunks)?;
                if found != n_chunks {
                    let what = format!("commit record {index} has {found} chunks of {n_chunks}");
                    return Err(StorageError::Corrupt(what));
                }
                self.push_ops(index, ops.at(index))?;
                self.ended_stages.extend(matches!(chunks, Chunks::Staged(_)).then_some(first));
                self.changes.push(Change::Add(deltas));
            }
            Entry::Stage => self.push(index, stage_op(index, true)),
            Entry::StagedChunk { .. } => {}
            Entry::Discard { first } => self.ended_stages.push(first),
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
        // These reach the disk only with the index. Otherwise a recovery could stop before a commit
        // record, and not know that its chunks are needed.
        self.ops.extend(self.ended_stages.iter().map(|first| stage_op(*first, false)));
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
            self.storage.drop_files(keyspace, &left.start)?;
            loop {
                match next_deletes(&*self.storage.snapshot(), keyspace, &mut left) {
                    Ok(Some(ops)) => self.storage.apply(ops)?,
                    Ok(None) => break,
                    // No statement reads these keys again, so their damage must not stop the shard.
                    Err(StorageError::Corrupt(error)) => {
                        left = storage_range(storage);
                        if !self.storage.drop_files(keyspace, &left.start)? {
                            tracing::warn!(error, "could not delete all keys of a dropped storage");
                            break;
                        }
                    }
                    Err(error) => return Err(error),
                }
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
            on_change(index, Seen::Op(&op));
        }
        self.ops.push(op);
    }

    fn push_ops(&mut self, index: LogIndex, ops: StoredOps) -> Result<(), StorageError> {
        for op in ops {
            self.push(index, op?);
        }
        Ok(())
    }

    /// Applies the chunks of the commit record at the end of `range`, and returns their number.
    fn apply_chunks(
        &mut self,
        chunks: Chunks,
        range: Range<LogIndex>,
        n_chunks: u64,
    ) -> Result<u64, StorageError> {
        let (index, mut n_found) = (range.end, 0);
        let chunks = read_chunks(self.log, range, chunks).inspect(|_| n_found += 1);
        let mut see = |seen: Seen<'_>| self.on_change.iter_mut().for_each(|it| it(index, seen));
        if let Some(mut built) = self.built.take().filter(|built| built.n_chunks == n_chunks) {
            built.files.drain(..).try_for_each(|files| self.storage.link(files, index))?;
            built.report(see);
            return Ok(n_chunks);
        } else if n_chunks >= INGEST_CHUNKS_MIN {
            let see =
                |of, key: &[u8], value: Option<&[u8]>| see(Seen::Op(&Op::copy_of(of, key, value)));
            prepare_chunks(self.storage, (chunks, index), see, |files| {
                self.storage.link(files, index)
            })?;
        } else {
            for ops in chunks {
                self.push_ops(index, ops?.at(index))?;
                self.flush()?;
            }
        }
        Ok(n_found)
    }
}

/// Reads the chunks of one transaction from a part of the log.
pub(crate) fn read_chunks(
    log: &dyn ShardLog,
    range: Range<LogIndex>,
    chunks: Chunks,
) -> impl Iterator<Item = Result<OpReader, StorageError>> {
    let log_error = |error: LogError| match error {
        LogError::Io { .. } => StorageError::Io(error.to_string()),
        other => StorageError::Corrupt(other.to_string()),
    };
    log.replay(range).filter_map(move |entry| {
        let decoded = entry.map_err(log_error).and_then(|it| Ok(Entry::decode(&it.payload)?));
        decoded.map(|entry| chunks.ops_of(entry)).transpose()
    })
}

/// Builds the files of some chunks, whose rows get the version `place`.
pub(crate) fn prepare_chunks(
    storage: &dyn Storage,
    (mut chunks, place): (impl Iterator<Item = Result<OpReader, StorageError>>, LogIndex),
    mut see: impl FnMut(Keyspace, &[u8], Option<&[u8]>),
    mut take: impl FnMut(Prepared) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut next_chunk =
        || chunks.find(|it| !it.as_ref().is_ok_and(|ops| ops.n_bytes() == 0)).transpose();
    let mut current = next_chunk()?;
    while let Some(keyspace) = current.as_ref().map_or(Ok(None), OpReader::keyspace)? {
        take(storage.prepare(keyspace, &mut |sink| {
            while let Some(ops) = &mut current {
                ops.drain((keyspace, place), &mut |key, value| {
                    see(keyspace, key, value);
                    sink(key, value)
                })?;
                if ops.n_bytes() > 0 {
                    break;
                }
                current = next_chunk()?;
            }
            Ok(())
        })?)?;
    }
    Ok(())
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
