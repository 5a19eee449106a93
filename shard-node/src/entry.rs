//! Encodes and decodes the entries of the shard log.
//!
//! `txn::sequencer` writes entries and `recovery` applies them. An entry is physical (keys and
//! values as stored), deterministic and idempotent. It does not contain its own log index. Values
//! that depend on the index, such as a row's version, are computed on reading (`OpReader::at`).
//! Format: docs/format/entries.md.

use bytes::{Buf, BufMut, Bytes, BytesMut};
pub(crate) use cortex_shard_api::varint::{put_varint, take_varint};
use cortex_shard_api::{
    LogIndex, StorageId,
    copies::{CopyCursor, CopyPart},
};

use crate::{
    stats::Delta,
    storage::{Keyspace, Op, Sink, StorageError},
};

/// Version of every entry that is written. Format 1 is read, too; another one stops the shard.
const VERSION: u8 = 2;
const VERSION_1: u8 = 1;

const KIND_BATCH: u8 = 1;
const KIND_CHUNK: u8 = 2;
const KIND_COMMIT: u8 = 3;
const KIND_DROP: u8 = 4;
const KIND_DROPPED: u8 = 5;
const KIND_STAGE: u8 = 6;
const KIND_STAGED_CHUNK: u8 = 7;
const KIND_STAGED_COMMIT: u8 = 8;
const KIND_DISCARD: u8 = 9;

/// Set in an operation's tag when it deletes.
const TAG_DELETE: u8 = 0x80;

/// Set in an operation's tag when its stored value begins with the entry's log index.
const TAG_PLACED: u8 = 0x40;

/// The tag of the row changes of published tables. They precede an entry's operations.
const TAG_CHANGES: u8 = 5;

const TAG_FLAGS: u8 = TAG_DELETE | TAG_PLACED;

const TRUNCATED_OP: EntryError = EntryError::Malformed("incomplete operation");

/// Bytes in front of the operations of an empty batch.
pub(crate) const HEADER_BYTES: usize = 2;

/// Size at which a chunk or batch is split: large enough for full disk speed, small enough to keep
/// several copies in memory. Tests use a small size, so that large transactions stay fast.
pub(crate) const CHUNK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 1 << 20 };

/// Values prefixed with their log index are assembled in buffers of about this size.
const PLACED_BYTES: usize = 16 << 10;

/// Identifies the chunks of a transaction, wherever they are in the log.
pub(crate) type ChunksId = u64;

/// A decoded entry. Keys and values are slices of the payload.
#[derive(Debug)]
pub(crate) enum Entry {
    /// A whole transaction, or a change of the engine's own.
    Batch { deltas: Vec<Delta>, ops: OpReader },
    /// A part of a transaction, invisible until its commit record. `id` is 0 in format 1.
    Chunk { id: ChunksId, ops: OpReader },
    /// Makes the chunks before it visible. Only that of a stage has operations: its metadata.
    Commit { chunks: Chunks, n_chunks: u64, deltas: Vec<Delta>, ops: OpReader },
    /// Starts a transaction whose chunks lie between other entries.
    Stage,
    /// A part of the stage that starts at `first`. The last one is empty.
    StagedChunk { first: LogIndex, ops: OpReader },
    /// Ends a stage without a commit.
    Discard { first: LogIndex },
    /// These storages have no keys any more; their deletion begins.
    Drop { storages: Vec<StorageId> },
    /// The keys of this storage are deleted.
    Dropped { storage: StorageId },
}

/// The chunks that a commit record refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chunks {
    Of(ChunksId),
    /// Format 1: those that begin here.
    From(LogIndex),
    /// Those of the stage that starts here.
    Staged(LogIndex),
}

impl Chunks {
    /// Returns the index at which the transaction starts.
    pub(crate) fn begin_at(self, before: Option<OpenChunks>) -> Result<LogIndex, StorageError> {
        let first = match self {
            Chunks::From(first) | Chunks::Staged(first) => Some(first),
            Chunks::Of(id) => before.filter(|begun| begun.id == id).map(|begun| begun.first),
        };
        let missing = || StorageError::Corrupt("a commit record without its chunks".to_owned());
        first.ok_or_else(missing)
    }

    /// Returns the operations of an entry between the start and the commit, if it is such a chunk.
    pub(crate) fn ops_of(self, entry: Entry) -> Option<OpReader> {
        match (self, entry) {
            (Chunks::Staged(start), Entry::StagedChunk { first, ops }) if start == first => {
                Some(ops)
            }
            (Chunks::Of(_) | Chunks::From(_), Entry::Chunk { ops, .. }) => Some(ops),
            _ => None,
        }
    }

