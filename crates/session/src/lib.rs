//! Executes statements: the SQL side of a session.
//!
//! Start with `run`, which describes the life cycle of a statement. `cortex_wire` implements the
//! protocol, `cortex_planner` resolves names and types, and the shards execute their own part of a
//! statement.

mod run;

pub mod session;

pub mod settings;

pub(crate) mod transaction;

pub(crate) mod command;

mod row_executor;

pub(crate) mod write;

pub(crate) mod copy;

mod ddl;

mod administration;

mod utility;

pub mod catalog;

pub mod reload;

pub(crate) mod notifications;

pub(crate) mod plans;

pub(crate) mod read;

pub(crate) mod retry;

pub(crate) mod routines;

pub use cortex_system_catalog::monitoring::activity;

pub use self::{
    plans::counters,
    read::{copies, fast},
    session::gateway,
};
