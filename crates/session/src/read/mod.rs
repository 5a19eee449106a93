//! Runs queries: the execution paths, cursors, row locks and the choice of replicas.

pub mod fast;

pub(crate) mod fast_search;

pub(crate) mod centroids;

pub(crate) mod query;

mod one_shard;

pub(crate) mod partial;

pub(crate) mod partition_search;

pub(crate) mod key_batch;

pub(crate) mod lock_requests;
pub(crate) mod locking;

pub(crate) mod rows;

pub(crate) mod cursor;

pub(crate) mod suspended;

mod cursor_locks;

pub(crate) mod locked_cursor;

pub(crate) mod subquery_cursors;

pub(crate) mod readers;
mod recorded_locks;

pub mod copies;
