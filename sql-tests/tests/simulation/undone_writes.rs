//! A shard on which a transaction leaves no write cannot make its commit partial.

use anyhow::{Result, ensure};
use futures::future::join;

use crate::{
    client::Client,
    cluster::{DATA_SHARDS, new_tenant_on, separate_leaders},
    runner::SEED,
    scripts::{SETTLE, UNTIL_HEALED, at_next_entry, clients, leader_of, read},
    world::{clock::millis, network, tasks::sleep},
};

/// The reason why a DELETE leaves no write.
#[derive(Clone, Copy)]
enum Cause {
    Savepoint,
    SavepointInPipeline,
    Retry,
    NoMatch,
}

const CAUSES: [Cause; 4] =
    [Cause::Savepoint, Cause::SavepointInPipeline, Cause::Retry, Cause::NoMatch];

/// Each cause runs without and with a notification.
pub const N_SCENARIOS: u64 = 2 * CAUSES.len() as u64;

/// The transaction keeps a write on the first shard. The leader of the second dies during the commit.
pub async fn run() -> Result<()> {
    let scenario = (SEED.get() % N_SCENARIOS) as usize;
    let (cause, notifies) = (CAUSES[scenario / 2], scenario % 2 == 1);
    let ([mut client, mut other], [kept, undone]) = (clients(), DATA_SHARDS);
    separate_leaders(&mut client).await?;
    sleep(3 * SETTLE).await;
    let id = new_tenant_on(&mut client, "probes", undone).await?;
    client.run(format!("INSERT INTO probes VALUES ({id}, 0)")).await?;
    client.run("BEGIN").await?;
    client.run("UPDATE counters SET n = -1 WHERE id = 1").await?;
    delete_nothing(cause, id, &mut client, &mut other).await?;
    if notifies {
        // The shard of the last write that remains must carry the notification.
        client.run("NOTIFY probed").await?;
    }

    let leader = leader_of(undone)?;
    // The commit reaches this process after it has reached the first shard.
    network::set_latency(&[leader], millis(100));
    let kill = at_next_entry(kept, move || leader.kill(UNTIL_HEALED));
    let (killed, committed) = join(kill, client.run("COMMIT")).await;
    killed?;
    committed?;
    ensure!(read(&mut client, "SELECT n FROM counters").await? == [-1], "the write is lost");
    let rows = read(&mut client, &format!("SELECT id FROM probes WHERE id = {id}")).await?;
    ensure!(rows == [id], "the delete was not undone");
    Ok(())
}

async fn delete_nothing(
    cause: Cause,
    id: i64,
    client: &mut Client,
    other: &mut Client,
) -> Result<()> {
    let delete = format!("DELETE FROM probes WHERE id = {id}");
    let without_match = format!("{delete} AND n = 7");
    match cause {
        Cause::Savepoint => {
            client.run("SAVEPOINT before").await?;
            client.run(delete).await?;
            client.run("ROLLBACK TO before").await?;
        }
        Cause::SavepointInPipeline => {
            client.run(format!("{without_match}; SAVEPOINT before; {delete}")).await?;
            client.run("ROLLBACK TO before").await?;
        }
        Cause::Retry => {
            // The first attempt waits for the row, and the second no longer finds it.
            other.run("BEGIN").await?;
            other.run(format!("UPDATE probes SET n = -5 WHERE id = {id}")).await?;
            let delete =
                format!("DELETE FROM probes p USING counters c WHERE p.id = {id} AND p.n > c.n");
            let (deleted, committed) = join(client.run(delete), async {
                sleep(millis(500)).await;
                other.run("COMMIT").await
            })
            .await;
            deleted.and(committed)?;
        }
        Cause::NoMatch => {
            // An open cursor keeps the statement in the gateway.
            client.run("DECLARE c CURSOR FOR SELECT 1").await?;
            client.run(without_match).await?;
        }
    }
    Ok(())
}
