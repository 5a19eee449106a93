//! Exact search: scans every row of the table, once for all queries of the request.

use std::ops::Range;

use cortex_shard_api::{ShardError, key::storage_prefix};

use super::search::{Found, Search};
use crate::{storage::KeyRange, txn::snapshot::ReadView};

/// The strategy's name in EXPLAIN.
pub(super) const STRATEGY: &str = "all rows";

/// Compares all rows that the shard owns with some queries; returns how many rows these are.
pub(super) fn scan(
    search: &Search,
    view: &ReadView,
    queries: Range<usize>,
    found: &mut Found<'_>,
) -> Result<u64, ShardError> {
    let mut candidates = 0;
    let range = KeyRange::prefix(&storage_prefix(search.table.storage));
    for row in view.rows(&search.table, range, false) {
        let row = row.map_err(|error| search.storage_error(error))?;
        if search.eval.stop.is_set() {
            // The request was cancelled.
            return Ok(candidates);
        }
        if search.is_owned(&row.key) {
            candidates += 1;
            search.judge(&row, queries.clone(), found)?;
        }
    }
    Ok(candidates)
}
