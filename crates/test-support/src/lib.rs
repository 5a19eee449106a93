//! Helpers that the tests of several crates share. This crate depends on no other CortexDB crate.

pub mod embeddings;

mod skips;

pub use skips::note_skip;
