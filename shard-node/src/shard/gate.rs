//! The lease check that every request to a shard passes.
//!
//! `impl ShardClient for Shard` is generated here from the table of requests, and the handlers in
//! `client` are reachable in no other way. A request is served only by a settled leader with a
//! lease, unless `access!` lists an exception for it.

use std::{
    ops::Deref,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use cortex_async_impl::async_impl;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor, TxnId,
    client::{
        BatchStream, CheckDeferredRequest, FragmentRequest, GetRequest, LockRowsRequest, LockedRow,
        MetaWrite, ProgramOutcome, ProgramRequest, RequestContext, ScanRowsRequest, SequenceSpec,
        SequenceState, SequenceValues, ShardClient, ShardStatus, StorageStats, StoredRow,
        TableLock, WriteOutcome, WriteRequest,
    },
    columns::ColumnCopyStatus,
    copies::{Changes, ChangesRequest},
    descriptor::Fence,
    expiry::ExpiryStatus,
    ids::{NodeId, Term},
    isolation::CopyVersion,
    moves::{
        ApplyMoving, HoldRanges, MovePosition, MovingRequest, MovingRows, RangeChecksum,
        TableRanges,
    },
    notifications::{Notification, QueuePage, QueuePosition},
    replica::{
        BACKUP, ConfirmRequest, CopyStart, LogAnswer, LogRequest, Page, PageRequest, ReplicaRole,
        ReplicaStatus, StateChecksum, VoteRequest,
    },
    sent_trace, shard_requests,
    statistics::{SampleRequest, TableSample},
    trace::request_span,
    usage::{LockWait, ShardUsage, StorageUsage},
    vector::{NearestRequest, NearestRows, VectorIndexStatus},
};
use tokio::time::Instant;

use super::Shard;

/// How long a request waits for a leader to settle or to renew its lease. A late heartbeat then
/// delays transactions instead of failing them. Unit tests advance the lease's clock by hand.
const LEASE_WAIT: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 500 });
const LEASE_POLL: Duration = Duration::from_millis(2);

/// The replicas that may serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// A leader that has its lease before and after the request. The request is dropped when the
    /// tenure ends, so it must not write anything durable.
    Leader,
    /// A leader that has its lease before the request. A success is returned even if the lease has
    /// ended since, because the request has taken effect.
    LeaderEffect,
    /// Like `LeaderEffect`. The transaction is rolled back if the gate refuses its commit. A
    /// validated writer needs no lease.
    Commit(TxnId),
    /// A follower, for read-only gateways, or else like `Leader`.
    FollowerOrLeader,
    AnyReplica,
}

impl Access {
    fn read(context: &RequestContext, otherwise: Access) -> Access {
        if context.any_replica { Access::AnyReplica } else { otherwise }
    }
}

