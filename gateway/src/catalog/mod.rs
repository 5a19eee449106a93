//! The durable catalog, schema changes, and the relations that show it.
//!
//! Lives here: how a catalog version is stored and published (`store`, `format`), how a session changes it
//! (`transaction`, `work`, `locks`). Not here: what a version is and what a command does to it
//! (`planner::catalog`, `planner::bind::ddl`).

/// Entries of the meta shard.
pub(crate) mod format;

/// The current version, and how the next one is published.
pub mod store;

/// Table locks of this gateway's transactions.
pub mod locks;

/// Schema changes held off for statements that they pass again and again.
pub mod hold;

/// Tables whose rows are on their way.
pub mod changes;

/// A session's uncommitted schema changes.
pub mod transaction;

/// What a session sees of the catalog, and databases that come and go.
pub mod databases;

/// Relations of one session.
pub mod temporary;

/// What they lock, so that others who would change the same wait.
pub(crate) mod objects;

/// What they are on top of others' changes.
mod merge;

/// Tables that cannot be changed yet.
mod in_use;

/// Work on shards that a schema change needs.
mod work;

/// Vector indexes as their shards have them.
pub mod vector_indexes;

/// Tables whose rows expire.
pub mod expiring;

/// The cache of table statistics.
pub(crate) mod statistics;

/// What system relations and functions ask of the session they run in.
pub mod session_info;

/// System relations: pg_catalog, information_schema and cortex.
pub mod relations;

/// OIDs of the row types of tables and views.
mod row_types;

/// The effect of the options of CREATE DATABASE.
pub(crate) mod database_options;

/// Which functions change the cluster.
pub mod administration;

/// Functions that ask the catalog.
pub mod functions;

pub use locks::TableLocks;
pub(crate) use relations::replicas::lsn_text;
pub use relations::{MadeRows, SystemCatalog};
pub use session_info::{ActivityRow, SessionInfo, SettingRow};
pub use store::{CatalogGuard, CatalogStore};
pub use transaction::{CatalogSavepoint, CatalogTransaction, DdlContext, DdlHost, DdlOutcome};
