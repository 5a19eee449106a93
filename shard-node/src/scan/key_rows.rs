//! Builds rows from their keys, for scans that read no other columns.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, LogIndex, ShardError,
    client::{ScanSpec, StoredRow},
    key, row,
};

use super::Rows;

/// True if the row keys contain all that the scan reads.
pub(super) fn suffice(spec: &ScanSpec) -> bool {
    let (table, in_key) = (&spec.table, key::row_key_columns(&spec.table));
    let is_in_key =
        |at: &usize| in_key.contains(at) && key::is_exactly_keyed(table.columns[*at].ty.ty);
    !spec.with_identity && table.ttl.is_none() && spec.columns.iter().all(is_in_key)
}

/// Returns a row for each key. The columns that the scan does not read are NULL.
pub(super) fn of(
    spec: &ScanSpec,
    keys: impl Iterator<Item = Result<Bytes, ShardError>> + Send + 'static,
) -> Rows {
    let (table, read) = (spec.table.clone(), spec.columns.clone());
    let (in_key, mut values) =
        (key::row_key_columns(&table), vec![Datum::Null; table.columns.len()]);
    Box::new(keys.map(move |key| {
        let key = key?;
        key::decode_row_key(&table, &key, &in_key, |at| read.contains(at), &mut values)?;
        Ok(StoredRow { key, value: row::encode(&table, &values).into(), version: LogIndex(0) })
    }))
}
