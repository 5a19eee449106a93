//! Commits a group: appends it, syncs it, waits for the quorum, and answers its requests.

use std::{collections::VecDeque, time::Duration};

use cortex_shard_api::{LogIndex, ShardError, replica::Place};
use tokio::time::{Instant, sleep_until};

use super::{Answer, Group, Sequencer};
use crate::{
    entry::OpWriter,
    log::Entry,
    replica::{pipeline::GROUPS_MAX, tail::LogWriter},
    simulation,
};

/// Under Raft, a large transaction is synced and shipped after this many chunks. Followers then
/// store it while it is written, and no single sync is long enough to look like a stalled disk.
const CHUNKS_PER_SYNC: u64 = 4;

/// The pipeline is emptied at this interval while stages are open, to find abandoned ones.
const STAGES_CHECK: Duration = Duration::from_secs(5);

/// The part of a `Group` that one sync has made durable. Later requests join the same `Group`, so
/// that their checks see all changes that are not published yet.
struct Synced {
    last: Place,
    lengths: Lengths,
    begun: Instant,
    synced: Instant,
    /// The time that later parts have taken to sync. It must not make the quorum look slow.
    busy: Duration,
}

/// Numbers of items in the lists of a `Group`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Lengths {
    n_entries: usize,
    n_answers: usize,
    n_kv: usize,
    n_moves: usize,
}

impl Group {
    fn lengths(&self) -> Lengths {
        Lengths {
            n_entries: self.to_apply.len(),
            n_answers: self.answers.len(),
            n_kv: self.kv.len(),
            n_moves: self.moves.len(),
        }
    }

    /// Returns the numbers of the items after these parts.
    fn lengths_after(&self, parts: &VecDeque<Synced>) -> Lengths {
        parts.iter().map(|it| it.lengths).fold(self.lengths(), |left, part| Lengths {
            n_entries: left.n_entries - part.n_entries,
            n_answers: left.n_answers - part.n_answers,
            n_kv: left.n_kv - part.n_kv,
            n_moves: left.n_moves - part.n_moves,
        })
    }
}

