//! Copies of reference tables, which follow the log of the shard with the primary copy.
//!
//! This file defines how the log and the state record changes of reference tables. `changes` reads
//! them on the shard that made them, and `follow` applies them on another shard. Waiting for a copy
//! is the gateway's job.
//!
//! ```text
//!  primary's shard: commit ─► log entry, with a link that names the storages of reference tables that it changes
//!                                 │ read_changes: in log order, in parts, or pages of a snapshot
//!  copy's shard:    follow ─► one transaction: keys and values as stored + the position reached
//! ```
//!
//! - Each checkpoint records the newest link before it. So a reader can detect that it missed a
//!   link in the purged part of the log, and then reads pages of a snapshot instead.
//! - A copy's changes and its position are one entry of its own log, so it resumes after a crash.
//! - The changes of one transaction become visible atomically. Several transactions may become
//!   visible together.

pub(crate) mod changes;

pub(crate) mod follow;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use cortex_shard_api::{LogIndex, ShardId, StorageId, copies::CopyKeyspace};

use crate::{
    entry::OpWriter,
    storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot},
};

/// `Keyspace::Meta`: the newest link: its log index, u64 BE, and storage IDs, u32 BE each. It is
/// the first operation of every transaction that changed reference tables here.
const LINK_KEY: &[u8] = b"copied/linked";

/// The link key of format 1, where the previous link's index precedes the storage IDs.
const LINK_KEY_1: &[u8] = b"copied/link";

/// `Keyspace::Meta`: storages of reference tables whose primary copy is here, `[prefix][storage u32 BE]`.
const STORAGE_PREFIX: &[u8] = b"copied/storage/";

/// `Keyspace::Meta`: the position of the copies of another shard's tables. `[prefix][shard u32 BE]`
/// → index u64 BE, and the leader incarnation that wrote it, u64 BE. Earlier releases omit the
/// incarnation.
const POSITION_PREFIX: &[u8] = b"position/";

/// How far all copies of a shard are, by the shard that has the primary copies; under its own id, the newest change of the
/// primary copies that it has itself.
pub(crate) type Positions = BTreeMap<ShardId, LogIndex>;

/// A transaction's log record of the reference tables that it changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// The log index of the transaction's commit.
    pub index: LogIndex,
    /// Storages of its reference tables and of their indexes.
    pub storages: BTreeSet<StorageId>,
}

impl Link {
    /// `key` selects the format.
    fn decode(key: &[u8], mut bytes: Bytes) -> Result<Link, StorageError> {
        let cut_off =
            |_| StorageError::Corrupt("a link of reference tables is truncated".to_owned());
        let index = LogIndex(bytes.try_get_u64().map_err(cut_off)?);
        if key == LINK_KEY_1 {
            bytes.try_get_u64().map_err(cut_off)?;
        }
        let mut storages = BTreeSet::new();
        while bytes.has_remaining() {
            storages.insert(StorageId(bytes.try_get_u32().map_err(cut_off)?));
        }
        Ok(Link { index, storages })
    }

