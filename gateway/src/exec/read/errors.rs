//! Converts the errors of DataFusion plans for the client.

use cortex_planner::operators::{Failure, find_error};
use datafusion::error::DataFusionError;

use crate::error::{PgError, SqlState};

/// Converts a DataFusion error to a client error.
pub(crate) fn query_error(error: DataFusionError) -> PgError {
    match find_error(&error) {
        Failure::Plan(error) => error.into(),
        Failure::Shard(error) => error.into(),
        Failure::Value(error) => error.into(),
        Failure::OutOfMemory(what) => PgError::new(SqlState::OUT_OF_MEMORY, "out of memory")
            .with_detail(what)
            .with_hint("Raise cortex.query_memory, or filter so that fewer rows are held at once."),
        Failure::Unsupported(what) => {
            PgError::unsupported(what, "Write it with joins, or in steps with a temporary table.")
        }
        Failure::Other(what) => PgError::internal(what),
    }
}
