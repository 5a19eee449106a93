//! Converts DataFusion errors to CortexDB's error classes.

use cortex_functions::failure::find;
use cortex_shard_api::{ShardError, ValueError};
use datafusion::error::DataFusionError;

use crate::error::PlanError;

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