    /// Returns the cursor of a reader that continues with this part of the transaction.
    pub(crate) fn cursor(self, part: CopyPart) -> CopyCursor {
        if part.next == part.commit {
            return CopyCursor::behind(part.commit);
        }
        // The reader has already taken the commits between the chunks of a stage.
        let unread = if matches!(self, Chunks::Staged(_)) { part.commit } else { part.first };
        CopyCursor { part: Some(part), ..CopyCursor::behind(LogIndex(unread.0 - 1)) }
    }
}

/// Chunks whose commit record has not arrived. A transaction's chunks are contiguous, so any other
/// entry that changes the state invalidates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenChunks {
    id: ChunksId,
    pub first: LogIndex,
}

impl OpenChunks {
    /// Returns the state after one more chunk.
    pub(crate) fn with(before: Option<OpenChunks>, id: ChunksId, index: LogIndex) -> OpenChunks {
        before.filter(|begun| begun.id == id).unwrap_or(OpenChunks { id, first: index })
    }
}

/// Why bytes are not an entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("log entry of version {0}, this program writes version {VERSION}")]
    Version(u8),
    #[error("malformed log entry: {0}")]
    Malformed(&'static str),
}

impl From<EntryError> for StorageError {
    fn from(error: EntryError) -> StorageError {
        StorageError::Corrupt(error.to_string())
    }
}

/// Builds a batch or a chunk. The default collects operations for `append`.
#[derive(Default)]
pub(crate) struct OpWriter {
    bytes: Vec<u8>,
    n_ops: usize,
}

impl OpWriter {
    pub(crate) fn batch(deltas: &[Delta]) -> OpWriter {
        let mut bytes = vec![VERSION, KIND_BATCH];
        put_deltas(&mut bytes, deltas);
        OpWriter { bytes, n_ops: 0 }
    }

    pub(crate) fn chunk(id: ChunksId) -> OpWriter {
        OpWriter::chunk_of_kind(KIND_CHUNK, id)
    }

    pub(crate) fn staged_chunk(first: LogIndex) -> OpWriter {
        OpWriter::chunk_of_kind(KIND_STAGED_CHUNK, first.0)
    }

    pub(crate) fn staged_commit(first: LogIndex, n_chunks: u64, deltas: &[Delta]) -> OpWriter {
        OpWriter { bytes: commit_of_kind(KIND_STAGED_COMMIT, first.0, n_chunks, deltas), n_ops: 0 }
    }

    fn chunk_of_kind(kind: u8, id: u64) -> OpWriter {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        bytes.extend_from_slice(&[VERSION, kind]);
        bytes.put_u64(id);
        OpWriter { bytes, n_ops: 0 }
    }

    /// Writes row changes of published tables, before any operation.
    pub(crate) fn push_changes(&mut self, records: &[u8]) {
        debug_assert!(self.is_empty());
        if !records.is_empty() {
            self.n_ops += 1;
            self.bytes.push(TAG_CHANGES);
            put_bytes(&mut self.bytes, records);
        }
    }

    /// Appends a change. A row's version is the log index of the entry that commits it.
    pub(crate) fn push(&mut self, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) if keyspace == Keyspace::Rows => self.push_placed(keyspace, key, value),
            value => self.push_stored(keyspace, key, value),
        }
    }

    /// Appends a change whose value will be prefixed with the entry's log index.
    pub(crate) fn push_placed(&mut self, keyspace: Keyspace, key: &[u8], value: &[u8]) {
        self.push_tagged(keyspace as u8 | TAG_PLACED, key, Some(value));
    }

    /// An operation as it is stored.
    pub(crate) fn put(&mut self, op: &Op) {
        self.push_stored(op.keyspace, &op.key, op.value.as_deref());
    }

    /// Appends a change whose value is as it will be stored.
    pub(crate) fn push_stored(&mut self, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) {
        let tag = if value.is_some() { keyspace as u8 } else { keyspace as u8 | TAG_DELETE };
        self.push_tagged(tag, key, value);
    }

    fn push_tagged(&mut self, tag: u8, key: &[u8], value: Option<&[u8]>) {
        self.n_ops += 1;
        self.bytes.push(tag);
        put_bytes(&mut self.bytes, key);
        if let Some(value) = value {
            put_bytes(&mut self.bytes, value);
        }
    }

    pub(crate) fn append(&mut self, ops: &OpWriter) {
        self.n_ops += ops.n_ops;
        self.bytes.extend_from_slice(&ops.bytes);
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.n_ops == 0
    }

    pub(crate) fn finish(self) -> Bytes {
        Bytes::from(self.bytes)
    }
}

