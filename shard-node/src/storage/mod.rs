//! The state of a shard: the result of applying its log.
//!
//! The `Storage` trait provides ordered keyspaces with snapshots. `disk` stores them in LSM trees,
//! `memory` in a map, and `mirror` runs both and compares every result. Only the sequencer's thread
//! writes; any thread reads snapshots.
//!
//! Only the log is durable: a storage guarantees only the data that `flush` reported as on disk.
//! `cortex_shard_api::key` and `row` define keys and values, and `txn` implements transactions.

mod archive;

mod arena;

mod block;

pub(crate) mod disk;

mod frame;

mod gaps;

mod hot_keys;

pub(crate) mod key_word;

pub(crate) mod memory;

mod prepared;

pub(crate) mod saved_memory;

mod sources;

mod versions;

mod tree;

mod workers;

#[cfg(test)]
pub(crate) mod mirror;

use std::{
    fmt::Display,
    io::{self, ErrorKind},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, StorageId, ValueError, ids::NodeId, usage::StorageHealth,
};
use rustix::io::Errno;

pub(crate) use self::{
    prepared::Prepared, sources::SegmentCache, tree::salvage::check_tree, versions::Versions,
};

/// The fixed keyspaces. The numbers are part of the entry format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub(crate) enum Keyspace {
    /// Row key → `[commit index u64 BE][row]`.
    Rows = 1,
    /// Entries of secondary indexes, and large values.
    Index = 2,
    /// The catalog's entries (meta shard).
    Kv = 3,
    /// The engine's own: sequences, row id marks, storages being dropped, the applied index.
    Meta = 4,
}

impl Keyspace {
    pub(crate) const ALL: [Keyspace; 4] =
        [Keyspace::Rows, Keyspace::Index, Keyspace::Kv, Keyspace::Meta];

    pub(crate) fn from_byte(byte: u8) -> Option<Keyspace> {
        Keyspace::ALL.into_iter().find(|keyspace| *keyspace as u8 == byte)
    }

    pub(crate) fn position(self) -> usize {
        self as usize - 1
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Keyspace::Rows => "rows",
            Keyspace::Index => "idx",
            Keyspace::Kv => "kv",
            Keyspace::Meta => "meta",
        }
    }
}

/// A change of one key; `None` deletes.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub keyspace: Keyspace,
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Op {
    pub(crate) fn copy_of(keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) -> Op {
        Op { keyspace, key: Bytes::copy_from_slice(key), value: value.map(Bytes::copy_from_slice) }
    }
}

/// A storage failure, described for the operator.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum StorageError {
    /// Bytes on disk are not what was written.
    #[error("{0}")]
    Corrupt(String),
    #[error("{0}")]
    Io(String),
    /// The disk is full.
    #[error("{0}")]
    Full(String),
}

impl StorageError {
    pub(crate) fn io(context: &str, error: &io::Error) -> StorageError {
        let what =
            if context.is_empty() { error.to_string() } else { format!("{context}: {error}") };
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StorageError::Full(what),
            _ => StorageError::Io(what),
        }
    }

    /// Returns the error for stored data that could not be read. A missing or short file is damage,
    /// as is a bad sector.
    fn reading(what: impl Display, error: lsm_tree::Error) -> StorageError {
        use ErrorKind::{InvalidData, InvalidInput, NotADirectory, NotFound, UnexpectedEof};
        let is_damage = match &error {
            lsm_tree::Error::Io(it) if Errno::from_io_error(it) == Some(Errno::IO) => true,
            lsm_tree::Error::Io(it) => matches!(
                it.kind(),
                NotFound | NotADirectory | UnexpectedEof | InvalidData | InvalidInput
            ),
            _ => true,
        };
        let what = format!("could not read {what}: {}", StorageError::from(error));
        if is_damage { StorageError::Corrupt(what) } else { StorageError::Io(what) }
    }
}

