//! Decides when a statement is retried, and how long it waits.

pub(crate) mod schema_change;

pub(crate) mod election;

pub(crate) mod conflict;

pub(crate) mod rekey;
