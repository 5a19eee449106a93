//! Shard clients that serve all reads of a transaction from one snapshot per shard.
//!
//! `open_snapshot` and reads of the newest state use the transaction's snapshot. There is no
//! cluster-wide snapshot. The shards' snapshots are opened together, but a multi-shard commit may
//! be visible in only some of them.

use std::{collections::BTreeMap, slice::from_ref, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        BatchStream, Fragment, FragmentRequest, GetRequest, ProgramOutcome, ProgramRequest,
        RequestContext, ScanRowsRequest, ShardClient, StoredRow,
    },
    isolation::Base,
    row_reads::ReadAllRequest,
    vector::{NearestRequest, NearestRows},
};
use futures::future::join_all;

use super::{Shards, late_snapshots::LateSnapshots};

/// Limit on tables whose versions a shard checks in advance, which is the limit of one request. The
/// first read checks any other table.
const TABLES_MAX: usize = 1000;

/// A shard with the transaction's snapshot, which is closed when the last reader is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotShard {
    shard: Arc<dyn ShardClient>,
    snapshot: Source,
    shows_writes: bool,
}

#[derive(Debug)]
enum Source {
    Owned(SnapshotId),
    /// Another process closes it.
    Borrowed(SnapshotId),
    Late(Arc<LateSnapshots>),
}

impl Drop for SnapshotShard {
    fn drop(&mut self) {
        if let Source::Owned(snapshot) = self.snapshot {
            self.shard.close_snapshot(snapshot);
        }
    }
}

/// The snapshots of a transaction.
#[derive(Debug)]
pub struct Held {
    /// Clients that read the snapshots, and keep them open.
    pub shards: Shards,
    pub ids: BTreeMap<ShardId, SnapshotId>,
}

/// Opens a snapshot on each data shard, for a transaction that does not write.
pub async fn held(
    shards: &Shards,
    context: &RequestContext,
    tables: &[Arc<TableDescriptor>],
) -> Result<Shards, ShardError> {
    Ok(open(shards, context, tables, false).await?.shards)
}

/// Opens a snapshot on each data shard. With `shows_writes`, a read that names a transaction also
/// sees its writes, which needs the protocol version `isolation::SINCE`. Fails with
/// `ShardError::StaleEpoch` if a table's descriptor is outdated.
pub async fn open(
    shards: &Shards,
    context: &RequestContext,
    tables: &[Arc<TableDescriptor>],
    shows_writes: bool,
) -> Result<Held, ShardError> {
    let all = shards.all();
    let mut checked: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
    for table in tables {
        for shard in table.shards() {
            let tables = checked.entry(shard).or_default();
            tables.extend((tables.len() < TABLES_MAX).then(|| table.clone()));
        }
    }
    let data = all.iter().filter(|(id, _)| **id != ShardId::META);
    // Wait for every answer, or a snapshot could stay open.
    let opened = join_all(data.map(async |(id, shard)| -> Result<_, ShardError> {
        let tables = checked.get(id).map_or(&[][..], Vec::as_slice);
        let snapshot = shard.open_snapshot(context, tables).await?;
        Ok(SnapshotShard { shard: shard.clone(), snapshot: Source::Owned(snapshot), shows_writes })
    }));
    let opened = opened.await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let ids = opened.iter().filter_map(|it| Some((it.id(), it.known_id()?))).collect();
    let clients = opened.into_iter().map(|it| -> Arc<dyn ShardClient> { Arc::new(it) });
    Ok(Held { shards: shards.reached_by(clients.chain(all.get(&ShardId::META).cloned())), ids })
}

/// Returns the client of a snapshot that its gateway has opened, for a delegate.
#[doc(hidden)]
pub fn borrowed(shard: Arc<dyn ShardClient>, snapshot: SnapshotId) -> Shards {
    let client = SnapshotShard { shard, snapshot: Source::Borrowed(snapshot), shows_writes: true };
    Shards::new([Arc::new(client) as _])
}

