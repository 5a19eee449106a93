//! Backup and restore: `cortexdb backup` copies a running cluster into a directory, and `cortexdb
//! restore` creates a new cluster from it.
//!
//! Each shard is copied as for a new replica: one state, page by page, while writes continue. No
//! schema change can be published while the states are pinned, so the catalog matches the rows.
//!
//! `cortex_cluster::backup` is the cluster's side, `source` connects to it, and `manifest` lists
//! the files. docs/format/backup.md describes the format.

mod manifest;

mod source;

pub mod save;

pub mod restore;
