//! CortexDB's gateway: the PostgreSQL wire protocol, sessions, statement execution, the catalog and
//! the system relations.
//!
//! The modules are listed in the order in which a query passes through them.

pub mod config;

pub mod run;

pub mod data_dir;

mod open_files;

mod in_place;

pub mod tls;

pub mod listener;

mod unix_socket;

mod login;

pub mod statement;

mod names;

mod cursor;

pub mod copy;

mod encode;

pub mod catalog;

pub mod parse;

pub mod exec;

pub mod embedded;

pub mod simulation;

pub mod backup;

pub mod wire;

pub mod system_catalog;

pub mod monitoring;

pub mod telemetry;

mod http;

pub mod process;

pub use cortex_cluster as cluster;
pub use cortex_errors::client as error;

// Paths of earlier releases.
pub use self::{cluster::moves, process as roles, wire as session};
