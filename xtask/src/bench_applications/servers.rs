//! Starts PostgreSQL and CortexDB, and measures a run together with its background work.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer,
    client::{Parameter, Target},
    cluster::ClusterOptions,
    patience::await_value,
    postgres::Postgres,
};

use super::report::Sample;
use crate::measure::ServerProcesses;

/// Memory as on a dedicated server, so that the tables and the sort of an index build fit.
/// Parallel workers would only add CPU time. Durability keeps its defaults.
const POSTGRES_SETTINGS: [&str; 5] = [
    "shared_buffers=1GB",
    "maintenance_work_mem=512MB",
    "max_wal_size=8GB",
    "max_parallel_workers_per_gather=0",
    "max_parallel_maintenance_workers=0",
];

const N_GATEWAYS: usize = 2;

/// A statement that takes longer has hung.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(1800);

/// Placement of CortexDB's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Placement {
    Home,
    Hash,
}

impl Placement {
    pub fn name(self) -> &'static str {
        match self {
            Placement::Home => "home",
            Placement::Hash => "hash",
        }
    }
}

/// The running servers. Dropping them stops them.
pub struct Servers {
    /// PostgreSQL, then CortexDB.
    pub sides: [Side; 2],
    _running: (Postgres, CortexServer),
}

pub struct Side {
    pub name: &'static str,
    pub target: Target,
    is_cortex: bool,
    processes: ServerProcesses,
}

/// Returns the running server, and its side.
pub fn start_postgres(bin: &Path, settings: &[&str]) -> Result<(Postgres, Side)> {
    let settings = POSTGRES_SETTINGS.iter().chain(settings);
    let options: Vec<&str> = settings.flat_map(|setting| ["-c", *setting]).collect();
    let postgres = Postgres::start_with(bin, &options)?;
    let (target, processes) =
        (postgres.target.clone(), ServerProcesses::of_postgres(&mut postgres.connect()?)?);
    Ok((postgres, Side { name: "PostgreSQL", target, is_cortex: false, processes }))
}

/// Starts a cluster with the tables of `create`. Its clients use the first gateway.
pub fn start_cluster(
    binary: &Path,
    n_shards: usize,
    has_raft: bool,
    create: fn(&Side) -> Result<()>,
) -> Result<(ClusterServer, Side)> {
    ensure!(!has_raft || n_shards >= 3, "--raft needs three shard processes");
    let options =
        ClusterOptions { binary: binary.into(), ..ClusterOptions::new(n_shards, N_GATEWAYS)? };
    let cluster = ClusterServer::start_with(options)?;
    let side = Side::of_cluster(&cluster)?;
    create(&side)?;
    if has_raft {
        for shard in 1..=n_shards {
            let add = |nth| format!("SELECT cortex.add_replica({shard}, {})", nth % n_shards + 1);
            let elect = format!("SELECT cortex.set_replication({shard}, 'raft')");
            side.execute(&[add(shard), add(shard + 1), elect])?;
        }
        let voters = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
        await_value(&mut side.connect()?, voters, &(2 * n_shards).to_string())?;
    }
    Ok((cluster, side))
}

impl Servers {
    pub fn start(bin: &Path, binary: &Path, n_shards: usize, settings: &[&str]) -> Result<Servers> {
        let (postgres, baseline) = start_postgres(bin, settings)?;
        let cortex = CortexServer::start_binary(binary, n_shards)?;
        let processes = ServerProcesses::of(cortex.process_id());
        let sides = [baseline, Side::of_cortex(cortex.target.clone(), processes)];
        Ok(Servers { sides, _running: (postgres, cortex) })
    }

    pub fn wait_until_idle(&self) -> Result<()> {
        self.sides.iter().try_for_each(Side::wait_until_idle)
    }
}

impl Side {
    fn of_cortex(target: Target, processes: ServerProcesses) -> Side {
        Side { name: "CortexDB", target, is_cortex: true, processes }
    }

    /// Returns the side of a cluster's first gateway, with the CPU time of all of its processes.
    pub fn of_cluster(cluster: &ClusterServer) -> Result<Side> {
        let mut ids = Vec::new();
        for node in cluster.nodes() {
            ids.extend(cluster.process_id(node)?);
        }
        Ok(Side::of_cortex(cluster.target(1)?, ServerProcesses::of_all(ids)))
    }

    pub fn cpu_seconds(&self) -> Result<f64> {
        self.processes.cpu_seconds()
    }

    pub fn wait_until_idle(&self) -> Result<()> {
        self.processes.wait_until_idle().map(drop)
    }

    pub fn connect(&self) -> Result<Client> {
        let client = Client::connect(&self.target)?;
        client.set_read_timeout(STATEMENT_TIMEOUT)?;
        Ok(client)
    }

    /// Runs each statement in its own transaction.
    pub fn execute(&self, statements: &[impl AsRef<str>]) -> Result<()> {
        let mut client = self.connect()?;
        for sql in statements.iter().map(AsRef::as_ref) {
            client.simple(sql).with_context(|| format!("{}: {sql}", self.name))?;
        }
        Ok(())
    }

    /// Returns the WITH clause of CREATE TABLE. `options` apply only to hash tables of CortexDB.
    pub fn with_clause(&self, placement: Placement, options: &str) -> String {
        match placement {
            Placement::Hash if self.is_cortex => format!("WITH ({options})"),
            Placement::Hash | Placement::Home => String::new(),
        }
    }

    /// Repeats a prepared statement with each of the values for a second, after one round that fills
    /// the caches. Returns the mean CPU time in microseconds.
    pub fn repeat(&self, sql: &str, values: &[String]) -> Result<f64> {
        let mut client = self.connect()?;
        client.prepare("repeated", sql, &[])?;
        let mut round = || {
            values.iter().try_for_each(|value| {
                let value = Parameter { oid: 0, binary: false, bytes: Some(value.clone().into()) };
                client.prepared("repeated", &[value], false).map(drop)
            })
        };
        round()?;
        let (before, since, mut n) = (self.processes.cpu_seconds()?, Instant::now(), 0);
        while since.elapsed() < Duration::from_secs(1) {
            round()?;
            n += values.len();
        }
        Ok((self.processes.cpu_seconds()? - before) * 1e6 / n as f64)
    }

    /// Measures `work`, which returns its number of operations. The server must be idle before,
    /// and is idle afterwards. The `maintenance` statements count as background work.
    pub fn measure(
        &self,
        maintenance: &[&str],
        work: impl FnOnce() -> Result<u64>,
    ) -> Result<Sample> {
        let (before, since) = (self.processes.cpu_seconds()?, Instant::now());
        let n_operations = work().context(self.name)?;
        let wall_seconds = since.elapsed().as_secs_f64();
        let foreground_cpu_seconds = self.processes.cpu_seconds()? - before;
        if !maintenance.is_empty() {
            self.execute(maintenance)?;
        }
        let cpu_seconds = self.processes.wait_until_idle()? - before;
        Ok(Sample { n_operations, wall_seconds, foreground_cpu_seconds, cpu_seconds })
    }
}
