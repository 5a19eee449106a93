//! The answers that clients get while a Raft shard loses its leader (docs/adr/0042).

use anyhow::{Result, ensure};
use futures::future::join_all;

use crate::{
    client::Client,
    scripts::{HOME, UNTIL_HEALED, leader_of},
};

pub async fn with_open_transactions() -> Result<()> {
    let statements = [
        "SELECT n FROM counters WHERE id = 1",
        "SELECT count(DISTINCT n) FROM probes",
        "UPDATE counters SET n = 1",
        "ALTER TABLE counters ADD c int",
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
