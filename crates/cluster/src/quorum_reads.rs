//! Implements quorum reads: `cortex.read_consistency = 'quorum'`.
//!
//! A leader normally serves reads under its lease, which assumes that clocks run at the same speed.
//! Here a majority of the replicas confirms the leader once per statement and shard, at the cost of
//! one round trip.

use std::{sync::Arc, time::Duration};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        BatchStream, FragmentRequest, GetRequest, ProgramOutcome, ProgramRequest, RequestContext,
        ScanRowsRequest, ShardClient, StoredRow,
    },
    cluster::Members,
    row_reads::ReadAllRequest,
    vector::{NearestRequest, NearestRows},
};
use tokio::sync::OnceCell;

use super::Shards;

/// Timeout for the confirmation.
const CONFIRM_WAIT: Duration = Duration::from_secs(2);

/// The leader of a shard, for one statement.
#[derive(Debug)]
struct ConfirmedLeader {
    leader: Arc<dyn ShardClient>,
    /// True if the shard has replicas that do not vote, and so cannot confirm.
    has_silent_replicas: bool,
    confirmed: OnceCell<()>,
}

/// Clients of all shards, for the reads of one statement.
pub fn certain(leaders: &Shards, members: &Members) -> Shards {
    let certain = |(shard, leader): (&ShardId, &Arc<dyn ShardClient>)| -> Arc<dyn ShardClient> {
        let is_alone = members.replicas_of(*shard).count() < 2;
        if *shard == ShardId::META || is_alone {
            return leader.clone();
        }
        let has_silent_replicas = members.voters_of(*shard).is_empty();
        let (leader, confirmed) = (leader.clone(), OnceCell::new());
        Arc::new(ConfirmedLeader { leader, has_silent_replicas, confirmed })
    };
    Shards::new(leaders.all().iter().map(certain))
}

impl ConfirmedLeader {
    async fn make_sure(&self) -> Result<(), ShardError> {
        let confirmed = self.confirmed.get_or_try_init(async || {
            let unavailable =
                |reason: String| Err(ShardError::Unavailable { shard: self.leader.id(), reason });
            if self.has_silent_replicas {
                let shard = self.leader.id();
                return unavailable(format!(
                    "quorum reads need Raft: run \
                     cortex.set_replication({shard}, 'raft')"
                ));
            }
            match self.leader.confirm_lead(CONFIRM_WAIT).await? {
                true => Ok(()),
                false => unavailable("a majority of its replicas is unreachable".to_owned()),
            }
        });
        confirmed.await.copied()
    }
}

#[async_impl]
impl ShardClient for ConfirmedLeader {
    fn id(&self) -> ShardId {
        self.leader.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.leader)
    }

    async fn open_snapshot(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        self.make_sure().await?;
        self.leader.open_snapshot(context, tables).await
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        self.make_sure().await?;
        self.leader.get(request).await
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        self.make_sure().await?;
        self.leader.scan_rows(request).await
    }

    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        self.make_sure().await?;
        self.leader.read_all(request).await
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        self.make_sure().await?;
        self.leader.execute(request).await
    }

    async fn run_program(&self, request: ProgramRequest) -> Result<ProgramOutcome, ShardError> {
        self.make_sure().await?;
        self.leader.run_program(request).await
    }

    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        self.make_sure().await?;
        self.leader.nearest(request).await
    }
}
