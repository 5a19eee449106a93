//! A read on a frozen follower continues on the leader, long before its connection times out.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{
    scripts::{HOME, clients, leader_of, read},
    world::{
        clock,
        process::{self, Kind},
        tasks::sleep,
    },
};

const FREEZE: Duration = Duration::from_secs(10);
const ROUNDS: usize = 3;
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(8);
const QUERY: &str = "SELECT n FROM probes WHERE id = 1";

pub async fn run() -> Result<()> {
    let [mut client, _] = clients();
    client.run("UPDATE probes SET n = 7").await?;
    client.run("SET cortex.read_from = 'replica'").await?;
    let mut longest = Duration::ZERO;
    // A freeze can change the leader, and the follower that the gateway reads.
    for follower in (0..ROUNDS).flat_map(|_| process::of_kind(Kind::Shard)) {
        for _ in 0..2 {
            sleep(Duration::from_secs(2)).await;
            client.run(QUERY).await?;
        }
        if longest >= WAIT_MIN || follower.index == leader_of(HOME)?.index {
            continue;
        }
        follower.pause(FREEZE);
        let begun = clock::now();
        ensure!(read(&mut client, QUERY).await? == [7], "the retry has read another value");
        longest = longest.max(clock::now() - begun);
        sleep(FREEZE).await;
    }
    // A shorter time means that no read has met a frozen follower.
    ensure!((WAIT_MIN..WAIT_MAX).contains(&longest), "a read took {longest:?}");
    Ok(())
}
