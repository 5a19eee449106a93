//! A pipeline that begins a transaction waits for an election, like a single statement.

use anyhow::{Result, ensure};

use crate::{
    faults,
    scripts::{HOME, UNTIL_HEALED, clients, leader_of, read},
    world::{clock::millis, tasks::sleep},
};

const PIPELINE: &str =
    "UPDATE probes SET n = n + 1 WHERE id = 1; UPDATE probes SET n = n + 2 WHERE id = 1";

pub async fn run() -> Result<()> {
    let [mut client, _] = clients();
    for sql in ["UPDATE probes SET n = 0", PIPELINE, "BEGIN"] {
        client.run(sql).await?;
    }
    leader_of(HOME)?.cut_power(UNTIL_HEALED);
    sleep(millis(50)).await;
    client.run(PIPELINE).await?;
    client.run("COMMIT").await?;
    faults::heal();
    let found = read(&mut client, "SELECT n FROM probes WHERE id = 1").await?;
    ensure!(found == [6], "two pipelines have added {found:?}");
    Ok(())
}
