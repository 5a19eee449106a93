//! The session's side of the catalog: schema changes, temporary objects and cached statistics.
//!
//! `cortex_catalog` defines a catalog version and its stored format. `cortex_cluster::catalog`
//! stores and publishes versions. `cortex_ddl` computes the effect of a command.
//! `cortex_system_catalog` has the system relations.

pub mod transaction;

pub mod temporary;

mod temporary_uses;

mod in_use;

mod retain;

mod counter_copies;

mod work;

pub use cortex_cluster::catalog::{
    CatalogGuard, CatalogStore, TableLocks, changes, databases, expiring, hold, locks, store,
    vector_indexes,
};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::Oid;
pub use cortex_system_catalog::{
    administration, functions, relations,
    relations::{MadeRows, SystemCatalog},
    session_info,
    session_info::{ActivityRow, SessionInfo, SettingRow},
};
pub use transaction::{CatalogSavepoint, CatalogTransaction, DdlContext, DdlHost, DdlOutcome};

/// Returns the OID of a stored relation, without regard to the search path or to privileges.
pub(crate) fn oid_by_name<'c>(catalog: &'c Catalog, schema: &str, name: &str) -> Option<&'c Oid> {
    catalog.names.get(&(catalog.schema_by_name(schema)?.oid, name.to_owned()))
}
