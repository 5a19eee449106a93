//! Settings that every type of server process has: memory, temporary files, health checks, shutdown.
//! The login rules and `--insecure` are here too, because `process::control` applies them.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use cortex_session::settings::parse_bytes;

use super::{Flags, GatewayFlags, boolean, number, read_file};

/// Below this, the fixed buffers of the shards leave nothing to statements.
const MEMORY_BYTES_MIN: usize = 256 << 20;

const SECONDS_MAX: u64 = 24 * 60 * 60;

/// Flags of `start`, `meta`, `shard` and `gateway`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ProcessFlags {
    /// Address of metrics, health checks and the console, or "off"
    #[arg(long, env = "CORTEX_HTTP", value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// Memory limit, such as 8GB [default: the cgroup's or the machine's]
    #[arg(long, env = "CORTEX_MEMORY", value_name = "SIZE")]
    pub memory: Option<String>,
    /// Directory of spill files [default: the data directory, or TMPDIR]
    #[arg(long, env = "CORTEX_TEMP_DIR", value_name = "DIR")]
    pub temp_dir: Option<PathBuf>,
    /// Pause between SIGTERM and draining [default: 0; with --http 3]
    #[arg(long, env = "CORTEX_DRAIN_DELAY", value_name = "SECS", value_parser = number::<u64>)]
    pub drain_delay: Option<u64>,
}

/// The flag of the processes that have a cluster port.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct PeerTimeoutFlag {
    /// Time until a frozen gateway loses its row locks [default: 20]
    #[arg(long, env = "CORTEX_PEER_TIMEOUT", value_name = "SECS", value_parser = number::<u64>)]
    peer_timeout: Option<u64>,
}

impl PeerTimeoutFlag {
    /// Returns the flag's value, or else that of the configuration file.
    pub fn load(&self, file: Option<&Path>) -> Result<Option<Duration>> {
        let timeout = seconds("peer_timeout", self.peer_timeout.or(read_file(file)?.peer_timeout))?;
        if timeout == Some(Duration::ZERO) {
            bail!("peer_timeout must be at least 1 second");
        }
        Ok(timeout)
    }
}

/// The health check flag. `GatewayFlags` declares its own.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct HealthFlag {
    /// Address for health checks alone. The help omits it in favor of --http
    #[arg(long, hide = true, env = "CORTEX_HEALTH", value_name = "HOST:PORT")]
    pub health: Option<String>,
}

/// The flag that lets a meta or shard process open its port to the network.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct InsecureFlag {
    /// Allows a non-loopback address without cluster certificates
    #[arg(long, env = "CORTEX_INSECURE", value_name = "BOOL", value_parser = boolean)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub insecure: Option<bool>,
}

impl InsecureFlag {
    /// Returns the flag's value, or else that of the configuration file.
    pub fn load(&self, file: Option<&Path>) -> Result<bool> {
        Ok(self.insecure.or(read_file(file)?.insecure).unwrap_or(false))
    }
}

/// Flags of the processes that have an SQL port.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SessionFlags {
    /// File with login rules, in the format of pg_hba.conf
    #[arg(long, env = "CORTEX_HBA_FILE", value_name = "FILE")]
    pub hba_file: Option<PathBuf>,
    /// Directory in which to listen on a Unix socket too
    #[arg(long, env = "CORTEX_UNIX_SOCKET_DIR", value_name = "DIR")]
    pub unix_socket_dir: Option<PathBuf>,
    /// Connections that only superusers may use [default: 3]
    #[arg(long, env = "CORTEX_RESERVED_SLOTS", value_name = "N", value_parser = number::<usize>)]
    pub reserved_slots: Option<usize>,
    /// Time that running statements get at shutdown [default: 20]
    #[arg(long, env = "CORTEX_DRAIN_TIMEOUT", value_name = "SECS", value_parser = number::<u64>)]
    pub drain_timeout: Option<u64>,
}

