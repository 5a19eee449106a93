//! Reads the configuration of a process from flags, the environment, `cortexdb.toml` and defaults,
//! in this order of precedence.
//!
//! The settings of cluster processes are in `node`. Session settings (`SET`) are not handled here.

mod node;

mod cluster_node;

mod backup;

mod local_paths;

mod process;

use std::{
    error::Error as _,
    fmt::Display,
    iter,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
pub use backup::{BackupConfig, BackupFlags, Login, Reached, RestoreConfig, RestoreFlags};
#[doc(hidden)]
pub use backup::{BackupModeFlags, MomentFlag};
use clap::error::{ContextKind, ContextValue};
pub use cluster_node::{ClusterNodeConfig, ClusterNodeFlags, InitConfig, InitFlags};
pub use cortex_wire::tls::TlsFiles;
pub use local_paths::reject_url_arguments;
pub(crate) use local_paths::s3_location;
pub use node::{
    CertsFlags, CheckFlags, GatewayConfig, GatewayFlags, MetaFlags, NodeConfig, NodeTls,
    ReadyConfig, ReadyFlags, RecoverFlags, ShardFlags, addresses,
};
pub use process::{
    AllGatewayFlags, DemoFlags, HealthFlag, InsecureFlag, NodeFlags, PeerTimeoutFlag,
    ProcessConfig, ProcessFlags, SessionFlags, StartFlags,
};
use serde::Deserialize;

/// Loopback only, so that a first start needs no password.
const LISTEN_HOST_DEFAULT: &str = "127.0.0.1";
const PORT_DEFAULT: u16 = 5432;
const DATA_DIR_DEFAULT: &str = "./cortex-data";
const FILE_DEFAULT: &str = "cortexdb.toml";
/// Default number of data shards in a new data directory.
pub const SHARDS_DEFAULT: u32 = 4;
/// Maximum number of embedded shards. Each has its own threads, files and memtables, so more shards
/// on one machine only add cost.
pub const SHARDS_MAX: u32 = 64;
/// Higher than PostgreSQL's default of 100, because sessions are tasks and not processes.
const CONNECTIONS_DEFAULT: usize = 500;
const CONNECTIONS_MAX: usize = 100_000;
/// Time that running statements get at shutdown. Docker Compose and Kubernetes wait 30 s.
const GRACE: Duration = Duration::from_secs(20);

/// Configuration of `cortexdb start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// `host:port`. The server listens on every address that the host name resolves to.
    pub listen: String,
    pub data_dir: PathBuf,
    /// Number of data shards, if specified. An existing data directory stores its own number.
    pub shards: Option<u32>,
    pub connections_max: usize,
    pub tls: Option<TlsFiles>,
    pub shutdown_grace: Duration,
    /// `POSTGRES_PASSWORD`: the password of role postgres in a new data directory.
    pub initial_password: Option<String>,
}

/// Flags of `cortexdb start`, none of them required.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Flags {
    /// Address for clients; PGPORT gives the port [default: 127.0.0.1:5432]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory [default: ./cortex-data]
    #[arg(long, env = "CORTEX_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Number of data shards of a new data directory [default: 4]
    #[arg(long, env = "CORTEX_SHARDS", value_name = "N", value_parser = number::<u32>)]
    pub shards: Option<u32>,
    /// Maximum number of connections [default: 500]
    #[arg(long, env = "CORTEX_MAX_CONNECTIONS", value_name = "N", value_parser = number::<usize>)]
    pub max_connections: Option<usize>,
    /// PEM file with the certificate chain; enables TLS with --tls-key
    #[arg(long, env = "CORTEX_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the private key
    #[arg(long, env = "CORTEX_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Configuration file [default: cortexdb.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// `cortexdb.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    listen: Option<String>,
    data_dir: Option<PathBuf>,
    shards: Option<u32>,
    max_connections: Option<usize>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    join: Option<String>,
    advertise: Option<String>,
    cluster_listen: Option<String>,
    name: Option<String>,
    zone: Option<String>,
    cluster_ca: Option<PathBuf>,
    cluster_cert: Option<PathBuf>,
    cluster_key: Option<PathBuf>,
    memory: Option<String>,
    temp_dir: Option<PathBuf>,
    health: Option<String>,
    http: Option<String>,
    drain_delay: Option<u64>,
    peer_timeout: Option<u64>,
    drain_timeout: Option<u64>,
    reserved_slots: Option<usize>,
    hba_file: Option<PathBuf>,
    unix_socket_dir: Option<PathBuf>,
    insecure: Option<bool>,
}

