//! Readers and writers for COPY's text, CSV and binary formats.
//!
//! The readers accept a stream that is split at any byte and yield rows. The writers append to a
//! buffer. Neither uses a socket, a session or a shard.

pub mod format;

pub mod input;

mod lines;

pub mod text;

pub mod csv;

pub mod binary;

pub use format::{CopyColumn, CopyFormat, CopyOptions, CopyTarget, Header};

#[cfg(test)]
mod tests;
