//! Table providers and distributed operators.
//!
//! `table` exposes tables to DataFusion, `statement` holds a statement's snapshots on shards, and
//! `scatter` sends a fragment to each shard. `route` selects the shards, and `rules` decides which
//! operators go into a fragment.

/// Tables as DataFusion sees them.
pub mod table;

mod family_scan;

/// Per-statement state on shards.
pub mod statement;

/// Sends a fragment to each shard.
pub mod scatter;

/// The nearest rows of all shards.
pub mod nearest;

/// The nearest rows as an operator.
pub mod vector_top_k;

/// Rows that are computed once for all readers.
pub mod once;

/// The barrier above rows that policies hide.
pub mod barrier;

/// Subqueries that run for each row.
pub mod for_each_row;

/// Recursive UNION by comparison keys.
pub(crate) mod distinct_recursion;

/// Small sides of joins, sent along with a fragment.
mod broadcast;
/// Partial reads that skip unreachable shards.
pub mod partial;

pub mod part_rows;

mod shard_local;

pub(crate) mod shuffle;

/// Opening of a plan's reads on all shards.
mod open;

/// Hash joins whose small side drives lookups.
mod lookup_joins;

/// Ordered concatenation of partitions.
mod in_order;

/// Projections that are computed one row at a time.
mod row_wise;

/// Batches of those rows.
mod rebatch;

/// Limits inside a fragment.
mod limit;

/// DataFusion's settings for statements of the gateway.
mod session;

pub use cortex_functions::failure::{Failure, find_error};
pub use in_order::InOrderExec;
pub use lookup_joins::add_lookups;
pub use open::open_shards;
pub(crate) use rebatch::RebatchExec;
pub use rebatch::in_batches;
pub use row_wise::RowWiseExec;
pub use scatter::ShardFragmentExec;
pub use session::{
    runtime, session_config, session_state, task_context, with_shuffles, without_shards,
};
#[doc(hidden)]
pub use shard_local::independent_shards;
pub use statement::{Copies, CopyUse, StatementContext};
pub use table::{IDENTITY_KEY, IDENTITY_VERSION, has_joins, provider, tables_read};
pub(crate) use table::{estimated_size, stored_tables};

/// Splits a batch into a stream of batches with at most `n_rows_max` rows.
fn slices(
    batch: arrow::array::RecordBatch,
    n_rows_max: usize,
) -> impl futures::Stream<Item = datafusion::error::Result<arrow::array::RecordBatch>> {
    let n_rows = batch.num_rows();
    let starts = (0..n_rows).step_by(n_rows_max);
    futures::stream::iter(starts.map(move |at| Ok(batch.slice(at, n_rows_max.min(n_rows - at)))))
}
