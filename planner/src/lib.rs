//! From an AST and the catalog to something that runs: names and types bound, routed, distributed.
//!
//! No sockets, no disk. Modules in reading order.

/// The catalog as statements see it: an immutable, versioned snapshot.
pub mod catalog;

/// Names, types and parameters of statements; what we run ourselves (fast plans, DML).
pub mod bind;

/// Predicates and shard maps to the shards that can hold matching rows.
pub mod route;

/// Statistics of tables, and the selectivity of conditions.
pub mod statistics;

pub mod rows;

/// Rewrites of plans, in order.
pub mod rules;

/// Table providers and operators that reach over shards.
pub mod operators;

/// CortexQL's statements, as SQL's.
pub mod cortexql;

/// Plans as EXPLAIN shows them.
pub mod explain;

pub use cortex_errors::plan as error;
pub use cortex_sql_parser::dialect::{self, CortexDialect};
pub use error::{PlanError, PlanErrorKind};

/// Cancellation between optimizer rules.
mod interruptible;
/// Query AST to DataFusion's logical plan.
pub mod query;
/// The path of `query` in earlier releases.
pub use query as lower;
