//! Changes the voters of a Raft group, and confirms a new leader with them.

use std::{sync::atomic::Ordering, time::Duration};

use cortex_shard_api::{ShardError, ids::NodeId, replica::ConfirmRequest};
use tokio::sync::oneshot;

use super::{quorum::LEASE, source};
use crate::{
    shard::Shard,
    txn::request::{Request, await_reply},
};

/// How long a follower may take to show that it has caught up.
const ADMIT_WAIT: Duration = Duration::from_millis(100);

impl Shard {
    /// Sets the other voters; `None` switches Raft off.
    pub fn set_voters(&self, others: Option<&[NodeId]>) {
        let core = &self.core;
        let end = || core.tail.flushed().place.index;
        core.quorum.set(others, end, |node| core.followers.promised(node));
        core.followers.set_voters(others.unwrap_or_default());
    }

    /// Returns true if a follower may become a voter: this replica leads, uses the current set of
    /// voters, and the follower has all committed entries.
    pub async fn can_admit(&self, node: NodeId) -> bool {
        let core = &self.core;
        let newcomer = ConfirmRequest::quorum(vec![node], ADMIT_WAIT);
        // The progress of a silent follower is stale: its data may have been deleted, so that it
        // needs a full copy.
        let heard = core.followers.promised(node);
        heard.is_some_and(|heard| core.quorum.clock.since(heard) < LEASE)
            && self.is_readable()
            && core.voters().is_some()
            && matches!(source::confirm(core, newcomer).await, Ok(true))
    }

    /// Returns true if this replica serves reads of the newest state.
    pub fn is_readable(&self) -> bool {
        self.core.check_readable().is_ok()
    }

    /// Returns the time since this replica last heard from a leader.
    pub fn leader_silence(&self) -> Duration {
        let quorum = &self.core.quorum;
        quorum.clock.since(*quorum.heard.lock())
    }

    /// Returns true if this replica has started serving requests under Raft (see `settle`).
    pub fn is_settled(&self) -> bool {
        self.core.quorum.is_settled.load(Ordering::Acquire)
    }

    /// Starts serving requests once a majority has all entries that this replica had when it was
    /// elected.
    pub async fn settle(&self) -> Result<(), ShardError> {
        let quorum = &self.core.quorum;
        let tenure = self.core.replica_state.tenure();
        quorum.is_settled.store(false, Ordering::Release);
        let (reply, answer) = oneshot::channel();
        let request = Request::Open { reply };
        self.requests.send(request).await.map_err(|_closed| self.stopped())?;
        await_reply(&self.requests, answer).await.map_err(|_closed| self.stopped())??;
        if self.core.replica_state.tenure() != tenure {
            return Err(ShardError::NotLeader { shard: self.core.id });
        }
        quorum.is_settled.store(true, Ordering::Release);
        Ok(())
    }
}
