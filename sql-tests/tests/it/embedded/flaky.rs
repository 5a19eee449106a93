//! A `ShardClient` that injects seeded faults into the requests of shard moves. Requests and
//! responses are lost, delayed or duplicated, the coordinator crashes before or after a request, or
//! the shard process restarts.
//!
//! A request's fault depends on the seed, the shard, the request's name and the count of earlier
//! requests with that name. It does not depend on thread scheduling.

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
    LogIndex, MoveId, Oid, ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        BatchStream, CheckDeferredRequest, FragmentRequest, GetRequest, LockRowsRequest, LockedRow,
        MetaWrite, RequestContext, ScanRowsRequest, SequenceSpec, SequenceState, ShardClient,
        ShardStatus, StoredRow, TableLock, WriteOutcome, WriteRequest,
    },
    descriptor::Fence,
    expiry::ExpiryStatus,
    moves::{ApplyMoving, HoldRanges, MovePosition, MovingRequest, MovingRows, TableRanges},
    vector::{NearestRequest, NearestRows, VectorIndexStatus},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// One in this many requests gets a fault.
const TROUBLE_EVERY: u64 = 6;

/// Maximum faults per seed, so that every run terminates.
const TROUBLES_MAX: u64 = 25;

/// Fault injection state shared by all shards of a simulation.
#[derive(Debug, Default)]
pub struct FaultInjector {
    seed: AtomicU64,
    is_bad: AtomicBool,
    troubles: AtomicU64,
    down: Mutex<BTreeSet<u32>>,
    counts: Mutex<BTreeMap<(u32, &'static str), u64>>,
    /// Signals the coordinator to crash.
    pub crash: Notify,
    /// Log of injected faults, for debugging a seed.
    pub story: Mutex<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectedFault {
    LostRequest,
    LostAnswer,
    Twice,
    TwiceLate,
    Late,
    CoordinatorDiesBefore,
    CoordinatorDiesAfter,
    Down,
}

fn mixed(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

impl FaultInjector {
    pub fn begin(&self, seed: u64) {
        self.seed.store(seed, Ordering::SeqCst);
        self.troubles.store(0, Ordering::SeqCst);
        lock(&self.counts).clear();
        lock(&self.story).clear();
        self.is_bad.store(true, Ordering::SeqCst);
    }

    pub fn clear_up(&self) {
        self.is_bad.store(false, Ordering::SeqCst);
    }

    pub fn tell(&self, what: String) {
        lock(&self.story).push(what);
    }

    /// Returns the shards that are down.
    pub fn down(&self) -> Vec<u32> {
        lock(&self.down).iter().copied().collect()
    }

    fn trouble(&self, shard: ShardId, name: &'static str) -> Option<(InjectedFault, u64)> {
        if !self.is_bad.load(Ordering::SeqCst) {
            return None;
        }
        let n = {
            let mut counts = lock(&self.counts);
            let count = counts.entry((shard.0, name)).or_default();
            *count += 1;
            *count
        };
        let name_bits = name
            .bytes()
            .fold(7u64, |bits, byte| bits.wrapping_mul(131).wrapping_add(u64::from(byte)));
        let seed = self.seed.load(Ordering::SeqCst);
        let dice = mixed(mixed(seed ^ (u64::from(shard.0) << 48)) ^ mixed(name_bits) ^ n);
        if !dice.is_multiple_of(TROUBLE_EVERY) {
            return None;
        }
        if self.troubles.fetch_add(1, Ordering::SeqCst) >= TROUBLES_MAX {
            return None;
        }
        let all = [
            InjectedFault::LostRequest,
            InjectedFault::LostAnswer,
            InjectedFault::Twice,
            InjectedFault::TwiceLate,
            InjectedFault::Late,
            InjectedFault::CoordinatorDiesBefore,
            InjectedFault::CoordinatorDiesAfter,
            InjectedFault::Down,
        ];
        let trouble = all[(mixed(dice) % all.len() as u64) as usize];
        lock(&self.story).push(format!("shard {shard} {name} #{n}: {trouble:?}"));
        Some((trouble, dice))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[derive(Debug)]
pub struct Flaky {
    shard: Arc<dyn ShardClient>,
    injector: Arc<FaultInjector>,
}

impl Flaky {
    pub fn new(shard: Arc<dyn ShardClient>, injector: Arc<FaultInjector>) -> Flaky {
        Flaky { shard, injector }
    }

    fn unavailable(&self) -> ShardError {
        ShardError::Unavailable { shard: self.shard.id(), reason: "the simulation".to_owned() }
    }

    fn arrive(&self) -> Result<(), ShardError> {
        let is_down = lock(&self.injector.down).contains(&self.shard.id().0);
        if is_down { Err(self.unavailable()) } else { Ok(()) }
    }

    /// Executes a request with its fault. Like a request in flight, it continues if the caller is
    /// dropped.
    async fn send<T, F, R>(
        &self,
        name: &'static str,
        lost: ShardError,
        request: F,
    ) -> Result<T, ShardError>
    where
        T: Send + 'static,
        F: Fn(Arc<dyn ShardClient>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<T, ShardError>> + Send + 'static,
    {
        self.arrive()?;
        let Some((trouble, dice)) = self.injector.trouble(self.shard.id(), name) else {
            return request(self.shard.clone()).await;
        };
        let pause = Duration::from_millis(1 + mixed(dice) % 8);
        let shard = self.shard.clone();
        match trouble {
            InjectedFault::LostRequest => Err(self.unavailable()),
            InjectedFault::LostAnswer => {
                let _ = tokio::spawn(request(shard)).await;
                Err(lost)
            }
            InjectedFault::Twice => {
                let _ = request(shard.clone()).await;
                request(shard).await
            }
            InjectedFault::TwiceLate => {
                let late = request(shard.clone());
                let answer = request(shard).await;
                tokio::spawn(async move {
                    tokio::time::sleep(pause * 3).await;
                    let _ = late.await;
                });
                answer
            }
            InjectedFault::Late => {
                tokio::time::sleep(pause).await;
                request(shard).await
            }
            InjectedFault::CoordinatorDiesBefore => {
                self.injector.crash.notify_one();
                tokio::time::sleep(pause * 10).await;
                Err(self.unavailable())
            }
            InjectedFault::CoordinatorDiesAfter => {
                let _ = tokio::spawn(request(shard)).await;
                self.injector.crash.notify_one();
                tokio::time::sleep(pause * 10).await;
                Err(lost)
            }
            InjectedFault::Down => {
                let (injector, id) = (self.injector.clone(), self.shard.id().0);
                lock(&injector.down).insert(id);
                tokio::spawn(async move {
                    tokio::time::sleep(pause * 2).await;
                    lock(&injector.down).remove(&id);
                });
                Err(self.unavailable())
            }
        }
    }

    fn outcome_unknown(&self) -> ShardError {
        ShardError::OutcomeUnknown { shard: self.shard.id() }
    }
}

#[async_impl]
impl ShardClient for Flaky {
    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.shard)
    }

    async fn status(&self) -> Result<ShardStatus, ShardError> {
        self.arrive()?;
        self.shard.status().await
    }

    async fn open_snapshot(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        self.arrive()?;
        self.shard.open_snapshot(context, tables).await
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        self.arrive()?;
        self.shard.get(request).await
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        self.arrive()?;
        self.shard.scan_rows(request).await
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        self.arrive()?;
        self.shard.execute(request).await
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        self.arrive()?;
        self.shard.nearest(request).await
    }

    async fn vector_index(
        &self,
        table: Arc<TableDescriptor>,
        index: usize,
    ) -> Result<VectorIndexStatus, ShardError> {
        self.arrive()?;
        self.shard.vector_index(table, index).await
    }

    async fn expiry(
        &self,
        tables: Vec<Arc<TableDescriptor>>,
    ) -> Result<Vec<ExpiryStatus>, ShardError> {
        self.arrive()?;
        self.shard.expiry(tables).await
    }

    async fn lock_rows(&self, request: LockRowsRequest) -> Result<Vec<LockedRow>, ShardError> {
        self.arrive()?;
        self.shard.lock_rows(request).await
    }

    async fn lock_table(
        &self,
        context: &RequestContext,
        table: Oid,
        lock: TableLock,
    ) -> Result<(), ShardError> {
        self.arrive()?;
        self.shard.lock_table(context, table, lock).await
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteOutcome, ShardError> {
        self.arrive()?;
        self.shard.write(request).await
    }

    async fn check_deferred(&self, request: CheckDeferredRequest) -> Result<Vec<Oid>, ShardError> {
        self.arrive()?;
        self.shard.check_deferred(request).await
    }

    async fn fence(
        &self,
        context: &RequestContext,
        fences: Vec<Fence>,
    ) -> Result<LogIndex, ShardError> {
        if context.txn.is_some() {
            return self.shard.fence(context, fences).await;
        }
        let context = context.clone();
        self.send("fence", self.outcome_unknown(), move |shard| {
            let (context, fences) = (context.clone(), fences.clone());
            async move { shard.fence(&context, fences).await }
        })
        .await
    }

    async fn read_moving(&self, request: MovingRequest) -> Result<MovingRows, ShardError> {
        self.send("read_moving", self.unavailable(), move |shard| {
            let request = request.clone();
            async move { shard.read_moving(request).await }
        })
        .await
    }

    async fn apply_moving(&self, request: ApplyMoving) -> Result<(), ShardError> {
        self.send("apply_moving", self.outcome_unknown(), move |shard| {
            let request = request.clone();
            async move { shard.apply_moving(request).await }
        })
        .await
    }

    async fn move_position(&self, id: MoveId) -> Result<Option<MovePosition>, ShardError> {
        self.send("move_position", self.unavailable(), move |shard| async move {
            shard.move_position(id).await
        })
        .await
    }

    async fn hold_ranges(&self, request: HoldRanges) -> Result<LogIndex, ShardError> {
        self.send("hold_ranges", self.unavailable(), move |shard| {
            let request = request.clone();
            async move { shard.hold_ranges(request).await }
        })
        .await
    }

    async fn release_ranges(&self, id: MoveId) -> Result<(), ShardError> {
        self.send("release_ranges", self.unavailable(), move |shard| async move {
            shard.release_ranges(id).await
        })
        .await
    }

    async fn drop_ranges(&self, id: MoveId, tables: Vec<TableRanges>) -> Result<(), ShardError> {
        self.send("drop_ranges", self.outcome_unknown(), move |shard| {
            let tables = tables.clone();
            async move { shard.drop_ranges(id, tables).await }
        })
        .await
    }

    async fn is_range_clean(&self, id: MoveId) -> Result<bool, ShardError> {
        self.send("is_range_clean", self.unavailable(), move |shard| async move {
            shard.is_range_clean(id).await
        })
        .await
    }

    async fn sequence_set(
        &self,
        spec: &SequenceSpec,
        state: SequenceState,
    ) -> Result<(), ShardError> {
        let spec = spec.clone();
        self.send("sequence_set", self.outcome_unknown(), move |shard| {
            let spec = spec.clone();
            async move { shard.sequence_set(&spec, state).await }
        })
        .await
    }

    async fn meta_write(
        &self,
        guard: (Vec<u8>, Option<Vec<u8>>),
        writes: Vec<MetaWrite>,
    ) -> Result<LogIndex, ShardError> {
        self.send("meta_write", self.outcome_unknown(), move |shard| {
            let (guard, writes) = (guard.clone(), writes.clone());
            async move { shard.meta_write(guard, writes).await }
        })
        .await
    }
}
