//! The relations and functions of `pg_catalog`, `information_schema` and `cortex`.

/// System relations: pg_catalog, information_schema and cortex.
pub mod relations;

/// Functions that ask the catalog.
pub mod functions;

/// What system relations and functions ask of the session they run in.
pub mod session_info;

/// OIDs of the row types of tables and views.
pub(crate) mod row_types;

/// Which functions change the cluster.
pub mod administration;
