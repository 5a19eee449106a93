//! Clients compete for a few unique keys and referenced rows on both shards, while slots move. No
//! key exists twice, and no row is an orphan.

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::Workload;
use crate::{
    client::{Client, integers},
    cluster::DATA_SHARDS,
    scripts::SETTLE,
    world::{history::violation, random, tasks::sleep},
};

/// `$k` and `$l` are keys, `$t` and `$u` are tenants.
const TRANSACTIONS: &[&[&str]] = &[
    &["INSERT INTO docs VALUES ($k, $t)"],
    &["INSERT INTO docs VALUES ($k, $t) ON CONFLICT (id) DO UPDATE SET id = excluded.id"],
    &["DELETE FROM docs WHERE id = $k"],
    &["UPDATE docs SET id = $l WHERE id = $k"],
    &["UPDATE docs SET tenant = $t WHERE id = $k"],
    &["DELETE FROM docs WHERE id = $k", "INSERT INTO docs VALUES ($k, $t)"],
    &["INSERT INTO docs VALUES ($k, $t)", "INSERT INTO notes VALUES ($u, $k)"],
    &["INSERT INTO notes VALUES ($t, $k)"],
    &["INSERT INTO notes VALUES ($t, NULL, $k)"],
    &["INSERT INTO authors VALUES ($k)", "INSERT INTO notes VALUES ($t, NULL, $k), ($u, NULL, $k)"],
    &["DELETE FROM notes WHERE author = $k", "DELETE FROM authors WHERE id = $k"],
    &["DELETE FROM authors WHERE id = $k"],
    &["VACUUM docs"],
];

pub struct Constraints;

/// Describes the first broken constraint.
pub async fn find_damage(client: &mut Client) -> Result<Option<String>> {
    let mut read = async |sql: &str| anyhow::Ok(integers(&client.run(sql).await?, 0));
    let mut docs = read("SELECT id FROM docs").await?;
    docs.sort_unstable();
    if let Some(pair) = docs.windows(2).find(|it| it[0] == it[1]) {
        return Ok(Some(format!("docs: key {} exists twice", pair[0])));
    }
    for id in &docs {
        if read(&format!("SELECT id FROM docs WHERE id = {id}")).await?.is_empty() {
            return Ok(Some(format!("docs: a lookup misses key {id}")));
        }
    }
    for (column, parents) in [("doc", docs), ("author", read("SELECT id FROM authors").await?)] {
        let used = read(&format!("SELECT {column} FROM notes WHERE {column} IS NOT NULL")).await?;
        if let Some(orphan) = used.iter().find(|it| !parents.contains(it)) {
            return Ok(Some(format!("notes: a row references the missing {column} {orphan}")));
        }
    }
    Ok(None)
}

#[async_trait(?Send)]
impl Workload for Constraints {
    fn name(&self) -> &'static str {
        "constraints"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE authors (id int PRIMARY KEY) WITH (shard_by = 'reference')",
            "CREATE TABLE docs (id int PRIMARY KEY, tenant int) \
             WITH (shard_by = 'hash(tenant)', colocate_with = 'none')",
            "CREATE TABLE notes (tenant int, doc int REFERENCES docs ON DELETE CASCADE, \
             author int REFERENCES authors)",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &DATA_SHARDS
    }

    fn n_clients(&self) -> usize {
        4
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        if random::one_in(25) {
            let (from, to) = random::pick(&[(1, 2), (2, 1)]);
            let slots = random::pick(&["0-255", "256-511", "512-767", "768-1023"]);
            client
                .run(format!("SELECT cortex.move_slots('docs', {from}, {to}, '{slots}', false)"))
                .await?;
            return Ok(());
        }
        let values = [("$k", 5), ("$l", 5), ("$t", 8), ("$u", 8)];
        let values = values.map(|(name, n)| (name, random::within(0..n).to_string()));
        let filled =
            |sql: &str| values.iter().fold(sql.to_owned(), |sql, it| sql.replace(it.0, &it.1));
        let statements = random::pick(TRANSACTIONS);
        if let [sql] = statements {
            return Ok(client.run(filled(sql)).await.map(drop)?);
        }
        for sql in ["BEGIN"].iter().chain(statements).chain(&["COMMIT"]) {
            if client.run(filled(sql)).await.is_err() {
                client.disconnect();
                break;
            }
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        if find_damage(client).await?.is_some() {
            // The commit of a lost connection may have arrived between two reads.
            sleep(SETTLE).await;
            if let Some(damage) = find_damage(client).await? {
                violation(damage);
            }
        }
        Ok(())
    }
}
