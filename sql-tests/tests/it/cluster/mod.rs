//! Multi-process cluster tests: several gateways, kill -9 under load, shard moves, network
//! partitions and slow links.

mod advisory;
mod backup;
mod backup_order;
mod change_stream;
mod chaos;
mod commit_index;
mod damage;
mod delegation;
mod directories;
mod drain;
mod failover;
mod faults;
mod fencing;
mod frozen_gateway;
mod gateways;
mod growth;
mod isolation;
mod joining;
mod kills;
mod lagging;
mod late_joins;
mod late_readers;
mod leases;
mod led_moves;
mod limits;
mod lost_quorum;
mod lost_shard;
mod manual;
mod meta_elections;
mod monitoring;
mod network;
mod node_manual;
mod nodes;
mod open_ports;
mod point_in_time;
mod promotions;
mod recovery;
mod replicas;
mod requests;
mod restart;
mod shard_ids;
pub(crate) mod shuffles;
mod slt;
mod stalled;
mod starved;
mod tls;
mod upgrade;
mod vectors;
mod voters;

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, anyhow};
use cortex_sql_tests::{
    ClusterServer, SetAtEnd,
    client::Target,
    transfers::{Bank, Ledger},
};
use parking_lot::{Mutex, MutexGuard};

const WRITERS: usize = 3;

/// Runs one cluster at a time in this process, because the tests have timeouts of seconds. Under
/// nextest each test is a process, and the groups of `.config/nextest.toml` limit the clusters.
pub(crate) fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock()
}

/// Runs `disturb` while clients write and watch over all gateways; then everything must be exact.
///
/// `disturb` leaves every process running.
fn under_load(
    cluster: &mut ClusterServer,
    bank: Bank,
    disturb: impl FnOnce(&mut ClusterServer) -> Result<()>,
) -> Result<Vec<Ledger>> {
    bank.create(&mut cluster.connect(1)?)?;
    let gateways: Vec<Target> =
        (1..=cluster.n_gateways()).map(|n| cluster.target(n)).collect::<Result<_>>()?;
    let mut ledgers: Vec<Ledger> = (0..WRITERS).map(|_| Ledger::default()).collect();
    let stop = AtomicBool::new(false);
    let n_seen = thread::scope(|scope| {
        let _end = SetAtEnd(&stop);
        let (stop, gateways) = (&stop, gateways.as_slice());
        let writers: Vec<_> = ledgers
            .iter_mut()
            .enumerate()
            .map(|(n, ledger)| scope.spawn(move || bank.write(gateways, n as i64, stop, ledger)))
            .collect();
        let watchers: Vec<_> = (0..gateways.len())
            .map(|n| scope.spawn(move || bank.watch(gateways, n, stop)))
            .collect();
        let disturbed = disturb(cluster);
        stop.store(true, Ordering::Relaxed);
        let mut n_seen = 0;
        let mut failures = Vec::new();
        for watcher in watchers {
            match watcher.join().map_err(|_| anyhow!("a watcher panicked")).flatten() {
                Ok(n) => n_seen += n,
                Err(error) => failures.push(error.context("watching")),
            }
        }
        for writer in writers {
            if let Err(error) = writer.join().map_err(|_| anyhow!("a writer panicked")).flatten() {
                failures.push(error.context("writing"));
            }
        }
        // A client's error is more informative than the failures that it caused.
        match failures.into_iter().next() {
            Some(failure) => Err(failure),
            None => disturbed.map(|()| n_seen),
        }
    });
    let n_seen = n_seen.with_context(|| cluster.logs())?;
    let n_done: usize = ledgers.iter().map(|ledger| ledger.acknowledged.len()).sum();
    let n_unknown: usize = ledgers.iter().map(|ledger| ledger.unknown.len()).sum();
    let stall = ledgers.iter().map(|ledger| ledger.stall).max().unwrap_or_default();
    println!(
        "{n_done} transfers acknowledged, {n_unknown} unknown, refused {:?}, {n_seen} totals seen; longest pause of a client {stall:?}",
        ledgers.iter().map(|ledger| &ledger.refused).collect::<Vec<_>>()
    );
    anyhow::ensure!(n_done > 0 && n_seen > 0, "nothing happened: {}", cluster.logs());
    for gateway in 1..=cluster.n_gateways() {
        let checked = bank.check(&mut cluster.connect(gateway)?, &ledgers);
        checked.with_context(|| format!("gateway {gateway}: {}", cluster.logs()))?;
    }
    Ok(ledgers)
}
