//! Rows change their shard keys. Each statement must see every row exactly once.

use std::cell::Cell;

use anyhow::{Result, ensure};
use cortex_shard_api::ShardId;
use futures::future::{join, try_join, try_join_all, try_join3};

use crate::{
    client::{Client, integers},
    cluster::{DATA_SHARDS, eventually, new_tenant_on, separate_leaders},
    runner::SEED,
    scripts::{self, SETTLE, UNTIL_HEALED, at_next_entry, clients, leader_of},
    world::{
        clock::millis,
        network,
        process::{self, Kind, Process},
        random,
        tasks::sleep,
    },
};

pub const N_SCENARIOS: u64 = 8;

const N_ROWS: i64 = 6;
const N_ROUNDS: usize = 4;

/// Each returns the IDs of all rows.
const READS: [&[&str]; 10] = [
    &["SELECT id FROM moving"],
    &["SELECT id FROM moving WHERE id IN (1, 2, 3, 4, 5, 6)"],
    &["SELECT id FROM moving WHERE id > 0 ORDER BY id LIMIT 10"],
    &["SELECT a.id FROM moving a JOIN moving b USING (id)"],
    &["SELECT id FROM moving ORDER BY e <-> '[0]' LIMIT 10"],
    &["BEGIN", "DECLARE c CURSOR FOR SELECT id FROM moving", "FETCH ALL c", "COMMIT"],
    &["BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT id FROM moving", "COMMIT"],
    &[
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
        "SELECT WHERE false",
        "SELECT id FROM moving",
        "COMMIT",
    ],
    &["INSERT INTO copied SELECT tenant, id FROM moving", "DELETE FROM copied RETURNING id"],
    &["BEGIN", "UPDATE moving SET n = n + 1 RETURNING id", "ROLLBACK"],
];

const DEADLOCK: &str = "40P01";

async fn read(client: &mut Client, statements: &[&str]) -> Result<()> {
    let mut ids = Vec::new();
    for sql in statements {
        match client.run(*sql).await {
            Err(failure) if failure.code == DEADLOCK => {
                return Ok(client.run("ROLLBACK").await.map(drop)?);
            }
            rows => ids.extend(integers(&rows?, 0)),
        }
    }
    ids.sort_unstable();
    ensure!(ids.iter().copied().eq(1..=N_ROWS), "{statements:?} has found the rows {ids:?}");
    Ok(())
}

async fn create_tables(client: &mut Client, key: &str) -> Result<()> {
    for sql in [
        &format!(
            "CREATE TABLE moving (tenant int, id int, n int, e vector(1), PRIMARY KEY ({key}))
                WITH (shard_by = 'hash(tenant)')"
        ),
        "CREATE TABLE copied (tenant int, id int) WITH (shard_by = 'hash(tenant)')",
        &format!("INSERT INTO moving SELECT g, g, 0, '[1]' FROM generate_series(1, {N_ROWS}) g"),
    ] {
        client.run(sql).await?;
    }
    Ok(())
}

/// The seed selects the scenario.
pub async fn run() -> Result<()> {
    match SEED.get() % N_SCENARIOS {
        // With a global key the delete commits first, and otherwise the insert.
        0 => beside_movers("id").await,
        1 => beside_movers("tenant, id").await,
        2 => on_lagging_followers().await,
        3 => during_failover(DATA_SHARDS[0]).await,
        4 => during_failover(ShardId::META).await,
        5 => after_partial_commit("id", &[]).await,
        6 => after_partial_commit("least(id, -1)", &[]).await,
        _ => after_partial_commit("id", &process::of_kind(Kind::Meta)).await,
    }
}

/// A follower has only its own shard's half of each change.
async fn on_lagging_followers() -> Result<()> {
    let [mut mover, mut reader] = clients();
    create_tables(&mut mover, "id").await?;
    let mut tenants = Vec::new();
    for shard in DATA_SHARDS {
        tenants.push(new_tenant_on(&mut mover, "moving", shard).await?);
    }
    reader.run("SET cortex.read_from = 'replica'").await?;
    for follower in leader_of(DATA_SHARDS[1])?.peers() {
        for tenant in &tenants {
            sleep(SETTLE).await;
            read(&mut reader, READS[0]).await?;
            network::block_raft(follower, DATA_SHARDS[1], millis(3000));
            mover.run(format!("UPDATE moving SET tenant = {tenant} WHERE id = 1")).await?;
            sleep(millis(200)).await;
            for statements in &READS[..6] {
                read(&mut reader, statements).await?;
            }
        }
    }
    Ok(())
}

