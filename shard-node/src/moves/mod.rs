//! One shard's part in a move: it sends rows, receives rows, blocks writers, or cleans up.
//!
//! This file has the shard's move state, both durable (`DurableState`, under `move/` in the state)
//! and in memory (log leases, holds). `source` reads on the source, `target` stores on the target,
//! `hold` blocks writers, `clean` deletes obsolete rows, and `checksum` compares both sides. The
//! `cluster` crate's `moves` orders the steps. Shard maps and `fences` define ownership.
//!
//! ```text
//!  source: read_moving ─► pages, log ─────────► target: apply_moving ─► one entry: rows, index entries, position
//!          hold_ranges ─► the rest of the log ─►
//!          drop_ranges ─► entries of deletions, in the background
//! ```

pub(crate) mod checksum;

pub(crate) mod clean;

pub(crate) mod hold;

mod ranges;

pub(crate) mod source;

pub(crate) mod target;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{BufMut, Bytes};
use cortex_shard_api::{
    LogIndex, MoveId,
    client::Key,
    copies::{CopyCursor, CopyPart},
    moves::{MovePosition, TableRanges},
    version::in_version,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use self::ranges::{Ranges, Span};
use crate::storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot};

/// `Keyspace::Meta`: how far the target of a move is, `[prefix][move u32 BE]`.
const POSITION_PREFIX: &[u8] = b"move/at/";

/// `Keyspace::Meta`: ranges that are being deleted, `[prefix][move u32 BE]`.
const DROP_PREFIX: &[u8] = b"move/drop/";

/// `Keyspace::Meta`: moves that have ended here, `[prefix][move u32 BE]`.
const ENDED_PREFIX: &[u8] = b"move/ended/";

/// `Keyspace::Meta`: the first operation of entries that delete what has moved away. Such deletions are no changes of rows.
const CLEANING_KEY: &[u8] = b"move/cleaning";

/// Format version of the record of ranges being deleted. A postcard body follows it.
const RANGES_VERSION: u8 = 2;

/// Version of ranges with an index whose entries depend on a field of protocol version 11. Only a
/// cluster of that version has such an index.
const RANGES_VERSION_11: u8 = 4;

/// Like `RANGES_VERSION_11`, for protocol version 12.
const RANGES_VERSION_12: u8 = 5;

/// Version of records that depend on a field of protocol version 14.
const VERSION_14: u8 = 6;

/// Format version of positions. A postcard body follows it.
const POSITION_VERSION: u8 = 3;

/// Types of `shard-api` are stored as this version of the protocol has them, whatever came later: a
/// replica of the release before must be able to read them.
const STORED_AS: u32 = 9;

/// Positions of version 2, whose cursors lack the source's leader incarnation.
#[derive(Deserialize)]
enum PositionBefore {
    Copying { next: Option<Key>, log: (LogIndex, Option<CopyPart>) },
    Following { log: (LogIndex, Option<CopyPart>) },
}

impl From<PositionBefore> for MovePosition {
    fn from(position: PositionBefore) -> MovePosition {
        let cursor = |(after, part)| CopyCursor { after, part, ..CopyCursor::default() };
        match position {
            PositionBefore::Copying { next, log } => {
                MovePosition::Copying { next, log: cursor(log) }
            }
            PositionBefore::Following { log } => MovePosition::Following { log: cursor(log) },
        }
    }
}

/// How long the log is retained for an absent reader. A restarted target returns within this time,
/// and a lost target must not fill the source's disk.
const LEASE: Duration = Duration::from_secs(120);

/// The durable move state.
#[derive(Debug, Default)]
struct DurableState {
    positions: HashMap<MoveId, MovePosition>,
    dropping: BTreeMap<MoveId, Arc<Vec<TableRanges>>>,
    ended: HashSet<MoveId>,
}

/// A shard's move state.
#[derive(Default)]
pub(crate) struct Moves {
    known: Mutex<DurableState>,
    /// The position of each log reader, and the time of its last request.
    leases: Mutex<HashMap<MoveId, (LogIndex, Instant)>>,
    pub holds: hold::Holds,
}

/// A step of a move on its target: part of a transaction, applied only if the target is at `from`.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub id: MoveId,
    pub from: Option<MovePosition>,
    pub to: MovePosition,
}

/// An entry's effect on the move state.
#[derive(Clone, Debug)]
pub(crate) enum MoveChange {
    Reached(MoveId, MovePosition),
    Ended(MoveId, Arc<Vec<TableRanges>>),
    Cleaned(MoveId),
}

/// Where the target is, in relation to a step.
enum Place {
    Before,
    Behind,
    Elsewhere,
}

impl Step {
    fn place(&self, position: Option<&MovePosition>) -> Place {
        if position == Some(&self.to) {
            Place::Behind
        } else if position == self.from.as_ref() {
            Place::Before
        } else {
            Place::Elsewhere
        }
    }

