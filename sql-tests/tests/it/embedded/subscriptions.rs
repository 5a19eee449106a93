//! Subscriptions whose commits reach only some shards.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cortex_sql_tests::patience::await_value;

use super::{
    Database,
    faulty::Fault::{LoseAnswer, LoseRequest, Refuse},
};
use crate::subscriptions::{check_equal, create_tables, move_slots, publisher, subscribe};

#[test]
fn partial_commits_are_completed_once_also_after_a_move() -> Result<()> {
    let Some((postgres, mut source)) = publisher()? else { return Ok(()) };
    let database = Database::start(3)?;
    let mut client = database.connect()?;
    create_tables(&mut source, &mut client)?;
    // The first of these commits belong to the initial copy of a hash table.
    database.faults.plan([(2, Refuse)]);
    client.simple(&subscribe(&postgres.target, ""))?;
    check_equal(&mut source, &mut client)?;
    for (round, fault) in [Refuse, LoseRequest, LoseAnswer, Refuse].into_iter().enumerate() {
        client.simple("ALTER SUBSCRIPTION s DISABLE")?;
        source.simple("CALL churn(90)")?;
        // One shard commits, and all later attempts fail until the slots have moved.
        let first = 1 + round as u64 % 3;
        let others = (1..1000).filter(|it| *it != first);
        database.faults.plan(others.map(|it| (it, if it <= 3 { fault } else { Refuse })));
        client.simple("ALTER SUBSCRIPTION s ENABLE")?;
        let since = Instant::now();
        while database.faults.commits() < 3 {
            ensure!(since.elapsed() < Duration::from_secs(60), "the worker does not commit");
            sleep(Duration::from_millis(10));
        }
        client.simple("ALTER SUBSCRIPTION s DISABLE")?;
        database.faults.plan([]);
        let sql = move_slots(&mut client, first as usize, 1 + first as usize % 3, true)?;
        client.simple(&sql)?;
        // The attempt that completes the batch commits partly too.
        database.faults.plan([(1, Refuse)]);
        client.simple("ALTER SUBSCRIPTION s ENABLE")?;
        check_equal(&mut source, &mut client)?;
    }
    await_value(&mut client, "SELECT count(*) FROM cortex.partial_commits", "0")
}
