//! `ShardClient`: a method for each row of `shard_requests!`.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;

use crate::{
    client::{
        BatchStream, CheckDeferredRequest, FragmentRequest, GetRequest, LockRowsRequest, LockedRow,
        MetaWrite, ProgramOutcome, ProgramRequest, RequestContext, ScanRowsRequest, SequenceSpec,
        SequenceState, SequenceValues, ShardStatus, StorageStats, StoredRow, TableLock,
        WriteOutcome, WriteRequest,
    },
    columns::ColumnCopyStatus,
    copies::{Changes, ChangesRequest},
    descriptor::{Fence, TableDescriptor},
    error::ShardError,
    expiry::ExpiryStatus,
    ids::{LogIndex, MoveId, NodeId, Oid, ShardId, SnapshotId, StorageId, Term, TxnId},
    isolation::CopyVersion,
    moves::{
        ApplyMoving, HoldRanges, MovePosition, MovingRequest, MovingRows, RangeChecksum,
        TableRanges,
    },
    notifications::{Notification, QueuePage, QueuePosition},
    replica::{
        ConfirmRequest, CopyStart, LogAnswer, LogRequest, Page, PageRequest, ReplicaStatus,
        StateChecksum, VoteRequest,
    },
    shard_requests,
    statistics::{SampleRequest, TableSample},
    usage::{LockWait, ShardUsage, StorageUsage},
    vector::{NearestRequest, NearestRows, VectorIndexStatus},
};

/// The error for a request that a client neither implements nor can delegate.
fn unanswered(shard: ShardId, request: &str) -> ShardError {
    ShardError::Unavailable { shard, reason: format!("request {request} is not supported") }
}

macro_rules! shard_client {
    (
        $($(#[$doc:meta])* fn $name:ident($($arg:ident: $ty:ty),*) -> $answer:ty;)*
        plain {
            $(
                $(#[$plain_doc:meta])*
                $_variant:ident = $_pace:ident
                fn $plain:ident($($plain_arg:ident: $plain_ty:ty),*) -> $plain_answer:ty;
            )*
        }
    ) => {
        /// Client interface of one shard.
        ///
        /// Callers must run the statements of a transaction sequentially, and must end it with
        /// `commit` or `rollback` on every shard that it used. Implementations must acknowledge
        /// only durable changes, and a failed request must change nothing.
        #[async_trait]
        pub trait ShardClient: Send + Sync + fmt::Debug {
            fn id(&self) -> ShardId;

            /// Returns the wrapped client, which serves the requests that this wrapper does not
            /// implement. A shard itself returns `None`.
            fn behind(&self) -> Option<&dyn ShardClient> {
                None
            }

            /// Returns the ID of the current connection. A different connection may reach a
            /// different leader, which lacks the unreplicated commits of the previous one.
            fn connection(&self) -> u64 {
                self.behind().map_or(0, |behind| behind.connection())
            }

            /// True if each request goes to another process.
            fn is_remote(&self) -> bool {
                self.behind().is_some_and(|behind| behind.is_remote())
            }

            /// Returns the address of the replica that gets the requests, if it is in another process.
            fn remote_address(&self) -> Option<String> {
                self.behind()?.remote_address()
            }

            fn close_snapshot(&self, snapshot: SnapshotId) {
                if let Some(behind) = self.behind() {
                    behind.close_snapshot(snapshot);
                }
            }

            $(
                $(#[$doc])*
                async fn $name(&self, $($arg: $ty),*) -> Result<$answer, ShardError> {
                    match self.behind() {
                        Some(behind) => behind.$name($($arg),*).await,
                        None => Err(unanswered(self.id(), stringify!($name))),
                    }
                }
            )*

            $(
                $(#[$plain_doc])*
                async fn $plain(&self, $($plain_arg: $plain_ty),*) -> Result<$plain_answer, ShardError> {
                    match self.behind() {
                        Some(behind) => behind.$plain($($plain_arg),*).await,
                        None => Err(unanswered(self.id(), stringify!($plain))),
                    }
                }
            )*
        }
    };
}

shard_requests!(shard_client);
