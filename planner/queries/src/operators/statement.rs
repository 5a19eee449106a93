//! Holds the snapshots and other state of a running statement on shards.
//!
//! A statement has one snapshot per shard, shared by its fragments, its reads before writes and its
//! fetches. A statement that sends a shard a single request need not open a snapshot, because one
//! request reads a consistent view anyway (`open`).
//!
//! The state is an extension of the execution's session config, where `operators::scatter` finds
//! it. `cortex_session` handles transactions and writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use async_trait::async_trait;
use cortex_shard_api::{
    LogIndex, Oid, ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{RequestContext, ShardClient},
    vector::{SearchEffort, VectorEngine},
};
use futures::future::{join, try_join_all};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::nearest::Ranker;
use crate::statistics::TableStatistics;

/// Finds the client of a shard; `None` if there is no such shard.
pub type Shards = dyn Fn(ShardId) -> Option<Arc<dyn ShardClient>> + Send + Sync;

/// Returns the per-shard search effort for an index engine and a number of shards.
pub type Effort = dyn Fn(VectorEngine, usize) -> SearchEffort + Send + Sync;

/// Returns the cached statistics of a table without waiting.
pub type FindStatistics =
    dyn Fn(&Arc<TableDescriptor>) -> Option<Arc<TableStatistics>> + Send + Sync;

/// Reports the replication progress of reference table copies.
#[async_trait]
pub trait Copies: Send + Sync {
    /// Returns the cached position of the copies on `shard` whose primary copies are on `source`.
    /// Sends no request.
    fn known(&self, source: ShardId, shard: ShardId) -> Option<LogIndex>;

    /// The newest change on `source` that the statement must see.
    async fn required(&self, source: ShardId) -> Result<LogIndex, ShardError>;

    /// Waits until the copies on `shard` of tables whose primary copies are on `source` have every
    /// change that the statement must see.
    async fn reach(&self, source: ShardId, shard: ShardId) -> Result<(), ShardError>;
}

/// Which copies of reference tables a statement may read.
#[derive(Clone, Default)]
pub enum CopyUse {
    /// Any available copy.
    #[default]
    Any,
    /// Only primary copies, because the transaction has changed them.
    PrimaryOnly,
    /// Also other copies, once they have caught up.
    After(Arc<dyn Copies>),
}

/// The shards as one statement sees them. Snapshots close when the last clone of its `Arc` is
/// dropped, which is when neither the statement nor its streams can read any more.
pub struct StatementContext {
    shards: Arc<Shards>,
    base: RequestContext,
    copies: CopyUse,
    /// Skipped shards. They receive no requests and contribute no rows.
    left_out: BTreeSet<ShardId>,
    /// The shard on which a reference table is read, if no other table decides that.
    #[doc(hidden)]
    pub near_copy: std::sync::OnceLock<ShardId>,
    /// Copies that the plan may read, with the shard of the primary one: known before the first snapshot is opened.
    planned: Mutex<BTreeSet<(ShardId, ShardId)>>,
    /// Shards with primary copies that are left out and could not be asked for their latest changes.
    unasked: Mutex<BTreeSet<ShardId>>,
    snapshots: Mutex<BTreeMap<ShardId, Arc<OnceCell<Pinned>>>>,
    /// Shards whose only request has been sent. Another request would see a different state.
    alone: Mutex<BTreeSet<ShardId>>,
    is_opened: AtomicBool,
    wants_reports: AtomicBool,
    /// True if table row counts can affect the plan.
    counts_rows: AtomicBool,
    statistics: Option<Box<FindStatistics>>,
    /// `FragmentRequest::column_memory`
    column_memory: Option<u64>,
    /// The effort of vector index searches.
    effort: Arc<Effort>,
    pub(super) ranker: Option<Arc<dyn Ranker>>,
    /// Learns the table of each search that sorts instead.
    pub(super) on_sort: Option<Box<dyn Fn(Oid) + Send + Sync>>,
    /// Rows found and requested by each search that stopped at a limit that the user set.
    cut_short: Mutex<Vec<(usize, usize)>>,
    /// The results of earlier parts, in a statement with writes in WITH.
    pub part_rows: std::sync::OnceLock<Arc<super::part_rows::PartRows>>,
}

/// A snapshot with the client that closes it.
struct Pinned {
    client: Arc<dyn ShardClient>,
    snapshot: SnapshotId,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.client.close_snapshot(self.snapshot);
    }
}