    /// Sets the position.
    pub(crate) fn op(&self) -> Result<Op, StorageError> {
        let (MovePosition::Copying { log, .. } | MovePosition::Following { log }) = &self.to;
        let version = if log.n_passed_ops > 0 { VERSION_14 } else { POSITION_VERSION };
        Ok(put(POSITION_PREFIX, self.id, encode(version, &self.to)?))
    }
}

impl Moves {
    pub(crate) fn load(snapshot: &dyn StorageSnapshot) -> Result<Moves, StorageError> {
        let mut known = DurableState::default();
        for (id, value) in of_prefix(snapshot, POSITION_PREFIX)? {
            known.positions.insert(id, decode_position(&value)?);
        }
        for (id, value) in of_prefix(snapshot, DROP_PREFIX)? {
            known.dropping.insert(id, Arc::new(decode_ranges(&value)?));
        }
        for (id, _) in of_prefix(snapshot, ENDED_PREFIX)? {
            known.ended.insert(id);
        }
        Ok(Moves { known: Mutex::new(known), ..Moves::default() })
    }

    /// Records the effect of a published entry.
    pub(crate) fn change(&self, change: MoveChange) {
        let mut known = self.known.lock();
        match change {
            MoveChange::Reached(id, position) => {
                known.positions.insert(id, position);
            }
            MoveChange::Ended(id, tables) => {
                known.positions.remove(&id);
                known.ended.insert(id);
                known.dropping.insert(id, tables);
                self.leases.lock().remove(&id);
            }
            MoveChange::Cleaned(id) => {
                known.dropping.remove(&id);
            }
        }
    }

    pub(crate) fn position(&self, id: MoveId) -> Option<MovePosition> {
        self.known.lock().positions.get(&id).cloned()
    }

    pub(crate) fn is_ended(&self, id: MoveId) -> bool {
        self.known.lock().ended.contains(&id)
    }

    pub(crate) fn is_clean(&self, id: MoveId) -> bool {
        !self.known.lock().dropping.contains_key(&id)
    }

    /// Moves whose ranges are being deleted.
    pub(crate) fn dropping(&self) -> Vec<MoveId> {
        self.known.lock().dropping.keys().copied().collect()
    }

    pub(crate) fn ranges_to_drop(&self, id: MoveId) -> Option<Arc<Vec<TableRanges>>> {
        self.known.lock().dropping.get(&id).cloned()
    }

    /// Whether something in these ranges is still being deleted.
    fn is_being_cleaned(&self, ranges: &Ranges) -> bool {
        let known = self.known.lock();
        let mut dropping = known.dropping.values().flat_map(|tables| tables.iter());
        dropping.any(|table| table.ranges.iter().any(|(start, end)| ranges.overlaps(start, end)))
    }

    /// Retains the log after `after` for a reader.
    fn lease(&self, id: MoveId, after: LogIndex) {
        self.leases.lock().insert(id, (after, Instant::now()));
    }

    /// Keeps the log for a reader that will read it from the end of a snapshot on, or from where it was before.
    fn lease_snapshot(&self, id: MoveId, applied: LogIndex) {
        let mut leases = self.leases.lock();
        let after = leases.get(&id).map_or(applied, |(after, _)| applied.min(*after));
        leases.insert(id, (after, Instant::now()));
    }

    /// How far the log may be purged.
    pub(crate) fn purge_limit(&self, index: LogIndex) -> LogIndex {
        let mut leases = self.leases.lock();
        leases.retain(|_, (_, last)| last.elapsed() < LEASE);
        leases.values().map(|(after, _)| *after).min().map_or(index, |least| least.min(index))
    }
}

/// Returns an operation's effect on the move state.
pub(crate) fn change_of(op: &Op) -> Result<Option<MoveChange>, StorageError> {
    let id_in = |prefix: &[u8]| {
        let id = op.key.strip_prefix(prefix)?.first_chunk::<4>()?;
        Some(MoveId(u32::from_be_bytes(*id)))
    };
    if let (Some(id), Some(value)) = (id_in(POSITION_PREFIX), &op.value) {
        return Ok(Some(MoveChange::Reached(id, decode_position(value)?)));
    }
    let Some(id) = id_in(DROP_PREFIX) else { return Ok(None) };
    Ok(Some(match &op.value {
        Some(value) => MoveChange::Ended(id, Arc::new(decode_ranges(value)?)),
        None => MoveChange::Cleaned(id),
    }))
}

/// Marks an entry as deleting what has moved away.
pub(crate) fn cleaning_op(id: MoveId) -> Op {
    let value = Some(Bytes::copy_from_slice(&id.0.to_be_bytes()));
    Op { keyspace: Keyspace::Meta, key: Bytes::from_static(CLEANING_KEY), value }
}

fn is_cleaning(op: &Op) -> bool {
    op.keyspace == Keyspace::Meta && op.key == CLEANING_KEY
}

/// Ends a move here: its position is forgotten and its ranges are to be deleted.
pub(crate) fn end_ops(id: MoveId, tables: &[TableRanges]) -> Result<[Op; 3], StorageError> {
    Ok([
        remove(POSITION_PREFIX, id),
        put(DROP_PREFIX, id, encode_ranges(tables)?),
        put(ENDED_PREFIX, id, Bytes::from_static(b"1")),
    ])
}