    /// The link that an operation is; it can only be a transaction's first one.
    pub(crate) fn of_op(op: &Op) -> Result<Option<Link>, StorageError> {
        match &op.value {
            Some(value)
                if op.keyspace == Keyspace::Meta
                    && (op.key == LINK_KEY || op.key == LINK_KEY_1) =>
            {
                Link::decode(&op.key, value.clone()).map(Some)
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Returns the log index of a state's newest link, or 0 if there is none.
    pub(crate) fn newest(snapshot: &dyn StorageSnapshot) -> Result<LogIndex, StorageError> {
        let mut newest = LogIndex(0);
        for key in [LINK_KEY, LINK_KEY_1] {
            if let Some(value) = snapshot.get(Keyspace::Meta, key)? {
                newest = newest.max(Link::decode(key, value)?.index);
            }
        }
        Ok(newest)
    }
}

/// Storages of reference tables whose primary copy is here, as the sequencer knows them.
#[derive(Debug, Default)]
pub(crate) struct Linked(BTreeSet<StorageId>);

impl Linked {
    pub(crate) fn load(snapshot: &dyn StorageSnapshot) -> Result<Linked, StorageError> {
        storages(snapshot).map(Linked)
    }

    /// Writes the operations that precede a transaction's changes: the link, then new storages.
    pub(crate) fn write(&self, changed: &BTreeSet<StorageId>, writer: &mut OpWriter) {
        if changed.is_empty() {
            return;
        }
        let link: Vec<u8> = changed.iter().flat_map(|storage| storage.0.to_be_bytes()).collect();
        writer.push_placed(Keyspace::Meta, LINK_KEY, &link);
        for storage in changed.difference(&self.0) {
            writer.push_stored(Keyspace::Meta, &storage_key(*storage), Some(b"1"));
        }
    }

    /// The transaction is in the log.
    pub(crate) fn logged(&mut self, changed: &BTreeSet<StorageId>) {
        self.0.extend(changed);
    }
}

/// Returns the key that marks a storage as belonging to a reference table.
pub(crate) fn storage_key(storage: StorageId) -> Bytes {
    with_number(STORAGE_PREFIX, storage.0)
}

/// Sets how far the copies of a shard's tables are.
pub(crate) fn position_op(source: ShardId, position: LogIndex, opening: u64) -> Op {
    let value = Bytes::from([position.0.to_be_bytes(), opening.to_be_bytes()].concat());
    let key = with_number(POSITION_PREFIX, source.0);
    Op { keyspace: Keyspace::Meta, key, value: Some(value) }
}

/// Decodes an entry under `POSITION_PREFIX`.
pub(crate) fn position_of(key: &[u8], value: &[u8]) -> Option<(ShardId, LogIndex)> {
    let source = key.strip_prefix(POSITION_PREFIX)?.first_chunk::<4>()?;
    let position = LogIndex(u64::from_be_bytes(*value.first_chunk::<8>()?));
    Some((ShardId(u32::from_be_bytes(*source)), position))
}

fn with_number(prefix: &[u8], number: u32) -> Bytes {
    let mut key = prefix.to_vec();
    key.put_u32(number);
    Bytes::from(key)
}

/// Storages of reference tables whose primary copy is here.
fn storages(snapshot: &dyn StorageSnapshot) -> Result<BTreeSet<StorageId>, StorageError> {
    let entries = snapshot.range(Keyspace::Meta, KeyRange::prefix(STORAGE_PREFIX), false);
    let mut storages = BTreeSet::new();
    for entry in entries {
        let (key, _) = entry?;
        storages.extend(key.last_chunk::<4>().map(|bytes| StorageId(u32::from_be_bytes(*bytes))));
    }
    Ok(storages)
}

/// Returns the incarnation of `source` that wrote the copies' position, or 0 if it is unknown.
fn incarnation_of(snapshot: &dyn StorageSnapshot, source: ShardId, position: LogIndex) -> u64 {
    let stored = snapshot.get(Keyspace::Meta, &with_number(POSITION_PREFIX, source.0));
    let opening = stored.ok().flatten().and_then(|value| {
        let opening = value.strip_prefix(&position.0.to_be_bytes())?;
        Some(u64::from_be_bytes(*opening.first_chunk::<8>()?))
    });
    opening.unwrap_or_default()
}

/// The positions in a state.
pub(crate) fn positions(
    shard: ShardId,
    snapshot: &dyn StorageSnapshot,
) -> Result<Positions, StorageError> {
    let mut positions = Positions::new();
    for entry in snapshot.range(Keyspace::Meta, KeyRange::prefix(POSITION_PREFIX), false) {
        let (key, value) = entry?;
        positions.extend(position_of(&key, &value));
    }
    let newest = Link::newest(snapshot)?;
    if newest > LogIndex(0) {
        positions.insert(shard, newest);
    }
    Ok(positions)
}

/// The keyspace that a copy's key is in.
fn keyspace(of: CopyKeyspace) -> Keyspace {
    match of {
        CopyKeyspace::Rows => Keyspace::Rows,
        CopyKeyspace::Index => Keyspace::Index,
    }
}