/// Treats empty environment variables as unset. Compose files pass unset variables as empty.
pub fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |arg: &clap::Arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| value.is_empty())
    };
    let command = command.mut_args(|arg| if is_empty(&arg) { arg.env(None::<&str>) } else { arg });
    command.mut_subcommands(without_empty_variables)
}

/// Shortens the help to fit a terminal. Environment variables are named after their flags, so one
/// example line replaces them all.
pub fn with_short_help(command: clap::Command) -> clap::Command {
    let example = command
        .get_arguments()
        .find_map(|arg| Some(format!("{} for --{}", arg.get_env()?.display(), arg.get_long()?)));
    let command = command.mut_args(|arg| arg.hide_env(true));
    let template =
        |line: &str| format!("{{about}}\n{{usage-heading}} {{usage}}\n{line}\n{{all-args}}");
    let Some(example) = example else { return command.help_template(template("")) };
    let line = format!("Environment variables can replace flags: {example}, ...\n");
    // The long lists of flags have no line to spare for `--help`, which the reader has just used.
    let help = clap::Arg::new("help").short('h').long("help").action(clap::ArgAction::Help);
    command.help_template(template(&line)).disable_help_flag(true).arg(help.hide(true))
}

/// Rewords clap's error about a flag if the invalid value came from the environment variable.
pub fn wrong_variable(command: &clap::Command, error: &clap::Error) -> Option<String> {
    let named = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text),
        _ => None,
    };
    // As in `--shards <N>` and `--insecure[=<BOOL>]`.
    let flag = named(ContextKind::InvalidArg)?.split([' ', '[']).next()?;
    if std::env::args().any(|it| it.starts_with(flag)) {
        return None;
    }
    let mut args =
        iter::once(command).chain(command.get_subcommands()).flat_map(clap::Command::get_arguments);
    let arg = args.find(|arg| arg.get_long() == flag.strip_prefix("--"))?;
    Some(format!("{} is {}", arg.get_env()?.display(), error.source()?))
}

/// Parses a number, ignoring the surrounding whitespace that environment files may have.
fn number<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|error| format!("not a number: {error}"))
}

/// Parses a boolean in the spellings that PostgreSQL's settings have.
fn boolean(text: &str) -> Result<bool, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Ok(true),
        "false" | "off" | "no" | "0" => Ok(false),
        _ => Err("neither true nor false"),
    }
}

/// Reads an environment variable that has no flag.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the lease of a new cluster from `CORTEX_LEASE_SECONDS`.
pub(crate) fn lease_seconds() -> Result<Option<u64>> {
    // A gateway renews every second, and gives up its lease two seconds early.
    const MIN: u64 = 5;
    // Gateways wait at most the default lease for a restarted meta process.
    const MAX: u64 = cortex_cluster::advisory::LEASE.as_secs();
    let Some(text) = variable("CORTEX_LEASE_SECONDS") else { return Ok(None) };
    match text.parse() {
        Ok(seconds @ MIN..=MAX) => Ok(Some(seconds)),
        _ => bail!("CORTEX_LEASE_SECONDS must be between {MIN} and {MAX}, not \"{text}\""),
    }
}

/// Returns how long a meta process listens for an existing cluster before it creates a cluster.
pub(crate) fn creation_wait() -> Result<Duration> {
    // Covers two claims of another meta process that time out.
    const DEFAULT: Duration = Duration::from_secs(2);
    let Some(text) = variable("CORTEX_CREATE_WAIT_SECONDS") else { return Ok(DEFAULT) };
    match text.parse() {
        Ok(seconds) => Ok(Duration::from_secs(seconds)),
        Err(_) => bail!("CORTEX_CREATE_WAIT_SECONDS must be a whole number, not \"{text}\""),
    }
}

/// Returns the data directory from the flag or the file.
fn data_dir(flag: Option<PathBuf>, file: &File) -> PathBuf {
    flag.or_else(|| file.data_dir.clone()).unwrap_or_else(|| PathBuf::from(DATA_DIR_DEFAULT))
}

/// Returns the connection limit from the flag or the file.
fn connections(flag: Option<usize>, file: &File) -> Result<usize> {
    let n = flag.or(file.max_connections).unwrap_or(CONNECTIONS_DEFAULT);
    if !(1..=CONNECTIONS_MAX).contains(&n) {
        bail!("max_connections must be between 1 and {CONNECTIONS_MAX}, not {n}");
    }
    Ok(n)
}

