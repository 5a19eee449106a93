//! Statements executed: the SQL side of a session.
//!
//! Begin with `run`, which says what happens to a statement; then modules in the order in which a
//! statement meets them. Not here: bytes (`crate::session`), what names and types mean
//! (`cortex_planner`), what happens inside a shard.

/// What happens to a statement.
mod run;

/// The service that opens sessions.
pub mod gateway;

/// What all sessions share.
mod shared;

/// What a session remembers.
mod session;

/// What commits wait for besides their shards.
pub(crate) mod standbys;

/// Who is connected.
pub mod activity;

/// Settings: definitions and a session's values.
pub mod settings;

/// What functions may ask of a session.
mod session_functions;

/// Functions about sessions, this one and others.
mod backends;

/// Cancel and terminate across gateways.
mod signals;

/// Statements that come again and again.
mod recent;

/// Simple queries that come again with other constants.
mod repeated;

/// Proof that a cached plan means the same as a statement with literals.
mod equivalence;

/// A parsed statement becomes a plan.
mod prepare;

/// Plans.
mod plan;

/// Statements and plans counted.
pub mod counters;

/// Transactions over shards.
mod transaction;

/// What requests to shards are made of.
mod scope;

/// What transactions above READ COMMITTED read.
mod snapshots;

/// Reads from replicas.
mod readers;

/// BEGIN, COMMIT, savepoints.
mod block;

/// How a transaction begins and ends.
mod commit;

/// Constraints that are checked later.
mod constraints;

mod convert_indexes;

/// Statements that met a schema change.
mod rerun;

/// Statements that met a shard between two leaders.
mod leaderless;

/// SELECT by key.
pub mod fast;

mod row_executor;

/// SELECT of the nearest rows.
mod fast_search;

/// SELECT through DataFusion.
pub(crate) mod query;

/// How far copies of reference tables must be.
pub mod copies;

/// SELECT without the shards that are down.
mod partial;

/// SELECT ... FOR UPDATE.
mod locking;

/// Rows of batches as values.
mod rows;

/// INSERT, UPDATE, DELETE.
mod write;

/// Defaults and sequences of new rows.
mod defaults;

/// COPY.
mod copy;

/// CREATE, ALTER, DROP.
mod ddl;

/// CREATE DATABASE and its like.
mod databases;

/// CREATE INDEX waits for the shards that build.
mod index_build;

/// REINDEX.
mod reindex;

/// LOCK TABLE.
mod lock_table;

/// Functions that change the cluster: `cortex.move_slots` and its like.
mod administration;

/// Keyspaces of CortexQL.
mod cortexql;

/// EXPLAIN.
mod explain;

/// PREPARE and EXECUTE.
mod prepared;

/// Cursors.
mod cursor;

/// SET, RESET, SHOW.
mod set;

/// Everything else that runs from its AST.
mod utility;

/// ANALYZE.
mod analyze;
