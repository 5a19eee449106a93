//! Receipts: the outcome of the last commit in each slot of each gateway (docs/adr/0042).
//!
//! A commit overwrites the receipt of its slot, so the number of receipts does not grow with the
//! number of commits. Only the sequencer writes receipts, and only with ascending serials.

use bytes::{Buf, Bytes};
use cortex_shard_api::{
    Datum, LogIndex,
    client::{Row, WriteOutcome},
    commits::{Receipt, Resolution},
    row::apart::SkippedColumns,
};
use hashbrown::HashMap;

use crate::storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot};

/// `Keyspace::Meta`. A large commit needs ascending keys, so these sort after the queue's.
const PREFIX: &[u8] = b"receipt/";

/// Stores the highest slot that was deleted.
const FLOOR_KEY: &[u8] = b"receipt0";

/// Gateway restarts leave unused slots. Beyond this number, the older half is deleted.
const SLOTS_MAX: usize = if cfg!(test) { 8 } else { 8192 };

/// Enough for the generated keys of a bulk insert, without doubling the log of wide rows.
const RESPONSE_BYTES_MAX: usize = 4096;

fn key(slot: u64) -> Bytes {
    [PREFIX, &slot.to_be_bytes()].concat().into()
}

fn corrupt<T>(_: T) -> StorageError {
    StorageError::Corrupt("a stored receipt is malformed".to_owned())
}

/// Encodes the response of an autocommit write. The result is empty if it is too large.
pub(crate) fn encode_response(outcome: &WriteOutcome, unread: SkippedColumns) -> Vec<u8> {
    let WriteOutcome::Done { affected, rows } = outcome else { return Vec::new() };
    let mut bytes = postcard::to_vec(&(affected, rows.len())).unwrap_or_default();
    let null = Datum::Null;
    for row in rows {
        let read =
            row.iter().enumerate().map(|(at, it)| if unread.contains(at) { &null } else { it });
        let written = postcard::to_extend(&Vec::from_iter(read), &mut bytes);
        if written.is_err() || bytes.len() > RESPONSE_BYTES_MAX {
            return Vec::new();
        }
    }
    bytes
}

/// Returns the operation that stores a commit with its response, or an abort for `None`.
pub(crate) fn op(receipt: Receipt, near: LogIndex, response: Option<&[u8]>) -> Op {
    let (serial, near) = (receipt.serial.to_be_bytes(), near.0.to_be_bytes());
    let value =
        [&serial[..], &near, &[response.is_some().into()], response.unwrap_or_default()].concat();
    Op { keyspace: Keyspace::Meta, key: key(receipt.slot), value: Some(value.into()) }
}

struct Stored {
    serial: u64,
    /// Orders the slots by their last use.
    near: u64,
    response: Option<Bytes>,
}

impl Stored {
    fn decode(mut value: Bytes) -> Result<Stored, StorageError> {
        let serial = value.try_get_u64().map_err(corrupt)?;
        let near = value.try_get_u64().map_err(corrupt)?;
        let is_committed = value.try_get_u8().map_err(corrupt)? == 1;
        Ok(Stored { serial, near, response: is_committed.then_some(value) })
    }

    fn read(state: &dyn StorageSnapshot, slot: u64) -> Result<Option<Stored>, StorageError> {
        state.get(Keyspace::Meta, &key(slot))?.map(Stored::decode).transpose()
    }
}

fn floor(state: &dyn StorageSnapshot) -> Result<Option<u64>, StorageError> {
    state
        .get(Keyspace::Meta, FLOOR_KEY)?
        .map(|mut it| it.try_get_u64().map_err(corrupt))
        .transpose()
}

/// Returns the outcome of a commit, or `None` if it has not arrived.
pub(crate) fn resolution(
    state: &dyn StorageSnapshot,
    receipt: Receipt,
) -> Result<Option<Resolution>, StorageError> {
    let Some(stored) = Stored::read(state, receipt.slot)? else {
        return Ok((floor(state)? >= Some(receipt.slot)).then_some(Resolution::Forgotten));
    };
    if stored.serial != receipt.serial {
        return Ok((stored.serial > receipt.serial).then_some(Resolution::Forgotten));
    }
    Ok(Some(stored.response.map_or(Resolution::Aborted, |response| {
        let response = postcard::from_bytes::<(u64, Vec<Row>)>(&response).ok();
        Resolution::Committed(
            response.map(|(affected, rows)| WriteOutcome::Done { affected, rows }),
        )
    })))
}

/// The serial and the last use of every slot, including the entries that are not applied yet.
pub(crate) struct Slots(HashMap<u64, (u64, u64)>);

impl Slots {
    pub(crate) fn load(state: &dyn StorageSnapshot) -> Result<Slots, StorageError> {
        let mut slots = HashMap::new();
        for entry in state.range(Keyspace::Meta, KeyRange::prefix(PREFIX), false) {
            let (key, value) = entry?;
            let (slot, stored) =
                (key.last_chunk().ok_or_else(|| corrupt(()))?, Stored::decode(value)?);
            slots.insert(u64::from_be_bytes(*slot), (stored.serial, stored.near));
        }
        Ok(Slots(slots))
    }

    pub(crate) fn is_unused(&self, receipt: Receipt) -> bool {
        self.0.get(&receipt.slot).is_none_or(|(serial, _)| *serial < receipt.serial)
    }

    pub(crate) fn note(&mut self, receipt: Receipt, index: LogIndex) {
        self.0.insert(receipt.slot, (receipt.serial, index.0));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() > SLOTS_MAX && self.evictable().count() > SLOTS_MAX
    }

    /// Returns the last use and the number of each slot that may be deleted.
    fn evictable(&self) -> impl Iterator<Item = (u64, u64)> {
        let slots = self.0.iter().map(|(slot, (_, near))| (*near, *slot));
        slots.filter(|it| it.1 < Receipt::FIRST_PERMANENT_SLOT)
    }

    /// Returns the operations that delete the older half of the slots.
    pub(crate) fn evictions(&self, state: &dyn StorageSnapshot) -> Result<Vec<Op>, StorageError> {
        let mut slots: Vec<_> = self.evictable().collect();
        slots.sort_unstable();
        slots.truncate(slots.len() / 2);
        let floor = slots.iter().map(|it| it.1).max().max(floor(state)?);
        let floor = (FLOOR_KEY.into(), floor.map(|it| Bytes::copy_from_slice(&it.to_be_bytes())));
        let writes = slots.into_iter().map(|(_, slot)| (key(slot), None)).chain([floor]);
        Ok(writes.map(|(key, value)| Op { keyspace: Keyspace::Meta, key, value }).collect())
    }
}
