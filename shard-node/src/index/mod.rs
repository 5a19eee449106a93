//! Indexes that are not logged: a shard builds them from its rows.

/// Nearest rows.
pub(crate) mod vector;
