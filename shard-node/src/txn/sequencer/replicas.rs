//! The sequencer's part in replication: starting to lead, and pinning a state for a copy.

use cortex_shard_api::{
    LogIndex, ShardError,
    ids::{NodeId, Term},
    replica::{CopyStart, Place, ReplicaRole},
};

use super::{Group, Sequencer};
use crate::{
    apply::dropping,
    checkpoint::Checkpoint,
    maintenance::Task,
    reference_copies::Linked,
    replica::{tail::term_of, takeover},
};

impl Sequencer {
    pub(super) fn begin_copy(&self, node: NodeId, copy: u64) -> Result<CopyStart, ShardError> {
        let core = &self.core;
        let Checkpoint { index, lsn, linked, counters } = self.checkpoint();
        let term = term_of(core, index).map_err(|error| error.into_shard_error(core.id))?;
        core.followers.begin_copy(node, core.published.load_full(), copy, core.held_after(index));
        let counts = counters.iter().collect();
        Ok(CopyStart { copy, place: Place { index, lsn }, term, linked, counts })
    }

    /// Starts a tenure as leader, unless this replica already leads in that term.
    pub(super) fn lead(&mut self, term: Term) -> Result<(), ShardError> {
        let core = self.core.clone();
        let not_leader = ShardError::NotLeader { shard: core.id };
        // Held to the end: no entry of the previous leader may arrive meanwhile.
        let mut log = core.log_writer()?;
        if term < core.replica_state.term() {
            return Err(not_leader);
        }
        if term > self.term || core.replica_state.role() == ReplicaRole::Follower {
            log.enter_term(term, true)?;
            core.quorum.unsettle();
            core.followers.reset();
            self.stages.owners.clear();
            let end = log.end();
            (self.next, self.end) = (LogIndex(end.index.0 + 1), end.lsn);
            (self.term, self.has_opened, self.slots) = (term, false, None);
            self.headers = None;
            let commits_alone = core.quorum.request().is_none();
            if commits_alone {
                log.commit(end.index);
                while self.apply_committed()? {}
            }
            self.takeover = takeover::ops(&core)?;
            // Otherwise the shard serves only after `commit_earlier_terms`.
            if commits_alone && self.takeover.is_empty() {
                self.catch_up()?;
            }
        }
        self.tenure = core.replica_state.lead(term).ok_or(not_leader)?;
        // The status of an earlier leader would be reported as current once this replica follows
        // again.
        *core.leader.lock() = None;
        Ok(())
    }

    /// Commits the entries of earlier terms, and applies them.
    ///
    /// A majority that stores such an entry does not commit it: a candidate with a later term can
    /// still replace it. It is committed together with the first entry of this leader.
    pub(super) async fn commit_earlier_terms(&mut self) {
        let mut group = Group::default();
        // A stamp must wait until the clock has seen those of the earlier terms.
        self.open_incarnation(&mut group);
        let committed = self.commit(&mut group).await;
        if let Err(error) = committed.and_then(|_| self.catch_up()) {
            tracing::info!(shard = %self.core.id, term = %self.term, %error, "could not commit the first entry of the term");
            self.core.replica_state.follow(self.term);
        }
    }

    /// Applies the whole log, which is committed, and resumes the previous leader's cleanup.
    fn catch_up(&mut self) -> Result<(), ShardError> {
        while self.apply_committed()? {}
        let core = &self.core;
        let snapshot = core.published.load().snapshot.clone();
        let failed = |error| core.storage_error(error);
        self.linked = Linked::load(&*snapshot).map_err(failed)?;
        let storages = dropping(&*snapshot).map_err(failed)?.into_iter().map(Task::Clean);
        for task in storages.chain(core.moves.dropping().into_iter().map(Task::CleanRanges)) {
            // When the queue is full the next leader continues: the lists are durable.
            let _ = self.tasks.try_send(task);
        }
        core.quorum.set_current();
        Ok(())
    }
}