/// The second commit is delayed until another replica has replaced the leader of `failed`.
async fn during_failover(failed: ShardId) -> Result<()> {
    let ([mut mover, mut reader], [first, second]) = (clients(), DATA_SHARDS);
    create_tables(&mut mover, "tenant, id").await?;
    separate_leaders(&mut mover).await?;
    let new = new_tenant_on(&mut mover, "moving", first).await?;
    let old = new_tenant_on(&mut mover, "moving", second).await?;
    mover.run(format!("UPDATE moving SET tenant = {old} WHERE id = 1")).await?;
    // The audit of that commit logs entries too.
    sleep(3 * SETTLE).await;
    mover.run("BEGIN").await?;
    mover.run(format!("UPDATE moving SET tenant = {new} WHERE id = 1")).await?;
    let (gateway, late, is_done) = (mover.gateway, leader_of(second)?, Cell::new(false));
    let delay = at_next_entry(first, move || network::block(gateway, late, millis(5500)));
    let commit = async {
        let committed = mover.run("COMMIT").await;
        is_done.set(true);
        Ok(committed?)
    };
    let reads = async {
        sleep(millis(500)).await;
        for tenant in [old, new] {
            let sql = format!("SELECT id FROM moving WHERE tenant = {tenant} AND id = 1");
            ensure!(reader.run(sql).await?.len() == 1, "tenant {tenant} does not have the row");
        }
        leader_of(failed)?.kill(UNTIL_HEALED);
        while !is_done.get() {
            read(&mut reader, READS[0]).await?;
            sleep(millis(100)).await;
        }
        Ok(())
    };
    try_join3(delay, commit, reads).await.map(drop)
}

/// Only the delete commits, and these processes fail with the gateway. The old key stays reserved.
async fn after_partial_commit(new_id: &str, failed: &[&'static Process]) -> Result<()> {
    let ([mut mover, mut rival], [first, second]) = (clients(), DATA_SHARDS);
    create_tables(&mut mover, "id").await?;
    let old = new_tenant_on(&mut mover, "moving", first).await?;
    let new = new_tenant_on(&mut mover, "moving", second).await?;
    let insert = format!("INSERT INTO moving VALUES ({new}, 0, -1) ON CONFLICT DO NOTHING");
    // The second row keeps its key, so the delete must commit first.
    mover.run(format!("INSERT INTO moving VALUES ({old}, 0, 0), ({old}, -2, 0)")).await?;
    rival.run(&insert).await?;
    sleep(SETTLE).await;
    mover.run("BEGIN").await?;
    mover.run(format!("UPDATE moving SET tenant = {new}, id = {new_id} WHERE id <= 0")).await?;
    let failed = [failed, &[mover.gateway]].concat();
    let crash = at_next_entry(first, move || failed.iter().for_each(|it| it.kill(4 * SETTLE)));
    join(crash, mover.run("COMMIT")).await.0?;
    // Without an error, the insert has found a row or added one.
    eventually("insert the key", async || Ok(rival.run(&insert).await?)).await?;
    let found = scripts::read(&mut rival, "SELECT tenant FROM moving WHERE id = 0").await?;
    ensure!(found == [old], "the key belongs to the tenants {found:?} instead of {old}");
    Ok(())
}

async fn beside_movers(key: &str) -> Result<()> {
    let mut client = Client::of_any_gateway("reader");
    create_tables(&mut client, key).await?;
    let is_done = Cell::new(false);
    let movers = try_join_all((1..=3).map(async |id| -> Result<()> {
        let mut client = Client::of_any_gateway(&format!("mover-{id}"));
        while !is_done.get() {
            let sql = format!("UPDATE moving SET tenant = tenant + 1 WHERE id = {id} RETURNING id");
            match client.run(sql).await {
                Err(failure) if failure.code == DEADLOCK => {}
                rows => ensure!(integers(&rows?, 0) == [id], "a mover has missed row {id}"),
            }
            sleep(random::millis(0..50)).await;
        }
        Ok(())
    }));
    let reader = async {
        for mode in ["always", "off"].repeat(N_ROUNDS / 2) {
            client.run(format!("SET cortex.row_executor = {mode}")).await?;
            for statements in READS {
                read(&mut client, statements).await?;
            }
        }
        is_done.set(true);
        Ok(())
    };
    try_join(movers, reader).await.map(drop)
}
