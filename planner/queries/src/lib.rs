//! Turns an AST and the catalog into an executable plan: binds, routes and distributes it.
//!
//! The crate uses no sockets and no disk. The modules are listed in reading order.
//!
//! # Subsystems
//!
//! - **Fast path**: statements by primary key.
//!   - `planner/queries/src/bind/fast.rs`
//!   - `planner/queries/src/bind/write/`
//! - **Vector search**: recognizing a search, merging the shards' nearest rows, and searches inside
//!   larger queries.
//!   - `planner/queries/src/bind/{search/,fast_search.rs}`
//!   - `planner/queries/src/operators/{nearest.rs,vector_top_k/}`
//! - **Scatter**: a fragment and the rows of small join sides become one Arrow stream per shard
//!   (docs/format/fragment.md).
//!   - `planner/queries/src/operators/{open,scatter,broadcast}.rs`
//!   - `crates/functions/exec/src/codec/`
//! - **Stored SQL**: views, policies and function bodies with every name and constant resolved,
//!   rewritten by renames (docs/adr/0031).
//!   - `planner/queries/src/bind/{definition,resolution,spelled_out}.rs`
//!   - `planner/ddl/src/{view,follow,inlined}.rs`
//! - **Shuffles**: the choice of stages, their start on the statement's snapshots, and their tasks
//!   in the shards (docs/adr/0028).
//!   - `planner/queries/src/rules/shuffle/`
//!   - `planner/queries/src/operators/shuffle.rs`
//!   - `crates/shuffle/src/`
//! - **Correlated subqueries**: decorrelated into joins where possible; otherwise run once per row.
//!   - `planner/queries/src/query/{subquery,by_key,correlated,dependent}.rs`
//!   - `planner/queries/src/operators/for_each_row/`
//! - **Volatile functions**: columns with volatile functions, which no rule may copy, move or leave
//!   out.
//!   - `planner/queries/src/operators/once.rs`
//!   - `planner/queries/src/query/volatile.rs`
//! - **Calls with effects**: one row at a time, in order, and only when the value is needed
//!   (docs/adr/0030).
//!   - `crates/functions/exec/src/effects.rs`
//!   - `planner/queries/src/query/{effects,subplan}.rs`
//!   - `planner/queries/src/rules/keep_call_order.rs`
//!   - `crates/session/src/write/{row_wise,upsert}.rs`
//! - **Statistics**: samples of shards, merged and cached in memory; estimates for plans and
//!   EXPLAIN (docs/statistics.md).
//!   - `shard-node/src/statistics/`
//!   - `crates/system-catalog/src/statistics.rs`
//!   - `planner/queries/src/statistics/`
//!   - `planner/queries/src/rows/estimate.rs`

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

mod deprecated;

pub use cortex_errors::plan as error;
pub use cortex_sql_parser::dialect::{self, CortexDialect};
pub use error::{PlanError, PlanErrorKind};

/// Cancellation between optimizer rules.
mod interruptible;
/// Query AST to DataFusion's logical plan.
pub mod query;
