//! Reports the log holds of continuous backups and replication slots.

use std::collections::BTreeMap;

use cortex_cluster::{catalog::store::CatalogStore, clock::now_micros};
use cortex_shard_api::{
    ShardId,
    hybrid_clock::{self, SKEW_SECONDS_MAX, Stamp},
    log_holds::{LogStatus, PROVISIONAL},
};

use super::{
    cluster::ask_shards,
    problems::{Problem, Severity},
};

/// Returns all shards, with a status if they answer in time. Without holds, it may return none.
pub async fn statuses(store: &CatalogStore) -> BTreeMap<ShardId, Option<LogStatus>> {
    if !hybrid_clock::is_started() {
        return BTreeMap::new();
    }
    let shards = Vec::from_iter(std::iter::once(ShardId::META).chain(store.data_shards()));
    let mut found =
        ask_shards(store, shards.clone(), |it| async move { it.log_status().await }).await;
    shards.into_iter().map(|shard| (shard, found.remove(&shard))).collect()
}

/// Returns the newest moment that the backup of each hold can restore, or 0.
pub(super) async fn restorable_until(store: &CatalogStore) -> BTreeMap<String, Stamp> {
    let mut newest = BTreeMap::new();
    let holds = statuses(store).await.into_values().flatten().flat_map(|it| it.holds);
    for hold in holds.filter(|it| it.slot().is_none()) {
        let stamp = newest.entry(hold.name).or_default();
        *stamp = hold.confirmed.max(*stamp);
    }
    newest.remove(PROVISIONAL);
    newest
}

pub(super) async fn problems(store: &CatalogStore) -> Vec<Problem> {
    // For each hold, the shard on which it is nearest to its limit.
    let mut worst = BTreeMap::new();
    for (shard, status) in statuses(store).await {
        let Some(status) = status else { continue };
        for hold in status.holds.into_iter().filter(|it| it.name != PROVISIONAL) {
            let own = (hold.is_invalid, hold.n_bytes(status.end.lsn), hold.bytes_max, shard);
            let slot = hold.slot().map(str::to_owned);
            worst.entry((hold.name, slot)).and_modify(|it| *it = own.max(*it)).or_insert(own);
        }
    }
    let mut found = Vec::from_iter(clock_skew().filter(|_| !worst.is_empty()));
    for ((name, slot), (is_invalid, n_bytes, bytes_max, shard)) in worst {
        let (severity, kind, predicate) = if is_invalid {
            let predicate = "is invalid: a shard has purged or lost log that its consumer lacks";
            (Severity::Critical, "log_hold_invalid", predicate.to_owned())
        } else if n_bytes > bytes_max / 2 {
            let (used, limit) = (n_bytes >> 20, bytes_max >> 20);
            (
                Severity::Warning,
                "log_hold_lagging",
                format!("retains {used} of {limit} MB on shard {shard}"),
            )
        } else {
            continue;
        };
        let (subject, hint) = match slot {
            Some(slot) => (
                format!("replication slot \"{slot}\""),
                "Start the slot's consumer. If the slot is invalid or no longer needed, call \
                 pg_drop_replication_slot.",
            ),
            None => (
                format!("log hold \"{name}\""),
                "Run cortexdb backup with --incremental or --follow. If the backup is no longer \
                 needed, call cortex.release_log_hold.",
            ),
        };
        let message = format!("{subject} {predicate}");
        found.push(Problem { severity, kind, subject, message, hint, fix: None });
    }
    found
}

fn clock_skew() -> Option<Problem> {
    let seconds = (hybrid_clock::current() - now_micros()) / 1_000_000;
    (seconds >= SKEW_SECONDS_MAX).then(|| Problem {
        severity: Severity::Warning,
        kind: "clock_skew",
        subject: "this gateway".to_owned(),
        message: format!("the times in backups are {seconds} s ahead of this gateway's clock"),
        hint: "Synchronize the clocks of all machines. Until then, restore to named restore points.",
        fix: None,
    })
}
