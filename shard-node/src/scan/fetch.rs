//! Reads the rows that an index has named, in batches.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::{ShardError, ShardId, TableDescriptor};

use super::{Rows, live_row};
use crate::{storage::storage_error, txn::snapshot::ReadView};

const BATCH_KEYS_MAX: usize = 32;
/// After a batch of this size, the next batch is a single row.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Returns the rows in the order of `keys`. The first batches are small, because the caller may
/// need few rows.
pub(super) fn rows(
    view: ReadView,
    table: Arc<TableDescriptor>,
    index: usize,
    keys: impl Iterator<Item = Result<Bytes, ShardError>> + Send + 'static,
    shard: ShardId,
) -> Rows {
    let (mut keys, mut batch, mut n_keys) = (keys.fuse(), Vec::new().into_iter(), 1);
    let mut next = move || loop {
        for row in &mut batch {
            if let Some(row) = live_row(&view, &table, &table.indexes[index], row, shard)? {
                return Ok(Some(row));
            }
        }
        let wanted: Vec<Bytes> = keys.by_ref().take(n_keys).collect::<Result<_, _>>()?;
        if wanted.is_empty() {
            return Ok(None);
        }
        let found = view.stored_rows_at(wanted).map_err(|error| storage_error(shard, error))?;
        let n_bytes: usize = found.iter().flatten().map(|row| row.value.len()).sum();
        n_keys = if n_bytes < BATCH_BYTES_MAX { BATCH_KEYS_MAX.min(2 * n_keys) } else { 1 };
        batch = found.into_iter();
    };
    Box::new(std::iter::from_fn(move || next().transpose()))
}
