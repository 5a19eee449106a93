//! Changes the replicas of a data shard.
//!
//! Voters can confirm a leader without the meta service. Before the voters change, a *hold* takes
//! that ability from half of them, so outdated voters never form a majority (docs/adr/0045).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::{
    ShardId,
    cluster::{ClusterError, ReplicaChange},
};

use super::{MetaService, MetaSession};
use crate::{
    leaders::can_confirm,
    records::Records,
    replica_set::{ReplicaSet, refused},
};

/// Longest wait for acknowledgements. It is shorter than the timeout of the request.
const HOLD_WAIT: Duration = Duration::from_secs(3);

/// An entry of `Members::holds`. Dropping it ends the hold.
struct Hold<'a> {
    service: &'a MetaService,
    key: (ShardId, u64),
    /// After a write with an unknown outcome, the hold stays until `end_abandoned_holds`.
    is_writing: bool,
}

impl Hold<'_> {
    fn begin(service: &MetaService, shard: ShardId) -> Hold<'_> {
        let key = (shard, rand::random());
        let mut state = service.state.lock();
        state.holds.insert(key, Default::default());
        state.revision += 1;
        drop(state);
        service.changed();
        Hold { service, key, is_writing: false }
    }

    fn finish_write(&mut self) {
        self.is_writing = false;
    }

    /// A voter with a later term may have confirmed a leader that is not recorded yet.
    fn is_acknowledged(&self, Transition { old, new, .. }: &Transition) -> bool {
        let state = self.service.state.lock();
        let terms = old.voters.iter().filter_map(|node| state.holds.get(&self.key)?.get(node));
        2 * terms.filter(|term| **term <= new.term).count() >= old.voters.len()
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut state = self.service.state.lock();
        if self.is_writing {
            state.abandoned_holds.push(self.key);
        } else {
            state.holds.remove(&self.key);
            state.revision += 1;
            drop(state);
            self.service.changed();
        }
    }
}

impl MetaService {
    /// Stores the cached voters again after a write with an unknown outcome, and ends its hold.
    pub async fn end_abandoned_holds(self: &Arc<MetaService>) -> Result<(), ClusterError> {
        loop {
            let Some(key) = self.state.lock().abandoned_holds.pop() else { return Ok(()) };
            let mut hold = Hold { service: self, key, is_writing: true };
            if self.state.lock().replicas.contains_key(&key.0) {
                self.connect().change_shard(key.0, |_, _| Ok(())).await?;
            }
            hold.finish_write();
        }
    }
}

/// The effect of a change.
struct Transition {
    old: ReplicaSet,
    new: ReplicaSet,
    needs_hold: bool,
}

impl Transition {
    fn of(
        shard: ShardId,
        old: ReplicaSet,
        change: &ReplicaChange,
        records: &Records,
    ) -> Result<Transition, ClusterError> {
        let mut new = old.clone();
        new.change(shard, change.clone(), records)?;
        // A checked removal names the voters.
        let is_forced = matches!(change, ReplicaChange::Remove(_))
            || matches!(change, ReplicaChange::Promote(it) if it.is_lossy);
        let needs_hold = !is_forced
            && new.voters != old.voters
            && can_confirm(records.head.version, &old.voters);
        Ok(Transition { old, new, needs_hold })
    }
}

impl MetaSession {
    pub(super) async fn change_data_replicas(
        &self,
        shard: ShardId,
        change: ReplicaChange,
    ) -> Result<(), ClusterError> {
        if let ReplicaChange::Acknowledge { hold, node, term } = change {
            if let Some(terms) = self.service.state.lock().holds.get_mut(&(shard, hold)) {
                terms.entry(node).or_insert(term);
            }
            self.service.changed();
            return Ok(());
        }
        let mut hold = self.hold_if_needed(shard, &change).await?;
        self.change_shard(shard, |record, records| {
            let transition =
                Transition::of(shard, ReplicaSet::of(shard, record), &change, records)?;
            if transition.needs_hold {
                let Some(hold) = hold.as_mut().filter(|it| it.is_acknowledged(&transition)) else {
                    let cause = "most of them are unreachable or in an election";
                    let message = format!("could not change the voters of shard {shard}: {cause}");
                    return Err(refused(message));
                };
                hold.is_writing = true;
            }
            transition.new.store(record);
            // Only a voter has certainly caught up. Otherwise `cortex.add_shard` ends the wait.
            if record.is_joining && !record.voters.is_empty() {
                record.update_joining(records);
            }
            Ok(())
        })
        .await?;
        if let Some(hold) = &mut hold {
            hold.finish_write();
        }
        Ok(())
    }

    /// Begins the hold that a change needs, and waits a limited time for the acknowledgements.
    async fn hold_if_needed(
        &self,
        shard: ShardId,
        change: &ReplicaChange,
    ) -> Result<Option<Hold<'_>>, ClusterError> {
        let (service, until) = (&*self.service, Instant::now() + HOLD_WAIT);
        let (mut hold, mut changes) = (None, service.changes.subscribe());
        loop {
            let records = service.records.lock().await;
            let Some(record) = records.shards.get(&shard).filter(|it| !it.is_removed) else {
                return Ok(None);
            };
            let transition =
                Transition::of(shard, ReplicaSet::of(shard, record), change, &records)?;
            drop(records);
            let left = until.saturating_duration_since(Instant::now());
            if !transition.needs_hold
                || left.is_zero()
                || hold
                    .get_or_insert_with(|| Hold::begin(service, shard))
                    .is_acknowledged(&transition)
            {
                return Ok(hold);
            }
            MetaService::wait(&mut changes, left).await;
        }
    }
}
