//! A fault-injecting `ShardClient`. It fails the n-th commit or loses its response, counts
//! requests, and simulates a shard process that is down, hangs, truncates responses or has
//! restarted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    LogIndex, Oid, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor, TxnId,
    client::{
        BatchStream, CheckDeferredRequest, Fragment, FragmentRequest, GetRequest, LockRowsRequest,
        LockedRow, ProgramOutcome, ProgramRequest, RequestContext, ScanRowsRequest, SequenceSpec,
        SequenceState, SequenceValues, ShardClient, ShardStatus, StorageStats, StoredRow,
        TableLock, WriteOutcome, WriteRequest,
    },
    commits::CommitNote,
    copies::{Changes, ChangesRequest},
    cross_shard::{CheckAnswer, CheckStep, ProbeRequest, Probed},
    descriptor::Fence,
    expiry::ExpiryStatus,
    row_reads::ReadAllRequest,
    statistics::{SampleRequest, TableSample},
    vector::{BuildPhase, NearestRequest, NearestRows, VectorIndexStatus},
};
use futures::StreamExt;
use parking_lot::Mutex;

/// What happens to a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The shard rejects the commit, and the gateway receives the error.
    Refuse,
    /// The shard commits, but its answer never arrives.
    LoseAnswer,
    /// The request never arrives, which looks the same from outside.
    LoseRequest,
}

/// Simulated state of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Up,
    /// Every request fails at once.
    Down,
    /// No request is answered, until the shard is up again.
    Hangs,
    /// Requests are executed, but their responses are lost. Streams fail after their first batch.
    LosesAnswers,
    /// Only streams fail, after their first batch.
    BreaksStreams,
}

/// State of one shard in `Faults`.
#[derive(Debug, Default)]
struct Seen {
    health: Health,
    /// Transactions that requests have named.
    begun: BTreeSet<TxnId>,
    /// Transactions aborted by a restart.
    lost: BTreeSet<TxnId>,
    /// If true, the shard goes down after responding to the next `validate`.
    down_after_validation: bool,
}

/// Shared by the clients of all data shards, so that commits are counted in the order in which they are sent.
#[derive(Debug, Default)]
pub struct Faults {
    /// By number of the commit, from 1, since `plan`.
    planned: Mutex<BTreeMap<u64, Fault>>,
    /// The next `validate` is refused.
    refuse_validation: Mutex<bool>,
    /// If true, reference table copies receive no changes.
    hold_changes: AtomicBool,
    /// No vector index is ever ready.
    hold_builds: AtomicBool,
    /// If true, the shards report themselves as remote.
    pub are_remote: AtomicBool,
    commits: AtomicU64,
    writes: AtomicU64,
    samples: AtomicU64,
    searches: AtomicU64,
    locks: AtomicU64,
    /// Counts for `make_stale`: fragments to accept first, and fragments to reject as stale.
    stale: Mutex<(u64, u64)>,
    /// Counts of read requests by name since the last `asked`.
    asked: Mutex<BTreeMap<&'static str, u64>>,
    /// Number of snapshot or fragment requests that must arrive before any proceeds.
    together: AtomicU64,
    shards: Mutex<BTreeMap<ShardId, Seen>>,
    clients: Mutex<BTreeMap<ShardId, Arc<dyn ShardClient>>>,
}

/// Name of the threads that run the gateway's periodic tasks. These send requests at any time, so
/// `asked` omits them.
pub const BACKGROUND: &str = "background";

/// Interval for polling the health of a hung shard.
const LOOK: Duration = Duration::from_millis(5);

impl Faults {
    fn seen<T>(&self, shard: ShardId, look: impl FnOnce(&mut Seen) -> T) -> T {
        let mut shards = self.shards.lock();
        look(shards.entry(shard).or_default())
    }

    pub fn set_health(&self, shard: u32, health: Health) {
        self.seen(ShardId(shard), |seen| seen.health = health);
        if health == Health::Down {
            self.restart(shard);
        }
    }

