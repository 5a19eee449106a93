//! Scripts that kill the gateway between the two commits of a transaction.

use anyhow::{Result, bail};
use futures::future::join;

use crate::{
    cluster::{DATA_SHARDS, eventually},
    scripts::{DAMAGE, SETTLE, at_next_entry, clients},
    workloads::constraints::find_damage,
    world::tasks::sleep,
};

/// Tenants on both shards.
const TENANTS: &str = "(VALUES (1), (2), (3), (4)) AS tenants (id)";

pub async fn key_passes_between_tenants() -> Result<()> {
    for tenant in 2..=4 {
        let insert = format!("INSERT INTO docs VALUES ($k, {tenant})");
        let transaction = ["DELETE FROM docs WHERE id = $k", &insert];
        interrupt(10 * tenant, &["INSERT INTO docs VALUES ($k, 1)"], &transaction).await?;
    }
    Ok(())
}

pub async fn child_of_new_parent() -> Result<()> {
    let children = format!("INSERT INTO notes SELECT id, NULL, $k FROM {TENANTS}");
    interrupt_often(&[], &["INSERT INTO authors VALUES ($k)", &children]).await
}

pub async fn parent_of_deleted_child() -> Result<()> {
    let children = format!("INSERT INTO notes SELECT id, $k FROM {TENANTS}");
    let before = ["INSERT INTO docs VALUES ($k, 1)", &children];
    interrupt_often(&before, &["DELETE FROM docs WHERE id = $k"]).await
}

/// Repeats `interrupt` with new keys. Unordered commits race with the kill, and may all win.
async fn interrupt_often(before: &[&str], transaction: &[&str]) -> Result<()> {
    for first_key in [0, 10, 20] {
        interrupt(first_key, before, transaction).await?;
    }
    Ok(())
}

/// Runs a transaction once for each shard, and kills its gateway when that shard logs an entry.
async fn interrupt(first_key: u32, before: &[&str], transaction: &[&str]) -> Result<()> {
    for shard in DATA_SHARDS {
        let ([mut client, mut reader], key) = (clients(), (first_key + shard.0).to_string());
        eventually("connect", async || Ok(client.run("SELECT 1").await?)).await?;
        for sql in before.iter().chain(&["BEGIN"]).chain(transaction) {
            client.run(sql.replace("$k", &key)).await?;
        }
        let gateway = client.gateway;
        let commit = async {
            drop(client.run("COMMIT").await);
            // The transaction may not have written this shard.
            reader.run("UPDATE probes SET n = n + 1").await
        };
        join(at_next_entry(shard, move || gateway.kill(SETTLE)), commit).await.0?;
        sleep(2 * SETTLE).await;
        if let Some(damage) = eventually("read", async || find_damage(&mut reader).await).await? {
            bail!("{DAMAGE}: {damage}");
        }
    }
    Ok(())
}
