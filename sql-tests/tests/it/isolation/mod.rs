//! Tests of isolation levels, row locks and notifications, with several sessions.
//!
//! A script has one step per line: `session: statement => result`. The result is the rows, the
//! command tag if there are none, or a SQLSTATE. `waits` means that the statement blocks; a later
//! line without a statement gives its result. `ours | theirs` marks a result that differs from
//! PostgreSQL's. A line without `=>` must succeed.

mod commands;
mod cycles;
mod levels;
mod notifications;
mod online;
mod row_locks;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    client::{ClientError, Reply},
    patience::await_value,
    postgres::Postgres,
};

/// A statement that waits must be silent for this long.
const QUIET: Duration = Duration::from_millis(200);

fn shown(result: Result<Reply, ClientError>) -> String {
    match result {
        Ok(reply) if reply.rows.is_empty() => reply.tag,
        Ok(reply) => {
            let row = |row: Vec<Option<String>>| {
                row.into_iter()
                    .map(|it| it.unwrap_or("NULL".to_owned()))
                    .collect::<Vec<_>>()
                    .join(" ")
            };
            reply.text().into_iter().map(row).collect::<Vec<_>>().join(", ")
        }
        Err(error) => error.code().map_or(error.to_string(), str::to_owned),
    }
}

fn play(script: &str, connect: &dyn Fn() -> Result<Client>, is_ours: bool) -> Result<()> {
    let mut sessions: BTreeMap<&str, Client> = BTreeMap::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (name, step) = line.split_once(':').context("a step names its session")?;
        let client = match sessions.entry(name) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(connect()?),
        };
        let (sql, expected) = step.split_once("=>").map_or((step, None), |it| (it.0, Some(it.1)));
        let expected = expected.map(|both| match both.split_once('|') {
            Some((ours, theirs)) => if is_ours { ours } else { theirs }.trim(),
            None => both.trim(),
        });
        if !sql.trim().is_empty() {
            client.send_query(sql)?;
        }
        match expected {
            None => drop(client.answer().with_context(|| line.to_owned())?),
            Some("waits") => {
                ensure!(client.is_silent_for(QUIET)?, "{line}: it did not wait");
                // A slow statement is silent too. A concurrent build need not queue for a lock.
                if !sql.contains("CONCURRENTLY") {
                    let is_queued = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted";
                    await_value(&mut connect()?, is_queued, "t")
                        .with_context(|| line.to_owned())?;
                }
            }
            Some(expected) => {
                let result = client.answer();
                let full = format!("{result:?}");
                let found = shown(result);
                ensure!(found == expected, "{line}: got {found}\n{full}");
            }
        }
    }
    Ok(())
}

/// Plays each script after `setup` in an empty schema, on CortexDB and on PostgreSQL.
fn check(setup: &str, scripts: &[&str]) -> Result<()> {
    let (server, postgres) = (CortexServer::start(2)?, Postgres::find()?);
    for script in scripts {
        let script =
            format!("z: DROP SCHEMA public CASCADE; CREATE SCHEMA public\n{setup}\n{script}");
        play(&script, &|| server.connect(), true).with_context(|| script.clone())?;
        if let Some(postgres) = &postgres {
            let played = play(&script, &|| postgres.connect(), false);
            played.with_context(|| format!("PostgreSQL: {script}"))?;
        }
    }
    Ok(())
}

/// Plays a script that only CortexDB can run, on four shards.
fn check_sharded(script: &str) -> Result<()> {
    let server = CortexServer::start(4)?;
    play(script, &|| server.connect(), true)
}
