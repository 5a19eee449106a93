//! The durable catalog, schema changes, and the relations that show it.
//!
//! Lives here: how a catalog version is stored and published (`store`, `format`), how a session changes it
//! (`transaction`, `work`, `locks`). Not here: what a version is and what a command does to it
//! (`planner::catalog`, `planner::bind::ddl`).

/// A session's uncommitted schema changes.
pub mod transaction;

/// Relations of one session.
pub mod temporary;

/// Tables that cannot be changed yet.
mod in_use;

/// Work on shards that a schema change needs.
mod work;

/// The cache of table statistics.
pub(crate) mod statistics;

pub use crate::cluster::catalog::{
    CatalogGuard, CatalogStore, TableLocks, changes, databases, expiring, hold, locks, store,
    vector_indexes,
};
pub(crate) use crate::system_catalog::relations::replicas::lsn_text;
pub use crate::system_catalog::relations::{MadeRows, SystemCatalog};
pub use crate::system_catalog::session_info::{ActivityRow, SessionInfo, SettingRow};
pub use crate::system_catalog::{administration, functions, relations, session_info};
pub use transaction::{CatalogSavepoint, CatalogTransaction, DdlContext, DdlHost, DdlOutcome};
