//! Decides when a statement is retried, and how long it waits.

/// Statements that met a schema change.
pub(crate) mod schema_change;

/// Statements that met a shard between two leaders.
pub(crate) mod election;
