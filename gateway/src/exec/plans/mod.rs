//! Binds statements to plans, caches the plans, and explains them.

/// A parsed statement becomes a plan.
pub(crate) mod prepare;

/// Plans.
pub(crate) mod plan;

/// PREPARE and EXECUTE.
pub(crate) mod prepared;

/// Statements that come again and again.
pub(crate) mod statement_cache;

/// Simple queries that come again with other constants.
pub(crate) mod query_cache;

/// Proof that a cached plan means the same as a statement with literals.
pub(crate) mod equivalence;

/// Statements and plans counted.
pub mod counters;

/// EXPLAIN.
pub(crate) mod explain;
