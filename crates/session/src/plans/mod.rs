//! Binds statements to plans, caches the plans, and explains them.

pub(crate) mod prepare;

pub(crate) mod access;

pub(crate) mod plan;

pub(crate) mod prepared;

pub(crate) mod statement_cache;

pub(crate) mod query_cache;

pub(crate) mod equivalence;

pub mod counters;

pub(crate) mod explain;
pub(crate) mod repeated_queries;