/// All flags of `cortexdb start`.
#[derive(Clone, Debug, clap::Args)]
pub struct StartFlags {
    #[command(flatten)]
    pub own: Flags,
    #[command(flatten)]
    pub sessions: SessionFlags,
    #[command(flatten)]
    pub health: HealthFlag,
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// All flags of `cortexdb meta` or `cortexdb shard`.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeFlags<Own: clap::Args> {
    #[command(flatten)]
    pub own: Own,
    #[command(flatten)]
    pub insecure: InsecureFlag,
    #[command(flatten)]
    pub peer_timeout: PeerTimeoutFlag,
    #[command(flatten)]
    pub health: HealthFlag,
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// All flags of `cortexdb gateway`.
#[derive(Clone, Debug, clap::Args)]
pub struct AllGatewayFlags {
    #[command(flatten)]
    pub own: GatewayFlags,
    #[command(flatten)]
    pub sessions: SessionFlags,
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// Flags of `cortexdb demo`.
#[derive(Clone, Debug, clap::Args)]
pub struct DemoFlags {
    /// Address for clients [default: 127.0.0.1:5432, or a free port]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Address of the console [default: 127.0.0.1:8432, or a free port]
    #[arg(long, env = "CORTEX_HTTP", value_name = "HOST:PORT")]
    pub http: Option<String>,
}

/// The settings of these flags, completed from the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessConfig {
    pub memory: Option<usize>,
    pub temp_dir: Option<PathBuf>,
    pub health: Option<String>,
    /// The value of `--http`, which may be `off`.
    pub http: Option<String>,
    pub drain_delay: Duration,
    pub drain_timeout: Option<Duration>,
    pub reserved_slots: Option<usize>,
    pub hba_file: Option<PathBuf>,
    pub unix_socket_dir: Option<PathBuf>,
}

impl ProcessConfig {
    /// Long enough for a balancer that checks every two seconds, as HAProxy does.
    const DELAY_WITH_HEALTH: Duration = Duration::from_secs(3);

    pub fn load(
        flags: ProcessFlags,
        health: Option<String>,
        sessions: SessionFlags,
        file: Option<&Path>,
    ) -> Result<ProcessConfig> {
        let file = read_file(file)?;
        let (health, http) = (health.or(file.health), flags.http.or(file.http));
        let is_checked = health.is_some() || http.as_deref().is_some_and(|it| !is_off(it));
        let delay = seconds("drain_delay", flags.drain_delay.or(file.drain_delay))?;
        let timeout = sessions.drain_timeout.or(file.drain_timeout);
        Ok(ProcessConfig {
            memory: flags.memory.or(file.memory).as_deref().map(memory).transpose()?,
            temp_dir: flags.temp_dir.or(file.temp_dir),
            drain_delay: delay
                .or(is_checked.then_some(Self::DELAY_WITH_HEALTH))
                .unwrap_or_default(),
            drain_timeout: seconds("drain_timeout", timeout)?,
            reserved_slots: sessions.reserved_slots.or(file.reserved_slots),
            hba_file: sessions.hba_file.or(file.hba_file),
            unix_socket_dir: sessions.unix_socket_dir.or(file.unix_socket_dir),
            health,
            http,
        })
    }

    /// Returns the address of the HTTP port, unless it is off.
    pub fn http_or<'a>(&'a self, default: Option<&'a str>) -> Option<&'a str> {
        self.http.as_deref().or(default).filter(|it| !is_off(it))
    }

    /// Returns how many of the connections are reserved. The default leaves a small limit usable.
    pub fn n_reserved(&self, connections_max: usize) -> Result<usize> {
        match self.reserved_slots {
            Some(n) if n >= connections_max => {
                bail!("reserved_slots ({n}) must be less than max_connections ({connections_max})")
            }
            n => Ok(n.unwrap_or((connections_max / 4).min(3))),
        }
    }
}

fn is_off(address: &str) -> bool {
    address.eq_ignore_ascii_case("off")
}

fn seconds(name: &str, value: Option<u64>) -> Result<Option<Duration>> {
    if let Some(n) = value.filter(|n| *n > SECONDS_MAX) {
        bail!("{name} must be at most {SECONDS_MAX} seconds, not {n}");
    }
    Ok(value.map(Duration::from_secs))
}

/// Reads a size as PostgreSQL, Docker, systemd or Kubernetes spell it. Units are powers of 1024.
pub(super) fn size(text: &str) -> Option<usize> {
    let upper = text.trim().to_ascii_uppercase();
    let size = upper.trim_end_matches('B').trim_end_matches('I');
    let size = format!("{}B", size.replace('K', "k"));
    parse_bytes(&size, "B")
}

fn memory(text: &str) -> Result<usize> {
    let bytes =
        size(text).with_context(|| format!("memory must be a size such as 8GB, not \"{text}\""))?;
    if bytes < MEMORY_BYTES_MIN {
        bail!("memory must be at least {}MB, not \"{text}\"", MEMORY_BYTES_MIN >> 20);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_accepts_the_usual_spellings_of_a_size() {
        for text in ["2GB", "2g", "2Gi", "2 GiB", " 2048mb", "2097152kB", "2147483648"] {
            assert_eq!(memory(text).expect(text), 2 << 30);
        }
        for text in ["", "much", "512", "100MB", "-2GB"] {
            memory(text).expect_err(text);
        }
    }
}
