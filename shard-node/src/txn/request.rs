//! Requests to the sequencer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, MoveId, ShardError, StorageId,
    commits::Receipt,
    ids::{NodeId, Term},
    log_holds::LogChange,
    moves::TableRanges,
    replica::CopyStart,
};
use tokio::sync::{
    mpsc,
    oneshot::{self, error::TryRecvError},
};

use super::{Txn, staging::Owner};
use crate::{
    checkpoint::Checkpoint,
    fences::FenceKey,
    storage::{FlushToken, Op},
};

/// Requests that wait for the sequencer; beyond it, callers wait. More than sessions that can
/// commit at once.
pub(crate) const QUEUE_REQUESTS_MAX: usize = 4096;

pub(crate) type Reply<T> = oneshot::Sender<Result<T, ShardError>>;

/// Waits for the reply to a request. Fails if the sequencer stops without replying.
///
/// A request that is sent while the queue closes can stay in it for as long as any sender exists.
/// Its `Reply` is then not dropped, so waiting for the reply alone would never end.
pub(crate) async fn await_reply<T>(
    requests: &mpsc::Sender<Request>,
    mut answer: oneshot::Receiver<T>,
) -> Result<T, TryRecvError> {
    tokio::select! {
        biased;
        reply = &mut answer => reply.map_err(|_| TryRecvError::Closed),
        () = requests.closed() => answer.try_recv(),
    }
}

pub(crate) enum Request {
    Commit {
        txn: Arc<Txn>,
        reply: Reply<LogIndex>,
    },
    /// Aborts the commit with this receipt, unless it is logged.
    Abort {
        tenure: u64,
        receipt: Receipt,
        reply: Reply<LogIndex>,
    },
    /// Logs chunks of a stage, or with `owner` its start.
    Stage {
        tenure: u64,
        entries: Vec<Bytes>,
        owner: Option<Owner>,
        reply: Reply<LogIndex>,
    },
    /// Changes outside of transactions: the catalog's rows, sequences, row ids.
    Write {
        /// The tenure in which `ops` were computed. The sequencer refuses them in any other.
        tenure: u64,
        guard: Option<Guard>,
        ops: Vec<Op>,
        reply: Reply<LogIndex>,
    },
    /// Logs a stamp and a change of the log holds.
    ChangeLog {
        tenure: u64,
        change: LogChange,
        reply: Reply<LogIndex>,
    },
    /// Raises fences outside of transactions.
    Fence {
        fences: BTreeMap<FenceKey, u64>,
        reply: Reply<LogIndex>,
    },
    /// Writes nothing. Answered when all earlier requests are durable and visible.
    Barrier {
        reply: Reply<LogIndex>,
    },
    /// Like `Barrier`. Later requests wait for this time.
    Delay {
        time: Duration,
        reply: Reply<LogIndex>,
    },
    /// A move has ended here: its position is forgotten, its ranges are deleted later.
    EndMove {
        id: MoveId,
        tables: Arc<Vec<TableRanges>>,
        reply: Reply<LogIndex>,
    },
    /// Deletes rows that have moved away, with their index entries.
    CleanRanges {
        id: MoveId,
        /// Each with the stored size of what it deletes.
        deletes: Vec<(Op, Option<u64>)>,
        reply: Reply<LogIndex>,
    },
    /// The ranges of a move are deleted.
    Cleaned {
        id: MoveId,
        reply: Reply<LogIndex>,
    },
    /// Forgets storages; their keys are deleted later.
    Drop {
        storages: Vec<StorageId>,
        reply: Reply<LogIndex>,
    },
    /// Deletes keys of a dropped storage. Not logged: replaying `Dropped` deletes them again.
    Clean {
        ops: Vec<Op>,
        reply: Reply<()>,
    },
    /// All keys of a dropped storage are gone.
    Dropped {
        storage: StorageId,
        reply: Reply<LogIndex>,
    },
    /// Starts flushing the state as it is now.
    BeginCheckpoint {
        reply: Reply<CheckpointStart>,
    },
    /// Purges the log up to an index that a checkpoint covers, and records the newest link before
    /// it.
    Purge {
        index: LogIndex,
        linked: LogIndex,
        reply: Reply<()>,
    },
    /// Leader: logs the start of its incarnation, unless it already has.
    Open {
        reply: Reply<LogIndex>,
    },
    /// Follower: takes writes from now on.
    Lead {
        term: Term,
        reply: Reply<()>,
    },
    /// Leader: pins the state as it is now for a new follower.
    BeginCopy {
        node: NodeId,
        copy: u64,
        /// Later requests wait for this time.
        pause: Duration,
        reply: Reply<CopyStart>,
    },
    Stop,
}

/// A key of `Keyspace::Kv` and its expected value.
pub(crate) struct Guard {
    pub key: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// The contents of a checkpoint, valid once the flush is done.
pub(crate) struct CheckpointStart {
    pub checkpoint: Checkpoint,
    pub token: FlushToken,
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn request_that_is_sent_while_the_queue_closes_fails() {
        let ((requests, queue), (reply, answer)) = (mpsc::channel(1), oneshot::channel());
        let place = requests.try_reserve().expect("the queue is empty");
        drop(queue);
        place.send(Request::Clean { ops: Vec::new(), reply });
        assert!(matches!(await_reply(&requests, answer).now_or_never(), Some(Err(_))));
    }
}
