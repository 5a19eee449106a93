//! Large values, which are stored apart from their rows (docs/adr/0037).
//!
//! ```text
//!  Keyspace::Index:  [table storage][MARKER][column][row key without its storage] → [hash][value]
//! ```
//!
//! A value is written in the transaction of its row, like an index entry. So snapshots, replicas,
//! backups and DROP need no other mechanism.

mod read;
mod write;

use bytes::Bytes;
use cortex_shard_api::{key::STORAGE_LEN, row::apart::Reference};

pub(crate) use self::{read::ValueReader, write::RowChange};
use crate::storage::Keyspace;

/// An embedding of 384 dimensions has this size. For a smaller value, a second lookup costs more
/// than copying it with its row.
pub(crate) const VALUE_BYTES_MIN: usize = 1_536;

/// No index entry has this byte after its storage ID.
const MARKER: u8 = 0x80;

/// The part of a key that the values of one column share.
const COLUMN_PREFIX_LEN: usize = STORAGE_LEN + 3;

const HASH_LEN: usize = size_of::<u64>();

#[inline]
pub(crate) fn is_value_key(keyspace: Keyspace, key: &[u8]) -> bool {
    keyspace == Keyspace::Index && key.get(STORAGE_LEN) == Some(&MARKER)
}

pub(crate) fn value_key(row_key: &[u8], column: u16) -> Bytes {
    let (storage, tail) = row_key.split_at(STORAGE_LEN.min(row_key.len()));
    [storage, &[MARKER], &column.to_be_bytes(), tail].concat().into()
}

/// Returns the key of a value, and its stored size.
pub(crate) fn stored_value(row_key: &[u8], reference: Reference) -> (Bytes, u64) {
    let key = value_key(row_key, reference.column);
    let size = (key.len() + HASH_LEN) as u64 + u64::from(reference.n_bytes);
    (key, size)
}
