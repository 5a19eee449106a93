//! The answers that clients get while a Raft shard loses its leader (docs/adr/0042).

use anyhow::{Result, ensure};
use futures::future::{join, join_all};

use crate::{
    client::{Client, integers},
    scripts::{HOME, SETTLE, UNTIL_HEALED, leader_of, read},
    world::{
        network,
        process::{self, Kind},
        random,
        tasks::sleep,
    },
};

pub async fn with_open_transactions() -> Result<()> {
    let statements = [
        "SELECT n FROM counters WHERE id = 1",
        "SELECT count(DISTINCT n) FROM probes",
        "UPDATE counters SET n = 1",
        "ALTER TABLE counters ADD c int",
        "COMMIT",
    ];
    let mut open = Vec::new();
    for (id, sql) in statements.into_iter().enumerate() {
        let mut client = Client::of_any_gateway("open");
        client.run("BEGIN").await?;
        client.run(format!("INSERT INTO claims VALUES ({id}, {id})")).await?;
        open.push(async move { (sql, client.run(sql).await) });
    }
    leader_of(HOME)?.kill(UNTIL_HEALED);
    for (sql, answer) in join_all(open).await {
        ensure!(answer.as_ref().is_err_and(|it| it.code == "40001"), "{sql}: {answer:?}");
    }
    Ok(())
}

/// The leader fails while clients commit. Each increment is acknowledged or has no effect.
pub async fn with_commits_in_flight() -> Result<()> {
    let increment = async |id: i64| {
        let (mut client, mut n_commits) = (Client::of_any_gateway("writer"), 0);
        client.run(format!("INSERT INTO counters VALUES ({id}, 0)")).await?;
        let update = format!("UPDATE counters SET n = n + 1 WHERE id = {id} RETURNING n");
        for _ in 0..12 {
            if id % 2 == 0 {
                n_commits += 1;
                ensure!(integers(&client.run(&update).await?, 0) == [n_commits]);
                continue;
            }
            client.run("BEGIN").await?;
            client.run(&update).await?;
            match client.run("COMMIT").await {
                Ok(_) => n_commits += 1,
                Err(failure) => ensure!(failure.code == "40001", "{failure}"),
            }
        }
        let stored = read(&mut client, &format!("SELECT n FROM counters WHERE id = {id}")).await?;
        ensure!(stored == [n_commits], "{n_commits} increments have led to {stored:?}");
        Ok(())
    };
    sleep(SETTLE).await;
    let leader = leader_of(HOME)?;
    let fault = async {
        sleep(random::millis(20..100)).await;
        // The leader still commits for a moment, but its responses are lost.
        for gateway in process::of_kind(Kind::Gateway) {
            network::block(leader, gateway, UNTIL_HEALED);
        }
        sleep(random::millis(0..20)).await;
        leader.cut_power(UNTIL_HEALED);
    };
    join(join_all((2..10).map(&increment)), fault).await.0.into_iter().collect()
}
