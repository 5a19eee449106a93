//! Rows change their shard keys all the time. Each statement must see every row exactly once.

use std::cell::Cell;

use anyhow::{Result, ensure};
use futures::future::{try_join, try_join_all};

use crate::{
    client::{Client, integers},
    runner::SEED,
    world::{random, tasks::sleep},
};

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

pub async fn run() -> Result<()> {
    // With a global key the delete commits first, and otherwise the insert.
    let key = if SEED.get().is_multiple_of(2) { "id" } else { "tenant, id" };
    let mut client = Client::of_any_gateway("reader");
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
