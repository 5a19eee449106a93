//! A full copy from a leader that stops answering.

use std::{future::pending, time::Duration};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    ids::NodeId,
    replica::{CopyStart, ReplicaStatus},
};
use tokio::time::timeout;

use super::crash_replica::SHARD;
use crate::{ShardConfig, copy_shard};

/// Simulated time after which a copy counts as waiting forever.
const LIMIT: Duration = Duration::from_secs(60);

/// A leader that never begins the copy.
#[derive(Debug)]
struct Leader {
    is_frozen: bool,
}

#[async_impl]
impl ShardClient for Leader {
    fn id(&self) -> ShardId {
        SHARD
    }

    async fn begin_copy(&self, _: NodeId) -> Result<CopyStart, ShardError> {
        pending().await
    }

    async fn replica_status(&self) -> Result<ReplicaStatus, ShardError> {
        if self.is_frozen {
            pending::<()>().await;
        }
        Err(ShardError::Unavailable { shard: SHARD, reason: "the disk is busy".to_owned() })
    }
}

/// Returns `None` if the copy still waits after `LIMIT`.
async fn copy_from(leader: Leader) -> Option<Result<(), ShardError>> {
    let directory = tempfile::tempdir().expect("a directory");
    let config = ShardConfig::new(SHARD, directory.path().join("replica"));
    timeout(LIMIT, copy_shard(&config, NodeId(2), &leader)).await.ok()
}

#[tokio::test(start_paused = true)]
async fn copy_from_a_frozen_leader_fails() {
    let copied = copy_from(Leader { is_frozen: true }).await;
    assert!(matches!(copied, Some(Err(ShardError::Unavailable { .. }))), "{copied:?}");
}

#[tokio::test(start_paused = true)]
async fn copy_from_a_slow_leader_keeps_waiting() {
    let copied = copy_from(Leader { is_frozen: false }).await;
    assert!(copied.is_none(), "{copied:?}");
}
