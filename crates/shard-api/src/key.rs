//! Memcomparable keys, whose byte order equals SQL order. The format is in docs/format/keys.md.
//!
//! A row key is `[storage u32 BE][slot u16 BE, if has_slot][primary key columns | hidden row
//! id u64 BE]`. In a range table whose primary key is missing or does not start with the shard key,
//! the shard key columns come before it.
//!
//! An index entry is `[index storage u32 BE][slot, if has_slot][indexed values][row key without its
//! storage]`. If the index is unique and no indexed value is NULL, the last part is stored in the
//! value instead.
//!
//! This module builds whole keys and finds their slots and owning shards. `cortex_types::key`
//! encodes single values, and `key::entry` encodes index entries.

use bytes::Bytes;
use cortex_types::key::malformed;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    descriptor::{IndexDescriptor, Placement, RangeMap, SLOTS, TableDescriptor},
    error::{ValueError, ValueErrorKind},
    ids::{ShardId, Slot, StorageId},
    types::SqlType,
    value::Datum,
};

mod entry;
pub mod terms;

pub use entry::{
    append_index_entry, columns_of_entry, included_values, index_entry, is_entry_owned,
    is_unique_entry, join_entry, row_key_of_entry, split_entry,
};

pub use cortex_types::key::{KeyOrder, NOT_NULL_MARKERS, datum_len, decode_datum, encode_datum};

/// Length of the storage ID at the start of every key.
pub const STORAGE_LEN: usize = 4;

/// Bytes of the slot in the keys of hash tables.
const SLOT_LEN: usize = 2;

/// Initial buffer size, so that almost every key needs only one allocation.
const KEY_CAPACITY: usize = 32;

/// The slot of a shard key: xxh3_64 (seed 0) over the concatenated `encode_datum` of its columns, mod SLOTS. Frozen.
pub fn slot(values: &[(&Datum, SqlType)]) -> Slot {
    let mut bytes = Vec::with_capacity(KEY_CAPACITY);
    for (value, ty) in values {
        encode_datum(&mut bytes, value, *ty, KeyOrder::default());
    }
    slot_of_bytes(&bytes)
}

fn slot_of_bytes(encoded: &[u8]) -> Slot {
    Slot((xxh3_64(encoded) % u64::from(SLOTS)) as u16)
}

/// The full row key of a row. `hidden` is the row id where the table has no primary key.
pub fn row_key(
    table: &TableDescriptor,
    row: &[Datum],
    hidden: Option<u64>,
) -> Result<Bytes, ValueError> {
    let mut key = Vec::with_capacity(KEY_CAPACITY);
    append_row_key(&mut key, table, row, hidden).map(|()| key.into())
}

/// Like `row_key`, appending to a buffer.
pub fn append_row_key(
    key: &mut Vec<u8>,
    table: &TableDescriptor,
    row: &[Datum],
    hidden: Option<u64>,
) -> Result<(), ValueError> {
    start_key(key, table, |position| value_at(row, position));
    for position in &table.primary_key {
        let value = value_at(row, *position);
        if matches!(value, Datum::Null) {
            let name = table.columns.get(*position).map_or("", |column| column.name.as_str());
            return Err(ValueError::new(
                ValueErrorKind::NullNotAllowed,
                format!("null value in primary key column \"{name}\""),
            ));
        }
        encode_column(key, table, *position, value);
    }
    if table.primary_key.is_empty() {
        let row_id = hidden.ok_or_else(|| {
            ValueError::new(ValueErrorKind::Internal, "a table without primary key needs a row id")
        })?;
        key.extend_from_slice(&row_id.to_be_bytes());
    }
    Ok(())
}

/// Bytes of a row key before its first column: the storage ID, and the slot if it has one.
pub fn row_key_header(table: &TableDescriptor) -> usize {
    STORAGE_LEN + if table.has_slot() { SLOT_LEN } else { 0 }
}

/// Returns the length of an index entry's key before its first column.
pub fn entry_header(table: &TableDescriptor, index: &IndexDescriptor) -> usize {
    STORAGE_LEN + if index.has_slot(table) { SLOT_LEN } else { 0 }
}

/// Returns the row key for the values of `TableDescriptor::locating_columns`.
pub fn row_key_from_primary_key(table: &TableDescriptor, values: &[Datum]) -> Bytes {
    let mut key = Vec::with_capacity(KEY_CAPACITY);
    start_key(&mut key, table, |position| {
        let at = table.locating_columns().position(|column| column == position);
        at.and_then(|at| values.get(at)).unwrap_or(&Datum::Null)
    });
    for (position, value) in table.primary_key.iter().zip(values) {
        encode_column(&mut key, table, *position, value);
    }
    key.into()
}

/// Returns the row key of a hash table without its slot. Such keys sort by the primary key.
pub fn without_slot(key: &[u8]) -> Bytes {
    let (storage, tail) = (key.get(..STORAGE_LEN), key.get(STORAGE_LEN + SLOT_LEN..));
    [storage.unwrap_or(key), tail.unwrap_or_default()].concat().into()
}