/// Maps a request and its arguments to an `Access`.
macro_rules! access {
    // Reads of rows, which a session may direct to followers.
    (get $request:ident) => {
        Access::read(&$request.context, Access::Leader)
    };
    (scan_rows $request:ident) => {
        Access::read(&$request.context, Access::Leader)
    };
    (read_all $request:ident) => {
        Access::read(&$request.context, Access::Leader)
    };
    (execute $request:ident) => {
        Access::read(&$request.context, Access::Leader)
    };
    (run_program $request:ident) => {
        Access::read(&$request.context, Access::Leader)
    };
    (nearest $request:ident) => {
        Access::read(&$request.context, Access::Leader)
    };
    (open_recent $($_:ident)*) => {
        Access::LeaderEffect
    };
    (open_snapshot $context:ident $_tables:ident) => {
        Access::read($context, Access::LeaderEffect)
    };
    // Read-only gateways send these without a context. A caller that needs the leader's answer
    // sends `confirm_lead` first.
    (copy_position $($_:ident)*) => {
        Access::FollowerOrLeader
    };
    (sequence_get $($_:ident)*) => {
        Access::FollowerOrLeader
    };

    // Durable writes.
    (commit $txn:ident) => {
        Access::Commit($txn)
    };
    (commit_noted $txn:ident $_note:ident) => {
        Access::Commit($txn)
    };
    (write $request:ident) => {
        if $request.commit { Access::LeaderEffect } else { Access::Leader }
    };
    (fence $($_:ident)*) => {
        Access::LeaderEffect
    };
    (meta_write $($_:ident)*) => {
        Access::LeaderEffect
    };
    (resolve_commit $($_:ident)*) => {
        Access::LeaderEffect
    };
    (forget_commit $($_:ident)*) => {
        Access::LeaderEffect
    };
    (set_missing $($_:ident)*) => {
        Access::LeaderEffect
    };
    (resolve_receipt $($_:ident)*) => {
        Access::LeaderEffect
    };
    (change_log $($_:ident)*) => {
        Access::LeaderEffect
    };
    (update_records $($_:ident)*) => {
        Access::LeaderEffect
    };
    (sequence_set $($_:ident)*) => {
        Access::LeaderEffect
    };
    (apply_moving $($_:ident)*) => {
        Access::LeaderEffect
    };
    (drop_ranges $($_:ident)*) => {
        Access::LeaderEffect
    };
    (drop_storage $($_:ident)*) => {
        Access::LeaderEffect
    };

    // The requests of the statements, and the steps, pass the gate themselves.
    (check_all $($_:ident)*) => {
        Access::AnyReplica
    };
    (delegate $($_:ident)*) => {
        Access::AnyReplica
    };

    // Requests that only release something.
    (rollback $($_:ident)*) => {
        Access::AnyReplica
    };
    (rollback_to $($_:ident)*) => {
        Access::AnyReplica
    };
    (release_ranges $($_:ident)*) => {
        Access::AnyReplica
    };

    // Statistics and derived data of this replica.
    (status) => {
        Access::AnyReplica
    };
    (storages) => {
        Access::AnyReplica
    };
    (storage_stats $($_:ident)*) => {
        Access::AnyReplica
    };
    (table_sample $($_:ident)*) => {
        Access::AnyReplica
    };
    (expiry $($_:ident)*) => {
        Access::AnyReplica
    };
    (usage) => {
        Access::AnyReplica
    };
    (offer_space) => {
        Access::AnyReplica
    };
    (storage_health) => {
        Access::AnyReplica
    };
    (vacuum $($_:ident)*) => {
        Access::AnyReplica
    };
    (storage_usage) => {
        Access::AnyReplica
    };
    (reset_usage $($_:ident)*) => {
        Access::AnyReplica
    };
    (lock_waits) => {
        Access::AnyReplica
    };
    (column_copies) => {
        Access::AnyReplica
    };
    (vector_indexes) => {
        Access::AnyReplica
    };
    (vector_index $($_:ident)*) => {
        Access::AnyReplica
    };

    // The replication protocol, which creates the lease and checks roles and terms itself.
    (begin_copy $follower:ident) => {
        if $follower == BACKUP { Access::LeaderEffect } else { Access::AnyReplica }
    };
    (read_log $($_:ident)*) => {
        Access::AnyReplica
    };
    (read_page $($_:ident)*) => {
        Access::AnyReplica
    };
    (replica_status) => {
        Access::AnyReplica
    };
    (pledge $($_:ident)*) => {
        Access::AnyReplica
    };
    (vote $($_:ident)*) => {
        Access::AnyReplica
    };
    (take_lead $($_:ident)*) => {
        Access::AnyReplica
    };
    (pause_writes $($_:ident)*) => {
        Access::AnyReplica
    };
    (confirm $($_:ident)*) => {
        Access::AnyReplica
    };
    (replica_scan $($_:ident)*) => {
        Access::AnyReplica
    };
    (prepare_takeover $($_:ident)*) => {
        Access::AnyReplica
    };
    (checksum_state $($_:ident)*) => {
        Access::AnyReplica
    };

    ($($_:ident)*) => {
        Access::Leader
    };
}

/// A shard as seen by a request that has passed the gate.
pub(super) struct Admitted<'a> {
    shard: &'a Shard,
    access: Access,
    /// The tenure in which the request was admitted.
    pub tenure: u64,
}

impl Deref for Admitted<'_> {
    type Target = Shard;

    fn deref(&self) -> &Shard {
        self.shard
    }
}

