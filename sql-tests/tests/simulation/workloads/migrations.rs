//! Transactions that mix DDL and rows. Each creates a table with a row, and records its version.
//!
//! The table exists if and only if the version is recorded.

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{
    Workload,
    ledger::{Ledger, Outcome},
};
use crate::{
    client::{Client, integers},
    world::{history::violation, random},
};

#[derive(Default)]
pub struct Migrations {
    versions: Ledger,
}

/// Runs a migration up to its COMMIT.
pub async fn prepare(client: &mut Client, version: i64) -> Result<()> {
    client.run("BEGIN").await?;
    client.run(format!("CREATE TABLE migrated{version} (id int PRIMARY KEY)")).await?;
    client.run(format!("INSERT INTO migrated{version} VALUES (1)")).await?;
    if random::one_in(3) {
        // The other shard then takes part in the commit, without rows.
        client.run(format!("ALTER TABLE probes ADD COLUMN c{version} int")).await?;
    }
    client.run(format!("INSERT INTO versions VALUES ({version})")).await?;
    Ok(())
}

/// Returns the recorded versions, and the versions whose tables exist.
pub async fn read(client: &mut Client) -> Result<[Vec<i64>; 2]> {
    // A schema change waits until an interrupted one is finished.
    client.run("COMMENT ON TABLE versions IS 'read'").await?;
    let tables = "SELECT substr(relname, 9)::int FROM pg_class \
                  WHERE relname ~ '^migrated[0-9]+$' ORDER BY 1";
    let recorded = client.run("SELECT id FROM versions ORDER BY id").await?;
    Ok([integers(&recorded, 0), integers(&client.run(tables).await?, 0)])
}

#[async_trait(?Send)]
impl Workload for Migrations {
    fn name(&self) -> &'static str {
        "migrations"
    }

    fn schema(&self) -> &'static [&'static str] {
        &["CREATE TABLE versions (id int PRIMARY KEY)"]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId(1)]
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let version = self.versions.begin();
        if let Err(error) = prepare(client, version).await {
            self.versions.settle(version, Outcome::Refused);
            client.disconnect();
            return Err(error);
        }
        self.versions.end(version, &client.run("COMMIT").await);
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let [recorded, tables] = read(client).await?;
        self.versions.check("versions", &recorded);
        if recorded != tables {
            violation(format_args!("versions {recorded:?} are recorded, but {tables:?} exist"));
        }
        for version in tables {
            if client
                .run(format!("SELECT id FROM migrated{version} WHERE id = 1"))
                .await?
                .is_empty()
            {
                violation(format_args!("migrated{version} has lost its row"));
            }
        }
        Ok(())
    }
}
