//! The stored catalog of a cluster: how a version is loaded, locked and published.

pub mod store;

pub mod locks;

pub mod changes;

pub mod hold;

pub mod expiring;

mod dropped_fences;

mod retention;

pub mod vector_indexes;

pub mod objects;

pub mod databases;

pub mod database_options;

pub(crate) mod storage_hold;

pub(crate) mod head;

#[doc(hidden)]
pub mod journal;

pub mod pending;

#[doc(hidden)]
pub mod placement_changes;

mod rescue;
mod value_types;

mod mixed_rows;

pub(crate) mod mirror;

mod lost_intents;

pub(crate) mod missing;

pub use locks::TableLocks;
pub use store::{CatalogGuard, CatalogStore};
