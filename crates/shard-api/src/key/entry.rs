//! Keys and values of index entries (docs/format/keys.md).

use bytes::Bytes;
use cortex_types::key::is_null;

use super::{
    KEY_CAPACITY, SLOT_LEN, STORAGE_LEN, datum_len, encode_datum, entry_header, malformed,
    shard_of_tail, storage_prefix, value_at,
};
use crate::{
    Datum, ShardId, TableDescriptor, ValueError,
    descriptor::{IndexDescriptor, IndexKey},
    row,
};

/// First byte of a field that is NULL, and of one whose length follows in 4 bytes. Any other first
/// byte is the length plus 1.
const NULL_FIELD: u8 = 0;
const LONG_FIELD: u8 = u8::MAX;

/// The entry of a row in an index: key and value. `computed` are the values of the index's expressions for the row.
pub fn index_entry(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    computed: &[Datum],
    row_key: &Bytes,
) -> (Bytes, Bytes) {
    let mut key = Vec::with_capacity(KEY_CAPACITY + row_key.len());
    let value = append_index_entry(&mut key, (table, index), (row, computed), row_key);
    (key.into(), value)
}

/// Like `index_entry`, but appends the key to a buffer and returns only the value.
pub fn append_index_entry(
    key: &mut Vec<u8>,
    (table, index): (&TableDescriptor, &IndexDescriptor),
    (row, computed): (&[Datum], &[Datum]),
    row_key: &Bytes,
) -> Bytes {
    key.extend_from_slice(&storage_prefix(index.storage));
    let tail = &row_key[STORAGE_LEN.min(row_key.len())..];
    if index.is_key_order() {
        let (slot, primary_key) = tail.split_at(SLOT_LEN.min(tail.len()));
        key.extend_from_slice(primary_key);
        key.extend_from_slice(slot);
        return Bytes::new();
    }
    if index.has_slot(table) {
        key.extend_from_slice(&tail[..SLOT_LEN.min(tail.len())]);
    }
    let (mut has_null, mut computed) = (false, computed.iter());
    for (column, order) in index.keys() {
        let value = match column {
            IndexKey::Column(position) => value_at(row, position),
            IndexKey::Expression(_) => computed.next().unwrap_or(&Datum::Null),
        };
        has_null |= matches!(value, Datum::Null);
        if let Some(ty) = column.ty(table) {
            encode_datum(key, value, ty, order);
        }
    }
    // Two rows of a shard can have one global key, if one of them is moving in or out.
    let is_unique =
        index.unique && (!has_null || index.nulls_not_distinct) && !table.is_global(index);
    if !is_unique {
        key.extend_from_slice(tail);
    }
    match index.included.is_empty() {
        true if is_unique => row_key.slice_ref(tail),
        true => Bytes::new(),
        false => covering_value(index, row, is_unique.then_some(tail)),
    }
}

/// Returns the row key that an index entry points to.
pub fn row_key_of_entry(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    key: &[u8],
    value: &[u8],
) -> Result<Bytes, ValueError> {
    let (start, rest) = tail_of_entry(table, index, key, value)?;
    Ok([&storage_prefix(table.storage), start, rest].concat().into())
}

/// Returns the row key of an index entry without its storage, in two parts. The first part decides
/// the row's shard.
fn tail_of_entry<'a>(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    key: &'a [u8],
    mut value: &'a [u8],
) -> Result<(&'a [u8], &'a [u8]), ValueError> {
    if index.is_key_order() {
        let tail = key.get(STORAGE_LEN..).and_then(<[u8]>::split_last_chunk::<SLOT_LEN>);
        return tail.map(|(primary_key, slot)| (&slot[..], primary_key)).ok_or_else(malformed);
    }
    if !index.included.is_empty() {
        value = take_field(&mut value)?.unwrap_or_default();
    }
    if !value.is_empty() && !index.is_inverted() {
        return Ok((value, &[]));
    }
    let (end, _) = end_of_columns(table, index, key)?;
    Ok((key.get(end..).filter(|tail| !tail.is_empty()).ok_or_else(malformed)?, &[]))
}

