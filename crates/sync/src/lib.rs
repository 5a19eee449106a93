//! The parts of offline sync that touch no table (docs/adr/0064).
//!
//! `cortex_session::sync` has the two sides that use them: the cluster and the device.

#![doc(hidden)]

pub mod protocol;

pub mod merge;

pub mod sketch;

pub mod client;
