//! Settings of `cortexdb backup` and `cortexdb restore`.

use std::path::PathBuf;

use anyhow::{Result, bail};

use super::{
    File, NodeTls,
    node::{CertificateFlags, certificates, maybe_join},
    variable,
};

/// Flags of `cortexdb backup`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct BackupFlags {
    /// Backup directory; it must be new or empty
    #[arg(value_name = "FOLDER")]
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

/// Flags of `cortexdb restore`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct RestoreFlags {
    /// Directory written by `cortexdb backup`
    #[arg(value_name = "FOLDER")]
    pub folder: PathBuf,
    /// Data directory to create; it must be new or empty
    #[arg(value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Creates one data directory per process: DIR/meta, DIR/shard-1, ...
    #[arg(long)]
    pub cluster: bool,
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
