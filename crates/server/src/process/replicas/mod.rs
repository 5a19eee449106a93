//! Keeps each replica of a process in the state that the meta shard assigns to it.
//!
//! The meta shard records the replicas of each shard, its leader and the leader's term. One task
//! per replica applies that record: it copies a new replica, follows the leader, or leads. A leader
//! also follows the reference tables of other shards and deletes expired rows.
//!
//! `cortex_session::administration::replicas` chooses leaders, and `cortex_shard_node` replicates
//! the log.

mod campaigns;
mod damaged;
mod directory;
mod positions;
mod shuffle_peers;
mod terms;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use cortex_cluster::{
    leaders::UnrecordedLeaders,
    promotion::{ANSWER_WAIT, promote},
};
use cortex_errors::PgError;
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{Identity, MemberState, Members, MetaClient, Role},
    ids::{NodeId, Term},
    replica::{ReplicaRole, common_end},
};
use cortex_shard_node::{Follower, Shard, copy_shard, release_shard, replace_shard};
use cortex_shard_rpc::server::Shards;
use cortex_telemetry::say;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet, time::timeout};

pub(super) use self::{
    directory::{Fault, Layout, Prepared},
    positions::Reporter,
};
use super::{RemoteShards, elections};
use crate::config::NodeTls;

/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(500);

/// Interval at which a leader checks that it still leads.
const TICK: Duration = Duration::from_millis(200);

/// Time limit for switchovers at shutdown, and the wait for gateways to find the new leaders.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);
const NEWS_WAIT: Duration = Duration::from_secs(1);

/// Interval at which a leader checks whether a new follower can become a voter.
const ADMISSION_POLL: Duration = Duration::from_millis(100);

/// Interval at which a replica that waits for an operator checks again.
const RECHECK: Duration = Duration::from_secs(10);

/// The state that the cluster assigns to this process for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Assignment {
    Lead {
        term: Term,
        followers: Vec<NodeId>,
        /// The voters. Empty if the shard has no elections.
        voters: BTreeSet<NodeId>,
    },
    Follow {
        /// The leader's address.
        leader: String,
        /// A new term needs a new connection: the old one may hang.
        term: Term,
        voters: BTreeSet<NodeId>,
    },
    /// Only other processes hold the shard.
    Nothing,
    /// There is no such shard.
    Unknown,
}

impl Assignment {
    fn of(members: &Members, shard: ShardId, node: NodeId) -> Assignment {
        let Some(leader) = members.replicas_of(shard).find(|it| it.leads) else {
            return Assignment::Unknown;
        };
        let mut others = members.replicas_of(shard).filter(|it| !it.leads);
        let voters = members.voters_of(shard);
        if leader.node == node {
            let followers = others.map(|it| it.node).collect();
            return Assignment::Lead { term: leader.term, followers, voters };
        }
        match others.any(|it| it.node == node) {
            true => {
                Assignment::Follow { leader: leader.address.clone(), term: leader.term, voters }
            }
            false => Assignment::Nothing,
        }
    }
}

/// True if two versions of the members hide a removal, because the replica is in both or in neither.
fn has_missed_removal(old: &Members, new: &Members, shard: ShardId) -> bool {
    let n_removals =
        |of: &Members| of.removals.iter().find(|it| it.0 == shard).map_or(0, |it| it.1);
    let remains = |node: NodeId| new.replicas_of(shard).any(|it| it.node == node);
    let n_seen = old.replicas_of(shard).filter(|it| !remains(it.node)).count();
    n_removals(new) > n_removals(old) + n_seen as u64
}

/// This process's view of the cluster membership.
pub(super) type MembersWatch = watch::Receiver<Arc<Members>>;

/// The replicas of one shard process.
pub(super) struct Host {
    pub node: NodeId,
    pub layout: Layout,
    /// Table files that each replica may keep open.
    pub open_tables_max: usize,
    pub data_dir: PathBuf,
    pub cluster: Identity,
    pub tls: Option<NodeTls>,
    pub meta: Arc<dyn MetaClient>,
    pub members: MembersWatch,
    pub unrecorded: Arc<UnrecordedLeaders>,
    pub server: Shards,
    /// Shards that are open, to be closed with the process.
    pub open: Mutex<BTreeMap<ShardId, Arc<Shard>>>,
    pub stopped: Mutex<BTreeMap<ShardId, Fault>>,
    /// Open replicas that wait for an operator.
    pub parked: Mutex<BTreeSet<ShardId>>,
    /// Last term of each open replica in which it must not begin to lead.
    pub used_terms: Mutex<BTreeMap<ShardId, Term>>,
    /// True once the process shuts down. Its replicas then vote, but do not campaign.
    pub is_leaving: AtomicBool,
}

