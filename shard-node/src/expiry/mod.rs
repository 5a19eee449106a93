//! Row expiry (TTL): a table with `ttl` has a column that holds each row's expiry time.
//!
//! This module decides whether a row has expired for a reader, and deletes expired rows in the
//! background. The reads of `txn::snapshot::ReadView` that take a table hide expired rows.
//! `write::expired` keeps them from conflicting with new rows.

pub(crate) mod due;

pub(crate) mod tables;

pub(crate) mod sweeper;

use std::sync::Arc;

use cortex_shard_api::{
    Datum, TableDescriptor,
    row::{self, RowLayout},
};

use crate::storage::StorageError;

/// Whether a stored row has expired by a moment, in microseconds since 1970.
pub(crate) fn has_expired(
    table: &TableDescriptor,
    stored: &[u8],
    at_micros: i64,
) -> Result<bool, StorageError> {
    let Some(column) = table.ttl else { return Ok(false) };
    let value = row::decode_columns(table, stored, &[column]);
    Ok(is_past(&value.map_err(unreadable)?, at_micros))
}

/// Checks expiry for many rows of one table.
pub(crate) struct Expiry {
    table: Arc<TableDescriptor>,
    column: usize,
    /// Layout of the table's current version, which most rows have.
    layout: RowLayout,
    at_micros: i64,
}

impl Expiry {
    /// `None` if the table's rows do not expire.
    pub(crate) fn of(table: &Arc<TableDescriptor>, at_micros: i64) -> Option<Expiry> {
        let column = table.ttl?;
        let layout = RowLayout::new(table, table.version);
        Some(Expiry { table: table.clone(), column, layout, at_micros })
    }

    pub(crate) fn has_passed(&self, stored: &[u8]) -> Result<bool, StorageError> {
        if row::version_of(stored).map_err(unreadable)? != self.layout.version {
            return has_expired(&self.table, stored, self.at_micros);
        }
        let value = row::decode_laid_out(&self.table, &self.layout, stored, &[self.column]);
        Ok(is_past(&value.map_err(unreadable)?, self.at_micros))
    }
}

fn is_past(expires: &[Datum], at_micros: i64) -> bool {
    matches!(expires, [Datum::Timestamptz(micros)] if *micros <= at_micros)
}

fn unreadable(error: cortex_shard_api::ValueError) -> StorageError {
    StorageError::Corrupt(format!("could not read the expiry time of a row: {error}"))
}
