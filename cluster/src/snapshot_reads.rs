//! Shard clients that serve all reads of a transaction from one snapshot per shard.
//!
//! `open_snapshot` and reads of the newest state use the transaction's snapshot. There is no
//! cluster-wide snapshot. The shards' snapshots are opened together, but a multi-shard commit may
//! be visible in only some of them.

use std::sync::Arc;

use async_trait::async_trait;
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        BatchStream, FragmentRequest, GetRequest, ProgramOutcome, ProgramRequest, RequestContext,
        ScanRowsRequest, ShardClient, StoredRow,
    },
    vector::{NearestRequest, NearestRows},
};
use futures::future::join_all;

use super::Shards;

/// Limit on tables whose versions a shard checks in advance, which is the limit of one request. The
/// first read checks any other table.
const TABLES_MAX: usize = 1000;

/// A shard with the transaction's snapshot, which is closed when the last reader is dropped.
#[derive(Debug)]
struct SnapshotShard {
    shard: Arc<dyn ShardClient>,
    snapshot: SnapshotId,
}

impl Drop for SnapshotShard {
    fn drop(&mut self) {
        self.shard.close_snapshot(self.snapshot);
    }
}

/// Opens a snapshot on each data shard. Fails with `ShardError::StaleEpoch` if a table's descriptor
/// is outdated.
pub async fn held(
    shards: &Shards,
    context: &RequestContext,
    tables: &[Arc<TableDescriptor>],
) -> Result<Shards, ShardError> {
    let all = shards.all();
    // Wait for every answer, or a snapshot could stay open.
    let opened = join_all(all.iter().map(async |(id, shard)| -> Result<_, ShardError> {
        if *id == ShardId::META {
            return Ok(shard.clone());
        }
        let tables = tables.iter().filter(|table| table.shards().contains(id));
        let tables: Vec<_> = tables.take(TABLES_MAX).cloned().collect();
        let snapshot = shard.open_snapshot(context, &tables).await?;
        let held: Arc<dyn ShardClient> = Arc::new(SnapshotShard { shard: shard.clone(), snapshot });
        Ok(held)
    }));
    Ok(Shards::new(opened.await.into_iter().collect::<Result<Vec<_>, _>>()?))
}

impl SnapshotShard {
    fn at_snapshot(&self, context: RequestContext) -> RequestContext {
        RequestContext { snapshot: Some(self.snapshot), ..context }
    }
}

#[async_trait]
impl ShardClient for SnapshotShard {
    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.shard)
    }

    async fn open_snapshot(
        &self,
        _context: &RequestContext,
        _tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        Ok(self.snapshot)
    }

    /// Does nothing, because the snapshot outlives the statement.
    fn close_snapshot(&self, _snapshot: SnapshotId) {}

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        let context = self.at_snapshot(request.context);
        self.shard.get(GetRequest { context, ..request }).await
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        let context = self.at_snapshot(request.context);
        self.shard.scan_rows(ScanRowsRequest { context, ..request }).await
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        let context = self.at_snapshot(request.context);
        self.shard.execute(FragmentRequest { context, ..request }).await
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        let context = self.at_snapshot(request.context);
        self.shard.run_program(ProgramRequest { context, ..request }).await
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        let context = self.at_snapshot(request.context);
        self.shard.nearest(NearestRequest { context, ..request }).await
    }
}