/// A commit record.
pub(crate) fn commit(id: ChunksId, n_chunks: u64, deltas: &[Delta]) -> Bytes {
    commit_of_kind(KIND_COMMIT, id, n_chunks, deltas).into()
}

fn commit_of_kind(kind: u8, id: u64, n_chunks: u64, deltas: &[Delta]) -> Vec<u8> {
    let mut bytes = vec![VERSION, kind];
    bytes.put_u64(id);
    bytes.put_u64(n_chunks);
    put_deltas(&mut bytes, deltas);
    bytes
}

pub(crate) fn stage() -> Bytes {
    Bytes::from_static(&[VERSION, KIND_STAGE])
}

pub(crate) fn discard(first: LogIndex) -> Bytes {
    [&[VERSION, KIND_DISCARD][..], &first.0.to_be_bytes()].concat().into()
}

pub(crate) fn drop_storages(storages: &[StorageId]) -> Bytes {
    let mut bytes = vec![VERSION, KIND_DROP];
    put_varint(&mut bytes, storages.len() as u64);
    for storage in storages {
        bytes.put_u32(storage.0);
    }
    Bytes::from(bytes)
}

pub(crate) fn dropped(storage: StorageId) -> Bytes {
    let mut bytes = vec![VERSION, KIND_DROPPED];
    bytes.put_u32(storage.0);
    Bytes::from(bytes)
}

impl Entry {
    pub(crate) fn decode(payload: &Bytes) -> Result<Entry, EntryError> {
        let mut rest = payload.clone();
        if rest.len() < HEADER_BYTES {
            return Err(EntryError::Malformed("too short"));
        }
        let is_first = match rest.get_u8() {
            VERSION => false,
            VERSION_1 => true,
            other => return Err(EntryError::Version(other)),
        };
        let entry = match rest.get_u8() {
            KIND_BATCH => {
                Entry::Batch { deltas: get_deltas(&mut rest)?, ops: OpReader::new(rest)? }
            }
            KIND_CHUNK => {
                let id = if is_first { 0 } else { get_u64(&mut rest)? };
                Entry::Chunk { id, ops: OpReader::new(rest)? }
            }
            KIND_COMMIT => {
                let named = get_u64(&mut rest)?;
                let chunks =
                    if is_first { Chunks::From(LogIndex(named)) } else { Chunks::Of(named) };
                let n_chunks = get_u64(&mut rest)?;
                let deltas = get_deltas(&mut rest)?;
                match n_chunks {
                    // A large transaction that deleted all of its own rows has nothing to apply.
                    0 => Entry::Batch { deltas, ops: OpReader::default() },
                    _ => Entry::Commit { chunks, n_chunks, deltas, ops: OpReader::default() },
                }
            }
            KIND_STAGE => Entry::Stage,
            KIND_STAGED_CHUNK => Entry::StagedChunk {
                first: LogIndex(get_u64(&mut rest)?),
                ops: OpReader::new(rest)?,
            },
            KIND_STAGED_COMMIT => Entry::Commit {
                chunks: Chunks::Staged(LogIndex(get_u64(&mut rest)?)),
                n_chunks: get_u64(&mut rest)?,
                deltas: get_deltas(&mut rest)?,
                ops: OpReader::new(rest)?,
            },
            KIND_DISCARD => Entry::Discard { first: LogIndex(get_u64(&mut rest)?) },
            KIND_DROP => {
                let n_storages = get_varint(&mut rest)?;
                let mut storages = Vec::new();
                for _ in 0..n_storages {
                    storages.push(StorageId(get_u32(&mut rest)?));
                }
                Entry::Drop { storages }
            }
            KIND_DROPPED => Entry::Dropped { storage: StorageId(get_u32(&mut rest)?) },
            _ => return Err(EntryError::Malformed("unknown kind")),
        };
        Ok(entry)
    }
}

/// The operations of a batch or chunk, before their log index is known.
#[derive(Debug, Default)]
pub(crate) struct OpReader {
    ops: Bytes,
    changes: Bytes,
}