/// Returns whether the row of an index entry belongs to a shard.
pub fn is_entry_owned(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    (key, value): (&[u8], &[u8]),
    shard: ShardId,
) -> Result<bool, ValueError> {
    Ok(table.shard_key().is_empty()
        || shard_of_tail(table, tail_of_entry(table, index, key, value)?.0) == shard)
}

/// Returns the key of an index entry up to the row key's tail. Returns `None` if a column is NULL,
/// which equals nothing unless the index has NULLS NOT DISTINCT.
pub fn columns_of_entry(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    key: &Bytes,
) -> Result<Option<Bytes>, ValueError> {
    let (end, has_null) = end_of_columns(table, index, key)?;
    Ok((!has_null || index.nulls_not_distinct).then(|| key.slice(..end)))
}

/// Returns the offset at which the index columns end in an entry's key, and whether any is NULL.
fn end_of_columns(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    key: &[u8],
) -> Result<(usize, bool), ValueError> {
    if index.is_inverted() {
        return Ok((super::terms::end_of_term(key)?, false));
    }
    let mut at = entry_header(table, index);
    let mut has_null = false;
    for (column, order) in index.keys() {
        let rest = key.get(at..).ok_or_else(malformed)?;
        has_null |= is_null(rest);
        at += datum_len(rest, column.ty(table).ok_or_else(malformed)?, order)?;
    }
    Ok((at, has_null))
}

/// True if the key of an entry omits the row key, so that no other row can have it.
pub fn is_unique_entry(index: &IndexDescriptor, value: &[u8]) -> bool {
    !index.is_inverted()
        && value.first().is_some_and(|first| index.included.is_empty() || *first != NULL_FIELD)
}

/// Returns the value of an entry of an index with INCLUDE columns.
fn covering_value(index: &IndexDescriptor, row: &[Datum], tail: Option<&[u8]>) -> Bytes {
    let (mut value, mut field) = (Vec::new(), Vec::new());
    put_field(&mut value, tail);
    for column in index.included.iter().map(|position| value_at(row, *position)) {
        field.clear();
        row::write_value(&mut field, column);
        put_field(&mut value, (!matches!(column, Datum::Null)).then_some(&field));
    }
    value.into()
}

/// Returns the INCLUDE columns of an entry's value, each as `row::read_value` takes it.
pub fn included_values<'a>(
    index: &IndexDescriptor,
    mut value: &'a [u8],
) -> Result<Vec<Option<&'a [u8]>>, ValueError> {
    take_field(&mut value)?;
    index.included.iter().map(|_| take_field(&mut value)).collect()
}

fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    let Some(field) = field else { return out.push(NULL_FIELD) };
    match u8::try_from(field.len() + 1) {
        Ok(first) if first != LONG_FIELD => out.push(first),
        _ => {
            out.push(LONG_FIELD);
            // Rows are far smaller than 4 GB.
            out.extend_from_slice(&(field.len() as u32).to_le_bytes());
        }
    }
    out.extend_from_slice(field);
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, ValueError> {
    let length = match *rest.split_off_first().ok_or_else(malformed)? {
        NULL_FIELD => return Ok(None),
        LONG_FIELD => {
            let (length, after) = rest.split_first_chunk().ok_or_else(malformed)?;
            *rest = after;
            u32::from_le_bytes(*length) as usize
        }
        first => usize::from(first) - 1,
    };
    rest.split_off(..length).map(Some).ok_or_else(malformed)
}

/// Returns what `Access::IndexEntries` sends of an entry: its key, and any INCLUDE columns.
pub fn join_entry(index: &IndexDescriptor, key: &Bytes, value: &[u8]) -> Bytes {
    if index.included.is_empty() {
        return key.clone();
    }
    [key, value, &(key.len() as u32).to_le_bytes()].concat().into()
}

/// Returns the key and the value of `join_entry`. The value is empty without INCLUDE columns.
pub fn split_entry<'a>(
    index: &IndexDescriptor,
    joined: &'a [u8],
) -> Result<(&'a [u8], &'a [u8]), ValueError> {
    if index.included.is_empty() {
        return Ok((joined, &[]));
    }
    let (both, length) = joined.split_last_chunk().ok_or_else(malformed)?;
    both.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(malformed)
}
