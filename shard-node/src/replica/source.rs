//! The leader's answers to followers: log entries, or pages of its entire state.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError,
    ids::NodeId,
    replica::{
        ConfirmRequest, CopyStart, LOG_BYTES, LogAnswer, LogPipeline, LogRequest, Page,
        PageRequest, Progress, ReplicaRole, ReplicaStatus, StateChecksum,
    },
};
use tokio::sync::oneshot;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    apply::dropping,
    core::Core,
    log::{LogError, LogId},
    log_reader::{self, Stop},
    replica::{log_part, pipeline::Sent, quorum::HEARTBEAT},
    shard::Shard,
    stats::storage_of,
    storage::{KeyRange, Keyspace, after},
    txn::request::{Request, await_reply},
};

/// How often a leader checks whether its disk responds again.
const DISK_POLL: Duration = Duration::from_millis(10);

/// How long a new commit index waits for entries to travel with. Under load the next group follows
/// sooner, which saves a round trip for each commit.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// Answers `read_log`.
pub(crate) async fn read_log(
    shard: &Shard,
    mut request: LogRequest,
) -> Result<LogAnswer, ShardError> {
    let core = &shard.core;
    if request.term > core.replica_state.term() {
        tracing::warn!(
            shard = %core.id,
            term = %request.term,
            "another replica has become the shard's leader"
        );
        core.replica_state.follow(request.term);
    }
    // The log can be truncated between two tenures, so all that is read from it is checked again.
    let (tenure, term) = (core.replica_state.tenure(), core.replica_state.term());
    let check_leading = || match core.replica_state.role() != ReplicaRole::Follower
        && core.replica_state.tenure() == tenure
    {
        true => Ok(()),
        false => Err(ShardError::NotLeader { shard: core.id }),
    };
    let after = request.progress.flushed.index;
    let opening = (after <= core.tail.offered()).then(|| core.incarnations.of(after));
    check_leading()?;
    if opening != Some(request.opening) {
        // An incarnation that is too old to be remembered has the mark 0, and proves nothing.
        if request.last_term == term && opening != Some(0) {
            return Err(stop_outdated(core, &request));
        }
        return Ok(LogAnswer::Apart);
    }
    if core.log.first_index().0 > after.0 + 1 {
        return Ok(LogAnswer::Apart);
    }
    let pacing = &core.followers.pacing;
    let is_overtaken = request.is_pipelined && after < core.followers.flushed(request.follower);
    let is_spare = !request.is_heartbeat
        && !is_overtaken
        && core.quorum.majority(&core.followers).is_some_and(|(by_majority, _)| {
            pacing.acknowledge(request.follower, after, by_majority)
        });
    core.followers.hear(&request, core.published.load().lsn, || check_leading().is_ok());
    if let Some(followed) = core.quorum.renew(|node| core.followers.promised(node)) {
        core.barrier.follow(followed);
    }
    let wait = if core.quorum.is_on() { request.wait.min(HEARTBEAT) } else { request.wait };
    let (pipeline, mut after, mut turn) = (&core.followers.pipeline, after, None);
    if request.is_pipelined {
        let sent = turn.insert(pipeline.sent_to(request.follower).lock_owned().await);
        after = after.max(sent.last.min(core.tail.offered()));
        request.committed = request.committed.max(sent.committed);
    }
    if !request.is_heartbeat {
        // After a timeout the answer is a heartbeat.
        let _ = tokio::time::timeout(wait, await_news(core, &request, after, is_spare)).await;
    }
    await_disk(core, wait).await?;
    let leader = core.published.load().place();
    let (end, committed) = match core.quorum.is_on() {
        true => (core.tail.offered(), Some(core.tail.commit_index())),
        false => (leader.index, None),
    };
    let end = if request.is_heartbeat { after } else { end };
    let committed = committed.map(|newest| match request.committed {
        Some(known)
            if end > after && !wait.is_zero() && !pacing.is_commit_due(request.follower) =>
        {
            known.min(newest)
        }
        _ => newest,
    });
    let entries = log_reader::records(core, LogIndex(after.0 + 1)..LogIndex(end.0 + 1)).await;
    let is_wanted =
        core.quorum.is_on() && !is_spare && !pacing.is_suspended() && pipeline.wants_requests();
    let position = is_wanted.then(|| LogPipeline { after, opening: core.incarnations.of(after) });
    check_leading()?;
    let entries = match entries {
        Ok(entries) => entries,
        // A full copy does not need the damaged entries.
        Err(Stop::Log(LogError::Corrupt { .. }))
            if after < leader.index && log_part::is_empty(core) =>
        {
            return Ok(LogAnswer::Apart);
        }
        Err(stop) => return stop.if_lost(core.id, LogAnswer::Apart),
    };
    let sent = Sent { last: LogIndex(after.0 + entries.len() as u64), committed };
    match &mut turn {
        Some(turn) => **turn = sent,
        None if is_wanted && !request.is_heartbeat => pipeline.restart(request.follower, sent),
        None => {}
    }
    let number = LogId::random().0 as u64;
    let retained = Some(core.followers.answered(request.follower, number, leader));
    Ok(LogAnswer::Entries {
        term,
        entries,
        leader,
        number,
        committed,
        retained,
        pipeline: position,
    })
}

