//! Deterministic simulation of a cluster: three meta processes, three shard processes with two Raft
//! shards, and two gateways; or four nodes. All run their production code on one thread.
//!
//! `world` replaces the operating system. `scenario` turns a seed into `workloads` and `faults`,
//! heals the cluster and checks the invariants. `scripts` has fixed sequences of faults. `runner`
//! runs the seeds. See docs/testing.md.

// The clock and the source of randomness are replaced by overriding functions of glibc.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod client;
mod cluster;
mod commit_order;
mod directory_faults;
mod failovers;
mod faults;
mod forced_promotions;
mod frozen_followers;
mod lost_meta_entries;
mod nodes;
mod partial_partitions;
mod pipelines;
mod promotions;
mod rekeys;
mod round_trips;
mod runner;
mod scenario;
mod scripts;
mod stale_catalogs;
mod two_logs;
mod undone_writes;
mod workloads;
mod world;

use std::ops::Range;

use anyhow::{Context, Result, ensure};

use crate::world::process::Layout;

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
fn constraints_across_shards_hold_under_faults() -> Result<()> {
    async fn alone() -> Result<()> {
        let workload = Box::new(workloads::constraints::Constraints);
        scenario::run_workloads(vec![workload], async |_| Ok(())).await
    }
    check(alone, &seeds(0..4)?)
}

#[test]
fn placements_change_under_faults() -> Result<()> {
    async fn alone() -> Result<()> {
        let workload = Box::<workloads::placements::Placements>::default();
        scenario::run_workloads(vec![workload], async |_| Ok(())).await
    }
    check(alone, &seeds(0..3)?)
}

#[test]
fn delegated_statements_commit_once_under_faults() -> Result<()> {
    async fn alone() -> Result<()> {
        let workload = Box::<workloads::delegation::Delegation>::default();
        scenario::run_workloads(vec![workload], async |_| Ok(())).await
    }
    check(alone, &seeds(0..4)?)
}

#[test]
fn snapshots_of_late_shards_show_no_later_commit_under_faults() -> Result<()> {
    async fn alone() -> Result<()> {
        let workload = Box::<workloads::late_snapshots::LateSnapshots>::default();
        scenario::run_workloads(vec![workload], async |_| Ok(())).await
    }
    check(alone, &seeds(0..4)?)
}

#[test]
fn statements_see_each_row_once_while_shard_keys_change() -> Result<()> {
    check(rekeys::run, &seeds(0..rekeys::N_SCENARIOS)?)
}

#[test]
fn vector_searches_follow_commits_under_faults() -> Result<()> {
    check(workloads::vectors::run, &seeds(FIXED_SEEDS)?)
}

#[test]
fn bookings_never_overlap_under_faults() -> Result<()> {
    check(workloads::bookings::run, &seeds(0..3)?)
}

#[test]
fn altered_tables_fit_their_rows_under_faults() -> Result<()> {
    check(workloads::alterations::run, &seeds(6..10)?)
}

#[test]
fn held_logs_have_no_gap_under_faults() -> Result<()> {
    check(workloads::log_consumer::run, &seeds(0..3)?)
}

#[test]
fn subscriber_ends_with_equal_rows_under_faults() -> Result<()> {
    check(workloads::change_stream::run, &seeds(0..3)?)
}

#[test]
fn subscription_applies_each_change_once_under_faults() -> Result<()> {
    check(workloads::subscription::run, &seeds(0..4)?)
}

#[test]
fn devices_sync_each_edit_once_under_faults() -> Result<()> {
    check(workloads::sync::run, &seeds(FIXED_SEEDS)?)
}

#[test]
fn read_on_frozen_follower_is_retried() -> Result<()> {
    check(frozen_followers::run, &seeds(0..1)?)
}

#[test]
fn first_pipeline_waits_for_an_election() -> Result<()> {
    check(pipelines::run, &seeds(0..2)?)
}

#[test]
fn statements_take_the_expected_round_trips() -> Result<()> {
    check(round_trips::run, &seeds(0..2)?)
}

#[test]
fn nodes_are_replaced_under_faults() -> Result<()> {
    check_on(Layout::Nodes, nodes::under_faults, &seeds(FIXED_SEEDS)?)
}

#[test]
fn planned_switchovers_of_nodes_spare_locks_and_long_transactions() -> Result<()> {
    check_on(Layout::Nodes, nodes::planned_switchovers, &seeds(0..1)?)
}

#[test]
fn returning_node_finds_a_meta_leader_that_joined_meanwhile() -> Result<()> {
    check_on(Layout::Nodes, nodes::new_meta_leader_during_outage, &seeds(0..2)?)
}

#[test]
fn returning_voter_and_new_voter_serve_as_a_majority() -> Result<()> {
    check_on(Layout::Nodes, nodes::majority_of_returning_and_new_voter, &seeds(0..2)?)
}

#[test]
fn asynchronous_promotion_keeps_older_rows() -> Result<()> {
    check(promotions::run, &seeds(FIXED_SEEDS)?)
}

#[test]
fn gateway_loads_schema_changes_that_it_missed() -> Result<()> {
    check(stale_catalogs::run, &[0, 1])
}

#[test]
fn undone_writes_do_not_make_a_commit_partial() -> Result<()> {
    check(undone_writes::run, &seeds(0..undone_writes::N_SCENARIOS)?)
}

fn check(scenario: impl runner::Scenario, seeds: &[u64]) -> Result<()> {
    check_on(Layout::Processes, scenario, seeds)
}

fn check_on(layout: Layout, scenario: impl runner::Scenario, seeds: &[u64]) -> Result<()> {
    let runs = runner::run(layout, scenario, seeds, seeds.len() == 1)?;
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
    async fn selected() -> Result<()> {
        match runner::SEED.get() % 4 {
            0 => partial_partitions::with_relays().await,
            1 => partial_partitions::with_change_of_voters().await,
            _ => partial_partitions::without_meta_service().await,
        }
    }
    check(selected, &seeds(0..4)?)
}

/// The seed also selects the scenario, so that all share one setup of the cluster.
#[test]
fn lost_leaders_leave_known_outcomes() -> Result<()> {
    const N_SCENARIOS: u64 = 8;
    async fn selected() -> Result<()> {
        match runner::SEED.get() % N_SCENARIOS {
            0 => failovers::with_open_transactions().await,
            1 => failovers::with_commits_in_flight().await,
            2 => forced_promotions::after_missed_move().await,
            3 => forced_promotions::with_killed_gateway().await,
            4 => promotions::with_lost_synchronous_followers().await,
            5 => lost_meta_entries::during_rewrite().await,
            6 => lost_meta_entries::during_cutover().await,
            _ => lost_meta_entries::during_migration().await,
        }
    }
    check(selected, &seeds(0..N_SCENARIOS)?)
}

#[test]
fn same_seed_repeats_its_history() -> Result<()> {
    let first = runner::run(Layout::Processes, scenario::run, &[1, 2], true)?;
    let again = runner::run(Layout::Processes, scenario::run, &[2], true)?;
    ensure!(first[0].history != first[1].history, "two seeds have the same history");
    let (first, again) = (&first[1].history, &again[0].history);
    let difference = first.lines().zip(again.lines()).find(|(first, again)| first != again);
    ensure!(first == again, "the histories differ: {difference:#?}");
    Ok(())
}