impl Sequencer {
    /// Returns the log's writer, unless this leader's tenure has ended.
    fn log(&self) -> Result<LogWriter<'_>, ShardError> {
        let log = self.core.log_writer()?;
        match self.core.replica_state.tenure() == self.tenure {
            true => Ok(log),
            false => Err(ShardError::NotLeader { shard: self.core.id }),
        }
    }

    fn append(&self, entries: Vec<Entry>) -> Result<(), ShardError> {
        let (mut log, is_raft) = (self.log()?, self.core.quorum.is_on());
        if is_raft {
            log.limit_recovery()?;
        }
        log.append(entries, is_raft)
    }

    pub(super) fn append_chunk(&mut self, writer: OpWriter) -> Result<(), ShardError> {
        let (index, payload) = (self.next, writer.finish());
        self.end.0 += payload.len() as u64;
        self.append(vec![Entry { term: self.term, index, payload }])?;
        self.next.0 += 1;
        if self.core.quorum.is_on() && index.0.is_multiple_of(CHUNKS_PER_SYNC) {
            self.log()?.sync()?;
        }
        Ok(())
    }

    /// Appends the entries that the group has collected.
    pub(super) fn write_out(&self, group: &mut Group) -> Result<(), ShardError> {
        if !group.unwritten.is_empty() {
            self.append(std::mem::take(&mut group.unwritten))?;
            group.has_written = true;
        }
        Ok(())
    }

    /// Makes the group's new entries durable here, and offers them to the followers.
    async fn sync(&mut self, group: &mut Group, lengths: Lengths) -> Result<Synced, ShardError> {
        // An entry that reached the log can still be committed, by a restart or a later leader.
        let unknown = || ShardError::OutcomeUnknown { shard: self.core.id };
        match self.write_out(group) {
            Ok(()) => {}
            Err(error @ ShardError::NotLeader { .. }) if !group.has_written => return Err(error),
            Err(_) => return Err(unknown()),
        }
        let last = Place { index: LogIndex(self.next.0 - 1), lsn: self.end };
        if self.core.quorum.is_on() {
            self.log().inspect(LogWriter::offer).map_err(|_| unknown())?;
            simulation::await_sync().await;
        }
        let begun = Instant::now();
        let synced = self.log().and_then(|mut log| log.sync());
        synced.map_err(|_| ShardError::OutcomeUnknown { shard: self.core.id })?;
        Ok(Synced { last, lengths, begun, synced: Instant::now(), busy: Duration::ZERO })
    }

    /// Raises the commit index, after the wait for the quorum.
    fn confirm(&self, part: &Synced, has_quorum: bool) -> Result<Place, ShardError> {
        let log = self.log().ok().filter(|_| has_quorum);
        log.ok_or(ShardError::OutcomeUnknown { shard: self.core.id })?.commit(part.last.index);
        self.core.usage.commit_times.add(part.begun.elapsed());
        self.core.followers.pipeline.note_wait(part.synced.elapsed().saturating_sub(part.busy));
        Ok(part.last)
    }

    /// Commits the group, and with it all earlier entries. Returns the position of its last entry.
    pub(super) async fn commit(&mut self, group: &mut Group) -> Result<Place, ShardError> {
        let (part, core) = (self.sync(group, group.lengths()).await?, self.core.clone());
        let has_quorum = core.await_quorum(part.last.index, self.tenure).await;
        self.confirm(&part, has_quorum)
    }

    /// Commits and publishes the group, then answers its requests.
    pub(super) async fn finish(&mut self, mut group: Group) {
        if !group.to_apply.is_empty() {
            let (committed, lengths) = (self.commit(&mut group).await, group.lengths());
            self.complete(&mut group, lengths, committed);
        }
    }

    /// Like `finish`. It takes further requests while it waits for a slow quorum.
    pub(super) async fn finish_pipelined(&mut self, group: &mut Group) {
        if !group.to_apply.is_empty()
            && let Err(error) = self.run_pipeline(group).await
        {
            self.complete(group, group.lengths(), Err(error));
        }
    }

    async fn run_pipeline(&mut self, group: &mut Group) -> Result<(), ShardError> {
        let (core, begun) = (self.core.clone(), Instant::now());
        let mut parts = VecDeque::from([self.sync(group, group.lengths()).await?]);
        while let Some(&Synced { last, synced, .. }) = parts.front() {
            let mut quorum = std::pin::pin!(core.await_quorum(last.index, self.tenure));
            let has_quorum = loop {
                let checks_stages = self.stages.any_open() && begun.elapsed() > STAGES_CHECK;
                let start = self.next_start(group, parts.len(), synced).filter(|_| !checks_stages);
                let Some(start) = start else {
                    break quorum.await;
                };
                let requests = &mut self.requests;
                let request = async move {
                    if start > Instant::now() {
                        sleep_until(start).await;
                    }
                    requests.recv().await
                };
                let request = tokio::select! {
                    biased;
                    has_quorum = &mut quorum => break has_quorum,
                    Some(request) = request => request,
                };
                self.take_waiting(group, request);
                let lengths = group.lengths_after(&parts);
                if lengths != Lengths::default() {
                    let part = self.sync(group, lengths).await?;
                    parts.iter_mut().for_each(|it| it.busy += part.synced - part.begun);
                    parts.push_back(part);
                }
            };
            let Some(part) = parts.pop_front() else { break };
            let last = self.confirm(&part, has_quorum)?;
            self.complete(group, part.lengths, Ok(last));
        }
        Ok(())
    }

    /// Returns the time at which a further part may begin. The parts are spread over the wait for the
    /// oldest one, or they would all leave at once.
    fn next_start(&self, group: &Group, n_parts: usize, oldest: Instant) -> Option<Instant> {
        let wait = self.core.followers.pipeline.slow_wait().filter(|_| self.core.quorum.is_on())?;
        // This work needs an empty pipeline.
        let is_due = !group.fences.is_empty()
            || !group.afterwards.is_empty()
            || self.slots.as_ref().is_some_and(|it| it.is_full());
        let share = (n_parts - 1) as f64 / GROUPS_MAX as f64;
        (n_parts < GROUPS_MAX && !is_due).then(|| oldest + wait.mul_f64(share))
    }

    /// Publishes the first items of the group, and answers their requests.
    fn complete(
        &mut self,
        group: &mut Group,
        Lengths { n_entries, n_answers, n_kv, n_moves }: Lengths,
        committed: Result<Place, ShardError>,
    ) {
        let entries = Vec::from_iter(group.to_apply.drain(..n_entries));
        // No part follows one with fences.
        let is_last = group.to_apply.is_empty();
        let fences = if is_last { std::mem::take(&mut group.fences) } else { Vec::new() };
        let ends_hold = fences.iter().any(|raised| raised.ends_hold());
        let outcome = committed.and_then(|last| {
            let published = self.publish(&entries, last, Some(fences));
            published.map_err(|_| ShardError::OutcomeUnknown { shard: self.core.id })
        });
        if ends_hold {
            self.core.moves.holds.unseal();
        }
        let outcome = outcome.map(|effects| self.tell(effects));
        group.kv.drain(..n_kv);
        group.moves.drain(..n_moves);
        for answer in group.answers.drain(..n_answers) {
            let (index, reply) = match answer {
                Answer::Commit { txn, index, reply } => {
                    let changes = group.changes.pop_front();
                    self.core.history.record(&self.core.published, (&txn, index), changes);
                    self.core.removals.record(&txn.writes.read().removed);
                    self.core.locks.release_all(txn.id, outcome.is_ok());
                    (index, reply)
                }
                Answer::Write { index, reply } => (index, reply),
            };
            // A caller that went away needs no answer.
            let _ = reply.send(outcome.clone().map(|()| index));
        }
    }
}
