//! Settings of `cortexdb node` and `cortexdb init`.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, ensure};

use super::{
    File, GRACE, HealthFlag, InsecureFlag, LISTEN_HOST_DEFAULT, NodeConfig, NodeTls,
    PeerTimeoutFlag, ProcessConfig, ProcessFlags, SHARDS_MAX, SessionFlags, connections,
    node::{CertificateFlags, ClusterFlags, META_PORT_DEFAULT, certificates, reachable},
    number, read_file, sql_listen, tls_files, variable, with_port,
};
use crate::run::SqlPort;

/// Length of a name or a zone; a DNS name has 253 characters.
const LABEL_BYTES_MAX: usize = 253;

/// An even number of voters tolerates no more failures than one voter fewer.
const REPLICATION_FACTORS: [u8; 4] = [1, 3, 5, 7];
const REPLICAS_DEFAULT: u8 = 3;
const WAIT_SECONDS_DEFAULT: u64 = 60;

/// Flags of `cortexdb node`.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterNodeFlags {
    /// Cluster addresses of the first nodes; list them as A,B,C
    #[arg(long, env = "CORTEX_JOIN", value_name = "HOST:PORT")]
    join: Option<String>,
    /// Address for clients; PGPORT gives the port [default: 127.0.0.1:5432]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address for other nodes and for init [default: 127.0.0.1:7400]
    #[arg(long, env = "CORTEX_CLUSTER_LISTEN", value_name = "ADDR")]
    cluster_listen: Option<String>,
    /// Unique name of the node [default: the advertised address]
    #[arg(long, env = "CORTEX_NAME")]
    name: Option<String>,
    /// Failure domain; the replicas of a shard go to different zones
    #[arg(long, env = "CORTEX_ZONE")]
    zone: Option<String>,
    /// Data directory, also one of "start" [default: ./cortex-data]
    #[arg(long, env = "CORTEX_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Maximum number of connections [default: 500]
    #[arg(long, env = "CORTEX_MAX_CONNECTIONS", value_name = "N", value_parser = number::<usize>)]
    max_connections: Option<usize>,
    /// PEM file with the certificate chain for SQL clients
    #[arg(long, env = "CORTEX_TLS_CERT", value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key
    #[arg(long, env = "CORTEX_TLS_KEY", value_name = "FILE")]
    tls_key: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterFlags,
    #[command(flatten)]
    insecure: InsecureFlag,
    #[command(flatten)]
    peer_timeout: PeerTimeoutFlag,
    #[command(flatten)]
    sessions: SessionFlags,
    #[command(flatten)]
    health: HealthFlag,
    #[command(flatten)]
    process: ProcessFlags,
}

/// Flags of `cortexdb init`.
#[derive(Clone, Debug, clap::Args)]
pub struct InitFlags {
    /// Cluster address of any node [default: 127.0.0.1:7400]
    #[arg(long, env = "CORTEX_CLUSTER_LISTEN", value_name = "HOST:PORT")]
    connect: Option<String>,
    /// Replicas of each shard: 1, 3, 5 or 7 [default: 3]
    #[arg(long, env = "CORTEX_REPLICAS", value_name = "N", value_parser = number::<u8>)]
    replicas: Option<u8>,
    /// Number of shards of a new database [default: 6]
    #[arg(long, env = "CORTEX_SHARDS", value_name = "N", value_parser = number::<u32>)]
    shards: Option<u32>,
    /// Longest wait for the nodes [default: 60]
    #[arg(long, value_name = "SECS", value_parser = number::<u64>)]
    wait: Option<u64>,
    /// Succeeds if the cluster is already initialized
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    certificates: CertificateFlags,
}

/// Configuration of `cortexdb node`.
#[derive(Clone, Debug)]
pub struct ClusterNodeConfig {
    pub sql: SqlPort,
    /// The cluster port and the data directory.
    pub cluster: NodeConfig,
    pub(crate) name: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) process: ProcessConfig,
    pub(crate) is_insecure: bool,
    pub(crate) peer_timeout: Option<Duration>,
}

