//! Runs queries: the execution paths, cursors, row locks and the choice of replicas.

/// SELECT by key.
pub mod fast;

/// SELECT of the nearest rows.
pub(crate) mod fast_search;

/// SELECT through DataFusion.
pub(crate) mod query;

/// SELECT without the shards that are down.
pub(crate) mod partial;

/// SELECT ... FOR UPDATE.
pub(crate) mod locking;

/// Rows of batches as values.
pub(crate) mod rows;

/// Cursors.
pub(crate) mod cursor;

/// Reads from replicas.
pub(crate) mod readers;

/// How far copies of reference tables must be.
pub mod copies;