    fn health(&self, shard: ShardId) -> Health {
        self.seen(shard, |seen| seen.health)
    }

    /// The shard forgets every open transaction, as a restarted process or a new connection does.
    pub fn restart(&self, shard: u32) {
        let begun = self.seen(ShardId(shard), |seen| std::mem::take(&mut seen.begun));
        let clients = self.clients.lock();
        let client = clients.get(&ShardId(shard)).cloned();
        drop(clients);
        for txn in &begun {
            let rollback = client.iter().map(|client| client.rollback(*txn));
            futures::executor::block_on(futures::future::join_all(rollback));
        }
        self.seen(ShardId(shard), |seen| seen.lost.extend(begun));
    }

    /// Makes the shard pass validation and go down before the commit.
    pub fn down_after_validation(&self, shard: u32) {
        self.seen(ShardId(shard), |seen| seen.down_after_validation = true);
    }

    /// Accepts `fresh` fragments, then rejects `stale` fragments as if the schema had changed.
    pub fn make_stale(&self, fresh: u64, stale: u64) {
        *self.stale.lock() = (fresh, stale);
    }

    fn is_stale(&self) -> bool {
        let mut left = self.stale.lock();
        match *left {
            (0, 0) => false,
            (0, stale) => {
                *left = (0, stale - 1);
                true
            }
            (fresh, stale) => {
                *left = (fresh - 1, stale);
                false
            }
        }
    }

    /// Returns the counts of read requests by name, and resets them.
    pub fn asked(&self) -> BTreeMap<&'static str, u64> {
        std::mem::take(&mut *self.asked.lock())
    }

    fn ask(&self, name: &'static str) {
        if std::thread::current().name() == Some(BACKGROUND) {
            return;
        }
        let mut asked = self.asked.lock();
        *asked.entry(name).or_default() += 1;
    }

    /// Blocks the next `n` requests that open a snapshot or a fragment until all have arrived.
    pub fn expect_together(&self, n: u64) {
        self.together.store(n, Ordering::SeqCst);
    }

    async fn come_together(&self) {
        let left = |left: u64| left.checked_sub(1);
        // No barrier is set.
        if self.together.try_update(Ordering::SeqCst, Ordering::SeqCst, left).is_err() {
            return;
        }
        while self.together.load(Ordering::SeqCst) > 0 {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Returns the number of requests for samples. They run in the background, so `asked` omits them.
    pub fn samples(&self) -> u64 {
        self.samples.load(Ordering::SeqCst)
    }

    /// Returns the number of requests for row locks.
    pub fn locks(&self) -> u64 {
        self.locks.load(Ordering::SeqCst)
    }

    pub fn searches(&self) -> u64 {
        self.searches.load(Ordering::SeqCst)
    }

    /// Resets the commit counter and assigns faults to commits by number.
    pub fn plan(&self, faults: impl IntoIterator<Item = (u64, Fault)>) {
        *self.planned.lock() = faults.into_iter().collect();
        self.commits.store(0, Ordering::SeqCst);
        self.writes.store(0, Ordering::SeqCst);
    }

    pub fn refuse_next_validation(&self) {
        *self.refuse_validation.lock() = true;
    }

    /// Pauses or resumes the replication of changes to reference table copies.
    pub fn hold_changes(&self, held: bool) {
        self.hold_changes.store(held, Ordering::SeqCst);
    }

    /// Sets whether vector index builds are reported as unfinished.
    pub fn hold_builds(&self, held: bool) {
        self.hold_builds.store(held, Ordering::SeqCst);
    }

    /// Returns the number of commit requests, including writes that also commit.
    pub fn commits(&self) -> u64 {
        self.commits.load(Ordering::SeqCst)
    }

    /// Returns the number of write requests that reached a shard.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::SeqCst)
    }

    fn next(&self) -> Option<Fault> {
        let n = self.commits.fetch_add(1, Ordering::SeqCst) + 1;
        self.planned.lock().remove(&n)
    }
}

#[derive(Debug)]
pub struct Faulty {
    shard: Arc<dyn ShardClient>,
    faults: Arc<Faults>,
}