impl OpReader {
    fn new(mut ops: Bytes) -> Result<OpReader, EntryError> {
        let mut changes = Bytes::new();
        if ops.first() == Some(&TAG_CHANGES) {
            ops.advance(1);
            let length = get_varint(&mut ops)? as usize;
            changes = (length <= ops.len()).then(|| ops.split_to(length)).ok_or(TRUNCATED_OP)?;
        }
        Ok(OpReader { ops, changes })
    }

    /// Returns the bytes of the unread operations.
    pub(crate) fn n_bytes(&self) -> usize {
        self.ops.len()
    }

    /// Like `n_bytes`, with the row changes.
    pub(crate) fn n_logged_bytes(&self) -> usize {
        self.ops.len() + self.changes.len()
    }

    /// Returns the keyspace of the next operation.
    pub(crate) fn keyspace(&self) -> Result<Option<Keyspace>, EntryError> {
        self.ops.first().copied().map(keyspace_of).transpose()
    }

    /// Takes the next operations while they are of this keyspace. See `at` for `place`.
    pub(crate) fn drain(
        &mut self,
        (keyspace, place): (Keyspace, LogIndex),
        sink: Sink<'_>,
    ) -> Result<(), StorageError> {
        let (mut rest, mut placed) = (&self.ops[..], place.0.to_be_bytes().to_vec());
        while let Some(tag) = rest.first().filter(|tag| **tag & !TAG_FLAGS == keyspace as u8) {
            match take_op(&mut rest).ok_or(TRUNCATED_OP)? {
                (key, Some(value)) if tag & TAG_PLACED != 0 => {
                    placed.truncate(size_of::<LogIndex>());
                    placed.extend_from_slice(value);
                    sink(key, Some(&placed))?;
                }
                (key, value) => sink(key, value)?,
            }
        }
        self.ops.advance(self.ops.len() - rest.len());
        Ok(())
    }

    /// Returns the operations in stored form, in order. `place` is the log index of the entry, or
    /// of the commit record for a chunk.
    pub(crate) fn at(self, place: LogIndex) -> StoredOps {
        StoredOps { ops: self.ops, changes: self.changes, place, values: BytesMut::new() }
    }
}

/// See `OpReader::at`.
#[derive(Clone, Debug)]
pub(crate) struct StoredOps {
    ops: Bytes,
    /// Row changes of published tables. They are not applied.
    pub changes: Bytes,
    place: LogIndex,
    /// Buffer for values that are prefixed with their log index.
    values: BytesMut,
}

impl StoredOps {
    fn read(&mut self) -> Result<Op, EntryError> {
        let (tag, mut rest) = (self.ops[0], &self.ops[..]);
        let (keyspace, (key, value)) = (keyspace_of(tag)?, take_op(&mut rest).ok_or(TRUNCATED_OP)?);
        let (key, value) = (self.ops.slice_ref(key), value.map(|it| self.ops.slice_ref(it)));
        self.ops.advance(self.ops.len() - rest.len());
        let value = value.map(|it| if tag & TAG_PLACED == 0 { it } else { self.place(&it) });
        Ok(Op { keyspace, key, value })
    }

    fn place(&mut self, value: &[u8]) -> Bytes {
        let n_bytes = 8 + value.len();
        if self.values.capacity() < n_bytes {
            // Allocate at most the remaining size, so that a small entry uses little memory.
            let to_come = self.ops.len().min(PLACED_BYTES);
            self.values = BytesMut::with_capacity(n_bytes + to_come);
        }
        self.values.put_u64(self.place.0);
        self.values.extend_from_slice(value);
        self.values.split().freeze()
    }
}

impl Iterator for StoredOps {
    type Item = Result<Op, EntryError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ops.is_empty() {
            return None;
        }
        let op = self.read();
        if op.is_err() {
            self.ops.clear();
        }
        Some(op)
    }
}

fn keyspace_of(tag: u8) -> Result<Keyspace, EntryError> {
    Keyspace::from_byte(tag & !TAG_FLAGS).ok_or(EntryError::Malformed("unknown keyspace"))
}

/// Takes the key and the logged value of one operation.
#[inline]
fn take_op<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let tag = *rest.split_off_first()?;
    let mut take = || take_varint(rest).and_then(|length| rest.split_off(..length as usize));
    let key = take().filter(|key| !key.is_empty())?;
    Some((key, if tag & TAG_DELETE == 0 { Some(take()?) } else { None }))
}

