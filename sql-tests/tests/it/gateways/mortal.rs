//! Cluster clients that simulate a gateway crash. After the crash no request is executed, as if the
//! process had been killed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_async_impl::async_impl;
use cortex_gateway::cluster::service::MetaSession;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor, TxnId,
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    client::{
        BatchStream, CheckDeferredRequest, FragmentRequest, GetRequest, LockRowsRequest, LockedRow,
        MetaWrite, RequestContext, ScanRowsRequest, SequenceSpec, SequenceState, SequenceValues,
        ShardClient, ShardStatus, StorageStats, StoredRow, TableLock, WriteOutcome, WriteRequest,
    },
    cluster::{ClusterError, ClusterLock, Join, Joined, LockId, Members, MetaClient, Report},
    commits::CommitNote,
    copies::{Changes, ChangesRequest},
    cross_shard::{CheckAnswer, CheckStep, ProbeRequest, Probed, RemoteChecks},
    descriptor::Fence,
    expiry::ExpiryStatus,
    moves::{
        ApplyMoving, HoldRanges, MovePosition, MovingRequest, MovingRows, RangeChecksum,
        TableRanges,
    },
    vector::{NearestRequest, NearestRows, VectorIndexStatus},
};
use parking_lot::Mutex;

/// Crash point of a gateway: the n-th shard request after `arm`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death {
    pub at: usize,
    /// If true, the request is still executed, but its response is lost.
    pub after_request: bool,
}

/// Liveness state of a gateway.
#[derive(Debug, Default)]
pub struct Life(Mutex<LifeState>);

#[derive(Debug, Default)]
struct LifeState {
    death: Option<Death>,
    requests: usize,
    is_over: bool,
    session: Option<Arc<MetaSession>>,
    shards: Vec<Arc<dyn ShardClient>>,
    txns: BTreeSet<TxnId>,
}

impl Life {
    fn lived(&self) -> parking_lot::MutexGuard<'_, LifeState> {
        self.0.lock()
    }

    /// Sets the crash point and starts counting requests.
    pub fn arm(&self, death: Death) {
        let mut lived = self.lived();
        lived.requests = 0;
        lived.death = Some(death);
    }

    pub fn is_over(&self) -> bool {
        self.lived().is_over
    }

    /// Rolls back transactions and releases locks, as the shards and the meta process do when they
    /// detect the crash.
    pub async fn bury(&self) {
        let (session, shards, txns) = {
            let mut lived = self.lived();
            lived.is_over = true;
            (lived.session.take(), lived.shards.clone(), lived.txns.clone())
        };
        drop(session);
        for shard in shards {
            for txn in &txns {
                // A shard without the transaction has nothing to roll back.
                let _ = shard.rollback(*txn).await;
            }
        }
    }

    fn dead(&self, shard: ShardId) -> ShardError {
        ShardError::Unavailable { shard, reason: "this gateway is dead".to_owned() }
    }

    async fn request<T>(
        &self,
        shard: ShardId,
        txn: Option<TxnId>,
        request: impl Future<Output = Result<T, ShardError>>,
    ) -> Result<T, ShardError> {
        let dies_after = {
            let mut lived = self.lived();
            if lived.is_over {
                return Err(self.dead(shard));
            }
            lived.txns.extend(txn);
            lived.requests += 1;
            let dies = lived.death.filter(|death| death.at == lived.requests);
            if dies.is_some_and(|death| !death.after_request) {
                lived.is_over = true;
                return Err(self.dead(shard));
            }
            dies.is_some()
        };
        let answer = request.await;
        if dies_after {
            self.lived().is_over = true;
            return Err(self.dead(shard));
        }
        answer
    }
}

/// Shard client of a gateway that can crash.
#[derive(Debug)]
pub struct MortalShard {
    shard: Arc<dyn ShardClient>,
    life: Arc<Life>,
}

impl MortalShard {
    pub fn of(shard: Arc<dyn ShardClient>, life: &Arc<Life>) -> Arc<dyn ShardClient> {
        life.lived().shards.push(shard.clone());
        Arc::new(MortalShard { shard, life: life.clone() })
    }
}

