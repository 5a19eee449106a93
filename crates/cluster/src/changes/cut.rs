//! Opens snapshots of all shards at one point of the merge. No commit waits for that.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_catalog::Catalog;
use cortex_errors::PgError;
use cortex_shard_api::{
    ShardError, ShardId,
    changes::ChangeCursor,
    client::{RequestContext, ShardClient},
    isolation::RecentState,
};
use futures::future::join_all;

use super::{FIRST_LSN, Position, n_retired_bytes};
use crate::{
    Shards, catalog::CatalogStore, dependencies::Dependencies, elections::is_failover, log_holds,
    snapshot_reads::SnapshotShard,
};

/// An attempt fails after a failover, or if a shard's answer takes longer than it keeps states.
const ATTEMPTS_MAX: usize = 5;
const PAUSE: Duration = Duration::from_millis(200);

/// The rows and the catalog at the first position of a slot.
#[derive(Debug)]
pub struct SlotSnapshot {
    pub shards: Shards,
    pub catalog: Arc<Catalog>,
}

/// All shards must already have the slot's hold, so that their logs are stamped.
pub(super) async fn take(
    store: &CatalogStore,
    context: &RequestContext,
) -> Result<(Position, SlotSnapshot), PgError> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt(store, context).await {
            Err(error) if is_failover(&error) => tokio::time::sleep(PAUSE).await,
            taken => return taken,
        }
    }
    attempt(store, context).await
}

async fn attempt(
    store: &CatalogStore,
    context: &RequestContext,
) -> Result<(Position, SlotSnapshot), PgError> {
    // The catalog must be the one of the cut, so no schema change may be committing.
    let guard = store.lock_ddl(None).await?;
    let (cluster, catalog) = (store.cluster(), store.current());
    let shards = log_holds::statuses(cluster).await?.into_keys();
    let clients = shards.map(|it| cluster.shards.get(it)).collect::<Result<Vec<_>, _>>()?;
    let dependencies = Dependencies::on(cluster, clients.iter().map(|it| it.id()));
    // The leaders keep their states from this request on.
    open_all(&clients, context, RecentState::Aged(Duration::ZERO)).await?;
    let stamp = log_holds::moment(cluster).await?.stamp;
    let (mut snapshots, mut cursors) = (Vec::new(), BTreeMap::new());
    for (snapshot, cursor) in open_all(&clients, context, RecentState::Stamped(stamp)).await? {
        let cursor = cursor.ok_or_else(|| PgError::internal("a snapshot has no log position"))?;
        cursors.insert(snapshot.id(), cursor);
        snapshots.extend((snapshot.id() != ShardId::META).then_some(snapshot));
    }
    if store.refresh().await?.version != catalog.version || !guard.is_held().await? {
        return Err(ShardError::MetaConflict.into());
    }
    drop(guard);
    dependencies.secure(store).await?;
    let n_retired_bytes = n_retired_bytes(store, |it| cursors.contains_key(&it)).await?;
    let mut position = Position { confirmed: FIRST_LSN, n_retired_bytes, cursors };
    position.confirmed = position.restart_lsn();
    snapshots.push(cluster.shards.get(ShardId::META)?);
    Ok((position, SlotSnapshot { shards: cluster.shards.reached_by(snapshots), catalog }))
}

async fn open_all(
    clients: &[Arc<dyn ShardClient>],
    context: &RequestContext,
    state: RecentState,
) -> Result<Vec<(Arc<dyn ShardClient>, Option<ChangeCursor>)>, ShardError> {
    let mut requests = Vec::new();
    for client in clients {
        requests.push(async move {
            let opened = client.open_recent(context, state).await?;
            Ok((SnapshotShard::owned(client, opened.id), opened.cursor))
        });
    }
    // Wait for every answer, or a snapshot could stay open.
    join_all(requests).await.into_iter().collect()
}
