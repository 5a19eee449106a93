//! A meta process that follows a leader, or campaigns while there is none.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, Result};
use cortex_cluster::{
    metas::{MetaProcesses, epoch_of},
    promotion::ANSWER_WAIT,
    remote::{DISCOVERY_INTERVAL, RemoteMeta, find_metas},
};
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{MetaClient, Report},
    ids::NodeId,
    position::POSITIONS_SINCE,
    replica::{ReplicaRole, ReplicaStatus, SILENCE_MIN},
};
use cortex_shard_node::{Shard, replace_shard};
use cortex_telemetry::say;
use tokio::time::{sleep, timeout};

use super::{MetaProcess, PAUSE, TICK, failed, follower, join, peers::Peer};
use crate::process::{client_config, elections, repair};

/// Time for the first join after a start. The leader may need this follower for its lease.
const FIRST_JOIN_WAIT: Duration = Duration::from_millis(700);

/// Interval at which a process repeats a warning that needs an operator.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

impl MetaProcess {
    /// Follows and campaigns until this process leads or its shard is replaced.
    pub(super) async fn follow(&self, shard: Arc<Shard>) -> Result<()> {
        let (node, leader) = tokio::select! {
            elected = self.stand_for_election(&shard) => return elected,
            promoted = self.await_promotion(&shard) => return promoted,
            apart = self.replicate(&shard) => apart?,
            never = self.discover(&shard) => match never {},
        };
        self.replace(shard, node, &leader).await
    }

    /// Finds a leader that joined after the last entry of this replica's log.
    async fn discover(&self, shard: &Shard) -> Infallible {
        let config = client_config(self.tls.as_ref());
        loop {
            sleep(DISCOVERY_INTERVAL).await;
            if let Some(leader) = self.leader(shard) {
                if self.contacts().metas.contains(&leader.address) {
                    self.discovered.lock().clear();
                }
                continue;
            }
            let mut asked = self.peers.addresses();
            // A node also receives the members without its meta replica.
            asked.insert(self.address.clone());
            let found = find_metas(&asked, &config, self.cluster).await;
            self.discovered.lock().extend(found);
        }
    }

    /// Keeps the voters current, and returns when the shard has begun to lead.
    async fn await_promotion(&self, shard: &Shard) -> Result<()> {
        while shard.role() == ReplicaRole::Follower {
            let known = self.refresh(shard)?;
            if known.voters.is_empty() && self.is_alone(&known) {
                // No other process can have been promoted, yet a member knows a later term.
                return Err(self.outdated("the cluster has seen a later term"));
            }
            sleep(TICK).await;
        }
        Ok(())
    }

    /// True if the log names no other process, and none was given with `--join`.
    fn is_alone(&self, known: &MetaProcesses) -> bool {
        self.join_addresses.is_empty() && known.identities.keys().all(|it| *it == self.identity)
    }

    /// Returns the leader with the latest term, unless that is earlier than the shard's.
    pub(super) fn leader(&self, shard: &Shard) -> Option<Peer> {
        let peers = self.peers.reachable().into_iter();
        let leaders = peers.filter(|peer| peer.status.role != ReplicaRole::Follower);
        leaders.filter(|peer| peer.status.term >= shard.term()).max_by_key(|peer| peer.status.term)
    }

    /// Follows one leader after the other. Returns when the replica has to be copied again.
    async fn replicate(&self, shard: &Arc<Shard>) -> Result<(NodeId, Peer)> {
        loop {
            let Some(leader) = self.leader(shard) else {
                sleep(TICK).await;
                continue;
            };
            let member = self.join_first(shard, &leader).await?;
            let Some(node) = self.node(&self.refresh(shard)?) else {
                sleep(TICK).await;
                continue;
            };
            // `Shard::replicate` would depose a shard that has just begun to lead.
            if self.leader(shard).is_none() || shard.role() != ReplicaRole::Follower {
                sleep(TICK).await;
                continue;
            }
            let client = self.reach().client(ShardId::META, &leader.address);
            let replication = shard.replicate(node, client);
            let is_replaced = async {
                // A new term needs a new connection: the old one may hang.
                let is_same = |now: Peer| {
                    now.address == leader.address && now.status.term == leader.status.term
                };
                while self.leader(shard).is_none_or(is_same) {
                    sleep(TICK).await;
                }
            };
            let is_apart = tokio::select! {
                () = replication.apart() => true,
                () = self.await_repair(shard, node) => true,
                () = is_replaced => false,
                () = self.stay_joined(shard, &leader, node, member) => false,
            };
            drop(replication);
            if is_apart && self.may_replace(shard, &leader).await? {
                return Ok((node, leader));
            }
        }
    }

