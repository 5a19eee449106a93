//! One stream of row changes for the whole cluster (docs/adr/0055).
//!
//! `slots` stores the consumers, and `cut` finds their first position with its snapshot. `stream`
//! merges the transactions of all shards, which `fetch` reads. `events` adds the changes of the
//! catalog. This file defines the LSN: the bytes of all changes up to a point of the merge.

mod cut;
pub(crate) mod events;
mod fetch;
mod slots;
mod source;
mod stream;

use std::{collections::BTreeMap, sync::Arc};

use cortex_catalog::format::encode;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId,
    changes::ChangeCursor,
    client::ShardClient,
    ids::Lsn,
    log_holds::{LogChange, LogHold, LogStatus},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::slots::remove_abandoned_periodically;
pub use self::{
    cut::SlotSnapshot,
    slots::{NewSlot, SLOTS_MAX, Slot, SlotInfo, check_available, check_slot_name, has_slot, list},
    stream::{ChangeStream, Event, Transaction},
};
use crate::{
    catalog::CatalogStore,
    log_holds::{self, REMOVAL_POLL, REMOVAL_WAIT},
    meta_keys,
    promotion::ANSWER_WAIT,
};

/// The LSN before any change. It is above the log positions that other functions report.
pub const FIRST_LSN: Lsn = Lsn(1 << 48);

/// The stored position of a slot. Each cursor is at or before the confirmed point of the merge.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Position {
    confirmed: Lsn,
    /// The bytes of the changes of removed shards.
    n_retired_bytes: u64,
    cursors: BTreeMap<ShardId, ChangeCursor>,
}

impl Position {
    fn restart_lsn(&self) -> Lsn {
        let n_bytes: u64 = self.cursors.values().map(|it| it.n_bytes).sum();
        Lsn(FIRST_LSN.0 + self.n_retired_bytes + n_bytes)
    }
}

/// Returns an LSN that a stream passes only after all earlier commits.
pub async fn current_lsn(store: &Arc<CatalogStore>) -> Result<Lsn, PgError> {
    let mut shards = log_holds::statuses(store.cluster()).await?;
    if shards.values().flat_map(|it| &it.holds).any(|it| it.slot().is_some()) {
        // A later commit on a shard with a slow clock could otherwise precede an earlier one.
        shards = log_holds::moment(store.cluster()).await?.shards;
    }
    lsn_of(store, &shards).await
}

/// Returns the LSN of all commits so far, if a standby's followers have these commits.
pub async fn replayed_lsn(store: &CatalogStore) -> Option<Lsn> {
    let cluster = store.cluster();
    let mut shards = BTreeMap::from([(ShardId::META, store.meta().log_status().await.ok()?)]);
    let asked = cluster.shards.data().into_iter().map(|shard| async move {
        Some((shard, timeout(ANSWER_WAIT, cluster.replayed_status(shard)).await.ok()??))
    });
    for answer in futures::future::join_all(asked).await {
        shards.extend([answer?]);
    }
    lsn_of(store, &shards).await.ok()
}

async fn lsn_of(
    store: &CatalogStore,
    shards: &BTreeMap<ShardId, LogStatus>,
) -> Result<Lsn, PgError> {
    let n_retired = n_retired_bytes(store, |it| shards.contains_key(&it)).await?;
    Ok(Lsn(FIRST_LSN.0 + n_retired + shards.values().map(|it| it.n_change_bytes).sum::<u64>()))
}

async fn n_retired_bytes(
    store: &CatalogStore,
    is_member: impl Fn(ShardId) -> bool,
) -> Result<u64, PgError> {
    let mut sum = 0;
    for (_, value) in store.meta().meta_scan(&meta_keys::RETIRED_SHARDS).await? {
        let (shard, n_bytes): (ShardId, u64) = meta_keys::decode(&value)?;
        sum += if is_member(shard) { 0 } else { n_bytes };
    }
    Ok(sum)
}

/// Prepares the removal of an empty shard: waits until all slots have confirmed its changes, and
/// keeps their size in the LSN. With `is_forced`, the slots that may lack changes are invalidated.
pub async fn retire(store: &CatalogStore, shard: ShardId, is_forced: bool) -> Result<(), PgError> {
    if !store.cluster().supports(cortex_shard_api::published::SINCE) {
        return Ok(());
    }
    let (meta, client) = (&**store.meta(), store.shard(shard)?);
    let n_bytes = match timeout(ANSWER_WAIT, client.log_status()).await {
        Ok(Ok(status)) => status.n_change_bytes,
        _ if is_forced => return invalidate_slots(meta).await,
        _ => match log_holds::list(store.cluster()).await?.iter().any(|it| it.slot().is_some()) {
            true => store.led_shard(shard).await?.log_status().await?.n_change_bytes,
            false => 0,
        },
    };
    let deadline = Instant::now() + REMOVAL_WAIT;
    while let Some(slot) = slots::lagging(store, shard, n_bytes).await? {
        if is_forced {
            meta.change_log(LogChange::Invalidate(slot.hold)).await?;
        } else if Instant::now() < deadline {
            sleep(REMOVAL_POLL).await;
        } else {
            let message = format!(
                "could not remove shard {shard}: replication slot \"{}\" still needs its changes",
                slot.name
            );
            return Err(PgError::new(SqlState::OBJECT_IN_USE, message)
                .with_hint("Let the consumer catch up and retry, or drop the slot."));
        }
    }
    let value = (n_bytes > 0).then(|| encode(&(shard, n_bytes))).transpose()?;
    meta_keys::update(meta, &meta_keys::retired(shard), |_| Ok(value.clone())).await
}

/// Invalidates all slots, after a loss of log entries that they may have sent or still need.
pub(crate) async fn invalidate_slots(meta: &dyn ShardClient) -> Result<(), PgError> {
    if !cortex_shard_api::version::is_spoken_by_all(cortex_shard_api::published::SINCE) {
        return Ok(());
    }
    let is_valid_slot = |it: &LogHold| it.slot().is_some() && !it.is_invalid;
    for hold in meta.log_status().await?.holds.into_iter().filter(is_valid_slot) {
        tracing::warn!(slot = hold.slot(), "invalidating a replication slot after a loss of data");
        meta.change_log(LogChange::Invalidate(hold.name)).await?;
    }
    Ok(())
}

fn lost(slot: &str) -> PgError {
    let message = format!("cannot read from logical replication slot \"{slot}\"");
    PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        .with_detail(
            "This slot has been invalidated because it exceeded the maximum reserved size, or \
             because a recovery has lost changes.",
        )
        .with_hint("Drop the slot, create a new one, and copy the tables again.")
}
