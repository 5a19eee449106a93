//! A client whose reads fail soon if their follower freezes, so that they are retried on the leader.

use std::{sync::Arc, time::Duration};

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
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// A longer read asks for the follower's status at this interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Even a busy process answers that request sooner.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// By then, the meta process has reported a follower that is still frozen as down.
const AVOIDED: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct WatchedFollower {
    client: Arc<dyn ShardClient>,
    silent_at: Mutex<Option<Instant>>,
}

impl WatchedFollower {
    pub fn new(client: Arc<dyn ShardClient>) -> Arc<WatchedFollower> {
        Arc::new(WatchedFollower { client, silent_at: Mutex::default() })
    }

    pub fn is_avoided(&self) -> bool {
        self.silent_at.lock().is_some_and(|it| it.elapsed() < AVOIDED)
    }

    async fn watch<T>(
        &self,
        read: impl Future<Output = Result<T, ShardError>>,
    ) -> Result<T, ShardError> {
        tokio::select! {
            biased;
            answer = read => answer,
            error = self.silence() => Err(error),
        }
    }

    async fn silence(&self) -> ShardError {
        sleep(PROBE_INTERVAL).await;
        while timeout(SILENCE_MAX, self.client.replica_status()).await.is_ok() {
            sleep(PROBE_INTERVAL).await;
        }
        *self.silent_at.lock() = Some(Instant::now());
        let reason = format!("its follower did not answer within {} s", SILENCE_MAX.as_secs());
        ShardError::Unavailable { shard: self.id(), reason }
    }
}

#[async_impl]
impl ShardClient for WatchedFollower {
    fn id(&self) -> ShardId {
        self.client.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.client)
    }

    async fn open_snapshot(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        self.watch(self.client.open_snapshot(context, tables)).await
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        self.watch(self.client.get(request)).await
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        self.watch(self.client.scan_rows(request)).await
    }

    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        self.watch(self.client.read_all(request)).await
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        self.watch(self.client.execute(request)).await
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        self.watch(self.client.run_program(request)).await
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        self.watch(self.client.nearest(request)).await
    }
}
