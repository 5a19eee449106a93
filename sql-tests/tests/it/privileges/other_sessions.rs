//! Compares scripts of several sessions with PostgreSQL, in one process and across gateways.
//!
//! A line of a script is `role@database[#number]: statement`. A session connects at its first line.

use std::collections::{BTreeMap, btree_map::Entry};

use anyhow::{Context, Result};
use cortex_sql_tests::{Client, ClusterServer, CortexServer, client::Target};

use super::{Pair, outcome, statements};

/// Returns each line with its outcome. The sessions take the gateways in turn.
fn outcomes(script: &str, gateways: &[Target]) -> Result<Vec<String>> {
    let (mut sessions, mut outcomes) = (BTreeMap::new(), Vec::new());
    for line in statements(script) {
        let (session, sql) = line.split_once(": ").context("a line has no session")?;
        let login = session.split_once('#').map_or(session, |it| it.0);
        let (user, database) = login.split_once('@').unwrap_or((login, "postgres"));
        let gateway = gateways[sessions.len() % gateways.len()].clone();
        let target = Target { user: user.to_owned(), database: database.to_owned(), ..gateway };
        let client = match sessions.entry(session) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(new) => Client::connect(&target).map(|it| new.insert(it)),
        };
        outcomes.push(format!("{line} => {}", outcome(client.and_then(|it| it.simple(sql)))?));
    }
    Ok(outcomes)
}

fn compare(script: &str) -> Result<()> {
    let Some(mut pair) = Pair::start()? else { return Ok(()) };
    let expected = outcomes(script, std::slice::from_ref(&pair.postgres.target))?;
    let cluster = ClusterServer::start(2, 2)?;
    cluster.connect(1)?.simple("ALTER SYSTEM SET cortex.default_shard_by = 'primary_key'")?;
    for gateways in [vec![pair.server.target.clone()], vec![cluster.target(1)?, cluster.target(2)?]]
    {
        let differing =
            outcomes(script, &gateways)?.into_iter().zip(&expected).filter(|it| it.0 != *it.1);
        pair.differences
            .extend(differing.map(|(ours, theirs)| format!("{ours}\n  PostgreSQL: {theirs}")));
    }
    pair.finish()
}

#[test]
fn open_snapshot_follows_grants_and_revocations() -> Result<()> {
    compare(include_str!("revocations.txt"))
}

#[test]
fn temporary_tables_follow_types_and_functions() -> Result<()> {
    compare(include_str!("temporary_rewrites.txt"))
}

#[test]
fn temporary_objects_block_drops_and_follow_renames() -> Result<()> {
    compare(include_str!("temporary_objects.txt"))
}

#[test]
fn foreign_keys_and_reindex_reach_tables_of_other_owners() -> Result<()> {
    compare(include_str!("other_owners.txt"))
}

#[test]
fn extensions_limits_and_role_settings_belong_to_one_database() -> Result<()> {
    compare(include_str!("databases.txt"))
}

#[test]
fn grant_and_revoke_neither_await_nor_abort_open_transactions() -> Result<()> {
    compare(include_str!("open_transactions.txt"))
}

#[test]
fn rollback_to_savepoint_releases_later_table_locks() -> Result<()> {
    compare(include_str!("savepoint_locks.txt"))
}

#[test]
fn declared_type_needs_usage_of_its_schema() -> Result<()> {
    compare(include_str!("declared_types.txt"))
}

#[test]
fn snapshot_of_another_database_cannot_be_imported() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut exporter = server.connect()?;
    exporter.simple("CREATE DATABASE other")?;
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ";
    exporter.simple(begin)?;
    let name = exporter.simple("SELECT pg_export_snapshot()")?.text().concat().remove(0);
    let import = format!("{begin}; SET TRANSACTION SNAPSHOT '{}'", name.context("no snapshot")?);
    let other = Target { database: "other".to_owned(), ..server.target.clone() };
    assert_eq!(outcome(Client::connect(&other)?.simple(&import))?, "error 0A000");
    server.connect()?.simple(&import)?;
    Ok(())
}
