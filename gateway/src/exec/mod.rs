//! Statements executed: the SQL side of a session.
//!
//! Begin with `run`, which says what happens to a statement; then modules in the order in which a
//! statement meets them. Not here: bytes (`crate::wire`), what names and types mean
//! (`cortex_planner`), what happens inside a shard.

/// What happens to a statement.
mod run;

/// What a session remembers.
mod session;

/// Settings: definitions and a session's values.
pub mod settings;

/// Transactions over shards.
pub(crate) mod transaction;

mod row_executor;

/// INSERT, UPDATE, DELETE.
mod write;

/// COPY.
mod copy;

/// CREATE, ALTER, DROP.
mod ddl;

/// Functions that change the cluster: `cortex.move_slots` and its like.
mod administration;

/// Everything else that runs from its AST.
mod utility;

pub(crate) mod plans;

pub(crate) mod read;

pub(crate) mod retry;

pub use self::{
    plans::counters,
    read::{copies, fast},
    session::{activity, gateway},
};
