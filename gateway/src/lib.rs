//! CortexDB's gateway: the Postgres wire, sessions, statement execution, the catalog and its system relations.
//!
//! Modules in reading order: the path of a query.

/// Flags, environment and file.
pub mod config;

/// A process from start to stop.
pub mod run;

/// The data directory: lock and format version.
pub mod data_dir;

/// File descriptors and who may have how many.
mod open_files;

/// Waiting beside which connections go on.
mod in_place;

/// Certificates.
pub mod tls;

/// Accepting connections.
pub mod listener;

/// The boundary between the wire and the execution of statements.
pub mod statement;

/// Prepared statements and portals by their names.
mod names;

/// Rows that are read piece by piece, there and back.
mod cursor;

/// COPY's data formats.
pub mod copy;

/// Answers as bytes.
mod encode;

/// The durable catalog, schema changes, and the relations that show it.
pub mod catalog;

/// Query text to statements.
pub mod parse;

/// Statements executed: the SQL side of a session.
pub mod exec;

/// Gateway and shards in one process.
pub mod embedded;

/// The processes of a cluster without an operating system.
pub mod simulation;

/// A cluster copied into a folder, and made again of it.
pub mod backup;

/// One connection: messages, authentication, protocols.
pub mod wire;

pub mod system_catalog;

/// The processes of a cluster, and the commands that go with them.
pub mod process;

pub use cortex_cluster as cluster;
pub use cortex_errors::client as error;

// Paths of earlier releases.
pub use self::{cluster::moves, process as roles, wire as session};