impl Host {
    fn peers(&self) -> RemoteShards {
        RemoteShards::new(self.cluster, format!("node {}", self.node), self.tls.as_ref())
    }

    pub fn open_shards(&self) -> Vec<Arc<dyn ShardClient>> {
        self.open.lock().values().map(|it| it.clone() as _).collect()
    }

    /// Maintains all replicas assigned to this process, until the future is dropped.
    pub async fn run(self: Arc<Host>) {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().watch_leaders());
        tasks.spawn(self.clone().report_elections());
        let mut held: BTreeMap<ShardId, tokio::task::AbortHandle> = BTreeMap::new();
        let mut members = self.members.clone();
        loop {
            let known = members.borrow_and_update().clone();
            held.retain(|_, task| !task.is_finished());
            let ours = known.replicas.iter().filter(|it| it.node == self.node);
            let mut left = self.open.lock().keys().copied().collect::<Vec<_>>();
            left.extend(self.stopped.lock().keys());
            for shard in ours.map(|it| it.shard).chain(left) {
                held.entry(shard).or_insert_with(|| tasks.spawn(self.clone().hold(shard)));
            }
            if members.changed().await.is_err() {
                return;
            }
        }
    }

    async fn hold(self: Arc<Host>, shard: ShardId) {
        let (mut members, mut failing_since, mut parked) = (self.members.clone(), None, None);
        loop {
            let duty = Assignment::of(&members.borrow_and_update(), shard, self.node);
            // A directory that has become usable is opened by `perform`, which then runs for long.
            if parked.is_some() && self.has_directory(shard).await.is_ok_and(|has| has) {
                parked = None;
            }
            let done = match duty {
                Assignment::Lead { .. } | Assignment::Follow { .. } => {
                    self.perform(shard, duty, &mut members).await
                }
                Assignment::Nothing => match self.give_up(shard).await {
                    Ok(()) if self.record(shard).is_none() => return,
                    done => done,
                },
                // Keep the data: the membership that lacks the shard may be wrong.
                Assignment::Unknown => members.changed().await.map_err(anyhow::Error::from),
            };
            // The updates stop when the process shuts down.
            if members.has_changed().is_err() {
                return;
            }
            // The cluster must not wait for a copy that keeps failing.
            if done.is_ok() || self.open.lock().contains_key(&shard) {
                (failing_since, parked) = (None, None);
            } else if failing_since.get_or_insert_with(Instant::now).elapsed() >= RECHECK {
                parked.get_or_insert_with(|| self.park(shard));
            }
            if let Err(error) = done {
                let error = format!("{error:#}");
                tracing::warn!(%shard, error, "could not apply the assigned replica state; retrying");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Opens or copies the replica, and leads or follows until its duty changes.
    async fn perform(
        &self,
        id: ShardId,
        duty: Assignment,
        members: &mut MembersWatch,
    ) -> Result<()> {
        match (self.prepare(id).await?, &duty) {
            (Prepared::Open(shard, _), Assignment::Lead { .. }) => self.lead(&shard, members).await,
            (Prepared::Open(shard, _), _) => self.follow(shard, &duty, members).await,
            (Prepared::New, Assignment::Follow { leader, .. }) => {
                copy_shard(&self.config(id), self.node, &*self.peers().client(id, leader)).await?;
                say(format_args!("shard {id} is copied from {leader}"));
                Ok(())
            }
            (Prepared::Stopped(Fault::Damaged(_)), Assignment::Follow { leader, .. }) => {
                if let Err(error) = self.replace_unopened(id, leader).await {
                    let error = format!("{error:#}");
                    tracing::warn!(shard = %id, error, "could not copy a damaged replica again; retrying");
                    let _ = timeout(RECHECK, members.changed()).await;
                }
                Ok(())
            }
            (Prepared::New | Prepared::Stopped(_), _) => {
                let changed = timeout(RECHECK, members.changed()).await;
                changed.unwrap_or(Ok(())).context("membership updates have stopped")
            }
        }
    }

    fn forget(&self, id: ShardId) {
        self.server.remove(id);
        self.open.lock().remove(&id);
    }

    /// Returns when this process's duty for a shard is no longer `duty`.
    async fn await_change(
        &self,
        id: ShardId,
        duty: &Assignment,
        members: &mut MembersWatch,
    ) -> Result<()> {
        let changed =
            members.wait_for(|members| Assignment::of(members, id, self.node) != *duty).await;
        changed.map(drop).context("membership updates have stopped")
    }

    fn set_voters(&self, shard: &Shard, voters: &BTreeSet<NodeId>) {
        let others: Vec<NodeId> = voters.iter().copied().filter(|it| *it != self.node).collect();
        shard.set_voters((!voters.is_empty()).then_some(&others));
    }

    /// Leads, or tries to get a new term, for as long as the members name this leader.
    async fn lead(&self, shard: &Arc<Shard>, members: &mut MembersWatch) -> Result<()> {
        let id = shard.id();
        let others = RemoteShards::new(self.cluster, format!("shard {id}"), self.tls.as_ref());
        let mut copies: BTreeMap<ShardId, Follower> = BTreeMap::new();
        let (_sweeper, mut followed) = (shard.sweep(), None);
        let mut known = members.borrow().clone();
        loop {
            let previous = std::mem::replace(&mut known, members.borrow_and_update().clone());
            let duty = Assignment::of(&known, id, self.node);
            let Assignment::Lead { term, followers, voters } = &duty else { return Ok(()) };
            let (term, votes) = (*term, !voters.is_empty());
            if has_missed_removal(&previous, &known, id) {
                // The progress of a deleted copy must not earn its successor a vote.
                shard.keep_followers(&Vec::from_iter(voters.iter().copied()));
            }
            shard.keep_followers(followers);
            shard.set_cluster_version(known.version);
            if self.may_lead(shard, term) {
                self.set_voters(shard, voters);
                self.begin_term(shard, term).await?;
                if followers.is_empty() {
                    tracing::info!(shard = %id, %term, "this replica became the leader");
                } else {
                    say(format_args!("this process leads shard {id} in term {term}"));
                }
            }
            if shard.role() == ReplicaRole::Follower {
                copies.clear();
                let new_term = async {
                    if votes {
                        self.set_voters(shard, voters);
                        self.stand_for_election(shard).await
                    } else {
                        self.renew_term(shard, term).await
                    }
                };
                tokio::select! {
                    changed = self.await_change(id, &duty, members) => changed?,
                    never = new_term => match never {},
                }
                continue;
            }
            self.set_voters(shard, voters);
            if votes && !shard.is_settled() {
                // Settling waits for a quorum, which other voters may form.
                tokio::select! {
                    settled = shard.settle() => settled?,
                    changed = self.await_change(id, &duty, members) => {
                        changed?;
                        continue;
                    }
                }
            }
            let is_new = followed.replace(known.clone()).is_none_or(|it| !Arc::ptr_eq(&it, &known));
            if is_new || copies.is_empty() {
                others.follow(&without(&known, id));
                let sources = others.shards.all();
                copies.retain(|id, _| sources.contains_key(id));
                // The first shard usually has the primary copies.
                let first = known.shards().map(|it| ShardId(it.id)).min();
                for (id, source) in sources.iter() {
                    copies.entry(*id).or_insert_with(|| match Some(*id) == first {
                        true => shard.follow(source.clone()),
                        false => shard.follow_on_demand(source.clone()),
                    });
                }
            }
            let newcomers: Vec<NodeId> =
                followers.iter().copied().filter(|it| votes && !voters.contains(it)).collect();
            let pause = if newcomers.is_empty() { TICK } else { ADMISSION_POLL };
            self.admit(shard, &newcomers, &known).await;
            if Arc::ptr_eq(&known, &members.borrow()) {
                let changed = timeout(pause, members.changed()).await;
                changed.unwrap_or(Ok(())).context("membership updates have stopped")?;
            }
        }
    }

    /// Admits one follower that has caught up as a voter.
    async fn admit(&self, shard: &Shard, newcomers: &[NodeId], known: &Members) {
        let is_up = |node: &&NodeId| {
            self.members
                .borrow()
                .replicas_of(shard.id())
                .any(|it| it.node == **node && it.state == MemberState::Up)
        };
        // Two voters tolerate no failure, so a node's second voter waits for the copy of the third.
        let mut awaits_third = matches!(self.layout, Layout::Node)
            && known.voters_of(shard.id()).len() == 1
            && newcomers.iter().filter(is_up).count() > 1;
        for node in newcomers {
            if shard.can_admit(*node).await && !std::mem::take(&mut awaits_third) {
                let change = known.admission(shard.id(), *node);
                if let Err(error) = self.meta.change_replicas(shard.id(), change).await {
                    tracing::debug!(shard = %shard.id(), %node, %error, "could not admit a voter");
                }
                // The next admission needs the new set of voters.
                return;
            }
        }
    }

    /// Follows the leader of `duty` until the duty changes.
    async fn follow(
        &self,
        shard: Arc<Shard>,
        duty: &Assignment,
        members: &mut MembersWatch,
    ) -> Result<()> {
        let Assignment::Follow { leader: address, voters, .. } = duty else { return Ok(()) };
        let id = shard.id();
        let connect = || self.peers().client(id, address) as Arc<dyn ShardClient>;
        let leader = connect();
        let replication = shard.replicate_on_thread(self.node, leader.clone(), &connect)?;
        self.set_voters(&shard, voters);
        let replicas: Vec<NodeId> = members.borrow().replicas_of(id).map(|it| it.node).collect();
        shard.keep_followers(
            &replicas.into_iter().filter(|it| *it != self.node).collect::<Vec<_>>(),
        );
        let needs_copy = async {
            tokio::select! {
                biased;
                () = replication.apart() => {}
                () = self.await_repair(&shard, voters) => {}
            }
            if self.is_ahead_of(&shard, &*leader).await? {
                say(format_args!(
                    "the leader of shard {id} at {address} is outdated: it lacks commits of this \
                     replica, which keeps them and does not follow. Run cortex.promote({id}, node, \
                     force => true) for the node whose commits to keep"
                ));
                let _parked = self.park(id);
                return std::future::pending().await;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            changed = self.await_change(id, duty, members) => return changed,
            never = self.stand_for_election(&shard) => match never {},
            needed = needs_copy => needed?,
        }
        drop(replication);
        // A replica does not vote while it is copied. Without elections it goes on serving reads.
        if !voters.is_empty() {
            self.server.remove(id);
        }
        let let_go = || self.forget(id);
        let copied = replace_shard(shard, &self.config(id), self.node, &*leader, let_go).await;
        if let Some(kept) = self.open.lock().get(&id).filter(|_| !voters.is_empty()) {
            self.server.add(kept.clone());
        }
        match copied? {
            Some(lost) => say(format_args!(
                "shard {id} is copied again from {address}; the unreplicated commits of this \
                 replica are in {}",
                lost.display()
            )),
            None => say(format_args!("shard {id} is copied again from {address}")),
        }
        Ok(())
    }

    /// True if a copy of the leader would discard commits that no promotion has given up.
    async fn is_ahead_of(&self, shard: &Shard, leader: &dyn ShardClient) -> Result<bool> {
        let ours = shard.replica_status().await?;
        let theirs = timeout(ANSWER_WAIT, leader.replica_status()).await??;
        let record = self.record(shard.id()).context("the replica has been removed")?;
        Ok(elections::is_ahead(&ours, &theirs, record.lossless_since()))
    }

    /// Deletes an unassigned replica, unless it has entries that the leader lacks.
    async fn give_up(&self, id: ShardId) -> Result<()> {
        self.stopped.lock().remove(&id);
        let open = self.open.lock().get(&id).cloned();
        if open.is_none() && !self.has_directory(id).await? {
            return Ok(());
        }
        let known = self.members.borrow().clone();
        let leader =
            known.replicas_of(id).find(|it| it.leads).context("the shard has no leader")?;
        let shard = match open {
            Some(shard) => shard,
            None => self.open_directory(id).await?.0,
        };
        shard.step_down();
        let client = self.peers().client(id, &leader.address);
        let theirs = timeout(ANSWER_WAIT, client.replica_status()).await??;
        let ours = shard.replica_status().await?;
        if ours.rank() > theirs.rank() {
            return Err(anyhow!("could not delete replica: its log is ahead of the leader's"));
        }
        self.forget(id);
        release_shard(shard).await?;
        // The replica may have been added again meanwhile.
        let now = self.meta.members(0, Duration::ZERO).await?;
        if now.replicas_of(id).any(|it| it.node == self.node) {
            return Err(anyhow!("could not delete replica: it has been added again"));
        }
        let path = self.config(id).directory;
        let (term, last) = ours.rank();
        if common_end((&ours.openings, last), (&theirs.openings, theirs.rank().1)) < last {
            let kept = path.with_extension(format!("removed-{term}-{last}"));
            std::fs::rename(&path, &kept)
                .with_context(|| format!("could not rename {}", path.display()))?;
            say(format_args!(
                "the removed replica of shard {id} has log entries that its leader lacks, and is \
                 kept in {}",
                kept.display()
            ));
            return Ok(());
        }
        directory::remove(&path).with_context(|| format!("could not delete {}", path.display()))?;
        say(format_args!("the replica of shard {id} is deleted"));
        Ok(())
    }

    /// Switches over the shards that this process leads, before shutdown. Statements wait for the
    /// new leaders and then continue.
    pub async fn hand_over(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
        let known = self.members.borrow().clone();
        if !known.gateways().any(|it| it.state == MemberState::Up) {
            // The whole cluster is shutting down, so no statement is waiting.
            return;
        }
        let mut others = (*known).clone();
        others.replicas.retain(|it| it.leads || it.state == MemberState::Up);
        let shards = self.peers();
        let reach = |shard, address: &str| -> Result<Arc<dyn ShardClient>, PgError> {
            Ok(shards.client(shard, address))
        };
        let (reach, others, mut handed) = (&reach, &others, Vec::new());
        for it in &others.replicas {
            let shard = it.shard;
            if !it.leads || it.node != self.node || others.replicas_of(shard).count() < 2 {
                continue;
            }
            handed.push(async move {
                let promoted = promote(reach, &*self.meta, others, shard, None, false);
                match timeout(HAND_OVER_MAX, promoted).await {
                    Ok(Ok(promoted)) => {
                        say(format_args!("node {} leads shard {shard} now", promoted.node))
                    }
                    Ok(Err(error)) => tracing::warn!(%shard, %error, "could not switch over"),
                    Err(_) => tracing::warn!(%shard, "the switchover timed out"),
                }
            });
        }
        if !join_all(handed).await.is_empty() {
            // Wait until the gateways have learned of the new leaders.
            tokio::time::sleep(NEWS_WAIT).await;
        }
    }

    /// Closes all shards.
    pub async fn close(&self) -> Result<()> {
        let open = std::mem::take(&mut *self.open.lock());
        let mut result = Ok(());
        for shard in open.into_values() {
            result = result.and(shard.shutdown().await.map_err(|error| anyhow!("{error}")));
        }
        result
    }
}

fn without(members: &Members, shard: ShardId) -> Members {
    let mut members = members.clone();
    members.members.retain(|it| !(it.role == Role::Shard && it.id == shard.0));
    members
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::cluster::Replica;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn members(nodes: &[u32], n_removals: u64) -> Members {
        let replica = |node: &u32| Replica {
            shard: SHARD,
            node: NodeId(*node),
            address: String::new(),
            state: MemberState::Up,
            leads: *node == 1,
            term: Term(1),
            votes: *node == 1,
            position: None,
            lossless_since: Term(0),
        };
        let replicas = nodes.iter().map(replica).collect();
        Members { replicas, removals: vec![(SHARD, n_removals)], ..Members::default() }
    }

    #[test]
    fn leader_notices_a_replica_that_was_removed_and_added_again() {
        let is_missed = |new: Members| has_missed_removal(&members(&[1, 2, 3], 5), &new, SHARD);
        assert!(!is_missed(members(&[1, 2, 3, 4], 5)));
        assert!(!is_missed(members(&[1, 2], 6)));
        assert!(is_missed(members(&[1, 2, 3], 6)));
        assert!(is_missed(members(&[1, 2], 7)));
    }
}
