//! The life of a server process: configuration, data directory, start, reload and shutdown.
//!
//! `process` has the meta and shard servers. The gateway's own start is in `cortex_gateway`.

pub mod config;

pub mod run;

pub mod data_dir;

pub mod open_files;

pub mod query_runtime;

pub mod process;

pub mod backup;
