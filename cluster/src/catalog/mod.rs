//! The stored catalog of a cluster: how a version is loaded, locked and published.

/// The current version, and how the next one is published.
pub mod store;

/// Table locks of this gateway's transactions.
pub mod locks;

/// Tables whose rows are on their way.
pub mod changes;

/// Schema changes held off for statements that they pass again and again.
pub mod hold;

/// Tables whose rows expire.
pub mod expiring;

/// Vector indexes as their shards have them.
pub mod vector_indexes;

/// What they lock, so that others who would change the same wait.
pub mod objects;

/// What a session sees of the catalog, and databases that come and go.
pub mod databases;

/// The effect of the options of CREATE DATABASE.
pub mod database_options;

pub use locks::TableLocks;
pub use store::{CatalogGuard, CatalogStore};