/// Waits until there is something to send to a follower.
async fn await_news(core: &Core, request: &LogRequest, after: LogIndex, is_spare: bool) {
    let is_raft = core.quorum.is_on();
    let mut newest = if is_raft { core.tail.logged.subscribe() } else { core.applied.subscribe() };
    let commit = async {
        let Some(known) = request.committed.filter(|known| is_raft && *known < after) else {
            return std::future::pending().await;
        };
        // The sender lives as long as the shard.
        let _ = core.tail.committed.subscribe().wait_for(|committed| *committed > known).await;
        tokio::time::sleep(COMMIT_DELAY).await;
    };
    let news = async {
        tokio::select! {
            biased;
            _ = newest.wait_for(|newest| *newest > after) => {}
            () = commit => {}
        }
        if is_spare {
            let (end, stored) = (core.tail.flushed().place, request.progress.flushed);
            core.followers.pacing.delay_spare(end.lsn.0.saturating_sub(stored.lsn.0)).await;
        }
    };
    let answered = core.followers.promised(request.follower);
    tokio::select! {
        biased;
        () = news => {}
        () = core.quorum.switched() => {}
        () = core.barrier.wanted_since(answered) => {}
        // Only a plain request follows the apply, which the caller may wait for.
        () = core.followers.pacing.suspended(), if request.is_pipelined => {}
    }
}

/// Stops a leader that lacks entries of its own term. It wrote them, so it has lost data since.
fn stop_outdated(core: &Core, request: &LogRequest) -> ShardError {
    let reason = format!(
        "node {} has log entry {} of term {}, which this replica wrote and no longer has: its data \
         directory is outdated or was replaced. Put the current directory back, or promote \
         another replica",
        request.follower, request.progress.flushed.index, request.last_term
    );
    core.stop_writes(&reason);
    core.replica_state.follow(core.replica_state.term());
    ShardError::Poisoned { shard: core.id, reason }
}

/// A leader with a stalled disk stays silent, so that another leader is elected.
async fn await_disk(core: &Core, wait: Duration) -> Result<(), ShardError> {
    let since = Instant::now();
    while !core.quorum.can_write() {
        if since.elapsed() >= wait {
            let reason = "its disk is not responding".to_owned();
            return Err(ShardError::Unavailable { shard: core.id, reason });
        }
        tokio::time::sleep(DISK_POLL).await;
    }
    Ok(())
}

/// Answers `begin_copy`.
pub(crate) async fn begin_copy(
    shard: &Shard,
    node: NodeId,
    pause: Duration,
) -> Result<CopyStart, ShardError> {
    let core = &shard.core;
    if core.replica_state.role() == ReplicaRole::Follower {
        return Err(ShardError::NotLeader { shard: core.id });
    }
    let (reply, answer) = oneshot::channel();
    let begin = Request::BeginCopy { node, copy: LogId::random().0 as u64, pause, reply };
    shard.requests.send(begin).await.map_err(|_closed| shard.stopped())?;
    await_reply(&shard.requests, answer).await.map_err(|_closed| shard.stopped())?
}