impl StatementContext {
    /// Creates a context. Every request carries the transaction, mark and time of `base`. The
    /// snapshot of `base` is ignored.
    pub fn new(shards: Arc<Shards>, base: RequestContext) -> StatementContext {
        StatementContext {
            shards,
            base,
            copies: CopyUse::Any,
            left_out: BTreeSet::new(),
            near_copy: Default::default(),
            planned: Mutex::default(),
            unasked: Mutex::default(),
            snapshots: Mutex::default(),
            alone: Mutex::default(),
            is_opened: AtomicBool::new(false),
            wants_reports: AtomicBool::new(false),
            counts_rows: AtomicBool::new(true),
            statistics: None,
            column_memory: None,
            effort: Arc::new(|_, _| SearchEffort::default()),
            ranker: None,
            on_sort: None,
            cut_short: Mutex::default(),
            part_rows: std::sync::OnceLock::new(),
        }
    }

    /// Sets the effort of vector index searches.
    pub fn with_effort(self, effort: Arc<Effort>) -> StatementContext {
        StatementContext { effort, ..self }
    }

    #[doc(hidden)]
    pub fn with_ranker(self, ranker: Arc<dyn Ranker>) -> StatementContext {
        StatementContext { ranker: Some(ranker), ..self }
    }

    #[doc(hidden)]
    pub fn reporting_sorts(self, report: Box<dyn Fn(Oid) + Send + Sync>) -> StatementContext {
        StatementContext { on_sort: Some(report), ..self }
    }

    /// Sets the bytes that shards may use for the column cache. 0 disables the cache.
    pub fn with_column_memory(self, bytes: u64) -> StatementContext {
        StatementContext { column_memory: Some(bytes), ..self }
    }

    /// Sets the source of the statistics with which joins are planned.
    pub fn with_statistics(self, find: Box<FindStatistics>) -> StatementContext {
        StatementContext { statistics: Some(find), ..self }
    }

    /// Returns the statistics of a table, if they can make a difference to the plan.
    pub(crate) fn statistics(&self, table: &Arc<TableDescriptor>) -> Option<Arc<TableStatistics>> {
        self.statistics.as_ref().filter(|_| self.counts_rows())?(table)
    }

    pub(super) fn column_memory(&self) -> Option<u64> {
        self.column_memory
    }

    pub fn search_effort(&self, engine: VectorEngine, shards: usize) -> SearchEffort {
        (self.effort)(engine, shards)
    }

    pub(super) fn note_cut_short(&self, found: usize, wanted: usize) {
        self.cut_short.lock().push((found, wanted));
    }

    /// Returns the rows found and requested by each search that stopped at a limit that the user
    /// set.
    pub fn cut_short(&self) -> Vec<(usize, usize)> {
        self.cut_short.lock().clone()
    }

    /// Sets the readable copies, for a statement that must see certain changes of reference tables.
    pub fn with_copies(self, copies: CopyUse) -> StatementContext {
        StatementContext { copies, ..self }
    }

    /// Sets the shards to skip. The plan must allow that (`partial::can_leave_out`).
    pub fn without(self, left_out: BTreeSet<ShardId>) -> StatementContext {
        StatementContext { left_out, ..self }
    }

    pub fn is_left_out(&self, shard: ShardId) -> bool {
        self.left_out.contains(&shard)
    }

    /// Whether only primary copies of reference tables may be read.
    pub fn reads_primary_only(&self) -> bool {
        matches!(self.copies, CopyUse::PrimaryOnly)
    }

    /// Records that the plan may read any of these copies of a reference table. The first is the
    /// primary copy.
    pub fn plan_copies(&self, replicas: &[ShardId]) {
        let Some((source, others)) = replicas.split_first() else { return };
        self.planned.lock().extend(others.iter().map(|copy| (*copy, *source)));
    }

    /// Returns the shards whose reference tables the statement may have read from copies that were
    /// not confirmed to be up to date.
    pub fn unasked(&self) -> BTreeSet<ShardId> {
        self.unasked.lock().clone()
    }

    /// Waits for the copies on a shard that the plan may read.
    async fn reach_copies(&self, shard: ShardId) -> Result<(), ShardError> {
        let CopyUse::After(copies) = &self.copies else { return Ok(()) };
        for source in self.sources_of(shard) {
            match copies.reach(source, shard).await {
                Err(ShardError::Unavailable { shard, .. })
                    if shard == source && self.is_left_out(shard) =>
                {
                    self.unasked.lock().insert(shard);
                }
                reached => reached?,
            }
        }
        Ok(())
    }

    /// Shards of primary copies of which the plan may read copies on this one.
    fn sources_of(&self, shard: ShardId) -> Vec<ShardId> {
        let planned = self.planned.lock();
        planned.iter().filter(|(copy, _)| *copy == shard).map(|(_, source)| *source).collect()
    }

