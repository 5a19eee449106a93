//! Settings of `cortexdb meta`, `shard` and `gateway`, and of the related commands.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};
pub use cortex_cluster::remote::addresses;
use cortex_shard_rpc::TlsConfig;

use super::{
    File, GRACE, LISTEN_HOST_DEFAULT, TlsFiles, connections, data_dir, number, read_file,
    sql_listen, tls_files, variable, with_port,
};

/// Default ports of meta and shard processes.
pub(super) const META_PORT_DEFAULT: u16 = 7400;
const SHARD_PORT_DEFAULT: u16 = 7401;

/// How long `cortexdb ready` waits for an answer.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// Flags for the cluster certificates and the advertised address.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ClusterFlags {
    /// Address that other processes connect to [default: listen address]
    #[arg(long, env = "CORTEX_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    #[command(flatten)]
    pub certificates: CertificateFlags,
    /// Configuration file [default: cortexdb.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Flags for the files that `cortexdb certs` creates.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct CertificateFlags {
    /// PEM file with the cluster's CA, which must have signed all peers
    #[arg(long, env = "CORTEX_CLUSTER_CA", value_name = "FILE")]
    pub cluster_ca: Option<PathBuf>,
    /// PEM file with this process's certificate
    #[arg(long, env = "CORTEX_CLUSTER_CERT", value_name = "FILE")]
    pub cluster_cert: Option<PathBuf>,
    /// PEM file with this process's private key
    #[arg(long, env = "CORTEX_CLUSTER_KEY", value_name = "FILE")]
    pub cluster_key: Option<PathBuf>,
}

/// Flags of `cortexdb meta`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct MetaFlags {
    /// Address to listen on [default: 127.0.0.1:7400]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory of the meta shard [default: ./cortex-data]
    #[arg(long, env = "CORTEX_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Meta process to follow as a failover replica; list several as A,B
    #[arg(long, env = "CORTEX_JOIN", value_name = "HOST:PORT")]
    pub join: Option<String>,
    #[command(flatten)]
    pub cluster: ClusterFlags,
}

/// Flags of `cortexdb recover`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct RecoverFlags {
    /// The data directory of a stopped meta process
    #[arg(value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// Flags of `cortexdb check`.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct CheckFlags {
    /// The data directory of a stopped process; its data is not changed
    #[arg(value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Copies all readable data into this new data directory
    #[arg(long, value_name = "DIR")]
    pub salvage: Option<PathBuf>,
}

/// Flags of `cortexdb shard`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ShardFlags {
    /// Address to listen on [default: 127.0.0.1:7401]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory [default: ./cortex-data]
    #[arg(long, env = "CORTEX_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address of the meta process; list several as A,B
    #[arg(long, env = "CORTEX_JOIN", value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Hosts a replica of this shard instead of creating a new shard
    #[arg(long, env = "CORTEX_REPLICA_OF", value_name = "SHARD", value_parser = number::<u32>)]
    pub replica_of: Option<u32>,
    #[command(flatten)]
    pub cluster: ClusterFlags,
}

/// Flags of `cortexdb gateway`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct GatewayFlags {
    /// Address for clients; PGPORT gives the port [default: 127.0.0.1:5432]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Address of the meta process; list several as A,B
    #[arg(long, env = "CORTEX_JOIN", value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Runs as a standby: reads from followers and rejects writes
    #[arg(long, env = "CORTEX_READ_ONLY")]
    pub read_only: bool,
    /// Address for health checks alone. The help omits it in favor of --http
    #[arg(long, hide = true, env = "CORTEX_HEALTH", value_name = "HOST:PORT")]
    pub health: Option<String>,
    /// Maximum number of connections [default: 500]
    #[arg(long, env = "CORTEX_MAX_CONNECTIONS", value_name = "N", value_parser = number::<usize>)]
    pub max_connections: Option<usize>,
    /// PEM file with the certificate chain for SQL clients
    #[arg(long, env = "CORTEX_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the private key
    #[arg(long, env = "CORTEX_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    #[command(flatten)]
    pub cluster: ClusterFlags,
}

/// Flags of `cortexdb ready`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ReadyFlags {
    /// Address of any process of a cluster [default: 127.0.0.1:5432]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub connect: Option<String>,
    #[command(flatten)]
    pub certificates: CertificateFlags,
}

/// Flags of `cortexdb certs`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct CertsFlags {
    /// Output directory; an existing CA there is reused
    #[arg(long, value_name = "DIR", default_value = "cortex-certs")]
    pub dir: PathBuf,
    /// Days until the processes' certificates expire [default: 1826]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7305))]
    pub days: Option<u32>,
    /// Processes that each get a certificate: NAME.crt and NAME.key
    #[arg(value_name = "NAME", default_value = "node")]
    pub names: Vec<String>,
}

/// TLS configuration for connections between cluster processes.
pub type NodeTls = TlsConfig;

/// Configuration of a meta or shard process.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub listen: String,
    pub advertise: Option<String>,
    pub data_dir: PathBuf,
    /// Comma-separated addresses of meta processes; `None` for the first meta process.
    pub join: Option<String>,
    /// The shard to replicate, for a process that creates no shard of its own.
    pub replica_of: Option<u32>,
    pub tls: Option<NodeTls>,
    pub shutdown_grace: Duration,
    /// `POSTGRES_PASSWORD`: the password of role postgres in a new cluster.
    pub initial_password: Option<String>,
}

