//! The processes that accept clients.

pub mod gateway;

pub(crate) mod node;

pub mod demo;

pub use cortex_server::process::{certs, control, meta, ready, recover, shard, temporary};
