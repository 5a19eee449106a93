//! Backups: `cortexdb backup` copies a running cluster into a folder, `cortexdb restore` makes another one of it.
//!
//! A shard is copied as for a new replica: one state, page by page, while writers go on. All these states are taken while
//! nobody can publish a schema change, so the catalog fits the rows. Lives here: what a running cluster gives
//! (`copy`), how the commands reach it (`source`), the folder (`manifest`, `pages`), and both commands. Format:
//! docs/format/backup.md.

/// What a cluster gives for a backup.
pub(crate) mod copy;

/// The order in which shards are copied.
mod order;

/// The file of one shard.
pub(crate) mod pages;

/// What a whole backup consists of.
mod manifest;

/// A connection to a cluster that is copied.
mod source;

/// The check of a gateway's certificate.
mod verifier;

/// `cortexdb backup`
pub mod save;

/// `cortexdb restore`
pub mod restore;
