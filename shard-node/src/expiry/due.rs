//! Finds expired rows through the table's index on the `ttl` column, which orders rows by expiry
//! time.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ShardError, ShardId, SqlType, TableDescriptor,
    descriptor::IndexDescriptor,
    key::{self, KeyOrder, is_owned, prefix_end, storage_prefix},
};

use crate::{
    storage::{KeyRange, after, storage_error},
    txn::snapshot::ReadView,
};

/// A row that has expired.
#[derive(Clone, Debug)]
pub(crate) struct DueRow {
    pub key: Bytes,
    pub expired_micros: i64,
}

/// The search for the next expiry time passes so many rows that are moving in or out.
const FOREIGN_ROWS_MAX: usize = 1_000;

/// A batch of expired rows.
#[derive(Debug, Default)]
pub(crate) struct Due {
    /// Ordered by expiry time; by slot first, if the keys have one.
    pub rows: Vec<DueRow>,
    /// The index key at which the next batch begins, or `None` for the last batch.
    pub next: Option<Bytes>,
    /// The earliest expiry time among the visited rows that have not expired.
    pub earliest_micros: Option<i64>,
}

/// Returns at most `n_max` rows of this shard that have expired at a given time. `from` is the end
/// of the previous batch, or `None` for the first batch.
///
/// It reads one index entry per returned row, and one more for each slot of a hash table.
pub(crate) fn find(
    view: &ReadView,
    table: &TableDescriptor,
    index: &IndexDescriptor,
    shard: ShardId,
    at_micros: i64,
    (from, n_max): (Option<Bytes>, usize),
) -> Result<Due, ShardError> {
    let prefix = storage_prefix(index.storage);
    let end = prefix_end(&prefix);
    // Entries have the slot where row keys have it.
    let header = key::row_key_header(table);
    let (mut due, mut n_foreign) = (Due::default(), 0);
    let mut start = Some(from.unwrap_or_else(|| Bytes::copy_from_slice(&prefix)));
    while let Some(from) = start.take() {
        for entry in view.index_entries(KeyRange { start: from, end: end.clone() }, false) {
            let entry = entry.map_err(|error| storage_error(shard, error))?;
            let key = key::row_key_of_entry(table, index, &entry.key, &entry.value)?;
            let (slot, rest) = entry.key.split_at(header);
            let (expires, _) = key::decode_datum(rest, SqlType::Timestamptz, KeyOrder::default())?;
            let Datum::Timestamptz(micros) = expires else { continue };
            let is_ours = is_owned(table, &key, shard);
            if micros > at_micros {
                if is_ours {
                    due.earliest_micros = earlier(due.earliest_micros, Some(micros));
                } else if !table.has_slot() && n_foreign < FOREIGN_ROWS_MAX {
                    n_foreign += 1;
                    continue;
                }
                // The slot's remaining rows expire even later.
                start = prefix_end(slot);
                break;
            }
            if is_ours {
                due.rows.push(DueRow { key, expired_micros: micros });
            }
            if due.rows.len() >= n_max {
                due.next = Some(after(&entry.key));
                return Ok(due);
            }
        }
    }
    Ok(due)
}

/// Returns the earlier of two optional times.
pub(crate) fn earlier(a: Option<i64>, b: Option<i64>) -> Option<i64> {
    a.into_iter().chain(b).min()
}
