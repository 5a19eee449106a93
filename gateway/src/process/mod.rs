//! The processes that accept clients.

pub mod gateway;

#[doc(hidden)]
pub mod node;

pub mod demo;

pub use cortex_server::process::{certs, control, meta, ready, recover, shard, temporary};
