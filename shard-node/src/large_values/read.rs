//! Attaches large values to the rows of a view.

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex,
    client::StoredRow,
    damage::with_storages,
    key::prefix_end,
    row::apart::{self, Reference, SkippedColumns},
};
use hashbrown::HashMap;

use super::{COLUMN_PREFIX_LEN, HASH_LEN, value_key};
use crate::{
    stats::storage_of,
    storage::{Entries, KeyRange, Keyspace, StorageError},
    txn::snapshot::ReadView,
};

/// A scan looks up so many values before it opens cursors, because it may end early.
const LOOKUPS_MAX: usize = 4;

/// Each cursor holds a block of each run, so further columns and larger values are looked up.
const CURSORS_MAX: usize = 8;
const SCANNED_BYTES_MAX: u32 = 1 << 20;

pub(crate) struct ValueReader {
    skipped: SkippedColumns,
    /// `None` unless the rows are those of a forward scan.
    cursors: Option<HashMap<u16, Entries>>,
    n_read: usize,
    /// The next values, if they were looked up together.
    ahead: std::vec::IntoIter<Option<Bytes>>,
}

impl ValueReader {
    /// With `is_scan`, the rows must ascend, and should have few gaps.
    pub(crate) fn new(skipped: SkippedColumns, is_scan: bool) -> ValueReader {
        ValueReader {
            skipped,
            cursors: is_scan.then(HashMap::new),
            n_read: 0,
            ahead: Default::default(),
        }
    }

    /// Returns a row with the values that are not skipped, or `None` if it lacks none of them.
    #[inline]
    pub(crate) fn attach(
        &mut self,
        view: &ReadView,
        (key, version): (&[u8], LogIndex),
        row: &[u8],
    ) -> Result<Option<Bytes>, StorageError> {
        let skipped = self.skipped;
        let is_wanted = |it: Reference| !skipped.contains(it.column.into());
        if !apart::has_references(row) || !apart::references(row).any(is_wanted) {
            return Ok(None);
        }
        apart::attach(row, |it| {
            is_wanted(it).then(|| self.read(view, (key, version), it)).transpose()
        })
        .map(Some)
    }

    fn read(
        &mut self,
        view: &ReadView,
        (row_key, version): (&[u8], LogIndex),
        reference: Reference,
    ) -> Result<Bytes, StorageError> {
        let key = value_key(row_key, reference.column);
        let own = if version == LogIndex(0) { view.own_entry(&key)? } else { None };
        let stored = own.map_or_else(|| self.committed(view, &key, reference), Ok)?;
        // After a salvage, a row and its value can be of different commits.
        let value = stored.filter(|it| it.starts_with(&reference.hash.to_le_bytes()));
        value.map(|it| it.slice(HASH_LEN..)).ok_or_else(|| {
            let message =
                format!("the large value in column {} of a row is missing", reference.column + 1);
            StorageError::Corrupt(with_storages(&message, storage_of(&key)..=storage_of(&key)))
        })
    }

    fn committed(
        &mut self,
        view: &ReadView,
        key: &Bytes,
        Reference { column, n_bytes, .. }: Reference,
    ) -> Result<Option<Bytes>, StorageError> {
        if let Some(value) = self.ahead.next() {
            return Ok(value);
        }
        self.n_read += 1;
        if let Some(cursors) = self.cursors.as_mut().filter(|_| self.n_read > LOOKUPS_MAX) {
            if n_bytes > SCANNED_BYTES_MAX {
                cursors.remove(&column);
            } else if cursors.len() < CURSORS_MAX || cursors.contains_key(&column) {
                let cursor = cursors.entry(column).or_insert_with(|| {
                    let rest =
                        KeyRange { start: key.clone(), end: prefix_end(&key[..COLUMN_PREFIX_LEN]) };
                    view.committed().range(Keyspace::Index, rest, false)
                });
                let next = cursor.find(|entry| !entry.as_ref().is_ok_and(|it| it.0 < *key));
                return Ok(next.transpose()?.filter(|it| it.0 == *key).map(|it| it.1));
            }
        }
        view.committed().get(Keyspace::Index, key)
    }
}

impl ReadView {
    /// Attaches the values that this view does not skip to one of its rows.
    #[inline]
    pub(crate) fn with_values(&self, row: StoredRow) -> Result<StoredRow, StorageError> {
        if !apart::has_references(&row.value) {
            return Ok(row);
        }
        let whole = ValueReader::new(self.skipped(), false).attach(
            self,
            (&row.key, row.version),
            &row.value,
        )?;
        Ok(StoredRow { value: whole.unwrap_or(row.value), ..row })
    }

    /// Like `with_values`, for committed rows.
    pub(crate) fn all_with_values(
        &self,
        mut rows: Vec<Option<StoredRow>>,
    ) -> Result<Vec<Option<StoredRow>>, StorageError> {
        let mut keys = Vec::new();
        for row in rows.iter().flatten().filter(|it| apart::has_references(&it.value)) {
            let wanted = apart::references(&row.value)
                .filter(|it| !self.skipped().contains(it.column.into()));
            keys.extend(wanted.map(|it| value_key(&row.key, it.column)));
        }
        if keys.is_empty() {
            return Ok(rows);
        }
        let ahead = self.committed().get_many(Keyspace::Index, &keys)?.into_iter();
        let mut reader = ValueReader { ahead, ..ValueReader::new(self.skipped(), false) };
        for row in rows.iter_mut().flatten() {
            if let Some(whole) = reader.attach(self, (&row.key, row.version), &row.value)? {
                row.value = whole;
            }
        }
        Ok(rows)
    }

    /// Returns one large value of a row of this view.
    pub(crate) fn large_value(
        &self,
        row: &StoredRow,
        reference: Reference,
    ) -> Result<Bytes, StorageError> {
        ValueReader::new(SkippedColumns::NONE, false).read(self, (&row.key, row.version), reference)
    }
}
