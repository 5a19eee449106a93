//! Keeps the directory entries of random keys on the shards of their rows, which then write them
//! without a request from the gateway.

use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    ScalarExpr, ShardId, TableDescriptor,
    client::{Arbiter, Row},
    cross_shard::shard_of_entry,
    descriptor::SLOTS,
    key,
};

use crate::write::global_conflict::key_of;

/// A shard with a single slot is found in this many draws with a probability of 98%.
const DRAWS_MAX: u16 = 4 * SLOTS;

/// True if the row's shard has the entry of its key in a global index, or if it needs none.
fn is_local(table: &TableDescriptor, index: usize, (shard, row): (ShardId, &Row)) -> bool {
    key_of(table, Arbiter::Index(index), row)
        .is_ok_and(|it| it.is_none_or(|key| shard_of_entry(table, &key) == Some(shard)))
}

/// True if the shard has the entries of all global keys of these rows.
pub(crate) fn are_local(table: &TableDescriptor, shard: ShardId, rows: &[Row]) -> bool {
    table.global_indexes().all(|index| rows.iter().all(|row| is_local(table, index, (shard, row))))
}

/// Draws the random UUIDs of a new row again until their entries are on its shard. `exprs` has the
/// expressions that have computed columns.
pub(crate) fn localize<'e>(
    table: &TableDescriptor,
    exprs: impl Iterator<Item = (usize, &'e ScalarExpr)>,
    row: &mut Row,
    eval: &EvalContext,
) -> Result<(), PgError> {
    for (column, expr) in exprs {
        let is_random = matches!(expr, ScalarExpr::Call { function, .. } if ["gen_random_uuid()", "uuid_generate_v4()"].contains(&&**function));
        if !is_random || table.shard_key().contains(&column) {
            continue;
        }
        // The value of a generated column is not known yet.
        let has_column = |at: &usize| {
            let columns = table.indexes[*at].plain_columns().unwrap_or_default();
            columns.contains(&column) && columns.iter().all(|it| table.generation(*it).is_none())
        };
        let Some(index) = table.global_indexes().find(has_column) else { continue };
        let shard = key::shard_of_row(table, row);
        for _ in 0..DRAWS_MAX {
            if is_local(table, index, (shard, row)) {
                break;
            }
            row[column] = scalar::evaluate(expr, &[], &[], eval)?;
        }
    }
    Ok(())
}