fn put_deltas(bytes: &mut Vec<u8>, deltas: &[Delta]) {
    put_varint(bytes, deltas.len() as u64);
    for delta in deltas {
        bytes.put_u32(delta.storage.0);
        bytes.put_i64(delta.rows);
        bytes.put_i64(delta.bytes);
    }
}

fn get_deltas(bytes: &mut Bytes) -> Result<Vec<Delta>, EntryError> {
    let n_deltas = get_varint(bytes)?;
    let mut deltas = Vec::new();
    for _ in 0..n_deltas {
        let storage = StorageId(get_u32(bytes)?);
        // Two's complement both ways.
        let rows = get_u64(bytes)? as i64;
        let n_bytes = get_u64(bytes)? as i64;
        deltas.push(Delta { storage, rows, bytes: n_bytes });
    }
    Ok(deltas)
}

#[inline]
pub(crate) fn put_bytes(bytes: &mut Vec<u8>, value: &[u8]) {
    put_varint(bytes, value.len() as u64);
    bytes.extend_from_slice(value);
}

pub(crate) fn get_varint(bytes: &mut Bytes) -> Result<u64, EntryError> {
    let mut rest = &bytes[..];
    let value = take_varint(&mut rest).ok_or(EntryError::Malformed("invalid number"))?;
    bytes.advance(bytes.len() - rest.len());
    Ok(value)
}

pub(crate) fn get_bytes(bytes: &mut Bytes) -> Result<Bytes, EntryError> {
    let len = get_varint(bytes)? as usize;
    if len > bytes.len() {
        return Err(EntryError::Malformed("truncated byte string"));
    }
    Ok(bytes.split_to(len))
}

fn get_u32(bytes: &mut Bytes) -> Result<u32, EntryError> {
    bytes.try_get_u32().map_err(|_| EntryError::Malformed("truncated number"))
}

fn get_u64(bytes: &mut Bytes) -> Result<u64, EntryError> {
    bytes.try_get_u64().map_err(|_| EntryError::Malformed("truncated number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_reads_back_and_damage_is_an_error() {
        let delta = Delta { storage: StorageId(7), rows: -1, bytes: 300 };
        let mut writer = OpWriter::batch(&[delta]);
        writer.push(Keyspace::Rows, b"key", Some(b"row"));
        writer.push(Keyspace::Index, b"entry", None);
        writer.push_stored(Keyspace::Rows, b"copied", Some(b"\0\0\0\0\0\0\0\x03row"));
        let payload = writer.finish();
        let Ok(Entry::Batch { deltas, ops }) = Entry::decode(&payload) else {
            panic!("not a batch");
        };
        assert_eq!(deltas, [delta]);
        let ops: Vec<Op> = ops.at(LogIndex(9)).collect::<Result<_, _>>().expect("reads back");
        assert_eq!(&ops[0].key[..], b"key");
        assert_eq!(ops[0].value.as_deref(), Some(&b"\0\0\0\0\0\0\0\x09row"[..]));
        assert_eq!((ops[1].keyspace, &ops[1].value), (Keyspace::Index, &None));
        assert_eq!(ops[2].value.as_deref(), Some(&b"\0\0\0\0\0\0\0\x03row"[..]));
        for cut in 0..payload.len() {
            if let Ok(Entry::Batch { ops, .. }) = Entry::decode(&payload.slice(..cut)) {
                let n_ops = ops.at(LogIndex(9)).filter(Result::is_ok).count();
                assert!(n_ops < 3, "cut at {cut}");
            }
        }
    }

    /// In format 1, versions are in the values, and a commit record names its first chunk.
    #[test]
    fn entries_of_format_1_are_read() {
        let batch = b"\x01\x01\0\x01\x01k\x0b\0\0\0\0\0\0\0\x05row";
        let Ok(Entry::Batch { ops, .. }) = Entry::decode(&Bytes::from_static(batch)) else {
            panic!("not a batch");
        };
        let op = ops.at(LogIndex(9)).next().expect("one").expect("read");
        assert_eq!(op.value.as_deref(), Some(&b"\0\0\0\0\0\0\0\x05row"[..]));
        let commit = b"\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x02\0";
        let commit = Entry::decode(&Bytes::from_static(commit)).expect("read");
        let expected = Chunks::From(LogIndex(4));
        assert!(matches!(commit, Entry::Commit { chunks, n_chunks: 2, .. } if chunks == expected));
    }
}