impl Faulty {
    pub fn new(shard: Arc<dyn ShardClient>, faults: Arc<Faults>) -> Faulty {
        let mut clients = faults.clients.lock();
        clients.insert(shard.id(), shard.clone());
        drop(clients);
        Faulty { shard, faults }
    }

    fn unavailable(&self) -> ShardError {
        ShardError::Unavailable { shard: self.id(), reason: "the test says so".to_owned() }
    }

    /// Applies the shard's health to an incoming request.
    async fn arrive(&self) -> Result<(), ShardError> {
        loop {
            match self.faults.health(self.id()) {
                Health::Up | Health::LosesAnswers | Health::BreaksStreams => return Ok(()),
                Health::Down => return Err(self.unavailable()),
                Health::Hangs => tokio::time::sleep(LOOK).await,
            }
        }
    }

    /// Like `arrive`, but also rejects a transaction that a restart has aborted.
    async fn arrive_in(&self, txn: Option<TxnId>) -> Result<(), ShardError> {
        self.arrive().await?;
        let Some(txn) = txn else { return Ok(()) };
        let lost = self.faults.seen(self.id(), |seen| {
            seen.begun.insert(txn);
            seen.lost.contains(&txn)
        });
        if lost { Err(ShardError::TransactionLost { shard: self.id() }) } else { Ok(()) }
    }

    /// Applies the shard's health to a response.
    fn answer<T>(&self, answer: Result<T, ShardError>) -> Result<T, ShardError> {
        match self.faults.health(self.id()) {
            Health::LosesAnswers => Err(self.unavailable()),
            Health::Up | Health::Down | Health::Hangs | Health::BreaksStreams => answer,
        }
    }

    /// Executes a commit with its planned fault.
    async fn committing<T>(
        &self,
        commit: impl Future<Output = Result<T, ShardError>>,
    ) -> Result<T, ShardError> {
        match self.faults.next() {
            None => commit.await,
            Some(Fault::Refuse) => Err(self.unavailable()),
            Some(Fault::LoseRequest) => Err(ShardError::OutcomeUnknown { shard: self.id() }),
            Some(Fault::LoseAnswer) => {
                commit.await?;
                Err(ShardError::OutcomeUnknown { shard: self.id() })
            }
        }
    }
}