macro_rules! mortal {
    ($(fn $name:ident($($arg:ident: $ty:ty),*) -> $answer:ty, txn $txn:expr;)*) => {
        #[async_impl]
        impl ShardClient for MortalShard {
            fn id(&self) -> ShardId {
                self.shard.id()
            }

            // Only the requests implemented below are crash points.
            fn behind(&self) -> Option<&dyn ShardClient> {
                (!self.life.is_over()).then_some(&*self.shard)
            }

            fn close_snapshot(&self, snapshot: SnapshotId) {
                self.shard.close_snapshot(snapshot);
            }

            $(async fn $name(&self, $($arg: $ty),*) -> Result<$answer, ShardError> {
                let txn: Option<TxnId> = $txn;
                let request = self.shard.$name($($arg),*);
                self.life.request(self.shard.id(), txn, request).await
            })*
        }
    };
}

mortal! {
    fn status() -> ShardStatus, txn None;
    fn open_snapshot(context: &RequestContext, tables: &[Arc<TableDescriptor>]) -> SnapshotId, txn context.txn;
    fn get(request: GetRequest) -> Vec<Option<StoredRow>>, txn request.context.txn;
    fn scan_rows(request: ScanRowsRequest) -> Vec<StoredRow>, txn request.context.txn;
    fn execute(request: FragmentRequest) -> BatchStream, txn request.context.txn;
    fn nearest(request: NearestRequest) -> Vec<NearestRows>, txn request.context.txn;
    fn vector_index(table: Arc<TableDescriptor>, index: usize) -> VectorIndexStatus, txn None;
    fn expiry(tables: Vec<Arc<TableDescriptor>>) -> Vec<ExpiryStatus>, txn None;
    fn lock_rows(request: LockRowsRequest) -> Vec<LockedRow>, txn request.context.txn;
    fn lock_table(context: &RequestContext, table: Oid, lock: TableLock) -> (), txn context.txn;
    fn write(request: WriteRequest) -> WriteOutcome, txn request.context.txn;
    fn lock_rows_of_tables(requests: Vec<LockRowsRequest>) -> Vec<LockedRow>, txn requests[0].context.txn;
    fn write_all(requests: Vec<WriteRequest>) -> Vec<WriteOutcome>, txn requests[0].context.txn;
    fn check_deferred(request: CheckDeferredRequest) -> Vec<Oid>, txn request.context.txn;
    fn check_deferred_locally(request: CheckDeferredRequest) -> (Vec<Oid>, RemoteChecks), txn request.context.txn;
    fn probe(request: ProbeRequest) -> Vec<Probed>, txn request.context.txn;
    fn check_all(steps: Vec<CheckStep>) -> Vec<CheckAnswer>, txn steps[0].context().txn;
    fn rollback_to(txn: TxnId, mark: u32) -> (), txn Some(txn);
    fn validate(txn: TxnId) -> (), txn Some(txn);
    fn commit(txn: TxnId) -> LogIndex, txn Some(txn);
    fn commit_noted(txn: TxnId, note: CommitNote) -> LogIndex, txn Some(txn);
    fn rollback(txn: TxnId) -> (), txn Some(txn);
    fn fence(context: &RequestContext, fences: Vec<Fence>) -> LogIndex, txn context.txn;
    fn build_index(context: &RequestContext, table: Arc<TableDescriptor>, index: usize) -> (), txn context.txn;
    fn rewrite_table(context: &RequestContext, from: Arc<TableDescriptor>, to: Arc<TableDescriptor>) -> u64, txn context.txn;
    fn drop_storage(storages: Vec<StorageId>) -> (), txn None;
    fn storage_stats(storage: StorageId) -> StorageStats, txn None;
    fn storages() -> Vec<StorageId>, txn None;
    fn read_changes(request: ChangesRequest) -> Changes, txn None;
    fn copy_position(source: ShardId, at_least: LogIndex, wait: Duration) -> LogIndex, txn None;
    fn read_moving(request: MovingRequest) -> MovingRows, txn None;
    fn apply_moving(request: ApplyMoving) -> (), txn None;
    fn move_position(id: MoveId) -> Option<MovePosition>, txn None;
    fn hold_ranges(request: HoldRanges) -> LogIndex, txn None;
    fn release_ranges(id: MoveId) -> (), txn None;
    fn drop_ranges(id: MoveId, tables: Vec<TableRanges>) -> (), txn None;
    fn is_range_clean(id: MoveId) -> bool, txn None;
    fn checksum_ranges(context: &RequestContext, tables: Vec<TableRanges>) -> Vec<RangeChecksum>, txn context.txn;
    fn sequence_next(spec: &SequenceSpec, count: u32) -> SequenceValues, txn None;
    fn sequence_set(spec: &SequenceSpec, state: SequenceState) -> (), txn None;
    fn sequence_get(spec: &SequenceSpec) -> Option<SequenceState>, txn None;
    fn meta_scan(prefix: &[u8]) -> Vec<(Bytes, Bytes)>, txn None;
    fn meta_write(guard: (Vec<u8>, Option<Vec<u8>>), writes: Vec<MetaWrite>) -> LogIndex, txn None;
}