/// Configuration of a gateway process.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    pub listen: String,
    pub advertise: Option<String>,
    pub join: String,
    pub read_only: bool,
    pub health: Option<String>,
    pub connections_max: usize,
    /// Certificate and key of the SQL port.
    pub tls: Option<TlsFiles>,
    pub node_tls: Option<NodeTls>,
    pub shutdown_grace: Duration,
    pub initial_password: Option<String>,
}

/// Configuration of `cortexdb ready`.
#[derive(Clone, Debug)]
pub struct ReadyConfig {
    pub connect: String,
    pub tls: Option<NodeTls>,
    pub timeout: Duration,
}

pub(super) fn certificates(flags: &CertificateFlags, file: &File) -> Result<Option<NodeTls>> {
    let ca = flags.cluster_ca.as_ref().or(file.cluster_ca.as_ref());
    let certificate = flags.cluster_cert.as_ref().or(file.cluster_cert.as_ref());
    let key = flags.cluster_key.as_ref().or(file.cluster_key.as_ref());
    let read = |path: &Path| {
        std::fs::read_to_string(path).with_context(|| format!("could not read {}", path.display()))
    };
    match (ca, certificate, key) {
        (None, None, None) => Ok(None),
        (Some(ca), Some(certificate), Some(key)) => {
            Ok(Some(TlsConfig { ca: read(ca)?, certificate: read(certificate)?, key: read(key)? }))
        }
        _ => bail!("--cluster-ca, --cluster-cert and --cluster-key must be given together"),
    }
}

fn join(flag: Option<String>, file: &File) -> Result<String> {
    let join = maybe_join(flag, file);
    join.context("--join HOST:PORT is missing: specify the address of the meta process")
}

pub(super) fn maybe_join(flag: Option<String>, file: &File) -> Option<String> {
    let join = flag.or_else(|| file.join.clone()).filter(|join| !join.trim().is_empty())?;
    let places = addresses(&join).into_iter().map(|it| with_port(it, META_PORT_DEFAULT));
    Some(places.collect::<Vec<_>>().join(","))
}

pub(super) fn advertise(flags: &ClusterFlags, file: &File) -> Option<String> {
    flags.advertise.clone().or_else(|| file.advertise.clone())
}

fn node_listen(flag: Option<String>, file: &File, port: u16) -> String {
    let listen = flag.or_else(|| file.listen.clone());
    with_port(listen.unwrap_or_else(|| LISTEN_HOST_DEFAULT.to_owned()), port)
}

impl NodeConfig {
    pub fn meta(flags: MetaFlags) -> Result<NodeConfig> {
        let file = read_file(flags.cluster.config.as_deref())?;
        let listen = node_listen(flags.listen, &file, META_PORT_DEFAULT);
        NodeConfig::with_meta_replica(listen, flags.data_dir, flags.join, &flags.cluster, &file)
    }

    /// Completes the flags of a meta process or a node from the configuration file.
    pub(super) fn with_meta_replica(
        listen: String,
        directory: Option<PathBuf>,
        join: Option<String>,
        cluster: &ClusterFlags,
        file: &File,
    ) -> Result<NodeConfig> {
        Ok(NodeConfig {
            listen,
            advertise: advertise(cluster, file),
            data_dir: data_dir(directory, file),
            join: maybe_join(join, file),
            replica_of: None,
            tls: certificates(&cluster.certificates, file)?,
            shutdown_grace: GRACE,
            initial_password: variable("POSTGRES_PASSWORD"),
        })
    }

    pub fn shard(flags: ShardFlags) -> Result<NodeConfig> {
        let file = read_file(flags.cluster.config.as_deref())?;
        Ok(NodeConfig {
            listen: node_listen(flags.listen, &file, SHARD_PORT_DEFAULT),
            advertise: advertise(&flags.cluster, &file),
            data_dir: data_dir(flags.data_dir, &file),
            join: Some(join(flags.join, &file)?),
            replica_of: flags.replica_of,
            tls: certificates(&flags.cluster.certificates, &file)?,
            shutdown_grace: GRACE,
            initial_password: None,
        })
    }
}

impl GatewayConfig {
    pub fn load(flags: GatewayFlags) -> Result<GatewayConfig> {
        let file = read_file(flags.cluster.config.as_deref())?;
        Ok(GatewayConfig {
            advertise: advertise(&flags.cluster, &file),
            join: join(flags.join, &file)?,
            read_only: flags.read_only,
            health: flags.health,
            connections_max: connections(flags.max_connections, &file)?,
            tls: tls_files(flags.tls_cert, flags.tls_key, &file)?,
            node_tls: certificates(&flags.cluster.certificates, &file)?,
            shutdown_grace: GRACE,
            initial_password: variable("POSTGRES_PASSWORD"),
            listen: sql_listen(flags.listen, variable, &file)?,
        })
    }
}

impl ReadyConfig {
    pub fn load(flags: ReadyFlags) -> Result<ReadyConfig> {
        let connect = reachable(sql_listen(flags.connect, variable, &File::default())?);
        let tls = certificates(&flags.certificates, &File::default())?;
        Ok(ReadyConfig { connect, tls, timeout: READY_TIMEOUT })
    }
}

/// Replaces a wildcard listen address with the loopback address.
pub(super) fn reachable(listen: String) -> String {
    match listen.rsplit_once(':') {
        Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => listen,
    }
}
