//! `cargo xtask`: the project's development commands, which need no installation.
//!
//! - `bench tenants`: compares a multi-tenant shop on a cluster with PostgreSQL, and measures its
//!   scale-out and its latency beside scans.
//! - `bench pg`: compares point reads and COPY with PostgreSQL, in alternating runs on one machine.
//! - `bench transactions`: compares sysbench-style, TPC-C-style and TPC-B workloads with
//!   PostgreSQL.
//! - `bench bulk`: compares COPY, CREATE INDEX and DELETE with PostgreSQL.
//! - `bench routines`: compares PL/pgSQL with PostgreSQL, and measures inlined code.
//! - `bench replication`: compares logical decoding and applying with PostgreSQL.
//! - `bench text`: compares GIN and BM25 indexes with PostgreSQL and tantivy.
//! - `bench pgbench`: checks that pgbench runs without errors and with consistent balances, in
//!   every protocol and placement.
//! - `bench cluster`: compares shard processes with embedded shards, and measures the longest write
//!   stall of a shard move.
//! - `bench replicas`: measures a follower's commit overhead, catch-up rate and promotion time.
//! - `bench elections`: measures failover and rejoin times of a Raft shard, and the quorum's cost.
//! - `bench cortexql`: compares CortexQL commands with equivalent SQL.
//! - `bench vector`: measures recall and speed of vector searches, optionally against pgvector.
//! - `bench analytics`: compares scans, aggregations, joins and TPC-H with PostgreSQL, by wall time
//!   and CPU time.
//! - `bench shuffle`: measures how a large join spreads over shard processes.
//! - `bench micro`: measures single components, such as the COPY parser.
//! - `cluster up|status|down`: runs meta, shard and gateway processes on loopback.
//! - `package`: builds a server archive and a Python wheel from a release build.
//! - `kill9 [rounds]`: runs kill -9 under load and checks durability. `cargo test` runs 5 rounds;
//!   `cargo xtask kill9 100` takes a night.
//!
//! # Subsystems
//!
//! - **Packages**: an archive, a wheel and an image; `crates/git-hash/` is the macro that embeds
//!   the commit hash.
//!   - `xtask/src/package/`
//!   - `xtask/packaging/`
//!   - `docker/`

mod bench;
mod bench_analytics;
mod bench_applications;
mod bench_cluster;
mod bench_cortexql;
mod bench_elections;
mod bench_replicas;
mod bench_shuffle;
mod bench_vector;
mod chart;
mod cluster;
mod measure;
mod package;
#[cfg(test)]
mod pages;
mod peer;
mod results;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, Subcommand};
use cortex_sql_tests::{kill9, pgbench::Load, server};

#[derive(Parser)]
#[command(name = "xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a benchmark
    Bench {
        #[command(subcommand)]
        against: Against,
        /// Draws the results into this SVG file, and prints them as a Markdown table
        #[arg(long, global = true, value_name = "FILE")]
        chart: Option<PathBuf>,
    },
    /// Runs a cluster of processes on loopback
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Builds a server archive and a Python wheel
    Package(package::Options),
    /// Kills the database under load and checks durability
    Kill9 {
        #[arg(default_value_t = 5)]
        rounds: u32,
    },
}

#[derive(Subcommand)]
enum ClusterCommand {
    /// Starts the cluster, and stops it on Ctrl-C
    Up(cluster::Up),
    /// Shows the cluster's processes
    Status(cluster::Directory),
    /// Stops the cluster from another terminal
    Down(cluster::Directory),
}