    /// Returns once the replica is damaged and may be copied again.
    async fn await_repair(&self, shard: &Shard, node: NodeId) {
        loop {
            repair::await_damage(shard).await;
            let clients = self.peers.reachable().into_iter().map(|peer| peer.client as _).collect();
            let mut others = repair::ask(clients).await;
            // Two addresses can lead to one process.
            others.sort_by_key(|it| it.node);
            others.dedup_by_key(|it| it.node);
            if self.refresh(shard).is_ok_and(|known| repair::may_copy(node, &known.voters, &others))
            {
                return;
            }
        }
    }

    /// Joins before the first entry is fetched after a start, and compares the directory with the
    /// leader's record of it. A leader that has not settled needs followers before it answers.
    async fn join_first(&self, shard: &Shard, leader: &Peer) -> Result<Option<Arc<RemoteMeta>>> {
        let known = self.refresh(shard)?;
        let is_known = self.node(&known).is_some();
        let serves = known.voters.is_empty() || leader.status.voters.is_some();
        if is_known && (self.has_followed.swap(true, Ordering::AcqRel) || !serves) {
            return Ok(None);
        }
        let ours = shard.replica_status().await?;
        let joining = async {
            let (meta, node) = self.join(shard, leader).await?;
            let members = meta.members(0, Duration::ZERO).await?;
            let record = members.replicas_of(ShardId::META).find(|it| it.node == node).cloned();
            anyhow::Ok((meta, record))
        };
        let limit = if is_known { FIRST_JOIN_WAIT } else { ANSWER_WAIT };
        let Ok(Ok((meta, record))) = timeout(limit, joining).await else { return Ok(None) };
        if let Some(record) = record
            && let Some(position) = record.position
            && position.term >= epoch_of(record.term)
            && !position.is_in(&ours)
        {
            let why = format!("it lacks log entry {}, which this process had", position.index);
            return Err(self.outdated(&why));
        }
        Ok(Some(meta))
    }

