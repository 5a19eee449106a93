//! Deterministic simulation of a cluster: three meta processes, three shard processes with two Raft
//! shards, and two gateways, all running their production code on one thread.
//!
//! `world` replaces the operating system. `scenario` turns a seed into `workloads` and `faults`,
//! heals the cluster and checks the invariants. `scripts` has fixed sequences of faults. `runner`
//! runs the seeds. See docs/testing.md.

// The clock and the source of randomness are replaced by overriding functions of glibc.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod client;
mod cluster;
mod directory_faults;
mod failovers;
mod faults;
mod forced_promotions;
mod lost_meta_entries;
mod partial_partitions;
mod promotions;
mod runner;
mod scenario;
mod scripts;
mod stale_catalogs;
mod two_logs;
mod workloads;
mod world;

use std::ops::Range;

use anyhow::{Context, Result, ensure};

/// Chooses other seeds: one seed, or a range such as `1000..21000`.
const SEEDS_VARIABLE: &str = "CORTEX_CLUSTER_SEEDS";

const FIXED_SEEDS: Range<u64> = 0..2;

fn seeds(default: Range<u64>) -> Result<Vec<u64>> {
    let Ok(text) = std::env::var(SEEDS_VARIABLE) else { return Ok(default.collect()) };
    let number = |text: &str| text.parse::<u64>().context(SEEDS_VARIABLE);
    let seeds: Vec<u64> = match text.split_once("..") {
        Some((first, end)) => (number(first)?..number(end)?).collect(),
        None => vec![number(&text)?],
    };
    ensure!(!seeds.is_empty(), "{SEEDS_VARIABLE} names no seed");
    Ok(seeds)
}

#[test]
fn cluster_under_faults_keeps_its_invariants() -> Result<()> {
    check(scenario::run, &seeds(FIXED_SEEDS)?)
}

#[test]
fn asynchronous_promotion_keeps_older_rows() -> Result<()> {
    check(promotions::run, &seeds(FIXED_SEEDS)?)
}

#[test]
fn gateway_loads_schema_changes_that_it_missed() -> Result<()> {
    check(stale_catalogs::run, &[0, 1])
}

fn check(scenario: impl runner::Scenario, seeds: &[u64]) -> Result<()> {
    let runs = runner::run(scenario, seeds, seeds.len() == 1)?;
    if let Some(shown) = runs.first() {
        println!("history of seed {}:\n{}", shown.seed, shown.history);
    }
    let failures: Vec<String> = runs
        .iter()
        .filter_map(|run| Some(format!("seed {}: {}", run.seed, run.violation()?)))
        .collect();
    ensure!(
        failures.is_empty(),
        "{} of {} seeds failed; repeat one with {SEEDS_VARIABLE}=SEED\n{}",
        failures.len(),
        seeds.len(),
        failures.join("\n")
    );
    Ok(())
}

#[test]
fn shard_fails_over_while_voters_cannot_reach_the_meta_leader() -> Result<()> {
    check(partial_partitions::run, &seeds(0..1)?)
}

#[test]
fn forced_promotion_fails_reads_of_lost_slots() -> Result<()> {
    check(forced_promotions::after_missed_move, &seeds(0..1)?)
}

#[test]
fn interrupted_forced_promotion_needs_force_again() -> Result<()> {
    check(forced_promotions::with_killed_gateway, &seeds(0..2)?)
}

#[test]
fn migration_is_published_only_with_its_synchronous_followers() -> Result<()> {
    check(promotions::with_lost_synchronous_followers, &seeds(0..1)?)
}

#[test]
fn tables_stay_readable_after_lost_meta_entries() -> Result<()> {
    let seeds = seeds(0..1)?;
    check(lost_meta_entries::during_rewrite, &seeds)?;
    check(lost_meta_entries::during_cutover, &seeds)?;
    check(lost_meta_entries::during_migration, &seeds)
}

#[test]
fn open_transaction_gets_40001_in_a_failover() -> Result<()> {
    check(failovers::with_open_transactions, &seeds(0..1)?)
}

#[test]
fn commit_in_a_failover_gets_its_outcome() -> Result<()> {
    check(failovers::with_commits_in_flight, &seeds(0..2)?)
}

#[test]
fn same_seed_repeats_its_history() -> Result<()> {
    let first = runner::run(scenario::run, &[1, 2], true)?;
    let again = runner::run(scenario::run, &[2], true)?;
    ensure!(first[0].history != first[1].history, "two seeds have the same history");
    let (first, again) = (&first[1].history, &again[0].history);
    let difference = first.lines().zip(again.lines()).find(|(first, again)| first != again);
    ensure!(first == again, "the histories differ: {difference:#?}");
    Ok(())
}
