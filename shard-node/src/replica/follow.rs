//! The follower's side of replication: fetches and stores the leader's log, and sends heartbeats.
//!
//! The next request acknowledges the stored entries. It does not wait until they are applied,
//! which the sequencer does once the commit index covers them.
//!
//! One thread reads the entries from its socket, stores them and acknowledges them. Heartbeats use
//! another thread and connection, so that a slow disk does not end the leader's lease.

use std::{
    convert::Infallible,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex, ShardError,
    client::ShardClient,
    ids::{NodeId, Term},
    replica::{
        LeaderSeen, LogAnswer, LogPipeline, LogRecord, LogRequest, ReplicaRole, SILENCE_MIN,
    },
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    runtime::{Handle, Runtime},
    sync::{Notify, watch},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    blocking::IS_SIMULATED,
    core::Core,
    log::Entry,
    now_micros,
    replica::{
        diverged,
        pipeline::{GROUPS_MAX, REQUESTS_MAX},
        quorum::HEARTBEAT,
        tail::LogEnd,
    },
    shard::Shard,
};

/// A follower without an answer for this long sends a separate heartbeat. Storing or receiving
/// entries can take longer than the leader's lease.
const HEARTBEAT_LATE: Duration = HEARTBEAT.saturating_add(Duration::from_millis(50));

/// How long a follower with nothing to acknowledge waits for its apply before the next request.
const APPLY_WAIT: Duration = Duration::from_millis(100);

/// How long the leader holds a request when it has no new entries.
const QUESTION_WAIT: Duration = Duration::from_secs(5);

/// Pause after a failure: doubled each time up to the longest, so that a leader that comes back is
/// found soon.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How often the leader is asked which vector indexes it has.
const INDEXES_PAUSE: Duration = Duration::from_secs(10);

/// Handle of the task that follows the leader. Dropping it stops the task.
#[derive(Debug)]
pub struct Replication {
    _task: AbortOnDropHandle<()>,
    _thread: OwnThread,
    is_apart: watch::Receiver<bool>,
}

/// The thread that fetches and stores entries, if there is one.
#[derive(Debug)]
struct OwnThread(Option<Runtime>);

impl Drop for OwnThread {
    fn drop(&mut self) {
        // Waiting for a running sync would block the caller's runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A follower's way to its leader's log.
#[derive(Clone, Copy)]
struct Fetcher<'a> {
    replica: &'a Shard,
    node: NodeId,
    leader: &'a dyn ShardClient,
    /// True if no other work runs on this thread.
    may_block: bool,
}

impl Replication {
    /// Waits until the replica needs a full copy: the leader has purged the entries that it
    /// needs, or lacks entries that it has applied.
    pub async fn apart(&self) {
        let mut is_apart = self.is_apart.clone();
        if is_apart.wait_for(|is_apart| *is_apart).await.is_err() {
            // It has ended with the shard.
            std::future::pending::<()>().await;
        }
    }
}

impl Shard {
    /// Returns the newest term that this replica has seen.
    pub fn term(&self) -> Term {
        self.core.replica_state.term()
    }

    pub fn role(&self) -> ReplicaRole {
        self.core.replica_state.role()
    }

    /// Returns whether this replica led in that term, or `None` if no leader was ever assigned.
    pub fn was_leader(&self) -> Option<bool> {
        self.core.log.vote().map(|vote| vote.is_committed && vote.term >= self.term())
    }

    /// Stops accepting writes, because another replica leads or may lead.
    pub fn step_down(&self) {
        let replica_state = &self.core.replica_state;
        replica_state.follow(replica_state.term());
    }

    /// Follows a leader as node `node`, on the threads of the caller's runtime.
    pub fn replicate(self: &Arc<Shard>, node: NodeId, leader: Arc<dyn ShardClient>) -> Replication {
        self.start_replication(node, leader.clone(), leader, OwnThread(None))
    }

