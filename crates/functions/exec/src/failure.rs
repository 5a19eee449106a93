//! Extracts CortexDB errors from DataFusion errors.
//!
//! A shard or kernel error passes through a plan as `DataFusionError::External`. Operators may wrap
//! it in a context, in an `Arc` for several consumers, or in an Arrow error. This module recovers
//! the original error.

use std::error::Error;

use cortex_errors::{PgError, PlanError, SqlState};
use cortex_shard_api::{ShardError, ValueError};
use datafusion::{arrow::error::ArrowError, error::DataFusionError};

/// Maximum number of wrappers to unwrap. More would indicate a cycle.
const DEPTH_MAX: usize = 64;

/// Returns the first error of type `E` inside a DataFusion error.
pub fn find<E: Error + 'static>(error: &DataFusionError) -> Option<&E> {
    let mut next: Option<&(dyn Error + 'static)> = Some(error);
    for _ in 0..DEPTH_MAX {
        let current = next?;
        if let Some(found) = current.downcast_ref::<E>() {
            return Some(found);
        }
        // Not all wrappers name what they wrap as their source.
        next = if let Some(error) = current.downcast_ref::<DataFusionError>() {
            inside(error)
        } else if let Some(ArrowError::ExternalError(inner)) = current.downcast_ref::<ArrowError>()
        {
            Some(inner.as_ref())
        } else if let Some(error) = current.downcast_ref::<std::io::Error>() {
            error.get_ref().map(|inner| inner as _)
        } else {
            current.source()
        };
    }
    None
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all others are leaves")]
fn inside(error: &DataFusionError) -> Option<&(dyn Error + 'static)> {
    match error {
        DataFusionError::External(inner) => Some(inner.as_ref()),
        DataFusionError::Context(_, inner) | DataFusionError::Diagnostic(_, inner) => {
            Some(inner.as_ref())
        }
        DataFusionError::Shared(inner) => Some(inner.as_ref()),
        DataFusionError::ArrowError(inner, _) => Some(inner.as_ref()),
        DataFusionError::Collection(errors) => errors.first().map(|first| first as _),
        other => other.source(),
    }
}

/// Converts a DataFusion error to the error that a shard returns.
pub fn shard_error(error: &DataFusionError) -> ShardError {
    if let Some(found) = find::<ShardError>(error) {
        return found.clone();
    }
    if let Some(found) = find::<ValueError>(error) {
        return ShardError::Value(found.clone());
    }
    if let DataFusionError::ResourcesExhausted(what) = error.find_root() {
        let error = ValueError::from(cortex_limits::Interrupt::QueryMemory);
        return ShardError::Value(ValueError { detail: Some(what.clone()), ..error });
    }
    ShardError::Execution(error.strip_backtrace())
}

/// Wraps a value error in a DataFusion error.
pub(crate) fn external(error: ValueError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// A CortexDB error unwrapped from a DataFusion error, or the class of DataFusion's own error.
#[derive(Clone, Debug)]
pub enum Failure {
    Plan(PlanError),
    Shard(ShardError),
    Value(ValueError),
    /// SQLSTATE 53200, `out_of_memory`: the query exceeded its memory limit.
    OutOfMemory(String),
    /// SQLSTATE 0A000, `feature_not_supported`: DataFusion cannot run the plan.
    Unsupported(String),
    /// Everything else.
    Other(String),
}

/// Extracts the CortexDB error from a DataFusion error, however it is wrapped.
pub fn find_error(error: &DataFusionError) -> Failure {
    if let Some(found) = find::<PlanError>(error) {
        return Failure::Plan(found.clone());
    }
    match find::<ShardError>(error) {
        Some(ShardError::Value(value)) => return Failure::Value(value.clone()),
        Some(found) => return Failure::Shard(found.clone()),
        None => {}
    }
    if let Some(found) = find::<ValueError>(error) {
        return Failure::Value(found.clone());
    }
    match error.find_root() {
        DataFusionError::ResourcesExhausted(what) => Failure::OutOfMemory(what.clone()),
        DataFusionError::NotImplemented(what) => Failure::Unsupported(what.clone()),
        _ => Failure::Other(error.strip_backtrace()),
    }
}

/// Converts a DataFusion error to a client error.
pub fn query_error(error: DataFusionError) -> PgError {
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
