//! Collects the build progress of vector indexes. Each shard builds its own index from its rows.

use std::{sync::Arc, time::Duration};

use cortex_errors::PgError;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    vector::{BuildPhase, VectorIndexStatus},
};
use futures::future::join_all;

use crate::catalog::CatalogStore;

/// The status of a vector index, combined over the table's shards.
#[derive(Debug)]
pub struct IndexProgress {
    pub shards: usize,
    pub shards_ready: usize,
    /// The phase of the slowest shard.
    pub phase: BuildPhase,
    pub rows_done: u64,
    pub rows_total: u64,
    /// Size in memory.
    pub bytes: u64,
    /// A shard that did not answer.
    pub missing: Option<(ShardId, PgError)>,
}

/// Queries all shards of the table concurrently, and waits at most `limit` for each.
pub async fn progress(
    store: &CatalogStore,
    table: &Arc<TableDescriptor>,
    index: usize,
    limit: Duration,
) -> IndexProgress {
    let shards = table.shards();
    let asked = shards.iter().map(|shard| async move {
        match tokio::time::timeout(limit, status(store, *shard, table, index)).await {
            Ok(answer) => answer,
            Err(_) => {
                let reason = format!("it did not answer within {} s", limit.as_secs());
                Err(ShardError::Unavailable { shard: *shard, reason }.into())
            }
        }
    });
    let mut progress = IndexProgress {
        shards: shards.len(),
        shards_ready: 0,
        phase: BuildPhase::Ready,
        rows_done: 0,
        rows_total: 0,
        bytes: 0,
        missing: None,
    };
    for (shard, answer) in shards.iter().zip(join_all(asked).await) {
        match answer {
            Ok(status) => progress.add(&status),
            Err(error) => progress.missing = Some((*shard, error)),
        }
    }
    progress
}

async fn status(
    store: &CatalogStore,
    shard: ShardId,
    table: &Arc<TableDescriptor>,
    index: usize,
) -> Result<VectorIndexStatus, PgError> {
    match store.shard(shard)?.vector_index(table.clone(), index).await {
        // The shard has a newer version of the table, which this gateway is about to load.
        Err(ShardError::StaleEpoch { .. }) => Ok(VectorIndexStatus::default()),
        answer => Ok(answer?),
    }
}

impl IndexProgress {
    /// Whether searches use the index on every shard.
    pub fn is_ready(&self) -> bool {
        self.shards_ready == self.shards
    }

    fn add(&mut self, status: &VectorIndexStatus) {
        self.phase = match (self.phase, status.phase) {
            (BuildPhase::Loading, _) | (_, BuildPhase::Loading) => BuildPhase::Loading,
            (BuildPhase::Building, _) | (_, BuildPhase::Building) => BuildPhase::Building,
            (BuildPhase::Ready, BuildPhase::Ready) => BuildPhase::Ready,
        };
        self.shards_ready += usize::from(status.phase == BuildPhase::Ready);
        self.rows_done += status.rows_done;
        self.rows_total += status.rows_total;
        self.bytes += status.bytes;
    }
}
