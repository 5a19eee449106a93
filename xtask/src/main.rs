//! `cargo xtask`: the project's own commands, with nothing to install.
//!
//! - `bench pg`: point reads and COPY beside PostgreSQL, in alternating runs on the same machine.
//! - `bench transactions`: workloads in the style of sysbench and TPC-C, and TPC-B, beside PostgreSQL.
//! - `bench bulk`: COPY, CREATE INDEX and DELETE beside PostgreSQL.
//! - `bench pgbench`: pgbench without an error in every protocol and placement, and balances that agree.
//! - `bench cluster`: shards as processes beside embedded ones, and the longest write stall of a move.
//! - `bench replicas`: what a follower costs a commit, how fast it catches up, how long a promotion
//!   takes.
//! - `bench elections`: failover and rejoin times of a Raft shard, and the cost of a quorum.
//! - `bench cortexql`: commands of CortexQL beside the SQL that does the same.
//! - `bench vector`: recall against speed of vector searches over the wire, beside pgvector where one is given.
//! - `bench analytics`: scans, groups, joins and TPC-H beside PostgreSQL, by wall time and CPU time.
//! - `cluster up|status|down`: meta, shards and gateways as processes on loopback.
//! - `package`: an archive for servers and a wheel for Python, of a release build.
//! - `kill9 [rounds]`: kill -9 under load, and what must have survived it. 5 rounds are part of `cargo test`; 100 are a
//!   night's work: `cargo xtask kill9 100`.

mod bench;
mod bench_analytics;
mod bench_applications;
mod bench_cluster;
mod bench_cortexql;
mod bench_elections;
mod bench_replicas;
mod bench_vector;
mod cluster;
mod measure;
mod package;
#[cfg(test)]
mod pages;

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
    /// Measures CortexDB beside another database
    Bench {
        #[command(subcommand)]
        against: Against,
    },
    /// A cluster of processes on loopback
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Makes an archive for servers and a wheel for Python
    Package(package::Options),
    /// Kills the database under load and checks what it kept
    Kill9 {
        #[arg(default_value_t = 5)]
        rounds: u32,
    },
}

#[derive(Subcommand)]
enum ClusterCommand {
    /// Starts it, and ends it on Ctrl-C
    Up(cluster::Up),
    /// Shows its processes
    Status(cluster::Directory),
    /// Ends it from another terminal
    Down(cluster::Directory),
}

#[derive(Subcommand)]
enum Against {
    /// Scans, groups, joins and TPC-H's 22 queries beside PostgreSQL, by wall time and CPU time
    Analytics(bench_analytics::Plan),
    /// Workloads in the style of sysbench and TPC-C, and TPC-B, beside PostgreSQL
    Transactions(bench_applications::transactions::Plan),
    /// COPY, CREATE INDEX and DELETE beside PostgreSQL
    Bulk(bench_applications::bulk::Plan),
    /// Shards as processes beside embedded ones
    Cluster {
        /// Seconds of each pgbench run
        #[arg(long, default_value_t = 10)]
        seconds: u32,
        /// Turns of each side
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
    /// PostgreSQL, as installed on this machine
    Pg {
        /// Seconds of each pgbench run
        #[arg(long, default_value_t = 10)]
        seconds: u32,
        /// Runs of each database, taken in turns
        #[arg(long, default_value_t = 3)]
        runs: u32,
        /// Scale of pgbench's tables
        #[arg(long, default_value_t = 10)]
        scale: u32,
        /// How often the package table is copied
        #[arg(long, default_value_t = 20)]
        copies: u32,
    },
    /// What a follower costs a commit, how fast it catches up, how long a promotion takes
    Replicas {
        /// Seconds of each run
        #[arg(long, default_value_t = 5)]
        seconds: u32,
        /// Runs with and without a follower, taken in turns
        #[arg(long, default_value_t = 5)]
        runs: u32,
        /// Log that a follower catches up with
        #[arg(long, default_value_t = 500)]
        megabytes: usize,
        #[arg(long, default_value_t = 10)]
        promotions: u32,
    },
    /// Failover and rejoin times of a Raft shard, large commits, and the cost of a quorum
    Elections(bench_elections::Plan),
    /// Commands of CortexQL beside the SQL that does the same
    Cortexql {
        /// Seconds of each pgbench run
        #[arg(long, default_value_t = 5)]
        seconds: u32,
        /// Runs of each language, taken in turns
        #[arg(long, default_value_t = 5)]
        runs: u32,
        #[arg(long, default_value_t = 4)]
        clients: u32,
    },
    /// Vector searches over the wire: recall, queries per second and CPU time, and what an index costs
    Vector {
        /// Rows; beyond the 30,000 that there are, the others are near them
        #[arg(long, default_value_t = 30_000)]
        rows: usize,
        #[arg(long, default_value_t = 1)]
        shards: usize,
        /// Seconds of each measured point
        #[arg(long, default_value_t = 2.0)]
        seconds: f64,
        /// Without filters: their exact answers take long on many rows
        #[arg(long)]
        unfiltered: bool,
        /// Skips the series of ef_search values, and runs only the comparison with pgvector
        #[arg(long, requires = "pgvector")]
        compare_only: bool,
        /// A PostgreSQL with pgvector on this machine: postgres://user@host:port/database
        #[arg(long)]
        pgvector: Option<String>,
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
        Command::Bench { against: Against::Analytics(plan) } => bench::of_analytics(&plan),
        Command::Bench { against: Against::Transactions(plan) } => bench::of_transactions(&plan),
        Command::Bench { against: Against::Bulk(plan) } => bench::of_bulk_writes(&plan),
        Command::Bench { against: Against::Pg { seconds, runs, scale, copies } } => {
            bench::against_postgres(&bench::Plan { seconds, runs, scale, copies })
        }
        Command::Bench { against: Against::Pgbench { seconds, clients, scale } } => {
            bench::over_placements(&Load { seconds, clients, scale })
        }
        Command::Bench { against: Against::Cluster { seconds, runs, scale, rows, moves } } => {
            bench::over_processes(&bench_cluster::Plan { seconds, runs, scale, rows, moves })
        }
        Command::Bench { against: Against::Replicas { seconds, runs, megabytes, promotions } } => {
            let plan = bench_replicas::Plan { seconds, runs, megabytes, promotions };
            bench::of_replicas(&plan)
        }
        Command::Bench { against: Against::Elections(plan) } => bench::of_elections(&plan),
        Command::Bench { against: Against::Cortexql { seconds, runs, clients } } => {
            bench::of_languages(&bench_cortexql::Plan { seconds, runs, clients })
        }
        Command::Bench {
            against: Against::Vector { rows, shards, seconds, unfiltered, compare_only, pgvector },
        } => bench::of_vectors(&bench_vector::Plan {
            rows,
            shards,
            seconds,
            unfiltered,
            compare_only,
            pgvector,
        }),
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
