//! A subscription on a Raft cluster whose processes are killed while its slots move.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow};
use cortex_sql_tests::{
    cluster::{ClusterOptions, ClusterServer, Node},
    patience::{await_value, insist},
    raft::replicate,
};

use super::{check_equal, create_tables, move_slots, publisher, subscribe};

const ROUNDS: usize = 12;

const PAUSE: Duration = Duration::from_millis(700);

const ELECTION_MAX: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow; the nightly step subscriptions runs it"]
fn changes_apply_once_under_kills_and_moves() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let mut cluster = ClusterServer::start_with(ClusterOptions::new(3, 2)?)?;
    let mut client = cluster.connect(1)?;
    replicate(&mut client)?;
    create_tables(&mut source, &mut client)?;
    client.simple(&subscribe(&postgres.target, ""))?;
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                source.simple("CALL churn(5)")?;
                thread::sleep(Duration::from_millis(30));
            }
            anyhow::Ok(())
        });
        let disturbed = (0..ROUNDS).try_for_each(|round| {
            let mut client = cluster.connect(1)?;
            let (from, to) = (1 + round % 3, 1 + (round + 1) % 3);
            let sql = move_slots(&mut client, from, to, false)?;
            insist(&mut client, &sql, ELECTION_MAX)?;
            thread::sleep(PAUSE);
            let node = [
                Node::Shard(from),
                Node::Gateway(1),
                Node::Shard(to),
                Node::Gateway(2),
                Node::Meta,
            ][round % 5];
            cluster.kill(node)?;
            thread::sleep(PAUSE);
            cluster.restart(node)?;
            let open = "SELECT count(*) FROM cortex.rebalance_status() WHERE ended_at IS NULL";
            await_value(&mut cluster.connect(1)?, open, "0")
        });
        stop.store(true, Ordering::Relaxed);
        load.join().map_err(|_| anyhow!("the writer panicked"))?.and(disturbed)
    })?;
    check_equal(&mut source, &mut cluster.connect(2)?)
}