/// `[storage]`: all keys of a storage id.
pub fn storage_prefix(storage: StorageId) -> [u8; 4] {
    storage.0.to_be_bytes()
}

/// `[storage][slot]`: all keys of one slot of a hash table or of an index of it.
pub fn slot_prefix(storage: StorageId, slot: Slot) -> [u8; 6] {
    let mut prefix = [0; STORAGE_LEN + SLOT_LEN];
    prefix[..STORAGE_LEN].copy_from_slice(&storage.0.to_be_bytes());
    prefix[STORAGE_LEN..].copy_from_slice(&slot.0.to_be_bytes());
    prefix
}

/// Returns the smallest key above all keys with this prefix, or `None` if the prefix is all 0xff.
pub fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

/// Returns the ranges of an `Access` that cover all keys of a storage.
pub fn storage_ranges(storage: StorageId) -> Vec<(Bytes, Bytes)> {
    let start = storage_prefix(storage);
    Vec::from_iter(prefix_end(&start).map(|end| (Bytes::copy_from_slice(&start), end)))
}

/// The shard that owns a row of the table, by its full row values. Reference tables: the primary copy.
pub fn shard_of_row(table: &TableDescriptor, row: &[Datum]) -> ShardId {
    match &table.placement {
        Placement::Home(_) | Placement::Reference(_) => unsharded_owner(table),
        Placement::Hash { key, map } => {
            let encoded = encode_columns(table, key, |position| value_at(row, position));
            owner_of_slot(&map.owner, slot_of_bytes(&encoded))
        }
        Placement::Range { key, map } => {
            let encoded = encode_columns(table, key, |position| value_at(row, position));
            owner_of_range(map, &encoded)
        }
    }
}

/// Returns the position of a shard key column that an update changes.
#[doc(hidden)]
pub fn changed_shard_key(table: &TableDescriptor, old: &[Datum], new: &[Datum]) -> Option<usize> {
    table.shard_key().iter().copied().find(|at| {
        let (old, new) = (value_at(old, *at), value_at(new, *at));
        // Equal values such as 1.0 and 1.00 are not identical.
        !old.is_identical(new)
            && encode_columns(table, &[*at], |_| old) != encode_columns(table, &[*at], |_| new)
    })
}

/// Fails with 0A000 if an update changes the shard key, even if the row would stay on its shard.
pub fn check_same_shard_key(
    table: &TableDescriptor,
    old: &[Datum],
    new: &[Datum],
) -> Result<(), ValueError> {
    let Some(at) = changed_shard_key(table, old, new) else { return Ok(()) };
    let (column, table) = (&table.columns[at].name, &table.name);
    let message = format!("cannot change shard key column \"{column}\" of table \"{table}\"");
    let kind = ValueErrorKind::ShardKeyChange
        .or_before(crate::cross_shard::SINCE, ValueErrorKind::Unsupported);
    Err(ValueError::new(kind, message)
        .with_hint("Upgrade the whole cluster, or delete the row and insert it again."))
}

/// Returns true if the shard owns the row with this key. Home and reference tables are never split,
/// so any shard that has them owns all rows.
pub fn is_owned(table: &TableDescriptor, key: &[u8], shard: ShardId) -> bool {
    match table.placement {
        Placement::Home(_) | Placement::Reference(_) => true,
        Placement::Hash { .. } | Placement::Range { .. } => shard_of_key(table, key) == shard,
    }
}

/// The shard that owns a row key.
pub fn shard_of_key(table: &TableDescriptor, key: &[u8]) -> ShardId {
    shard_of_tail(table, key.get(STORAGE_LEN..).unwrap_or_default())
}

fn shard_of_tail(table: &TableDescriptor, tail: &[u8]) -> ShardId {
    match &table.placement {
        Placement::Home(_) | Placement::Reference(_) => unsharded_owner(table),
        Placement::Hash { map, .. } => owner_of_slot(&map.owner, slot_of_tail(table, tail).0),
        Placement::Range { map, .. } => owner_of_range(map, tail),
    }
}

/// Returns the slot of a row key of a hash table, and the start of the key that decides it.
pub fn slot_of_row<'k>(table: &TableDescriptor, key: &'k [u8]) -> (Slot, &'k [u8]) {
    let (slot, length) = slot_of_tail(table, key.get(STORAGE_LEN..).unwrap_or_default());
    (slot, key.get(..STORAGE_LEN + length).unwrap_or(key))
}

#[inline]
fn slot_of_tail(table: &TableDescriptor, tail: &[u8]) -> (Slot, usize) {
    if !table.omits_slot {
        return (Slot(tail.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot))), SLOT_LEN);
    }
    let pass = |at: usize, column: &usize| {
        let ty = table.columns.get(*column)?.ty.ty;
        Some(at + datum_len(&tail[at..], ty, KeyOrder::default()).ok()?)
    };
    let length = match table.shard_key() {
        whole if whole.len() == table.primary_key.len() => tail.len(),
        first => first.iter().try_fold(0, pass).unwrap_or(tail.len()),
    };
    (slot_of_bytes(&tail[..length]), length)
}

