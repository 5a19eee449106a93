//! Tenures: the periods in which a replica leads without interruption.
//!
//! Another replica may have led between two tenures and changed anything. So the state that a
//! leader keeps in memory is valid only in the tenure that created it.

use std::sync::atomic::Ordering;

use cortex_shard_api::{ShardError, replica::ReplicaRole};

use super::Shard;
use crate::core::Core;

impl Shard {
    /// Returns the current tenure. Its first caller releases what earlier tenures have left.
    pub(super) fn enter_tenure(&self) -> u64 {
        let tenure = self.core.replica_state.tenure();
        if self.released_before.load(Ordering::Acquire) < tenure {
            self.release_before(tenure);
            self.released_before.fetch_max(tenure, Ordering::AcqRel);
        }
        tenure
    }

    /// Releases what tenures before this one have left. Calls may repeat and overlap.
    pub(super) fn release_before(&self, tenure: u64) {
        self.core.moves.holds.release_before(tenure);
        // They stay in the map until their sessions end them. Otherwise a later statement would
        // begin an empty transaction with the same ID.
        for txn in self.transactions.lock().values().filter(|txn| txn.tenure < tenure) {
            self.abandon(txn);
        }
    }
}

impl Core {
    /// Returns whether this replica still leads in `tenure`, with or without a lease.
    pub(crate) fn leads_in(&self, tenure: u64) -> bool {
        self.replica_state.role() != ReplicaRole::Follower && self.replica_state.tenure() == tenure
    }

    /// Fails with `NotLeader` if `tenure` has ended.
    pub(crate) fn check_tenure(&self, tenure: u64) -> Result<(), ShardError> {
        if self.leads_in(tenure) { Ok(()) } else { Err(ShardError::NotLeader { shard: self.id }) }
    }

    /// Fails with `NotLeader` unless this replica is a settled leader with a lease, in `tenure`.
    pub(crate) fn check_lease(&self, tenure: u64) -> Result<(), ShardError> {
        self.check_readable()?;
        self.check_tenure(tenure)
    }

    async fn end_of_tenure(&self, tenure: u64) {
        // The sender lives as long as `self`.
        let _ = self.replica_state.tenures().wait_for(|now| *now > tenure).await;
    }

    /// Runs `work`. If `tenure` ends first, stops polling it and fails with `NotLeader`.
    pub(crate) async fn during_tenure<T>(
        &self,
        tenure: u64,
        work: impl Future<Output = Result<T, ShardError>>,
    ) -> Result<T, ShardError> {
        tokio::select! {
            biased;
            result = work => result,
            () = self.end_of_tenure(tenure) => Err(ShardError::NotLeader { shard: self.id }),
        }
    }
}
