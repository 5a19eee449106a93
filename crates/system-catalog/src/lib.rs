//! The relations and functions of `pg_catalog`, `information_schema` and `cortex`.

pub mod relations;

pub mod functions;

pub mod session_info;

pub(crate) mod row_types;

pub mod administration;

pub mod monitoring;

pub mod statistics;