/// Answers `read_page`.
pub(crate) fn read_page(core: &Core, request: &PageRequest) -> Result<Page, ShardError> {
    let Some(state) = core.followers.copying(request.copy) else {
        let reason = "a discarded copy, which must be restarted".to_owned();
        return Err(ShardError::Conflict { reason });
    };
    if request.part == log_part::PART {
        return log_part::read(core, &state, &request.start);
    }
    let Some(keyspace) = Keyspace::from_byte(request.part) else {
        let what = format!("part {} of a copy", request.part);
        return Err(ShardError::Internal { shard: core.id, what });
    };
    let range = KeyRange { start: request.start.clone(), end: None };
    let (mut entries, mut n_bytes): (Vec<(Bytes, Bytes)>, _) = (Vec::new(), 0);
    for entry in state.snapshot.range(keyspace, range, false) {
        let (key, value) = entry.map_err(|error| core.storage_error(error))?;
        n_bytes += key.len() + value.len();
        entries.push((key, value));
        if n_bytes >= LOG_BYTES {
            break;
        }
    }
    let next = entries.last().filter(|_| n_bytes >= LOG_BYTES).map(|(last, _)| after(last));
    if next.is_none() && Keyspace::ALL.last() == Some(&keyspace) {
        core.followers.end_copy(request.copy);
    }
    Ok(Page { entries, next })
}

/// Answers `confirm`.
pub(crate) async fn confirm(core: &Core, request: ConfirmRequest) -> Result<bool, ShardError> {
    let index = core.published.load().applied;
    confirm_entry(core, index, request).await
}

/// Waits until the followers have an entry. Returns false on timeout.
pub(crate) async fn confirm_entry(
    core: &Core,
    index: LogIndex,
    request: ConfirmRequest,
) -> Result<bool, ShardError> {
    let tenure = core.replica_state.tenure();
    let mut changes = core.followers.subscribe();
    let _waiter = core.followers.pacing.suspend();
    let confirmed = async {
        while !core.followers.have(index, &request) {
            // The sender lives as long as the shard.
            let _ = changes.changed().await;
            // A paused leader still ships its log.
            core.check_tenure(tenure).and(core.check_healthy())?;
        }
        Ok(true)
    };
    tokio::time::timeout(request.wait, confirmed).await.unwrap_or(Ok(false))
}

/// Answers `checksum_state`.
pub(crate) async fn checksum_state(
    shard: &Shard,
    at: LogIndex,
    wait: Duration,
) -> Result<StateChecksum, ShardError> {
    let core = shard.core.clone();
    let mut applied = core.applied.subscribe();
    // After a timeout, the state reports its actual position.
    let _ = tokio::time::timeout(wait, applied.wait_for(|applied| *applied >= at)).await;
    let state = core.published.load_full();
    if state.applied != at {
        let reason = format!("this replica being at entry {}, and not at {at}", state.applied);
        return Err(ShardError::Conflict { reason });
    }
    let sum = move || {
        let (mut entries, mut checksum) = (0, Xxh3::new());
        // Each replica deletes the keys of a dropped table at its own pace, outside of the log.
        let dropped = dropping(&*state.snapshot).map_err(|error| core.storage_error(error))?;
        for keyspace in Keyspace::ALL {
            let has_storages = matches!(keyspace, Keyspace::Rows | Keyspace::Index);
            for entry in state.snapshot.range(keyspace, KeyRange::prefix(&[]), false) {
                let (key, value) = entry.map_err(|error| core.storage_error(error))?;
                if has_storages && dropped.binary_search(&storage_of(&key)).is_ok() {
                    continue;
                }
                for part in [&key, &value] {
                    checksum.update(&(part.len() as u32).to_be_bytes());
                    checksum.update(part);
                }
                entries += 1;
            }
        }
        Ok(StateChecksum { entries, checksum: checksum.digest() })
    };
    crate::blocking(sum).await.map_err(|_| shard.stopped())?
}

/// Answers `replica_status`.
pub(crate) fn status(core: &Core) -> ReplicaStatus {
    loop {
        // A follower truncates by this status, so its role, term and log must be of one tenure.
        let tenure = core.replica_state.tenure();
        let (term, applied) = (core.replica_state.term(), core.published.load().place());
        let end = core.tail.flushed();
        let incarnations = core.incarnations.all();
        let role = core.replica_state.role();
        let status = ReplicaStatus {
            role,
            term,
            last_term: end.term,
            progress: Progress { flushed: end.place, applied },
            leader: core.leader.lock().filter(|_| role == ReplicaRole::Follower),
            openings: incarnations,
            followers: core.followers.status(),
            voters: core.voters(),
            electors: core.quorum.electors(),
            node: *core.election.node.lock(),
        };
        if core.replica_state.tenure() == tenure {
            return status;
        }
    }
}