    /// Opens a snapshot while fetching the required positions from the primary copies' shards, in
    /// one round trip. Returns `None` unless the copies were known to have reached those positions.
    async fn open_at_once(
        &self,
        client: &Arc<dyn ShardClient>,
        shard: ShardId,
        (context, tables): (&RequestContext, &[Arc<TableDescriptor>]),
    ) -> Result<Option<Pinned>, ShardError> {
        let CopyUse::After(copies) = &self.copies else { return Ok(None) };
        let sources = self.sources_of(shard);
        let known: Option<Vec<LogIndex>> =
            sources.iter().map(|source| copies.known(*source, shard)).collect();
        let Some(known) = known.filter(|known| !known.is_empty()) else { return Ok(None) };
        let asked = try_join_all(sources.iter().map(|source| copies.required(*source)));
        let (snapshot, required) = join(client.open_snapshot(context, tables), asked).await;
        let pinned = Pinned { client: client.clone(), snapshot: snapshot? };
        // After a failed request, the waiting path retries and handles the error.
        let is_there = |required: Vec<LogIndex>| required.iter().zip(&known).all(|(a, b)| a <= b);
        Ok(required.is_ok_and(is_there).then_some(pinned))
    }

    /// The client of a shard.
    pub fn client(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, ShardError> {
        (self.shards)(shard).ok_or_else(|| ShardError::Unavailable {
            shard,
            reason: "it is not part of the cluster".to_owned(),
        })
    }

    /// Makes later fragments request operator statistics from their shards.
    pub fn ask_for_reports(&self) {
        self.wants_reports.store(true, Ordering::Relaxed);
    }

    pub fn wants_reports(&self) -> bool {
        self.wants_reports.load(Ordering::Relaxed)
    }

    /// Disables row count requests to shards, for a statement whose plan does not depend on them.
    pub fn plan_without_counts(&self) {
        self.counts_rows.store(false, Ordering::Relaxed);
    }

    pub(super) fn counts_rows(&self) -> bool {
        self.counts_rows.load(Ordering::Relaxed)
    }

    /// Returns true if the statement has opened a snapshot on any shard.
    pub(super) fn has_snapshots(&self) -> bool {
        !self.snapshots.lock().is_empty()
    }

    /// Whether this is the first call.
    pub(super) fn open_once(&self) -> bool {
        !self.is_opened.swap(true, Ordering::Relaxed)
    }

    /// Opens the statement's snapshot on a shard, which must serve these tables.
    pub(super) async fn open(
        &self,
        shard: ShardId,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<(), ShardError> {
        if self.is_left_out(shard) {
            return Ok(());
        }
        self.pinned(shard, tables).await.map(drop)
    }

    /// Returns the context for the only request to a shard, which reads the state at its arrival.
    pub(super) async fn alone(&self, shard: ShardId) -> Result<RequestContext, ShardError> {
        let is_first = self.alone.lock().insert(shard);
        if !is_first || self.snapshots.lock().contains_key(&shard) {
            return Err(not_alone(shard));
        }
        self.reach_copies(shard).await?;
        Ok(RequestContext { snapshot: None, ..self.base.clone() })
    }

    /// Returns the request context for a shard. Opens the statement's snapshot there on first use.
    pub async fn context(&self, shard: ShardId) -> Result<RequestContext, ShardError> {
        let snapshot = Some(self.pinned(shard, &[]).await?);
        Ok(RequestContext { snapshot, ..self.base.clone() })
    }

    async fn pinned(
        &self,
        shard: ShardId,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        if self.alone.lock().contains(&shard) {
            return Err(not_alone(shard));
        }
        let cell = self.snapshots.lock().entry(shard).or_default().clone();
        let pinned = cell
            .get_or_try_init(|| async {
                let client = self.client(shard)?;
                let context = RequestContext { snapshot: None, ..self.base.clone() };
                let opened = self.open_at_once(&client, shard, (&context, tables)).await?;
                if let Some(pinned) = opened {
                    return Ok(pinned);
                }
                self.reach_copies(shard).await?;
                let snapshot = client.open_snapshot(&context, tables).await?;
                Ok::<_, ShardError>(Pinned { client, snapshot })
            })
            .await?;
        Ok(pinned.snapshot)
    }

    /// Returns the context common to all requests of the statement, without a snapshot.
    pub fn base(&self) -> &RequestContext {
        &self.base
    }
}

fn not_alone(shard: ShardId) -> ShardError {
    let what = "a statement planned to read the shard once read it again".to_owned();
    ShardError::Internal { shard, what }
}

impl fmt::Debug for StatementContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatementContext").field("base", &self.base).finish_non_exhaustive()
    }
}