    /// Follows a leader on a new thread, for which `connect` opens a second connection.
    #[doc(hidden)]
    pub fn replicate_on_thread(
        self: &Arc<Shard>,
        node: NodeId,
        leader: Arc<dyn ShardClient>,
        connect: &dyn Fn() -> Arc<dyn ShardClient>,
    ) -> io::Result<Replication> {
        if IS_SIMULATED.get() {
            return Ok(self.start_replication(node, leader, connect(), OwnThread(None)));
        }
        let mut builder = cortex_limits::threads::runtime("cortexdb-follow");
        let runtime = builder.worker_threads(1).build()?;
        let source = {
            let _entered = runtime.enter();
            connect()
        };
        Ok(self.start_replication(node, leader, source, OwnThread(Some(runtime))))
    }

    /// Fetches the log from `source`, and sends all other requests to `leader`.
    fn start_replication(
        self: &Arc<Shard>,
        node: NodeId,
        leader: Arc<dyn ShardClient>,
        source: Arc<dyn ShardClient>,
        thread: OwnThread,
    ) -> Replication {
        self.step_down();
        let indexes_due = Arc::new(Notify::new());
        let (replica, due, may_block) = (self.clone(), indexes_due.clone(), thread.0.is_some());
        let runtime = thread.0.as_ref().map_or_else(Handle::current, |it| it.handle().clone());
        let following = AbortOnDropHandle::new(runtime.spawn(async move {
            follow(Fetcher { replica: &replica, node, leader: &*source, may_block }, &due).await
        }));
        let (apart, is_apart) = watch::channel(false);
        let replica = self.clone();
        let task = tokio::spawn(async move {
            let is_apart = tokio::select! {
                biased;
                is_apart = following => is_apart.unwrap_or(false),
                never = send_heartbeats(&replica, node, &*leader) => match never {},
                never = keep_indexes(&replica, &*leader, &indexes_due) => match never {},
            };
            apart.send_replace(is_apart);
        });
        Replication { _task: AbortOnDropHandle::new(task), _thread: thread, is_apart }
    }
}

/// Runs until the shard closes. Returns true earlier if the replica needs a full copy.
async fn follow(fetcher: Fetcher<'_>, indexes_due: &Notify) -> bool {
    let replica = fetcher.replica;
    let mut pause = PAUSE_MIN;
    let mut is_logged = false;
    let mut indexes_known: Option<Instant> = None;
    while !replica.is_closed() {
        let tail = &replica.core.tail;
        // The leader must not hold the request for long while there is progress to report.
        let wait = if tail.is_applying() { APPLY_WAIT } else { QUESTION_WAIT };
        let before = tail.flushed();
        let error = match fetch(fetcher, wait).await {
            Ok(true) => {
                let end = tail.flushed();
                if end == before || tail.commit_index() >= end.place.index {
                    let _ = tokio::time::timeout(APPLY_WAIT, tail.applied()).await;
                }
                (pause, is_logged) = (PAUSE_MIN, false);
                if indexes_known.is_none_or(|known| known.elapsed() > INDEXES_PAUSE) {
                    indexes_known = Some(Instant::now());
                    indexes_due.notify_one();
                }
                continue;
            }
            Ok(false) => return true,
            Err(error) => error,
        };
        // Log once per outage of the leader.
        if pause == PAUSE_MAX && !is_logged {
            is_logged = true;
            tracing::warn!(
                shard = %replica.core.id,
                %error,
                "could not replicate from the leader; retrying"
            );
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
    false
}

/// Keeps the leader's lease and this replica's election timer alive while `follow` is busy.
async fn send_heartbeats(replica: &Shard, node: NodeId, leader: &dyn ShardClient) -> Infallible {
    let core = &replica.core;
    loop {
        let mut pause = HEARTBEAT_LATE.saturating_sub(replica.leader_silence());
        if pause.is_zero() {
            pause = HEARTBEAT_LATE;
            if core.quorum.is_on() && core.check_healthy().is_ok() && !replica.is_closed() {
                let (request, _) = request(core, node, Duration::ZERO);
                let answer = leader.read_log(LogRequest { is_heartbeat: true, ..request });
                if let Ok(Ok(LogAnswer::Entries { number, .. })) =
                    tokio::time::timeout(SILENCE_MIN, answer).await
                {
                    core.quorum.hear_answer(number);
                }
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Returns the next request, and the end of the log that it reports.
pub(crate) fn request(core: &Core, node: NodeId, wait: Duration) -> (LogRequest, LogEnd) {
    // The term is read last: a promise or an acknowledgement must not carry an older one.
    let heard = core.quorum.last_answer();
    let (mut progress, end) = (core.progress(), core.tail.flushed());
    progress.flushed = end.place;
    let request = LogRequest {
        follower: node,
        progress,
        opening: end.opening,
        heard,
        wait,
        committed: Some(core.tail.commit_index()),
        last_term: end.term,
        is_heartbeat: false,
        is_pipelined: false,
        term: core.replica_state.term(),
    };
    (request, end)
}

/// Sends one request and stores the answer. Returns false if the replica needs a full copy.
async fn fetch(fetcher: Fetcher<'_>, wait: Duration) -> Result<bool, ShardError> {
    let Fetcher { replica, node, leader, .. } = fetcher;
    let core = replica.core.clone();
    let (request, end) = request(&core, node, wait);
    let answer = leader.read_log(request).await?;
    let LogAnswer::Entries { pipeline, .. } = answer else {
        let status = leader.replica_status().await?;
        let truncate = move || diverged::truncate(&core, node, &status);
        return crate::blocking(truncate).await.map_err(|_| replica.stopped())?;
    };
    accept(fetcher, end, answer).await?;
    if pipeline.is_some() && !wait.is_zero() {
        Box::pin(fetch_pipelined(fetcher)).await?;
    }
    Ok(true)
}

/// Keeps several requests open, for as long as the leader wants that and its answers continue this
/// log. The next plain request fetches whatever is dropped here.
async fn fetch_pipelined(fetcher: Fetcher<'_>) -> Result<(), ShardError> {
    let Fetcher { replica, node, leader, .. } = fetcher;
    let (core, begun) = (&replica.core, Instant::now());
    let (mut open, mut early) = (FuturesUnordered::new(), Vec::new());
    // The caller has periodic work.
    while !replica.is_closed() && begun.elapsed() < INDEXES_PAUSE {
        let end = core.tail.flushed();
        let next = Some(LogPipeline { after: end.place.index, opening: end.opening });
        let follows =
            |it: &LogAnswer| matches!(it, LogAnswer::Entries { pipeline, .. } if *pipeline == next);
        if let Some(at) = early.iter().position(follows) {
            accept(fetcher, end, early.remove(at)).await?;
            // With nothing to acknowledge, the next request should report the apply.
            if core.tail.commit_index() >= core.tail.flushed().place.index {
                let _ = tokio::time::timeout(APPLY_WAIT, core.tail.applied()).await;
            }
        } else if early.len() >= GROUPS_MAX {
            break;
        } else {
            while open.len() + early.len() < REQUESTS_MAX {
                let (request, _) = request(core, node, QUESTION_WAIT);
                open.push(leader.read_log(LogRequest { is_pipelined: true, ..request }));
            }
            match open.next().await.transpose()? {
                // A later answer has overtaken this one.
                Some(LogAnswer::Entries { pipeline: Some(at), ref entries, .. })
                    if at.after < end.place.index && entries.is_empty() => {}
                Some(answer @ LogAnswer::Entries { pipeline: Some(_), .. }) => early.push(answer),
                _ => break,
            }
        }
    }
    Ok(())
}

/// Stores an answer whose entries follow `end`.
async fn accept(fetcher: Fetcher<'_>, end: LogEnd, answer: LogAnswer) -> Result<(), ShardError> {
    let replica = fetcher.replica;
    let LogAnswer::Entries { term, entries, leader: place, number, committed, retained, .. } =
        answer
    else {
        return Ok(());
    };
    let core = replica.core.clone();
    *core.leader.lock() = Some(LeaderSeen { place, seen_micros: now_micros() });
    core.quorum.hear_answer(number);
    if let Some(retained) = retained.filter(|_| replica.role() == ReplicaRole::Follower) {
        core.followers.retain_after(retained);
    }
    // The leader's commit index says nothing about entries that were not compared with its log.
    let matched = LogIndex(end.place.index.0 + entries.len() as u64);
    let committed = committed.unwrap_or(place.index).min(matched);
    if !entries.is_empty() || committed > core.tail.commit_index() || term > core.tail.stored_term()
    {
        let store = move || store(&core, term, end, entries, committed);
        let stored = match fetcher.may_block {
            true => catch_unwind(AssertUnwindSafe(store)).ok(),
            false => crate::blocking(store).await.ok(),
        };
        stored.ok_or_else(|| replica.stopped())??;
    }
    Ok(())
}

/// Appends a leader's entries after `end`, durably, and raises the commit index.
fn store(
    core: &Core,
    term: Term,
    end: LogEnd,
    records: Vec<LogRecord>,
    committed: LogIndex,
) -> Result<(), ShardError> {
    let mut log = core.log_writer()?;
    if term < core.replica_state.term() {
        return Err(ShardError::NotLeader { shard: core.id });
    }
    if term > core.tail.stored_term() {
        log.enter_term(term, false)?;
    }
    // A deposed leader may have appended entries without a sync.
    log.sync()?;
    if core.replica_state.role() != ReplicaRole::Follower || core.tail.flushed() != end {
        let reason = format!("the log of this replica being at entry {}", log.end().index);
        return Err(ShardError::Conflict { reason });
    }
    let entry = |(record, index): (LogRecord, u64)| Entry {
        term: record.term,
        index: LogIndex(index),
        payload: record.payload,
    };
    let entries: Vec<Entry> = records.into_iter().zip(end.place.index.0 + 1..).map(entry).collect();
    if entries.last().is_some_and(|last| last.index > committed) {
        log.limit_recovery()?;
    }
    log.append(entries, true)?;
    log.sync()?;
    log.commit(committed);
    Ok(())
}

/// Fetches once and waits until the committed entries are applied.
#[cfg(test)]
pub(crate) async fn step(
    replica: &Shard,
    node: NodeId,
    leader: &dyn ShardClient,
    wait: Duration,
) -> Result<bool, ShardError> {
    let is_following = fetch(Fetcher { replica, node, leader, may_block: false }, wait).await?;
    let applied = tokio::time::timeout(Duration::from_secs(30), replica.core.tail.applied()).await;
    applied.map_err(|_| replica.stopped())?;
    Ok(is_following)
}

async fn keep_indexes(replica: &Shard, leader: &dyn ShardClient, due: &Notify) -> Infallible {
    loop {
        due.notified().await;
        copy_indexes(replica, leader).await;
    }
}

/// Starts building the vector indexes that the leader has. They are not logged, and must be ready
/// when this replica leads.
async fn copy_indexes(replica: &Shard, leader: &dyn ShardClient) {
    let Ok(indexes) = leader.vector_indexes().await else { return };
    for (table, position) in indexes {
        // A leader that serves no search keeps the descriptor of a change that was rolled back.
        if replica.core.vectors.has_discarded(&table, position) {
            continue;
        }
        // An index whose table has not arrived yet is retried later.
        if let Err(error) = replica.vector_index(table, position).await {
            tracing::debug!(
                shard = %replica.core.id,
                %error,
                "could not start building a vector index"
            );
        }
    }
}
