//! Paths of earlier releases. New code names the crate that defines an item.

pub use cortex_cluster::{self as cluster, moves};
pub use cortex_errors::client as error;
pub use cortex_limits::simulation;
pub use cortex_server::{backup, config, data_dir, run};
pub use cortex_session::{self as exec, catalog};
pub use cortex_session_api::{copy, parse, statement};
pub use cortex_system_catalog::{self as system_catalog, monitoring};
pub use cortex_telemetry as telemetry;
pub use cortex_wire::{listener, tls};

pub use self::wire as session;
pub use crate::process as roles;

pub mod wire {
    pub use cortex_session_api::auth;
}
