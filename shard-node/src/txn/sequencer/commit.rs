//! Commits a group: appends it, syncs it, waits for the quorum, and answers its requests.

use cortex_shard_api::{LogIndex, ShardError, replica::Place};

use super::{Answer, Group, Sequencer};
use crate::{entry::OpWriter, log::Entry, replica::tail::LogWriter, simulation};

/// Under Raft, a large transaction is synced and shipped after this many chunks. Followers then
/// store it while it is written, and no single sync is long enough to look like a stalled disk.
const CHUNKS_PER_SYNC: u64 = 4;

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

    /// Commits the group, and with it all earlier entries. Returns the position of its last entry.
    pub(super) async fn commit(&mut self, group: &mut Group) -> Result<Place, ShardError> {
        // An entry that reached the log can still be committed, by a restart or a later leader.
        let unknown = ShardError::OutcomeUnknown { shard: self.core.id };
        match self.write_out(group) {
            Ok(()) => {}
            Err(error @ ShardError::NotLeader { .. }) if !group.has_written => return Err(error),
            Err(_) => return Err(unknown),
        }
        let last = Place { index: LogIndex(self.next.0 - 1), lsn: self.end };
        let core = self.core.clone();
        if core.quorum.is_on() {
            self.log().inspect(LogWriter::offer).map_err(|_| unknown.clone())?;
            simulation::await_sync().await;
        }
        let begun = std::time::Instant::now();
        let is_synced = self.log().and_then(|mut log| log.sync()).is_ok();
        if !is_synced || !core.await_quorum(last.index, self.tenure).await {
            return Err(unknown);
        }
        core.usage.commit_times.add(begun.elapsed());
        self.log().map_err(|_| unknown)?.commit(last.index);
        Ok(last)
    }

    /// Commits and publishes the group, then answers its requests.
    pub(super) async fn finish(&mut self, mut group: Group) {
        if group.to_apply.is_empty() {
            return;
        }
        let committed = self.commit(&mut group).await;
        let ends_hold = group.fences.iter().any(|raised| raised.ends_hold());
        let published = committed.and_then(|last| {
            let published = self.publish(&group.to_apply, last, Some(group.fences));
            published.map_err(|_| ShardError::OutcomeUnknown { shard: self.core.id })
        });
        if ends_hold {
            self.core.moves.holds.unseal();
        }
        let outcome = published.map(|effects| self.tell(effects));
        let mut changes = group.changes.into_iter();
        for answer in group.answers {
            let (index, reply) = match answer {
                Answer::Commit { txn, index, reply } => {
                    self.core.history.record(&self.core.published, (&txn, index), changes.next());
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