/// The ranges of a move are deleted.
pub(crate) fn cleaned_op(id: MoveId) -> Op {
    remove(DROP_PREFIX, id)
}

fn with_id(prefix: &[u8], id: MoveId) -> Bytes {
    let mut key = prefix.to_vec();
    key.put_u32(id.0);
    Bytes::from(key)
}

fn put(prefix: &[u8], id: MoveId, value: Bytes) -> Op {
    Op { keyspace: Keyspace::Meta, key: with_id(prefix, id), value: Some(value) }
}

fn remove(prefix: &[u8], id: MoveId) -> Op {
    Op { keyspace: Keyspace::Meta, key: with_id(prefix, id), value: None }
}

fn of_prefix(
    snapshot: &dyn StorageSnapshot,
    prefix: &'static [u8],
) -> Result<Vec<(MoveId, Bytes)>, StorageError> {
    let entries = snapshot.range(Keyspace::Meta, KeyRange::prefix(prefix), false);
    let id_of = |entry: Result<(Bytes, Bytes), StorageError>| {
        let (key, value) = entry?;
        let id = key.strip_prefix(prefix).and_then(|id| id.first_chunk::<4>());
        let id = id.ok_or_else(|| StorageError::Corrupt("a move without an id".to_owned()))?;
        Ok((MoveId(u32::from_be_bytes(*id)), value))
    };
    entries.map(id_of).collect()
}

/// Returns the protocol version in which a record of this version holds types of `shard-api`.
fn stored_as(version: u8) -> u32 {
    match version {
        VERSION_14 => 14,
        RANGES_VERSION_12 => 12,
        RANGES_VERSION_11 => 11,
        _ => STORED_AS,
    }
}

/// The cleanup computes the index entries to delete from these descriptors.
fn encode_ranges(tables: &[TableRanges]) -> Result<Bytes, StorageError> {
    let indexes = || tables.iter().flat_map(|it| &it.table.indexes);
    let version = if tables.iter().any(|it| it.table.omits_slot) {
        VERSION_14
    } else if indexes().any(|index| !index.included.is_empty()) {
        RANGES_VERSION_12
    } else if indexes().any(|index| index.omits_slot || index.nulls_not_distinct) {
        RANGES_VERSION_11
    } else {
        RANGES_VERSION
    };
    encode(version, tables)
}

fn decode_ranges(bytes: &Bytes) -> Result<Vec<TableRanges>, StorageError> {
    match bytes.first() {
        Some(&later @ (RANGES_VERSION_11 | RANGES_VERSION_12 | VERSION_14)) => decode(later, bytes),
        _ => decode(RANGES_VERSION, bytes),
    }
}

fn encode<T: Serialize + ?Sized>(version: u8, value: &T) -> Result<Bytes, StorageError> {
    let mut bytes = vec![version];
    in_version(stored_as(version), || postcard::to_extend(value, &mut bytes))
        .map_err(|error| StorageError::Io(format!("encoding a move: {error}")))?;
    Ok(bytes.into())
}

fn decode_position(bytes: &Bytes) -> Result<MovePosition, StorageError> {
    match bytes.first() {
        Some(2) => decode::<PositionBefore>(2, bytes).map(MovePosition::from),
        Some(&VERSION_14) => decode(VERSION_14, bytes),
        _ => decode(POSITION_VERSION, bytes),
    }
}

fn decode<T: DeserializeOwned>(expected: u8, bytes: &Bytes) -> Result<T, StorageError> {
    let corrupt = |what: String| StorageError::Corrupt(format!("stored move record: {what}"));
    match bytes.split_first() {
        Some((version, rest)) if *version == expected => {
            let value = in_version(stored_as(expected), || postcard::from_bytes(rest));
            value.map_err(|error| corrupt(error.to_string()))
        }
        Some((version, _)) => Err(corrupt(format!(
            "format {version}, expected {expected}; finish its moves with the release that wrote it"
        ))),
        None => Err(corrupt("it is empty".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the release of format 1 stored them.
    #[test]
    fn positions_of_version_2_are_read() {
        let following = Bytes::from_static(&[2, 1, 150, 1, 0]);
        let expected = MovePosition::Following { log: CopyCursor::behind(LogIndex(150)) };
        assert_eq!(decode_position(&following).expect("read"), expected);
        let copying = Bytes::from_static(&[2, 0, 1, 2, b'k', b'9', 7, 1, 8, 9, 12]);
        let part = CopyPart { first: LogIndex(8), next: LogIndex(9), commit: LogIndex(12) };
        let log = CopyCursor { after: LogIndex(7), part: Some(part), ..CopyCursor::default() };
        let expected = MovePosition::Copying { next: Some(Bytes::from_static(b"k9")), log };
        assert_eq!(decode_position(&copying).expect("read"), expected);
        let stored = encode(POSITION_VERSION, &expected).expect("encoded");
        assert_eq!(decode_position(&stored).expect("read"), expected);
    }
}