    /// Stays a member of the cluster. Returns if the leader gives this process another ID than
    /// `node`, as it does for a process that was removed.
    async fn stay_joined(
        &self,
        shard: &Shard,
        leader: &Peer,
        node: NodeId,
        mut member: Option<Arc<RemoteMeta>>,
    ) {
        while member.is_none() {
            match self.join(shard, leader).await {
                Ok((_, id)) if id != node => return,
                Ok((meta, _)) => member = Some(meta),
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "could not join; retrying");
                    sleep(PAUSE).await;
                }
            }
        }
        std::future::pending().await
    }

    /// Joins the cluster through its leader. The membership lasts while the caller holds the
    /// result.
    async fn join(&self, shard: &Shard, leader: &Peer) -> Result<(Arc<RemoteMeta>, NodeId)> {
        let who = (self.identity, self.run);
        let request = follower(who, Some(self.cluster), &self.address, shard.term());
        let joining = join(&leader.address, self.tls.as_ref(), request);
        let joined = timeout(ANSWER_WAIT, joining).await;
        let (meta, joined) = joined.context("the leader is unreachable")??;
        let node = NodeId(joined.member);
        *self.joined_as.lock() = Some(node);
        meta.report(Report::Up).await.map_err(failed)?;
        Ok((meta, node))
    }

    /// False if a copy would discard commits that no promotion has given up.
    async fn may_replace(&self, shard: &Shard, leader: &Peer) -> Result<bool> {
        let ours = shard.replica_status().await?;
        let theirs = timeout(ANSWER_WAIT, leader.client.replica_status()).await??;
        // Earlier versions promote without a new epoch.
        let has_epochs = self.refresh(shard)?.version >= POSITIONS_SINCE;
        let since = if has_epochs { epoch_of(theirs.term) } else { theirs.term };
        if !elections::is_ahead(&ours, &theirs, since) {
            return Ok(true);
        }
        say(format_args!(
            "the leading meta process at {} is outdated: it lacks commits of this process, which \
             keeps them and does not follow. Stop all meta processes and run \"cortexdb recover\" \
             on the data directory to keep",
            leader.address
        ));
        sleep(WARNING_INTERVAL).await;
        Ok(false)
    }

    /// Copies the shard again. It does not answer or vote meanwhile.
    async fn replace(&self, shard: Arc<Shard>, node: NodeId, leader: &Peer) -> Result<()> {
        self.server.remove(ShardId::META);
        let let_go = || drop(self.shard.lock().take());
        let copied = replace_shard(shard, &self.config, node, &*leader.client, let_go).await;
        if let Some(kept) = self.shard.lock().clone() {
            self.server.add(kept);
        }
        if let Some(lost) = copied? {
            say(format_args!(
                "the meta shard is copied again; the unreplicated commits of this process are in {}",
                lost.display()
            ));
        }
        Ok(())
    }

    /// Campaigns whenever the leader is silent. Returns when this process is elected.
    async fn stand_for_election(&self, shard: &Shard) -> Result<()> {
        let (mut suspected, mut warned) = (None, None);
        loop {
            elections::await_timeout(shard).await;
            let earlier = suspected.take();
            let (known, ours) = (self.refresh(shard)?, shard.replica_status().await?);
            if self.node(&known).is_some_and(|node| known.voters.contains(&node)) {
                match self.electors(&known, &ours) {
                    Ok(others) => {
                        let term = shard.campaign_among(&others, known.voters.len() - 1).await?;
                        if let Some(term) = term.filter(|it| epoch_of(*it) <= ours.last_term) {
                            self.refresh(shard)?;
                            return Ok(shard.lead(term).await?);
                        }
                    }
                    Err(why) if warned.as_ref() == Some(&why) => {}
                    Err(why) if earlier.as_ref() == Some(&why) => say(warned.insert(why)),
                    // Just after a switchover, a status can be older than the stored position.
                    Err(why) => suspected = Some(why),
                }
            }
            elections::back_off().await;
        }
    }

    /// Returns the other voters that are reachable and current, or why no election is possible.
    fn electors(&self, known: &MetaProcesses, ours: &ReplicaStatus) -> Result<Electors, String> {
        let peers = self.peers.reachable();
        let terms = peers.iter().map(|peer| peer.status.term).chain([ours.term]);
        if terms.map(epoch_of).any(|epoch| epoch > ours.last_term) {
            return Err("the cluster was recovered without this process: it does not campaign \
                        until it has followed the new leader"
                .to_owned());
        }
        let (mut electors, mut outdated) = (Electors::new(), Vec::new());
        for (node, address) in &known.all {
            if !known.voters.contains(node) || Some(*node) == self.node(known) {
                continue;
            }
            // A process of an earlier release does not send its ID.
            let is_it =
                |peer: &&Peer| peer.status.node.map_or(peer.address == *address, |it| it == *node);
            let Some(peer) = peers.iter().find(is_it) else { continue };
            match known.positions.get(node) {
                Some(position) if !position.is_in(&peer.status) => {
                    // A status from before the leader fell silent can be older than the position.
                    if peer.seen.elapsed() < SILENCE_MIN / 2 {
                        outdated.push(node.to_string());
                    }
                }
                _ => electors.push((*node, peer.client.clone())),
            }
        }
        if 2 * (electors.len() + 1) <= known.voters.len() && !outdated.is_empty() {
            return Err(format!(
                "could not elect a meta leader: the data directory of node {} is outdated. Start \
                 the other meta processes, or stop this one and run \"cortexdb recover\" on it",
                outdated.join(", ")
            ));
        }
        Ok(electors)
    }
}

type Electors = Vec<(NodeId, Arc<dyn ShardClient>)>;
