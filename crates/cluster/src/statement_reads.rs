//! Shard clients that serve several queries of one statement from one snapshot per shard.
//!
//! A snapshot is opened by the first read of its shard. The statement calls `pin` before it can wait
//! there, so that its later queries do not see the commit that it has waited for.

use std::sync::Arc;

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        BatchStream, FragmentRequest, GetRequest, ProgramOutcome, ProgramRequest, RequestContext,
        ScanRowsRequest, ShardClient, StoredRow,
    },
    row_reads::ReadAllRequest,
    vector::{NearestRequest, NearestRows},
};
use tokio::sync::OnceCell;

use super::Shards;

/// The snapshots of a statement.
#[derive(Debug)]
pub struct StatementReads {
    pub shards: Shards,
}

impl StatementReads {
    /// `context` names the statement's transaction, whose earlier writes are visible.
    pub fn new(shards: &Shards, context: &RequestContext) -> StatementReads {
        let (all, temporary) = (shards.all(), shards.client(ShardId::TEMPORARY).ok());
        let clients = all.values().cloned().chain(temporary).map(|shard| -> Arc<dyn ShardClient> {
            Arc::new(PinnedShard { shard, context: context.clone(), snapshot: OnceCell::new() })
        });
        StatementReads { shards: shards.reached_by(clients) }
    }

    /// Opens the snapshot of a shard, unless it is open.
    pub async fn pin(&self, shard: ShardId) -> Result<(), ShardError> {
        self.snapshot(shard).await.map(drop)
    }

    /// Like `pin`, and returns the snapshot.
    pub async fn snapshot(&self, shard: ShardId) -> Result<SnapshotId, ShardError> {
        self.shards.client(shard)?.open_snapshot(&RequestContext::default(), &[]).await
    }
}

#[derive(Debug)]
struct PinnedShard {
    shard: Arc<dyn ShardClient>,
    context: RequestContext,
    snapshot: OnceCell<SnapshotId>,
}

impl Drop for PinnedShard {
    fn drop(&mut self) {
        self.snapshot.get().inspect(|snapshot| self.shard.close_snapshot(**snapshot));
    }
}

impl PinnedShard {
    async fn snapshot(&self) -> Result<SnapshotId, ShardError> {
        let open = || self.shard.open_snapshot(&self.context, &[]);
        self.snapshot.get_or_try_init(open).await.copied()
    }

    async fn at_snapshot(&self, context: RequestContext) -> Result<RequestContext, ShardError> {
        let any_replica = self.context.any_replica;
        // Also for a query on one shard: the statement's other queries can read other shards.
        let rekey_check = self.context.rekey_check;
        Ok(RequestContext {
            snapshot: Some(self.snapshot().await?),
            any_replica,
            rekey_check,
            ..context
        })
    }
}

#[async_impl]
impl ShardClient for PinnedShard {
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
        self.snapshot().await
    }

    /// Does nothing, because the snapshot outlives each query.
    fn close_snapshot(&self, _snapshot: SnapshotId) {}

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        let context = self.at_snapshot(request.context).await?;
        self.shard.get(GetRequest { context, ..request }).await
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        let context = self.at_snapshot(request.context).await?;
        self.shard.scan_rows(ScanRowsRequest { context, ..request }).await
    }

    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        let context = self.at_snapshot(request.context).await?;
        self.shard.read_all(ReadAllRequest { context, ..request }).await
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        let context = self.at_snapshot(request.context).await?;
        self.shard.execute(FragmentRequest { context, ..request }).await
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        let context = self.at_snapshot(request.context).await?;
        self.shard.run_program(ProgramRequest { context, ..request }).await
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        let context = self.at_snapshot(request.context).await?;
        self.shard.nearest(NearestRequest { context, ..request }).await
    }
}