impl SnapshotShard {
    pub(crate) fn owned(shard: &Arc<dyn ShardClient>, id: SnapshotId) -> Arc<dyn ShardClient> {
        let snapshot = Source::Owned(id);
        Arc::new(SnapshotShard { shard: shard.clone(), snapshot, shows_writes: true })
    }

    pub(crate) fn late(
        shard: &Arc<dyn ShardClient>,
        late: &Arc<LateSnapshots>,
    ) -> Arc<dyn ShardClient> {
        let snapshot = Source::Late(late.clone());
        Arc::new(SnapshotShard { shard: shard.clone(), snapshot, shows_writes: true })
    }

    fn known_id(&self) -> Option<SnapshotId> {
        match &self.snapshot {
            Source::Owned(snapshot) | Source::Borrowed(snapshot) => Some(*snapshot),
            Source::Late(late) => late.known_id(self.id()),
        }
    }

    async fn snapshot(&self, uses_references: bool) -> Result<SnapshotId, ShardError> {
        match &self.snapshot {
            Source::Owned(snapshot) | Source::Borrowed(snapshot) => Ok(*snapshot),
            Source::Late(late) => late.id_on(self.id(), uses_references).await,
        }
    }

    fn has_writes(&self, context: &RequestContext) -> bool {
        self.shows_writes && context.txn.is_some()
    }

    /// `tables` is `None` if the request may read any.
    async fn at_snapshot(
        &self,
        context: RequestContext,
        tables: Option<&[Arc<TableDescriptor>]>,
    ) -> Result<RequestContext, ShardError> {
        let is_reference = |it: &Arc<TableDescriptor>| it.primary_copy().is_some();
        let snapshot = self.snapshot(tables.is_none_or(|it| it.iter().any(is_reference))).await?;
        if self.has_writes(&context) {
            let base = Some(Base { snapshot, validates: false });
            return Ok(RequestContext { base, ..context });
        }
        Ok(RequestContext { snapshot: Some(snapshot), ..context })
    }

    /// The snapshot ends with its connection, so only a new transaction can succeed.
    fn explain<T>(&self, answer: Result<T, ShardError>) -> Result<T, ShardError> {
        answer.map_err(|error| match error {
            ShardError::Unavailable { shard, .. } | ShardError::NotLeader { shard } => {
                ShardError::TransactionLost { shard }
            }
            other => other,
        })
    }
}

#[async_impl]
impl ShardClient for SnapshotShard {
    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.shard)
    }

    /// A statement needs a snapshot of its own only to pin the transaction's writes so far.
    async fn open_snapshot(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        if !self.has_writes(context) {
            return self.snapshot(tables.iter().any(|it| it.primary_copy().is_some())).await;
        }
        let context = self.at_snapshot(context.clone(), Some(tables)).await?;
        self.explain(self.shard.open_snapshot(&context, tables).await)
    }

    fn close_snapshot(&self, snapshot: SnapshotId) {
        if Some(snapshot) != self.known_id() {
            self.shard.close_snapshot(snapshot);
        }
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        let context = self.at_snapshot(request.context, Some(from_ref(&request.table))).await?;
        self.explain(self.shard.get(GetRequest { context, ..request }).await)
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        let context =
            self.at_snapshot(request.context, Some(from_ref(&request.spec.table))).await?;
        self.explain(self.shard.scan_rows(ScanRowsRequest { context, ..request }).await)
    }

    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        let context = self.at_snapshot(request.context.clone(), Some(&request.tables())).await?;
        self.explain(self.shard.read_all(ReadAllRequest { context, ..request }).await)
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        let tables = match &request.fragment {
            Fragment::Plan(plan) => plan.tables(),
            Fragment::Bytes { .. } => None,
        };
        let context = self.at_snapshot(request.context, tables.as_deref()).await?;
        self.explain(self.shard.execute(FragmentRequest { context, ..request }).await)
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        let context = self.at_snapshot(request.context, Some(&request.tables)).await?;
        self.explain(self.shard.run_program(ProgramRequest { context, ..request }).await)
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        let context = self.at_snapshot(request.context.clone(), Some(&request.tables())).await?;
        self.explain(self.shard.nearest(NearestRequest { context, ..request }).await)
    }
}
