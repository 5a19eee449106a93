//! Writes a row together with those of its large values that have changed.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, TableDescriptor, ValueError,
    client::StoredRow,
    error::ValueErrorKind,
    row::apart::{self, Reference},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{VALUE_BYTES_MIN, stored_value, value_key};
use crate::{
    core::Core,
    storage::{Keyspace, stored_size},
    txn::{snapshot::ReadView, write_set::WriteSet},
};

/// Each value repeats the key of its row.
const ROW_KEY_BYTES_MAX: usize = 1_024;

/// The writes that replace or delete one row.
pub(crate) struct RowChange<'a> {
    key: &'a [u8],
    old: Option<&'a StoredRow>,
    row: Option<Bytes>,
    /// The old values that the new row does not have.
    removed: Vec<Reference>,
    /// New values with their columns.
    added: Vec<(u16, Bytes)>,
}

impl<'a> RowChange<'a> {
    /// Deletes what is under a key. `old` must have no attached values.
    pub(crate) fn delete(key: &'a [u8], old: Option<&'a StoredRow>) -> RowChange<'a> {
        let removed = old.into_iter().flat_map(|old| apart::references(&old.value)).collect();
        RowChange { key, old, row: None, removed, added: Vec::new() }
    }

    /// Stores an encoded row instead, and returns its whole size. A column that is `UNREAD` in
    /// `values` keeps its old value, which `view` must show.
    pub(crate) fn put(
        &mut self,
        (core, view): (&Core, &ReadView),
        table: &TableDescriptor,
        (row, values): (&[u8], &[Datum]),
    ) -> Result<usize, ValueError> {
        let may_add = core.is_upgraded() && self.key.len() <= ROW_KEY_BYTES_MAX;
        let mut n_bytes = row.len();
        let row = apart::detach(table, row, |position, value| {
            let old = self.removed.iter().position(|it| usize::from(it.column) == position);
            if apart::is_unread(table, values, position) {
                let missing =
                    || ValueError::new(ValueErrorKind::Internal, "a row lacks an unchanged value");
                let kept = self.removed.swap_remove(old.ok_or_else(missing)?);
                n_bytes += kept.n_bytes as usize;
                return Ok(Some(kept));
            }
            // Keys are computed from rows without their large values.
            let is_key =
                table.primary_key.contains(&position) || table.shard_key().contains(&position);
            let column = match u16::try_from(position) {
                Ok(column) if may_add && value.len() >= VALUE_BYTES_MIN && !is_key => column,
                _ => return Ok(None),
            };
            let new = Reference { column, n_bytes: value.len() as u32, hash: xxh3_64(value) };
            // Many clients assign all columns. An old value that cannot be read is replaced.
            let is_same = |row| view.large_value(row, new).is_ok_and(|stored| stored == value);
            match old.filter(|at| self.removed[*at] == new && self.old.is_some_and(is_same)) {
                Some(at) => _ = self.removed.swap_remove(at),
                None => self.added.push((column, [&new.hash.to_le_bytes(), value].concat().into())),
            }
            Ok(Some(new))
        })?;
        self.row = Some(row);
        Ok(n_bytes)
    }

    /// Adds all writes at once, so that no reader of the transaction sees only some of them.
    pub(crate) fn write(mut self, writes: &mut WriteSet, mark: u32) {
        let size = self.old.map(|old| stored_size(Keyspace::Rows, self.key, &old.value));
        writes.put(Keyspace::Rows, self.key, self.row.as_ref(), mark, size);
        for old in self.removed {
            let (key, size) = stored_value(self.key, old);
            let new = self.added.extract_if(.., |new| new.0 == old.column).next();
            writes.put(Keyspace::Index, &key, new.map(|it| it.1).as_ref(), mark, Some(size));
        }
        for (column, value) in self.added {
            writes.put(Keyspace::Index, &value_key(self.key, column), Some(&value), mark, None);
        }
    }
}
