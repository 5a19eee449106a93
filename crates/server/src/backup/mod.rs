//! Backup and restore: `cortexdb backup` copies a running cluster into a directory or a bucket, and
//! `cortexdb restore` creates a new cluster from it.
//!
//! A full backup copies each shard as for a new replica: one state, page by page, while writes
//! continue. A continuous backup adds the logs of all shards as increments (docs/adr/0054).
//!
//! `cortex_cluster::backup` is the cluster's side, and `source` connects to it.
//! docs/format/backup.md describes the format.

mod source;

mod store;

mod piece;

mod manifest;

mod full;

mod increment;

mod continuous;

mod retention;

mod verify;

pub mod save;

mod plan;

mod shard;

mod divided;

pub mod restore;
