//! Connects `pg_reload_conf` and `pg_conf_load_time` to the process that runs the sessions.

use std::sync::OnceLock;

/// The configuration of a server process.
pub struct Configuration {
    /// Reads the configuration again. After an error, nothing has changed.
    pub reload: fn() -> anyhow::Result<()>,
    /// Returns the time of the last reload, or 0.
    pub reloaded_micros: fn() -> i64,
}

/// Unset in a program that embeds sessions and has no configuration to reload.
pub static CONFIGURATION: OnceLock<Configuration> = OnceLock::new();

pub(crate) fn reload() -> anyhow::Result<()> {
    CONFIGURATION.get().map_or(Ok(()), |it| (it.reload)())
}

pub(crate) fn reloaded_micros() -> i64 {
    CONFIGURATION.get().map_or(0, |it| (it.reloaded_micros)())
}
