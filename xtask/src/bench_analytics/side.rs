//! Starts one of the two databases, times its queries and restarts it when needed.

use std::{
    io::ErrorKind,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClientError, ClusterServer, Reply,
    client::Target,
    cluster::{ClusterOptions, Node},
    postgres::Postgres,
    tpch::Query,
};

use crate::measure::Usage;

/// No parallel workers, and memory for pages, sorts and groups that suits a machine with a few
/// gigabytes. All other settings are PostgreSQL's defaults.
const POSTGRES: [&str; 6] =
    ["-c", "max_parallel_workers_per_gather=0", "-c", "shared_buffers=2GB", "-c", "work_mem=256MB"];

/// Time that a server may take to cancel a statement at its limit.
const END_MAX: Duration = Duration::from_secs(30);
/// Total column cache of all shards, equal to PostgreSQL's memory for pages.
const COLUMN_MEMORY_MB: usize = 2048;

/// Longer than any table load or index build.
const LOAD_MAX: Duration = Duration::from_secs(3600);

pub struct Side {
    pub name: &'static str,
    server: Server,
    limit_seconds: u64,
    /// `None` after the connection broke, until the next query.
    session: Option<Session>,
}

enum Server {
    Postgres(Postgres),
    Cortex(ClusterServer),
}

/// The connection that queries are measured on.
struct Session {
    client: Client,
    /// IDs of the processes that execute its queries.
    processes: Vec<u32>,
}

/// Seconds that a query took.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub wall: f64,
    pub cpu: f64,
}

impl Side {
    pub fn postgres(bin: &Path, limit_seconds: u64) -> Result<Side> {
        let server = Server::Postgres(Postgres::start_with(bin, &POSTGRES)?);
        Side::new("PostgreSQL", server, limit_seconds)
    }

    pub fn cortex(binary: &Path, n_shards: usize, limit_seconds: u64) -> Result<Side> {
        let options = ClusterOptions { binary: binary.into(), ..ClusterOptions::new(n_shards, 1)? };
        let server = Server::Cortex(ClusterServer::start_with(options)?);
        Side::new("CortexDB", server, limit_seconds)
    }

    fn new(name: &'static str, server: Server, limit_seconds: u64) -> Result<Side> {
        let session = Some(server.open(limit_seconds)?);
        Ok(Side { name, server, limit_seconds, session })
    }

    pub fn is_cortex(&self) -> bool {
        matches!(self.server, Server::Cortex(_))
    }

    pub fn target(&self) -> Result<Target> {
        self.server.target()
    }

    /// Opens a connection without the time limit.
    pub fn connect(&self) -> Result<Client> {
        let client = Client::connect(&self.target()?)?;
        client.set_read_timeout(LOAD_MAX)?;
        Ok(client)
    }

    /// Restarts the processes on the same data. Only the OS page cache stays warm.
    pub fn restart(&mut self) -> Result<()> {
        self.session = None;
        match &mut self.server {
            Server::Postgres(postgres) => postgres.restart()?,
            Server::Cortex(cluster) => {
                // Restart the other processes even if one has died.
                if let Err(error) = cluster.stop_all() {
                    println!("{}: {error:#}", self.name);
                }
                cluster.start_all()?;
            }
        }
        self.session = Some(self.server.open(self.limit_seconds)?);
        Ok(())
    }

    /// Runs a query once. If it fails, a lost process or connection is restored for the next query.
    pub fn measure(&mut self, query: &Query) -> Result<(Reply, Cost)> {
        if self.session.is_none() || self.server.has_lost_a_process()? {
            self.restart()?;
        }
        let session = self.session.as_mut().context("there is no connection")?;
        let before = Usage::of(&session.processes)?;
        let since = Instant::now();
        let reply = query.run(&mut session.client);
        let wall = since.elapsed().as_secs_f64();
        let error = match reply {
            Ok(reply) => {
                let cpu = Usage::of(&session.processes)?.since(&before);
                return Ok((reply, Cost { wall, cpu }));
            }
            Err(error) => error,
        };
        let is_late = match &error {
            ClientError::Db(error) => error.code == "57014",
            ClientError::Io(error) => {
                self.session = None;
                matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
            }
        };
        ensure!(!is_late, "longer than {} s", self.limit_seconds);
        Err(error.into())
    }
}

impl Server {
    fn target(&self) -> Result<Target> {
        match self {
            Server::Postgres(postgres) => Ok(postgres.target.clone()),
            Server::Cortex(cluster) => cluster.target(1),
        }
    }

    fn open(&self, limit_seconds: u64) -> Result<Session> {
        let mut client = Client::connect(&self.target()?)?;
        client.set_read_timeout(Duration::from_secs(limit_seconds) + END_MAX)?;
        client.simple(&format!("SET statement_timeout = '{limit_seconds}s'"))?;
        let processes: Vec<u32> = match self {
            // Without parallel workers, the backend does all the work.
            Server::Postgres(_) => {
                let id = client.simple("SELECT pg_backend_pid()")?.text();
                let id = id.first().and_then(|row| row[0].as_deref()).context("a process id")?;
                vec![id.parse()?]
            }
            Server::Cortex(cluster) => {
                let n_shards = cluster.nodes().filter(|it| matches!(it, Node::Shard(_))).count();
                let memory = COLUMN_MEMORY_MB / n_shards.max(1);
                client.simple(&format!("SET cortex.column_memory = '{memory}MB'"))?;
                let nodes =
                    cluster.nodes().filter(|it| matches!(it, Node::Shard(_) | Node::Gateway(_)));
                let ids: Result<Vec<Option<u32>>> =
                    nodes.map(|it| cluster.process_id(it)).collect();
                ids?.into_iter().flatten().collect()
            }
        };
        Ok(Session { client, processes })
    }

    fn has_lost_a_process(&mut self) -> Result<bool> {
        match self {
            // The postmaster restarts its own processes.
            Server::Postgres(_) => Ok(false),
            Server::Cortex(cluster) => Ok(cluster.ended()?.is_some()),
        }
    }
}
