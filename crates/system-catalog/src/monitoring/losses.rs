//! Finds the problems that remain after a failure until the operator resolves them.

use cortex_cluster::{catalog::CatalogStore, clock::ANSWER_WAIT, partial_commits};
use cortex_planner::catalog::deparse::quote;
use cortex_shard_api::cross_shard::directory_mark;
use tokio::time::timeout;

use super::{
    cluster::ask_shards,
    problems::{Problem, Severity},
};

pub(super) async fn find(store: &CatalogStore) -> Vec<Problem> {
    let (mut found, hold, n_partial) =
        tokio::join!(missing_data(store), storage_hold(store), n_partial_commits(store));
    found.extend(hold);
    found.extend(n_partial.filter(|n| *n > 0).map(|n| Problem {
        severity: Severity::Warning,
        kind: "partial_commit",
        subject: "the cluster".to_owned(),
        message: format!("the cluster has {n} partial commit{}", if n == 1 { "" } else { "s" }),
        hint: "Repair the rows in cortex.partial_commits, then call cortex.clear_partial_commit.",
        fix: None,
    }));
    found
}

/// Returns `None` if the meta shard does not answer.
pub(super) async fn n_partial_commits(store: &CatalogStore) -> Option<usize> {
    Some(timeout(ANSWER_WAIT, partial_commits::list(store)).await.ok()?.ok()?.len())
}

async fn missing_data(store: &CatalogStore) -> Vec<Problem> {
    let missing =
        ask_shards(store, store.data_shards(), |it| async move { it.missing_storages().await });
    let (missing, catalog, mut found) = (missing.await, store.current(), Vec::new());
    for (shard, storages) in missing.iter().filter(|it| !it.1.is_empty()) {
        for table in catalog.tables.values().map(|table| &table.descriptor) {
            let mut add = |noun: &str, name: &str, hint| {
                let subject = format!("{noun} {}.{}", quote(&table.schema), quote(name));
                let message = format!("{subject} lost data on shard {shard} in a forced promotion");
                let (severity, kind) = (Severity::Critical, "missing_data");
                found.push(Problem { severity, kind, subject, message, hint, fix: None });
            };
            if storages.contains(&table.storage) {
                let hint = "Truncate and reload the table, or accept the loss with \
                            cortex.confirm_recovery().";
                add("table", &table.name, hint);
            }
            for index in &table.indexes {
                if storages.contains(&index.storage) {
                    add("index", &index.name, "Drop the index, and create it again.");
                } else if storages.contains(&directory_mark(index.oid)) {
                    let key = table.primary_key_name.as_ref().filter(|_| index.is_key_order());
                    let hint = "Repair the index with cortex.confirm_recovery().";
                    add("global index", key.unwrap_or(&index.name), hint);
                }
            }
        }
    }
    found
}

async fn storage_hold(store: &CatalogStore) -> Option<Problem> {
    if !timeout(ANSWER_WAIT, store.has_storage_hold()).await.ok()?.ok()? {
        return None;
    }
    let referenced = &store.current().storages();
    let sizes = ask_shards(store, store.data_shards(), |shard| async move {
        let (mut storages, mut n_bytes) = (shard.storages().await?, 0);
        storages.retain(|storage| !referenced.contains(storage));
        for storage in storages {
            n_bytes += shard.storage_stats(storage).await?.bytes;
        }
        Ok(n_bytes)
    });
    let megabytes = sizes.await.values().sum::<u64>().div_ceil(1 << 20);
    Some(Problem {
        severity: Severity::Warning,
        kind: "storage_hold",
        subject: "the cluster".to_owned(),
        message: format!(
            "the cluster keeps {megabytes} MB of unreferenced storage after a recovery"
        ),
        hint: "Check your tables first: that storage may be the only copy of lost rows.",
        fix: Some("SELECT cortex.confirm_recovery()".to_owned()),
    })
}