/// Configuration of `cortexdb init`.
pub struct InitConfig {
    pub(crate) connect: String,
    pub(crate) replicas: u8,
    pub(crate) shards: Option<u32>,
    pub(crate) wait: Duration,
    pub(crate) if_not_exists: bool,
    pub(crate) tls: Option<NodeTls>,
    pub(crate) password: Option<String>,
}

fn cluster_address(address: Option<String>) -> String {
    with_port(address.unwrap_or_else(|| LISTEN_HOST_DEFAULT.to_owned()), META_PORT_DEFAULT)
}

fn label(flag: &str, value: Option<String>) -> Result<Option<String>> {
    let Some(text) = &value else { return Ok(None) };
    ensure!(
        (1..=LABEL_BYTES_MAX).contains(&text.len())
            && text.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:".contains(it)),
        "{flag} must be 1 to {LABEL_BYTES_MAX} letters, digits or \"-_.:\", not {text:?}"
    );
    Ok(value)
}

impl ClusterNodeConfig {
    pub fn load(flags: ClusterNodeFlags) -> Result<ClusterNodeConfig> {
        let path = flags.cluster.config.as_deref();
        let file = read_file(path)?;
        let listen = cluster_address(flags.cluster_listen.or_else(|| file.cluster_listen.clone()));
        Ok(ClusterNodeConfig {
            sql: SqlPort {
                listen: sql_listen(flags.listen, variable, &file)?,
                connections_max: connections(flags.max_connections, &file)?,
                shutdown_grace: GRACE,
                tls: tls_files(flags.tls_cert, flags.tls_key, &file)?,
            },
            cluster: NodeConfig::with_meta_replica(
                listen,
                flags.data_dir,
                flags.join,
                &flags.cluster,
                &file,
            )?,
            name: label("--name", flags.name.or(file.name))?,
            zone: label("--zone", flags.zone.or(file.zone))?,
            process: ProcessConfig::load(flags.process, flags.health.health, flags.sessions, path)?,
            is_insecure: flags.insecure.load(path)?,
            peer_timeout: flags.peer_timeout.load(path)?,
        })
    }

    /// Returns the node's name, which defaults to its address without the default port.
    pub(crate) fn name_at<'a>(&'a self, address: &'a str) -> &'a str {
        let host = address.strip_suffix(&format!(":{META_PORT_DEFAULT}"));
        self.name.as_deref().or(host).unwrap_or(address)
    }
}

impl InitConfig {
    /// Returns the defaults for nodes without certificates and a password.
    pub fn local(connect: String, n_shards: u32) -> InitConfig {
        InitConfig {
            connect,
            replicas: REPLICAS_DEFAULT,
            shards: Some(n_shards),
            wait: Duration::from_secs(WAIT_SECONDS_DEFAULT),
            if_not_exists: false,
            tls: None,
            password: None,
        }
    }

    pub fn load(flags: InitFlags) -> Result<InitConfig> {
        let replicas = flags.replicas.unwrap_or(REPLICAS_DEFAULT);
        InitConfig::check(replicas, flags.shards)?;
        Ok(InitConfig {
            connect: reachable(cluster_address(flags.connect)),
            replicas,
            shards: flags.shards,
            wait: Duration::from_secs(flags.wait.unwrap_or(WAIT_SECONDS_DEFAULT)),
            if_not_exists: flags.if_not_exists,
            tls: certificates(&flags.certificates, &File::default())?,
            password: variable("POSTGRES_PASSWORD"),
        })
    }

    pub(crate) fn check(replicas: u8, shards: Option<u32>) -> Result<()> {
        ensure!(
            REPLICATION_FACTORS.contains(&replicas),
            "--replicas must be 1, 3, 5 or 7, not {replicas}"
        );
        let n = shards.unwrap_or(1);
        ensure!(
            (1..=SHARDS_MAX).contains(&n),
            "--shards must be between 1 and {SHARDS_MAX}, not {n}"
        );
        Ok(())
    }
}
