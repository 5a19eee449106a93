//! SERIALIZABLE and notifications while leaders and gateways are killed.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    ClusterServer,
    cluster::Node,
    cycles,
    patience::{await_value, insist},
    raft::{REPLICAS, replicate},
};

use super::faults::leader;

const RUN: Duration = Duration::from_millis(1500);

const PATIENCE: Duration = Duration::from_secs(60);

const ALL_UP: &str = "SELECT count(*) FROM cortex.replicas WHERE state <> 'up'";

#[test]
fn serializable_histories_have_no_cycle_under_kills_and_moves() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(REPLICAS, 2)?;
    let mut client = cluster.connect(1)?;
    replicate(&mut client)?;
    cycles::create(&mut client)?;
    let gateways = [cluster.target(1)?, cluster.target(2)?];
    let history = cycles::record(&gateways, "SERIALIZABLE", || {
        for (from, shard) in [(2, 1), (3, 1), (1, 2)] {
            thread::sleep(RUN);
            insist(
                &mut client,
                &format!("SELECT cortex.move_slots('appended', {from}, {shard})"),
                PATIENCE,
            )?;
            thread::sleep(RUN);
            let node = leader(&mut client, shard)?;
            cluster.kill(node)?;
            cluster.kill(Node::Gateway(2))?;
            thread::sleep(RUN);
            cluster.restart(node)?;
            cluster.restart(Node::Gateway(2))?;
            await_value(&mut client, ALL_UP, "0")?;
        }
        thread::sleep(RUN);
        Ok(())
    })?;
    let n_committed = history.iter().filter(|it| it.is_committed()).count();
    println!("{n_committed} of {} transactions committed", history.len());
    ensure!(n_committed > 50, "only {n_committed} transactions committed");
    ensure!(cycles::count_unordered(&mut client, &history)? == 0);
    Ok(())
}

#[test]
fn a_committed_notification_outlives_its_gateway_and_its_leader() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(REPLICAS, 2)?;
    let (mut listener, mut sender) = (cluster.connect(1)?, cluster.connect(2)?);
    replicate(&mut sender)?;
    listener.simple("LISTEN a")?;
    let node = leader(&mut sender, 1)?;
    // The listener's gateway can read the notifications only from the next leader.
    cluster.signal(Node::Gateway(1), "STOP")?;
    for n in 1..=3 {
        sender.simple(&format!("NOTIFY a, '{n}'"))?;
    }
    cluster.kill(Node::Gateway(2))?;
    cluster.kill(node)?;
    cluster.signal(Node::Gateway(1), "CONT")?;
    for n in 1..=3 {
        ensure!(listener.await_notification()?.payload == n.to_string());
    }
    insist(&mut cluster.connect(1)?, "NOTIFY a, 'next'", PATIENCE)?;
    ensure!(listener.await_notification()?.payload == "next");
    Ok(())
}
