//! Operator metrics of a fragment for EXPLAIN ANALYZE, the same for local and remote shards.
//!
//! Operators are identified by their position in the plan, which is the same on both sides.
//! `shard_node::exec` collects the metrics and `planner::explain` displays them.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use crate::version::Since;

/// Maximum number of reported operators. It exceeds any readable plan and takes a few tens of
/// kilobytes.
pub const OPERATORS_REPORTED_MAX: usize = 4096;

/// Metrics of one operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorCounts {
    /// Rows returned.
    pub rows: u64,
    /// Compute time in nanoseconds, excluding the operator's inputs.
    pub nanos: u64,
    /// For a table scan, the rows served from the column cache.
    #[serde(with = "Since::<10>")]
    pub copied: u64,
    /// Bytes returned.
    #[serde(default, with = "Since::<13>")]
    pub bytes: u64,
}

/// Receives a shard's report when the fragment's stream ends, and never earlier. It stays empty if
/// the fragment failed or was not read to the end.
#[derive(Debug, Default)]
pub struct FragmentReport(OnceLock<Vec<OperatorCounts>>);

impl FragmentReport {
    /// Stores the operators in pre-order. Operators beyond `OPERATORS_REPORTED_MAX` are omitted.
    pub fn fill(&self, mut operators: Vec<OperatorCounts>) {
        operators.truncate(OPERATORS_REPORTED_MAX);
        // An existing report is kept, because a fragment ends only once.
        let _ = self.0.set(operators);
    }

    pub fn operators(&self) -> Option<&[OperatorCounts]> {
        self.0.get().map(Vec::as_slice)
    }
}