impl From<ValueError> for StorageError {
    fn from(error: ValueError) -> StorageError {
        StorageError::Corrupt(error.to_string())
    }
}

impl From<lsm_tree::Error> for StorageError {
    /// Puts the cause in words. lsm-tree displays its errors in Rust's debug format.
    fn from(error: lsm_tree::Error) -> StorageError {
        use lsm_tree::Error;
        let cause = match error {
            Error::Io(error) => return StorageError::io("", &error),
            Error::ChecksumMismatch { .. } => "the data does not match its checksum",
            Error::Decompress(_) => "the data cannot be decompressed",
            Error::InvalidVersion(_) => "the file has an unknown format version",
            Error::Unrecoverable => "the file is incomplete",
            _ => "the stored data is malformed",
        };
        StorageError::Corrupt(cause.to_owned())
    }
}

/// Keys with values, in key order (or reverse).
pub(crate) type Entries = Box<dyn Iterator<Item = Result<(Bytes, Bytes), StorageError>> + Send>;

/// Takes the change of one key; `None` deletes.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), StorageError>;

/// Produces changes whose keys ascend within one keyspace, each once.
pub(crate) type Fill<'a> = &'a mut dyn FnMut(Sink<'_>) -> Result<(), StorageError>;

/// A callback for keys with their values.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Maximum key length. Longer keys may be looked up, and are never found.
pub(crate) const KEY_BYTES_MAX: usize = 65_535;

/// A half-open range of keys. An end of `None` has no upper bound.
#[derive(Clone, Debug)]
pub(crate) struct KeyRange {
    pub start: Bytes,
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// All keys that begin with the prefix.
    pub(crate) fn prefix(prefix: &[u8]) -> KeyRange {
        KeyRange {
            start: Bytes::copy_from_slice(prefix),
            end: cortex_shard_api::key::prefix_end(prefix),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *key >= *self.start && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// The least key above a key.
pub(crate) fn after(key: &[u8]) -> Bytes {
    Bytes::from([key, &[0]].concat())
}

/// Bytes that background work may still write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingWrites {
    /// Bytes needed to flush the data that is only in memory, including the resulting compaction.
    pub flush: u64,
    /// Bytes needed for the largest compaction of the data on disk.
    pub compaction: u64,
    /// The sorted runs of the highest tree.
    pub height: usize,
}

/// Verifies the next part of one file, and returns its size in bytes, or 0 at the end.
pub(crate) type ScrubStep = Box<dyn FnMut() -> Result<u64, StorageError> + Send>;

/// Identifies a flush. Everything applied before it is on disk once `is_flushed` returns true.
pub(crate) struct FlushToken(pub(crate) Vec<u64>);

/// Ordered keyspaces with snapshots. One thread writes.
pub(crate) trait Storage: Send + Sync {
    /// Applies changes in order. Visible to snapshots taken afterwards; not durable.
    fn apply(&self, ops: Vec<Op>) -> Result<(), StorageError>;

    /// Applies many changes whose keys ascend within `keyspace`, each once.
    fn ingest(
        &self,
        keyspace: Keyspace,
        ops: &mut dyn Iterator<Item = Result<Op, StorageError>>,
    ) -> Result<(), StorageError>;

    /// Does the long part of an ingestion without changing the state. Any thread may call this.
    fn prepare(&self, keyspace: Keyspace, fill: Fill<'_>) -> Result<Prepared, StorageError> {
        let mut ops = Vec::new();
        fill(&mut |key, value| {
            ops.push(Op::copy_of(keyspace, key, value));
            Ok(())
        })?;
        Ok(Prepared { keyspace, files: Vec::new(), ops })
    }

    /// Applies prepared changes. `commit` becomes the version of the rows that have none.
    fn link(&self, mut prepared: Prepared, commit: LogIndex) -> Result<(), StorageError> {
        for op in prepared.ops.iter_mut().filter(|op| op.keyspace == Keyspace::Rows) {
            op.value = op.value.as_ref().map(|row| prepared::with_version(row, commit));
        }
        self.ingest(prepared.keyspace, &mut prepared.ops.into_iter().map(Ok))
    }

    /// Deletes the files and damaged blocks that contain only keys with this prefix, and returns
    /// whether there were any. Deleted keys with the prefix may reappear. Any thread may call this.
    fn drop_files(&self, keyspace: Keyspace, prefix: &[u8]) -> Result<bool, StorageError> {
        let _ = (keyspace, prefix);
        Ok(false)
    }

    /// The state as it is now.
    fn snapshot(&self) -> Arc<dyn StorageSnapshot>;

    /// True if a flush or a compaction has ended since the last snapshot. A new snapshot then reads
    /// faster, and releases the memtables and files that were replaced.
    fn has_new_layout(&self) -> bool {
        false
    }

    /// Starts writing everything applied so far to disk.
    fn begin_flush(&self) -> Result<FlushToken, StorageError>;

    /// Whether everything before the token is on disk.
    fn is_flushed(&self, token: &FlushToken) -> bool;

    /// Whether the state survives a restart up to what was flushed.
    fn is_persistent(&self) -> bool;

    /// Returns the bytes that background work may still write on its own.
    fn ahead(&self) -> PendingWrites {
        PendingWrites::default()
    }

    /// Returns the on-disk version of each part of the state. Called after a flush.
    fn versions(&self) -> io::Result<Versions> {
        Ok(Versions::default())
    }

    /// Memory that only open snapshots need.
    fn bytes_kept(&self) -> u64 {
        0
    }

    /// Fails while flushes fail.
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn health(&self) -> StorageHealth {
        StorageHealth::default()
    }

    /// Returns the work that verifies all current files. `health` reports the damage that it finds.
    fn scrub(&self) -> Vec<ScrubStep> {
        Vec::new()
    }

    /// Sets the node that errors name.
    fn set_node(&self, _node: NodeId) {}

    /// Starts the background work that has become due with time. Called about once a second.
    fn tick(&self) {}

    /// Reclaims the space of the old row versions and index entries of these sorted storages.
    fn vacuum(
        &self,
        _storages: &[StorageId],
        _continues: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        Ok(())
    }

    /// Reclaims some space of deleted data, also at a high cost. Returns false if it finds none.
    fn compact(&self) -> Result<bool, StorageError> {
        Ok(false)
    }
}

/// A consistent, immutable view.
pub(crate) trait StorageSnapshot: Send + Sync {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Returns the value of each key. It is fastest for a few dozen sorted keys.
    fn get_many(
        &self,
        keyspace: Keyspace,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        keys.iter().map(|key| self.get(keyspace, key)).collect()
    }

    fn range(&self, keyspace: Keyspace, range: KeyRange, reverse: bool) -> Entries;

    /// Passes the entries of a range to the visitor in order, until it stops. Meant for long scans,
    /// where passing entries through iterators takes a quarter of the time.
    fn visit(
        &self,
        keyspace: Keyspace,
        range: KeyRange,
        visitor: Visitor<'_>,
    ) -> Result<(), StorageError> {
        for entry in self.range(keyspace, range, false) {
            let (key, value) = entry?;
            if visitor(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Converts a storage error to a shard error.
pub(crate) fn storage_error(shard: ShardId, error: StorageError) -> ShardError {
    match error {
        StorageError::Corrupt(what) => ShardError::Corrupt { shard, what },
        StorageError::Io(error) => ShardError::Io { shard, context: "storage".to_owned(), error },
        StorageError::Full(_) => ShardError::DiskFull { shard },
    }
}

/// Returns the size of a key and its value in the state.
pub(crate) fn stored_size(keyspace: Keyspace, key: &[u8], value: &[u8]) -> u64 {
    let prefix = if keyspace == Keyspace::Rows { 8 } else { 0 };
    (key.len() + value.len() + prefix) as u64
}
