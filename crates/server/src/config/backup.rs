//! Settings of `cortexdb backup` and `cortexdb restore`.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, bail};

use super::{
    File, NodeTls,
    node::{CertificateFlags, certificates, maybe_join},
    process::size,
    variable,
};

/// Flags of `cortexdb backup`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct BackupFlags {
    /// Directory or s3://BUCKET/PREFIX
    #[arg(value_name = "LOCATION")]
    pub folder: PathBuf,
    /// Server or gateway [default: PGHOST:PGPORT, or 127.0.0.1:5432]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub connect: Option<String>,
    /// Role; password from PGPASSWORD [default: PGUSER or postgres]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// PEM file with the CA of the gateway's certificate; enables TLS
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Meta process to connect to with cluster certificates, not as a user
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["user", "tls_ca"])]
    pub meta: Option<String>,
    #[command(flatten)]
    pub certificates: CertificateFlags,
}

/// Flags of `cortexdb backup` for continuous backups and checks.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct BackupModeFlags {
    /// Adds the changes since the last run; the first takes a full backup
    #[arg(long, group = "mode")]
    pub incremental: bool,
    /// Adds changes until it is stopped
    #[arg(long, group = "mode", conflicts_with = "meta")]
    pub follow: bool,
    /// Prints the restorable times and the restore points
    #[arg(long, group = "mode", conflicts_with_all = WRITING_FLAGS)]
    pub list: bool,
    /// Reads all files, and names those that are missing or damaged
    #[arg(long, group = "mode", conflicts_with_all = WRITING_FLAGS)]
    pub verify: bool,
    /// Time between increments [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub interval: Option<Duration>,
    /// Time that stays restorable, such as 14d [default: forever]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub keep: Option<Duration>,
    /// Time between full backups [default: 7d, or half of --keep]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub full_every: Option<Duration>,
    /// Log that each shard retains for this backup [default: 4GB]
    #[arg(long, value_name = "SIZE", value_parser = log_size)]
    pub max_log: Option<u64>,
}

const WRITING_FLAGS: [&str; 4] = ["interval", "keep", "full_every", "max_log"];

fn duration(text: &str) -> Result<Duration, &'static str> {
    // Someone who means months by `--keep 6m` would lose backups.
    if text.split(|it: char| !it.is_ascii_alphabetic()).any(|unit| unit.eq_ignore_ascii_case("m")) {
        return Err("the unit m is ambiguous: write min or months");
    }
    let time = humantime::parse_duration(&text.to_ascii_lowercase()).ok();
    time.filter(|it| it.as_millis() >= 100)
        .ok_or("expected at least 100ms, such as 30s, 5min or 14d")
}

fn log_size(text: &str) -> Result<u64, &'static str> {
    size(text)
        .map(|it| it as u64)
        .filter(|it| *it >= 1 << 20)
        .ok_or("expected at least 1MB, such as 16GB")
}

/// Flags of `cortexdb restore`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct RestoreFlags {
    /// Directory or s3://BUCKET/PREFIX written by `cortexdb backup`
    #[arg(value_name = "LOCATION")]
    pub folder: PathBuf,
    /// Data directory to create; it must be new or empty
    #[arg(value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Creates one data directory per process: DIR/meta, DIR/shard-1, ...
    #[arg(long)]
    pub cluster: bool,
}

/// The flag of `cortexdb restore` for continuous backups.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct MomentFlag {
    /// Time with a zone, or a restore point [default: the newest moment]
    #[arg(long, value_name = "TIME|NAME")]
    pub to: Option<String>,
}

/// Address and credentials for logging in to a gateway.
#[derive(Clone, Debug)]
pub struct Login {
    pub address: String,
    pub user: String,
    pub password: Option<String>,
    pub tls_ca: Option<PathBuf>,
}

/// The connection method for the cluster that is backed up.
#[derive(Clone, Debug)]
pub enum Reached {
    Gateway(Login),
    Cluster { meta: String, tls: Option<NodeTls> },
}

impl Reached {
    pub fn address(&self) -> &str {
        match self {
            Reached::Gateway(login) => &login.address,
            Reached::Cluster { meta, .. } => meta,
        }
    }
}

#[derive(Clone, Debug)]
pub struct BackupConfig {
    pub folder: PathBuf,
    pub from: Reached,
}

#[derive(Clone, Debug)]
pub struct RestoreConfig {
    pub folder: PathBuf,
    pub data_dir: PathBuf,
    /// True to create one data directory per process.
    pub as_cluster: bool,
}

impl BackupConfig {
    pub fn load(flags: BackupFlags) -> Result<BackupConfig> {
        let file = File::default();
        // Only the flag conflicts: its environment variable is a server's listen address.
        let has_connect_flag = std::env::args().any(|it| it.starts_with("--connect"));
        if flags.meta.is_some() && has_connect_flag {
            bail!("--connect and --meta cannot be used together: omit one of them");
        }
        let from = match maybe_join(flags.meta, &file) {
            Some(meta) => Reached::Cluster { meta, tls: certificates(&flags.certificates, &file)? },
            None => Reached::Gateway(Login {
                address: cortex_import::Target::address(flags.connect.as_deref())?,
                user: flags.user.or_else(|| variable("PGUSER")).unwrap_or("postgres".into()),
                password: variable("PGPASSWORD"),
                tls_ca: flags.tls_ca,
            }),
        };
        Ok(BackupConfig { folder: flags.folder, from })
    }
}

impl RestoreConfig {
    pub fn new(flags: RestoreFlags) -> RestoreConfig {
        let RestoreFlags { folder, data_dir, cluster: as_cluster } = flags;
        RestoreConfig { folder, data_dir, as_cluster }
    }
}
