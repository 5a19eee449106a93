//! Indexes that are not logged: a shard builds them from its rows.

pub(crate) mod vector;