/// Returns the slot with which a row key or an index entry begins.
pub fn slot_of_key(key: &[u8]) -> Option<Slot> {
    let slot = key.get(STORAGE_LEN..)?.first_chunk::<SLOT_LEN>()?;
    Some(Slot(u16::from_be_bytes(*slot)))
}

/// Returns true if the shard key columns precede the primary key in row keys.
pub fn has_shard_key_prefix(table: &TableDescriptor) -> bool {
    matches!(&table.placement, Placement::Range { key, .. } if !table.primary_key.starts_with(key))
}

/// True if the key encoding also preserves each value, so that a key can stand for its column.
pub fn is_exactly_keyed(ty: SqlType) -> bool {
    use SqlType::{Bool, Date, Int2, Int4, Int8, Text, Timestamp, Timestamptz, Uuid, Varchar};
    matches!(ty, Bool | Date | Int2 | Int4 | Int8 | Text | Timestamp | Timestamptz | Uuid | Varchar)
}

/// Positions of the columns whose values row keys consist of, in their order. A row id may follow.
pub fn row_key_columns(table: &TableDescriptor) -> Vec<usize> {
    let mut columns = Vec::with_capacity(table.primary_key.len());
    if has_shard_key_prefix(table)
        && let Placement::Range { key, .. } = &table.placement
    {
        columns.extend(key.iter().copied());
    }
    columns.extend(table.primary_key.iter().copied());
    columns
}

/// Decodes the wanted columns of a row key into `row`. `in_key` is the result of `row_key_columns`.
pub fn decode_row_key(
    table: &TableDescriptor,
    key: &[u8],
    in_key: &[usize],
    is_wanted: impl Fn(&usize) -> bool,
    row: &mut [Datum],
) -> Result<(), ValueError> {
    let mut rest = key.get(row_key_header(table)..).ok_or_else(malformed)?;
    for at in in_key {
        let target = is_wanted(at).then(|| &mut row[*at]);
        take_datum(&mut rest, table.columns[*at].ty.ty, KeyOrder::default(), target)?;
    }
    Ok(())
}

/// Advances `rest` past its first value, and decodes that value if there is a target.
#[inline]
pub fn take_datum(
    rest: &mut &[u8],
    ty: SqlType,
    order: KeyOrder,
    target: Option<&mut Datum>,
) -> Result<(), ValueError> {
    let length = match target {
        Some(target) => {
            let (value, length) = decode_datum(rest, ty, order)?;
            *target = value;
            length
        }
        None => datum_len(rest, ty, order)?,
    };
    *rest = &rest[length..];
    Ok(())
}

/// Returns the position in the map of the range for these encoded shard key columns.
pub fn range_of(map: &RangeMap, encoded: &[u8]) -> usize {
    map.splits.partition_point(|split| split.as_slice() <= encoded)
}

fn owner_of_range(map: &RangeMap, encoded: &[u8]) -> ShardId {
    map.owner.get(range_of(map, encoded)).copied().unwrap_or(ShardId::HOME)
}

fn owner_of_slot(owners: &[ShardId], slot: Slot) -> ShardId {
    owners.get(usize::from(slot.0)).copied().unwrap_or(ShardId::HOME)
}

fn unsharded_owner(table: &TableDescriptor) -> ShardId {
    match &table.placement {
        Placement::Home(shard) => *shard,
        Placement::Reference(shards) => shards.first().copied().unwrap_or(ShardId::HOME),
        Placement::Hash { .. } | Placement::Range { .. } => ShardId::HOME,
    }
}

/// Appends the part of a key before the primary key.
fn start_key<'a>(key: &mut Vec<u8>, table: &TableDescriptor, value: impl Fn(usize) -> &'a Datum) {
    key.extend_from_slice(&storage_prefix(table.storage));
    match &table.placement {
        Placement::Home(_) | Placement::Reference(_) => {}
        Placement::Hash { .. } if table.omits_slot => {}
        Placement::Hash { key: columns, .. } => {
            let slot = slot_of_bytes(&encode_columns(table, columns, value));
            key.extend_from_slice(&slot.0.to_be_bytes());
        }
        Placement::Range { key: columns, .. } => {
            if has_shard_key_prefix(table) {
                key.extend_from_slice(&encode_columns(table, columns, value));
            }
        }
    }
}

fn encode_columns<'a>(
    table: &TableDescriptor,
    columns: &[usize],
    value: impl Fn(usize) -> &'a Datum,
) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(KEY_CAPACITY);
    for position in columns {
        encode_column(&mut encoded, table, *position, value(*position));
    }
    encoded
}

pub(crate) fn encode_column(
    out: &mut Vec<u8>,
    table: &TableDescriptor,
    position: usize,
    value: &Datum,
) {
    if let Some(column) = table.columns.get(position) {
        encode_datum(out, value, column.ty.ty, KeyOrder::default());
    }
}

/// Rows may be shorter than the table is now: columns added since are NULL until the caller fills them in.
fn value_at(row: &[Datum], position: usize) -> &Datum {
    row.get(position).unwrap_or(&Datum::Null)
}

#[cfg(test)]
mod tests;
