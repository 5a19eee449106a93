//! Turns an AST and the catalog into an executable plan: binds, routes and distributes it.
//!
//! The crate uses no sockets and no disk. The modules are listed in reading order.

/// The catalog as statements see it: an immutable, versioned snapshot.
pub mod catalog;

/// Binding of names, types and parameters; fast plans and DML.
pub mod bind;

/// Shard pruning from predicates and shard maps.
pub mod route;

/// Statistics of tables, and the selectivity of conditions.
pub mod statistics;

pub mod rows;

/// Rewrites of plans, in order.
pub mod rules;

/// Table providers and distributed operators.
pub mod operators;

/// Lowering of CortexQL to SQL.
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