/// Meta service client of a gateway that can crash.
#[derive(Debug)]
pub struct MortalMeta(Arc<Life>);

impl MortalMeta {
    pub fn of(session: Arc<MetaSession>, life: &Arc<Life>) -> Arc<dyn MetaClient> {
        life.lived().session = Some(session);
        Arc::new(MortalMeta(life.clone()))
    }

    fn alive(&self) -> Result<Arc<MetaSession>, ClusterError> {
        let lived = self.0.lived();
        let session = lived.session.clone().filter(|_| !lived.is_over);
        let reason = "this gateway is dead".to_owned();
        session.ok_or(ClusterError::Unavailable { reason })
    }
}

#[async_impl]
impl MetaClient for MortalMeta {
    async fn join(&self, join: Join) -> Result<Joined, ClusterError> {
        self.alive()?.join(join).await
    }

    async fn report(&self, report: Report) -> Result<(), ClusterError> {
        self.alive()?.report(report).await
    }

    async fn members(&self, known: u64, wait: Duration) -> Result<Members, ClusterError> {
        // A request in flight would keep the session alive.
        self.alive()?.members(known, wait.min(Duration::from_millis(10))).await
    }

    async fn lock(&self, lock: ClusterLock, wait: Duration) -> Result<LockId, ClusterError> {
        self.alive()?.lock(lock, wait).await
    }

    fn unlock(&self, lock: LockId) {
        if let Ok(session) = self.alive() {
            session.unlock(lock);
        }
    }

    async fn holds(&self, lock: LockId) -> Result<bool, ClusterError> {
        self.alive()?.holds(lock).await
    }

    async fn renew_lease(&self, renewal: LeaseRenewal) -> Result<LeaseAnswer, ClusterError> {
        self.alive()?.renew_lease(renewal).await
    }

    async fn lock_advisory(
        &self,
        lease: u64,
        request: AdvisoryRequest,
        wait: Option<Duration>,
    ) -> Result<AdvisoryAnswer, ClusterError> {
        self.alive()?.lock_advisory(lease, request, wait).await
    }

    async fn advisory_locks(&self) -> Result<Vec<AdvisoryEntry>, ClusterError> {
        self.alive()?.advisory_locks().await
    }

    async fn await_catalog(&self, version: u64, wait: Duration) -> Result<Vec<u32>, ClusterError> {
        self.alive()?.await_catalog(version, wait).await
    }

    async fn set_draining(&self, shard: ShardId, is_draining: bool) -> Result<(), ClusterError> {
        self.alive()?.set_draining(shard, is_draining).await
    }

    async fn remove_shard(&self, shard: ShardId) -> Result<(), ClusterError> {
        self.alive()?.remove_shard(shard).await
    }
}