/// Returns the address of the SQL port from the flag, `PGPORT` or the file.
fn sql_listen(
    flag: Option<String>,
    env: impl Fn(&str) -> Option<String>,
    file: &File,
) -> Result<String> {
    let port = env("PGPORT")
        .map(|text| text.trim().parse::<u16>())
        .transpose()
        .context("PGPORT is not a port number")?;
    let listen = flag
        .or_else(|| port.map(|port| format!("{LISTEN_HOST_DEFAULT}:{port}")))
        .or_else(|| file.listen.clone())
        .unwrap_or_else(|| format!("{LISTEN_HOST_DEFAULT}:{PORT_DEFAULT}"));
    Ok(with_port(listen, port.unwrap_or(PORT_DEFAULT)))
}

/// Returns the certificate and key of the SQL port from the flags or the file.
fn tls_files(cert: Option<PathBuf>, key: Option<PathBuf>, file: &File) -> Result<Option<TlsFiles>> {
    match (cert.or_else(|| file.tls_cert.clone()), key.or_else(|| file.tls_key.clone())) {
        (Some(cert), Some(key)) => Ok(Some(TlsFiles { cert, key })),
        (None, None) => Ok(None),
        (Some(_), None) => bail!("a TLS certificate is given without its key (--tls-key)"),
        (None, Some(_)) => bail!("a TLS key is given without its certificate (--tls-cert)"),
    }
}

impl Config {
    /// Loads the configuration. The file supplies the settings that flags and variables leave
    /// unset.
    pub fn load(flags: Flags) -> Result<Config> {
        let file = read_file(flags.config.as_deref())?;
        Config::merge(flags, variable, &file)
    }

    fn merge(flags: Flags, env: impl Fn(&str) -> Option<String>, file: &File) -> Result<Config> {
        let shards = flags.shards.or(file.shards);
        if let Some(n) = shards.filter(|n| !(1..=SHARDS_MAX).contains(n)) {
            bail!("the number of shards must be between 1 and {SHARDS_MAX}, not {n}");
        }
        Ok(Config {
            listen: sql_listen(flags.listen, &env, file)?,
            data_dir: data_dir(flags.data_dir, file),
            shards,
            connections_max: connections(flags.max_connections, file)?,
            tls: tls_files(flags.tls_cert, flags.tls_key, file)?,
            shutdown_grace: GRACE,
            initial_password: env("POSTGRES_PASSWORD"),
        })
    }
}

/// Adds the default port to a bare host. `[::1]:5433` and `host:5433` are unchanged.
fn with_port(listen: String, port: u16) -> String {
    let after_bracket = listen.rsplit(']').next().unwrap_or(&listen);
    if after_bracket.contains(':') { listen } else { format!("{listen}:{port}") }
}

fn read_file(named: Option<&Path>) -> Result<File> {
    let path = named.unwrap_or(Path::new(FILE_DEFAULT));
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(File::default());
        }
        Err(error) => {
            return Err(error).with_context(|| format!("could not read {}", path.display()));
        }
    };
    // The parser's own message is a multi-line diagram.
    let file: File = toml::from_str(&text).map_err(|error| {
        let line = error.span().map_or(0, |span| text[..span.start].split('\n').count());
        anyhow!("{} is invalid: line {line}: {}", path.display(), error.message())
    })?;
    for directory in [&file.data_dir, &file.temp_dir, &file.unix_socket_dir].into_iter().flatten() {
        local_paths::reject_url(directory)
            .with_context(|| format!("{} is invalid", path.display()))?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(name: &str) -> Option<String> {
        match name {
            "PGPORT" => Some("6000".into()),
            _ => None,
        }
    }

    #[test]
    fn flags_win_over_environment_over_file() {
        let file: File =
            toml::from_str("shards = 2\nmax_connections = 7\nlisten = 'h:1'").expect("toml");
        let flags = Flags { data_dir: Some("d".into()), shards: Some(8), ..Flags::default() };
        let config = Config::merge(flags, env, &file).expect("config");
        assert_eq!(config.shards, Some(8));
        assert_eq!(config.connections_max, 7);
        assert_eq!(config.listen, "127.0.0.1:6000");
        assert_eq!(config.data_dir, PathBuf::from("d"));
        let flags = Flags { shards: Some(3), listen: Some("[::1]".into()), ..Flags::default() };
        let config = Config::merge(flags, env, &File::default()).expect("config");
        assert_eq!((config.shards, config.listen.as_str()), (Some(3), "[::1]:6000"));
    }

    #[test]
    fn invalid_configuration_is_rejected() {
        let flags = Flags { shards: Some(0), ..Flags::default() };
        assert!(Config::merge(flags, |_| None, &File::default()).is_err());
        let flags = Flags { tls_key: Some("k".into()), ..Flags::default() };
        assert!(Config::merge(flags, |_| None, &File::default()).is_err());
        assert!(toml::from_str::<File>("shard = 2").is_err());
    }
}