impl Shard {
    async fn admit(&self, mut access: Access) -> Result<Admitted<'_>, ShardError> {
        let tenure = self.enter_tenure();
        if access == Access::FollowerOrLeader {
            let is_follower = self.core.replica_state.role() == ReplicaRole::Follower;
            access = if is_follower { Access::AnyReplica } else { Access::Leader };
        }
        // Another shard may have committed already. The commit's quorum proves the leadership.
        let is_exempt = |txn| {
            self.core.check_lease(tenure).is_ok()
                || self.core.validated.contains(txn) && self.core.leads_in(tenure)
        };
        if access != Access::AnyReplica
            && !matches!(access, Access::Commit(txn) if is_exempt(txn))
            && let Err(error) = self.await_lease(tenure).await
        {
            if let Access::Commit(txn) = access
                && let Some(txn) = self.forget(txn)
            {
                self.abandon(&txn);
            }
            return Err(error);
        }
        Ok(Admitted { shard: self, access, tenure })
    }

    async fn await_lease(&self, tenure: u64) -> Result<(), ShardError> {
        let mut until = None;
        loop {
            let Err(error) = self.core.check_lease(tenure) else { return Ok(()) };
            let now = Instant::now();
            if !self.core.leads_in(tenure) || now >= *until.get_or_insert(now + LEASE_WAIT) {
                return Err(error);
            }
            tokio::time::sleep(LEASE_POLL).await;
        }
    }
}

impl Admitted<'_> {
    /// Runs the request, and checks the lease again if its result describes the shard's state.
    async fn serve<T>(
        &self,
        request: Pin<&mut (dyn Future<Output = Result<T, ShardError>> + Send)>,
    ) -> Result<T, ShardError> {
        let result = match self.access {
            Access::AnyReplica => return request.await,
            Access::Leader | Access::FollowerOrLeader => {
                self.core.during_tenure(self.tenure, request).await
            }
            Access::LeaderEffect | Access::Commit(_) => request.await,
        };
        let tenure = self.core.replica_state.tenure();
        if tenure != self.tenure {
            // The request may have been granted a lock after the first release.
            self.release_before(tenure);
        }
        let describes_state = match &result {
            Ok(_) => self.access == Access::Leader,
            Err(
                ShardError::OutcomeUnknown { .. }
                | ShardError::NotLeader { .. }
                | ShardError::Canceled
                | ShardError::Unavailable { .. }
                | ShardError::Poisoned { .. }
                | ShardError::Io { .. },
            ) => false,
            // A later leader may have deleted the row that violates a constraint, for example.
            // `TransactionLost` becomes `NotLeader` too, on which a first statement is retried.
            Err(_) => true,
        };
        if describes_state {
            self.await_lease(self.tenure).await?;
        }
        result
    }
}

macro_rules! gated_shard {
    (
        $($(#[$_doc:meta])* fn $name:ident($($arg:ident: $ty:ty),*) -> $answer:ty;)*
        plain {
            $(
                $(#[$_plain_doc:meta])*
                $_variant:ident = $_pace:ident
                fn $plain:ident($($plain_arg:ident: $plain_ty:ty),*) -> $plain_answer:ty;
            )*
        }
    ) => {
        gated_shard! {
            $($name($($arg: $ty),*) -> $answer;)*
            $($plain($($plain_arg: $plain_ty),*) -> $plain_answer;)*
        }
    };
    ($($name:ident($($arg:ident: $ty:ty),*) -> $answer:ty;)*) => {
        #[async_impl]
        impl ShardClient for Shard {
            fn id(&self) -> ShardId {
                self.core.id
            }

            fn close_snapshot(&self, snapshot: SnapshotId) {
                let view = self.leases.lock().remove(&snapshot);
                drop(view);
            }

            $(async fn $name(&self, $($arg: $ty),*) -> Result<$answer, ShardError> {
                let _span = sent_trace!($name $($arg)*)
                    .and_then(|sent| request_span("shard", stringify!($name), self.core.id, sent));
                let admitted = self.admit(access!($name $($arg)*)).await?;
                // A path, so that a missing handler does not resolve to this method by `Deref`.
                let request = pin!(Admitted::$name(&admitted, $($arg),*));
                admitted.serve(request).await
            })*
        }
    };
}

shard_requests!(gated_shard);
