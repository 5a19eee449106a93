//! The `cortexdb` command, and the processes that accept clients.
//!
//! A gateway connects `cortex_wire` and `cortex_http`, which speak to clients, with
//! `cortex_session`, which runs their statements.

pub mod cli;

pub mod embedded;

pub mod process;

mod deprecated;

#[doc(hidden)]
pub use deprecated::*;
