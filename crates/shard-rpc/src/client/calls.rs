//! Implements `ShardClient` for `RemoteShard`. Plain requests are sent as their arguments; the
//! others are in `stateful`.

use std::{
    sync::{Arc, atomic::Ordering},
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
        ConfirmRequest, CopyStart, LogAnswer, LogRequest, Page, PageRequest, ReplicaStatus,
        StateChecksum, VoteRequest,
    },
    sent_trace, shard_requests,
    statistics::{SampleRequest, TableSample},
    trace::request_span,
    usage::{LockWait, ShardUsage, StorageUsage},
    vector::{NearestRequest, NearestRows, VectorIndexStatus},
};

use super::{
    RemoteShard, State,
    connection::{Tables, remote_snapshot},
    stateful,
};
use crate::protocol::{
    call::Call,
    plain::{Argument, Plain},
};

macro_rules! remote_shard {
    (
        $($(#[$_doc:meta])* fn $name:ident($($arg:ident: $ty:ty),*) -> $answer:ty;)*
        plain {
            $(
                $(#[$_plain_doc:meta])*
                $variant:ident = $_pace:ident
                fn $plain:ident($($plain_arg:ident: $plain_ty:ty),*) -> $plain_answer:ty;
            )*
        }
    ) => {
        #[async_impl]
        impl ShardClient for RemoteShard {
            fn id(&self) -> ShardId {
                self.shared.endpoint.shard
            }

            fn is_remote(&self) -> bool {
                true
            }

            fn remote_address(&self) -> Option<String> {
                Some(self.address())
            }

            fn connection(&self) -> u64 {
                match &*self.shared.state.borrow() {
                    State::Up(connection) => connection.epoch,
                    // The epoch that the next connection will have.
                    State::Connecting | State::Down(_) => {
                        self.shared.last_epoch.load(Ordering::Acquire) + 1
                    }
                }
            }

            fn close_snapshot(&self, snapshot: SnapshotId) {
                if let State::Up(connection) = &*self.shared.state.borrow()
                    && let Some(remote) = remote_snapshot(snapshot, connection.epoch)
                {
                    connection.close_snapshot(remote);
                }
            }

            $(async fn $name(&self, $($arg: $ty),*) -> Result<$answer, ShardError> {
                let _span = sent_trace!($name $($arg)*)
                    .and_then(|sent| request_span("gateway", stringify!($name), self.id(), sent));
                stateful::$name(&self.shared, $($arg),*).await
            })*

            $(async fn $plain(&self, $($plain_arg: $plain_ty),*) -> Result<$plain_answer, ShardError> {
                let build = |_tables: &mut Tables<'_>| {
                    Ok(Call::Plain(Plain::$variant($($plain_arg.send(_tables)?),*)))
                };
                self.shared.call(build).await
            })*
        }
    };
}

shard_requests!(remote_shard);
