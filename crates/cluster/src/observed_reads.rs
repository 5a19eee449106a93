//! Shard clients that report each read of rows before it is sent, so that a rule can refuse it.

use std::{fmt, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    client::{
        BatchStream, Fragment, FragmentRequest, GetRequest, ProgramOutcome, ProgramRequest,
        ScanRowsRequest, ShardClient, StoredRow,
    },
    row_reads::ReadAllRequest,
    vector::{NearestRequest, NearestRows},
};

use super::Shards;

/// A rule about the shards that may be read.
pub trait ReadObserver: Send + Sync + fmt::Debug {
    /// Called before a request reads these tables. An error fails the request.
    fn before_read(
        &self,
        shard: ShardId,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<(), ShardError>;
}

/// Returns clients that report to `observer`. Reads of temporary tables are not reported.
pub fn observed(shards: &Shards, observer: &Arc<dyn ReadObserver>) -> Shards {
    shards.reached_by(shards.all().values().map(|shard| -> Arc<dyn ShardClient> {
        Arc::new(ObservedShard { shard: shard.clone(), observer: observer.clone() })
    }))
}

#[derive(Debug)]
struct ObservedShard {
    shard: Arc<dyn ShardClient>,
    observer: Arc<dyn ReadObserver>,
}

impl ObservedShard {
    fn report(&self, table: &Arc<TableDescriptor>) -> Result<(), ShardError> {
        self.observer.before_read(self.id(), std::slice::from_ref(table))
    }
}

#[async_impl]
impl ShardClient for ObservedShard {
    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.shard)
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        self.report(&request.table)?;
        self.shard.get(request).await
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        self.report(&request.spec.table)?;
        self.shard.scan_rows(request).await
    }

    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        self.observer.before_read(self.id(), &request.tables())?;
        self.shard.read_all(request).await
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        let tables = match &request.fragment {
            Fragment::Plan(plan) => plan.tables(),
            Fragment::Bytes { .. } => None,
        };
        let what = || "the tables of a fragment are unknown".to_owned();
        let tables =
            tables.ok_or_else(|| ShardError::Internal { shard: self.id(), what: what() })?;
        self.observer.before_read(self.id(), &tables)?;
        self.shard.execute(request).await
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        self.observer.before_read(self.id(), &request.tables)?;
        self.shard.run_program(request).await
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        self.observer.before_read(self.id(), &request.tables())?;
        self.shard.nearest(request).await
    }
}