#[async_impl]
impl ShardClient for Faulty {
    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.shard)
    }

    async fn status(&self) -> Result<ShardStatus, ShardError> {
        self.arrive().await?;
        self.answer(self.shard.status().await)
    }

    async fn fence(
        &self,
        context: &RequestContext,
        fences: Vec<Fence>,
    ) -> Result<LogIndex, ShardError> {
        self.arrive_in(context.txn).await?;
        self.answer(self.shard.fence(context, fences).await)
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteOutcome, ShardError> {
        request.context.until_canceled(self.arrive_in(request.context.txn)).await??;
        self.faults.writes.fetch_add(1, Ordering::SeqCst);
        if !request.commit {
            return self.answer(self.shard.write(request).await);
        }
        self.committing(self.shard.write(request)).await
    }

    async fn write_all(
        &self,
        requests: Vec<WriteRequest>,
    ) -> Result<Vec<WriteOutcome>, ShardError> {
        self.arrive_in(requests[0].context.txn).await?;
        self.faults.writes.fetch_add(1, Ordering::SeqCst);
        self.answer(self.shard.write_all(requests).await)
    }

    async fn validate(&self, txn: TxnId) -> Result<(), ShardError> {
        self.arrive_in(Some(txn)).await?;
        let refuse = std::mem::take(&mut *self.faults.refuse_validation.lock());
        let valid = if refuse { Err(self.unavailable()) } else { self.shard.validate(txn).await };
        if self.faults.seen(self.id(), |seen| std::mem::take(&mut seen.down_after_validation)) {
            self.faults.set_health(self.id().0, Health::Down);
        }
        valid
    }

    async fn commit(&self, txn: TxnId) -> Result<LogIndex, ShardError> {
        self.arrive_in(Some(txn)).await?;
        self.committing(self.shard.commit(txn)).await
    }

    async fn commit_noted(&self, txn: TxnId, note: CommitNote) -> Result<LogIndex, ShardError> {
        self.arrive_in(Some(txn)).await?;
        self.committing(self.shard.commit_noted(txn, note)).await
    }

    async fn open_snapshot(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        self.arrive_in(context.txn).await?;
        self.faults.ask("open_snapshot");
        self.faults.come_together().await;
        if !tables.is_empty() && self.faults.is_stale() {
            return Err(ShardError::StaleEpoch { shard: self.id(), current: 0 });
        }
        self.answer(self.shard.open_snapshot(context, tables).await)
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.faults.ask("get");
        self.answer(self.shard.get(request).await)
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.faults.ask("scan_rows");
        self.answer(self.shard.scan_rows(request).await)
    }

    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.faults.ask("read_all");
        self.answer(self.shard.read_all(request).await)
    }

    /// Serializes the fragment as for a remote shard, so that every test also covers plan encoding.
    async fn execute(&self, mut request: FragmentRequest) -> Result<BatchStream, ShardError> {
        if let Fragment::Plan(plan) = &request.fragment {
            let (version, bytes) = plan.encode()?;
            request.fragment = Fragment::Bytes { version, bytes };
        }
        self.arrive_in(request.context.txn).await?;
        self.faults.ask("execute");
        self.faults.come_together().await;
        if self.faults.is_stale() {
            return Err(ShardError::StaleEpoch { shard: self.id(), current: 0 });
        }
        let answer = self.answer(self.shard.execute(request).await)?;
        let (faults, shard, lost) = (self.faults.clone(), self.id(), self.unavailable());
        let breaks = move |n: usize| {
            n > 0 && matches!(faults.health(shard), Health::BreaksStreams | Health::LosesAnswers)
        };
        Ok(Box::pin(answer.enumerate().map(
            move |(n, batch)| {
                if breaks(n) { Err(lost.clone()) } else { batch }
            },
        )))
    }

    fn is_remote(&self) -> bool {
        self.faults.are_remote.load(Ordering::SeqCst)
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.faults.ask("run_program");
        self.answer(self.shard.run_program(request).await)
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        self.faults.searches.fetch_add(1, Ordering::SeqCst);
        self.arrive_in(request.context.txn).await?;
        if self.faults.is_stale() {
            return Err(ShardError::StaleEpoch { shard: self.id(), current: 0 });
        }
        self.answer(self.shard.nearest(request).await)
    }

    async fn vector_index(
        &self,
        table: Arc<TableDescriptor>,
        index: usize,
    ) -> Result<VectorIndexStatus, ShardError> {
        self.arrive().await?;
        let mut status = self.shard.vector_index(table, index).await?;
        if self.faults.hold_builds.load(Ordering::SeqCst) {
            status.phase = BuildPhase::Building;
        }
        self.answer(Ok(status))
    }

    async fn expiry(
        &self,
        tables: Vec<Arc<TableDescriptor>>,
    ) -> Result<Vec<ExpiryStatus>, ShardError> {
        self.arrive().await?;
        self.answer(self.shard.expiry(tables).await)
    }

    async fn lock_rows(&self, request: LockRowsRequest) -> Result<Vec<LockedRow>, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.faults.locks.fetch_add(1, Ordering::SeqCst);
        self.answer(self.shard.lock_rows(request).await)
    }

    async fn lock_rows_of_tables(
        &self,
        requests: Vec<LockRowsRequest>,
    ) -> Result<Vec<LockedRow>, ShardError> {
        self.arrive_in(requests[0].context.txn).await?;
        self.faults.locks.fetch_add(1, Ordering::SeqCst);
        self.answer(self.shard.lock_rows_of_tables(requests).await)
    }

    async fn lock_table(
        &self,
        context: &RequestContext,
        table: Oid,
        lock: TableLock,
    ) -> Result<(), ShardError> {
        self.arrive_in(context.txn).await?;
        self.answer(self.shard.lock_table(context, table, lock).await)
    }

    async fn check_deferred(&self, request: CheckDeferredRequest) -> Result<Vec<Oid>, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.answer(self.shard.check_deferred(request).await)
    }

    async fn probe(&self, request: ProbeRequest) -> Result<Vec<Probed>, ShardError> {
        self.arrive_in(request.context.txn).await?;
        self.faults.ask("probe");
        self.answer(self.shard.probe(request).await)
    }

    async fn check_all(&self, steps: Vec<CheckStep>) -> Result<Vec<CheckAnswer>, ShardError> {
        self.arrive_in(steps[0].context().txn).await?;
        self.faults.ask("check_all");
        self.answer(self.shard.check_all(steps).await)
    }

    async fn rollback_to(&self, txn: TxnId, mark: u32) -> Result<(), ShardError> {
        self.arrive_in(Some(txn)).await?;
        self.answer(self.shard.rollback_to(txn, mark).await)
    }

    async fn rollback(&self, txn: TxnId) -> Result<(), ShardError> {
        self.arrive().await?;
        self.shard.rollback(txn).await
    }

    async fn build_index(
        &self,
        context: &RequestContext,
        table: Arc<TableDescriptor>,
        index: usize,
    ) -> Result<(), ShardError> {
        self.arrive_in(context.txn).await?;
        self.answer(self.shard.build_index(context, table, index).await)
    }

    async fn rewrite_table(
        &self,
        context: &RequestContext,
        from: Arc<TableDescriptor>,
        to: Arc<TableDescriptor>,
    ) -> Result<u64, ShardError> {
        self.arrive_in(context.txn).await?;
        self.answer(self.shard.rewrite_table(context, from, to).await)
    }

    async fn drop_storage(&self, storages: Vec<StorageId>) -> Result<(), ShardError> {
        self.arrive().await?;
        self.answer(self.shard.drop_storage(storages).await)
    }

    async fn storage_stats(&self, storage: StorageId) -> Result<StorageStats, ShardError> {
        self.arrive().await?;
        self.faults.ask("storage_stats");
        self.answer(self.shard.storage_stats(storage).await)
    }

    async fn table_sample(
        &self,
        table: Arc<TableDescriptor>,
        request: SampleRequest,
    ) -> Result<Option<TableSample>, ShardError> {
        self.faults.samples.fetch_add(1, Ordering::SeqCst);
        self.arrive().await?;
        self.answer(self.shard.table_sample(table, request).await)
    }

    async fn storages(&self) -> Result<Vec<StorageId>, ShardError> {
        self.arrive().await?;
        self.answer(self.shard.storages().await)
    }

    async fn read_changes(&self, request: ChangesRequest) -> Result<Changes, ShardError> {
        self.arrive().await?;
        let changes = self.shard.read_changes(request).await?;
        // Also hold back changes that were already in flight.
        if self.faults.hold_changes.load(Ordering::SeqCst) {
            return Err(self.unavailable());
        }
        Ok(changes)
    }

    async fn copy_position(
        &self,
        source: ShardId,
        at_least: LogIndex,
        wait: Duration,
    ) -> Result<LogIndex, ShardError> {
        self.arrive().await?;
        self.answer(self.shard.copy_position(source, at_least, wait).await)
    }

    async fn sequence_next(
        &self,
        spec: &SequenceSpec,
        count: u32,
    ) -> Result<SequenceValues, ShardError> {
        self.arrive().await?;
        self.answer(self.shard.sequence_next(spec, count).await)
    }

    async fn sequence_set(
        &self,
        spec: &SequenceSpec,
        state: SequenceState,
    ) -> Result<(), ShardError> {
        self.arrive().await?;
        self.answer(self.shard.sequence_set(spec, state).await)
    }

    async fn sequence_get(&self, spec: &SequenceSpec) -> Result<Option<SequenceState>, ShardError> {
        self.arrive().await?;
        self.answer(self.shard.sequence_get(spec).await)
    }
}
