//! Pins and reads the state of each shard of a running cluster, for a backup.
//!
//! All states are pinned under the DDL lock, each at one log position and the meta shard's last.
//! The catalog therefore matches all rows and lists every storage. It also records unfinished
//! schema changes and shard moves, which are undone when the copy is opened.
//!
//! If a constraint crosses shards, all of them are pinned at one moment, while their commits pause.
//! Sequences are read after all rows.

use std::{sync::Arc, time::Duration};

use cortex_catalog::{Catalog, format};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    cluster::ClusterLock,
    cross_shard,
    replica::{BACKUP, CopyStart, PageRequest},
    version::is_spoken_by_all,
};
use cortex_shard_node::PARTS;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::{
    order,
    pages::{self, Start},
};
use crate::{Cluster, elections::RetryingMeta};

/// Maximum wait for schema changes that are committing.
const LOCK_WAIT: Duration = Duration::from_secs(60);

/// Maximum number of attempts. A publisher that has lost the lock unknowingly can interfere once.
const TRIES_MAX: usize = 5;

/// Bounds of the pause of commits. It doubles until all shards respond within it.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const PAUSES_MAX: usize = 16;

/// A shard whose state is pinned for reading.
pub struct PinnedState {
    pub shard: ShardId,
    /// ID of the pinned state, to pass to `read`.
    pub copy: u64,
    pub start: Start,
}

/// A chunk of a shard's pages, with the start of the next chunk.
pub struct Piece {
    /// Pages in the format of the shard's backup file.
    pub pages: Vec<u8>,
    /// Start of the next chunk, or `None` after the last chunk.
    pub next: Option<Vec<u8>>,
}

/// Pins the state of every shard, the meta shard's last.
pub async fn begin(cluster: &Arc<Cluster>) -> Result<Vec<PinnedState>, PgError> {
    for _ in 0..TRIES_MAX {
        let Some(guard) = cluster.lock(ClusterLock::Ddl, LOCK_WAIT).await? else {
            return Err(PgError::new(
                SqlState::LOCK_NOT_AVAILABLE,
                "could not start the backup: a schema change is in progress",
            )
            .with_hint("Retry after the schema change has committed."));
        };
        let meta = RetryingMeta::client(cluster)?;
        let (head, _) = format::head(0);
        let before = meta.meta_scan(&head).await?;
        let members = cluster.fresh_members().await?;
        let catalog = format::load(&meta.meta_scan(&[format::PREFIX]).await?)?.unwrap_or_default();
        let data = members.shards().map(|member| ShardId(member.id)).collect();
        let mut begun = Vec::new();
        if order::has_constraints_across_shards(&catalog) && is_spoken_by_all(cross_shard::SINCE) {
            begun = pin_together(cluster, data).await?;
        } else {
            for group in order::groups(&catalog, data) {
                let group = group.into_iter().map(|shard| begin_shard(cluster, shard));
                begun.extend(try_join_all(group).await?);
            }
        }
        begun.sort_by_key(|begun| begun.shard);
        try_join_all(begun.iter_mut().map(|begun| add_sequences(cluster, &catalog, begun))).await?;
        begun.push(begin_shard(cluster, ShardId::META).await?);
        if guard.is_held().await? && meta.meta_scan(&head).await? == before {
            return Ok(begun);
        }
    }
    Err(PgError::new(
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        "could not start the backup: the schema keeps changing",
    ))
}

/// Pins states that all shards had at one moment, as after a crash of the whole cluster.
async fn pin_together(
    cluster: &Cluster,
    shards: Vec<ShardId>,
) -> Result<Vec<PinnedState>, PgError> {
    let mut pause = PAUSE_MIN;
    for _ in 0..PAUSES_MAX {
        let clients = try_join_all(shards.iter().map(|shard| cluster.led_shard(*shard))).await?;
        let begun = Instant::now();
        let starts = try_join_all(clients.iter().map(|client| client.pin_state(pause))).await?;
        // No pause can have ended yet. The margin is for clocks that run at different rates.
        if begun.elapsed() < pause * 9 / 10 {
            let pinned = |(shard, start): (ShardId, CopyStart)| PinnedState {
                shard,
                copy: start.copy,
                start: Start::of(&start),
            };
            return Ok(shards.into_iter().zip(starts).map(pinned).collect());
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
    Err(PgError::new(
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        "could not start the backup: the shards do not respond within one second",
    )
    .with_hint("Retry when the load is lower."))
}

async fn begin_shard(cluster: &Cluster, shard: ShardId) -> Result<PinnedState, PgError> {
    let start = cluster.led_shard(shard).await?.begin_copy(BACKUP).await?;
    Ok(PinnedState { shard, copy: start.copy, start: Start::of(&start) })
}

/// Records the current values of a shard's sequences. Rows in the later states of other shards may
/// use values that the shard's own state has not reserved yet.
async fn add_sequences(
    cluster: &Cluster,
    catalog: &Catalog,
    begun: &mut PinnedState,
) -> Result<(), PgError> {
    let (id, shard) = (begun.shard, cluster.shards.get(begun.shard)?);
    for sequence in catalog.sequences.values() {
        if sequence.home == id
            && let Some(state) = shard.sequence_get(&sequence.spec).await?
        {
            begun.start.sequences.push((sequence.spec.clone(), state));
        }
    }
    // Followers answer `sequence_get` too, possibly with older values.
    shard.confirm_lead(Duration::ZERO).await?;
    Ok(())
}

/// Reads the next chunk. `from` is `next` of the previous chunk, or empty for the first chunk.
pub async fn read(shard: &dyn ShardClient, copy: u64, from: &[u8]) -> Result<Piece, ShardError> {
    let (part, start) = from.split_first().map_or((1, &[][..]), |(part, key)| (*part, key));
    let request = PageRequest { copy, part, start: start.to_vec().into() };
    let page = shard.read_page(request).await?;
    let next = match page.next {
        Some(key) => Some([&[part], &key[..]].concat()),
        None => (part < PARTS).then(|| vec![part + 1]),
    };
    Ok(Piece { pages: pages::encode(part, &page.entries), next })
}