#[derive(Subcommand)]
enum Against {
    /// Runs a multi-tenant shop on a cluster of processes
    Tenants(bench_applications::tenants::Plan),
    /// Compares scans, aggregations, joins and TPC-H with PostgreSQL, by wall time and CPU time
    Analytics(bench_analytics::Plan),
    /// Compares sysbench-style, TPC-C-style and TPC-B workloads with PostgreSQL
    Transactions(bench_applications::transactions::Plan),
    /// Compares COPY, CREATE INDEX and DELETE with PostgreSQL
    Bulk(bench_applications::bulk::Plan),
    /// Compares PL/pgSQL with PostgreSQL, and measures the cost of inlined functions and triggers
    Routines(bench_applications::routines::Plan),
    /// Compares logical decoding and applying with PostgreSQL
    Replication(bench_applications::replication::Plan),
    /// Compares GIN and BM25 indexes with PostgreSQL and tantivy
    Text(bench_applications::text::Plan),
    /// Measures how a large join spreads over shard processes
    Shuffle(bench_shuffle::Plan),
    /// Measures single components, such as the COPY parser
    Micro {
        /// Runs only the benchmarks whose names start with this, such as "vector"
        #[arg(default_value = "")]
        name: String,
    },
    /// Compares shard processes with embedded shards
    Cluster {
        /// Seconds of each pgbench run
        #[arg(long, default_value_t = 10)]
        seconds: u32,
        /// Alternating runs of each side
        #[arg(long, default_value_t = 3)]
        runs: u32,
        /// Scale of pgbench's tables
        #[arg(long, default_value_t = 10)]
        scale: u32,
        /// Rows of the table that is grouped
        #[arg(long, default_value_t = 3_000_000)]
        rows: u32,
        /// Moves under load
        #[arg(long, default_value_t = 6)]
        moves: u32,
    },
    /// Compares point reads and COPY with the PostgreSQL installed on this machine
    Pg {
        /// Seconds of each pgbench run
        #[arg(long, default_value_t = 10)]
        seconds: u32,
        /// Alternating runs of each database
        #[arg(long, default_value_t = 3)]
        runs: u32,
        /// Scale of pgbench's tables
        #[arg(long, default_value_t = 10)]
        scale: u32,
        /// Number of copies of the package table
        #[arg(long, default_value_t = 20)]
        copies: u32,
    },
    /// Measures a follower's commit overhead, catch-up rate and promotion time
    Replicas {
        /// Seconds of each run
        #[arg(long, default_value_t = 5)]
        seconds: u32,
        /// Alternating runs with and without a follower
        #[arg(long, default_value_t = 5)]
        runs: u32,
        /// Size of the log that a follower must catch up on
        #[arg(long, default_value_t = 500)]
        megabytes: usize,
        #[arg(long, default_value_t = 10)]
        promotions: u32,
    },
    /// Failover and rejoin times of a Raft shard, large commits, and the cost of a quorum
    Elections(bench_elections::Plan),
    /// Compares CortexQL commands with equivalent SQL
    Cortexql {
        /// Seconds of each pgbench run
        #[arg(long, default_value_t = 5)]
        seconds: u32,
        /// Alternating runs of each language
        #[arg(long, default_value_t = 5)]
        runs: u32,
        #[arg(long, default_value_t = 4)]
        clients: u32,
    },
    /// Measures vector searches over the wire: recall, throughput, CPU time and index cost
    Vector {
        /// Number of rows; beyond the 30,000 of the data set, vectors are generated near existing
        /// ones
        #[arg(long, default_value_t = 30_000)]
        rows: usize,
        #[arg(long, default_value_t = 1)]
        shards: usize,
        /// Seconds of each measured point
        #[arg(long, default_value_t = 2.0)]
        seconds: f64,
        /// Skips filtered searches, whose exact results are slow to compute on many rows
        #[arg(long)]
        unfiltered: bool,
        /// Skips the series of ef_search values, and runs only the comparisons
        #[arg(long)]
        compare_only: bool,
        /// A PostgreSQL with pgvector on this machine: postgres://user@host:port/database
        #[arg(long)]
        pgvector: Option<String>,
        /// Also compares with the HNSW index of FAISS, which is installed from PyPI
        #[arg(long)]
        faiss: bool,
    },
    /// pgbench's TPC-B and point reads, in every protocol and over every placement of its tables
    Pgbench {
        /// Seconds of each run
        #[arg(long, default_value_t = 20)]
        seconds: u32,
        #[arg(long, default_value_t = 8)]
        clients: u32,
        #[arg(long, default_value_t = 10)]
        scale: u32,
    },
}

fn main() -> Result<()> {
    match Cli::parse().command {
        Command::Bench { against, chart } => {
            measure(against)?;
            chart.map_or(Ok(()), |path| results::publish(&path))
        }
        Command::Cluster { command: ClusterCommand::Up(up) } => cluster::up(up),
        Command::Cluster { command: ClusterCommand::Status(of) } => cluster::status(of),
        Command::Cluster { command: ClusterCommand::Down(of) } => cluster::down(of),
        Command::Package(options) => package::make(&options),
        Command::Kill9 { rounds } => {
            if std::env::var_os("CORTEX_TEST_BIN").is_none() {
                server::build(false)?;
            }
            kill9::run(rounds)
        }
    }
}

fn measure(against: Against) -> Result<()> {
    match against {
        Against::Tenants(plan) => bench::beside_postgres(bench_applications::tenants::run, &plan),
        Against::Analytics(plan) => bench::beside_postgres(bench_analytics::run, &plan),
        Against::Transactions(plan) => {
            bench::beside_postgres(bench_applications::transactions::run, &plan)
        }
        Against::Shuffle(plan) => bench_shuffle::run(&bench::measured_binary()?, &plan),
        Against::Bulk(plan) => bench::beside_postgres(bench_applications::bulk::run, &plan),
        Against::Routines(plan) => bench::beside_postgres(bench_applications::routines::run, &plan),
        Against::Replication(plan) => {
            bench::beside_postgres(bench_applications::replication::run, &plan)
        }
        Against::Text(plan) => bench::beside_postgres(bench_applications::text::run, &plan),
        Against::Pg { seconds, runs, scale, copies } => {
            bench::against_postgres(&bench::Plan { seconds, runs, scale, copies })
        }
        Against::Pgbench { seconds, clients, scale } => {
            bench::over_placements(&Load { seconds, clients, scale })
        }
        Against::Cluster { seconds, runs, scale, rows, moves } => {
            bench::over_processes(&bench_cluster::Plan { seconds, runs, scale, rows, moves })
        }
        Against::Replicas { seconds, runs, megabytes, promotions } => {
            let plan = bench_replicas::Plan { seconds, runs, megabytes, promotions };
            bench::of_replicas(&plan)
        }
        Against::Micro { name } => bench::of_internals(&name),
        Against::Elections(plan) => bench::of_elections(&plan),
        Against::Cortexql { seconds, runs, clients } => {
            bench::of_languages(&bench_cortexql::Plan { seconds, runs, clients })
        }
        Against::Vector { rows, shards, seconds, unfiltered, compare_only, pgvector, faiss } => {
            bench::of_vectors(&bench_vector::Plan {
                rows,
                shards,
                seconds,
                unfiltered,
                compare_only,
                pgvector,
                faiss,
            })
        }
    }
}
