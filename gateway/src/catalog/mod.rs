//! The session's side of the catalog: schema changes, temporary objects and cached statistics.
//!
//! `cortex_catalog` defines a catalog version and its stored format. `cortex_cluster::catalog`
//! stores and publishes versions. `cortex_planner::bind::ddl` computes the effect of a command.
//! `crate::system_catalog` has the system relations.

pub mod transaction;

pub mod temporary;

mod temporary_uses;

mod in_use;

mod work;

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
