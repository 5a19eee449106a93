//! A meta process that leads, or begins to lead after a restart.

use std::{convert::Infallible, sync::Arc, time::Duration};

use anyhow::{Result, bail};
use cortex_cluster::{
    MetaService,
    catalog::store::{expect_newer_mirrors, skip_versions},
    metas::{MetaProcesses, epoch_of},
    remote::{DISCOVERY_INTERVAL, announce_leader},
    service::Here,
};
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{MetaClient, ReplicaChange},
    ids::Term,
    position::POSITIONS_SINCE,
    replica::{ReplicaRole, SILENCE_MIN},
};
use cortex_shard_node::Shard;
use cortex_telemetry::say;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{MetaProcess, TICK, failed};
use crate::process::{
    client_config,
    elections::{FOLLOWER_WAIT, is_ahead},
};

/// Interval at which the leader admits voters and stores positions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

impl MetaProcess {
    /// Without elections, leads in a new term if this process was the last leader and no follower
    /// has a newer log.
    pub(super) async fn resume(&self, shard: &Arc<Shard>) -> Result<()> {
        let known = self.refresh(shard)?;
        if !known.voters.is_empty() || shard.role() != ReplicaRole::Follower {
            return Ok(());
        }
        if !shard.was_leader().unwrap_or(self.is_first) {
            return Ok(());
        }
        if MetaProcesses::applied(shard)?.voters.len() > 1 {
            say("this process does not lead: the change to asynchronous replication may be \
                 uncommitted. If no meta process leads, run cortex.promote(0)");
            return Ok(());
        }
        let begun = Instant::now();
        let n_others = known.all.len().saturating_sub(1);
        while self.peers.reachable().len() < n_others && begun.elapsed() < FOLLOWER_WAIT {
            sleep(TICK).await;
        }
        let ours = shard.replica_status().await?;
        let peers = self.peers.reachable();
        if let Some(peer) = peers.iter().find(|peer| peer.status.term > ours.term) {
            say(format_args!(
                "this process does not lead: the meta process at {} is in a later term. If no \
                 meta process leads, run cortex.promote(0), or \"cortexdb recover\" there",
                peer.address
            ));
            return Ok(());
        }
        // Earlier versions promote without a new epoch.
        let since = if known.version < POSITIONS_SINCE { ours.term } else { epoch_of(ours.term) };
        for peer in peers {
            if is_ahead(&peer.status, &ours, since) {
                let why = format!("the meta process at {} has entries that it lacks", peer.address);
                return Err(self.outdated(&why));
            }
        }
        shard.set_voters(None);
        shard.lead(Term(ours.term.0 + 1)).await?;
        // A promoted follower may have crashed before its first entry.
        self.start_meta_service(shard, epoch_of(ours.last_term) < epoch_of(ours.term)).await
    }

    /// Runs the meta service for as long as the shard leads.
    pub(super) async fn lead(&self, shard: &Arc<Shard>) -> Result<()> {
        let term = shard.term();
        // Requests to the shard may wait for a quorum; they must not delay stepping down.
        let led = tokio::select! {
            biased;
            watched = self.watch_lead(shard, term) => watched,
            settled = self.keep_settled(shard) => settled,
            served = self.serve(shard) => served,
            never = self.announce(term) => match never {},
        };
        self.leader_slot.leave();
        led
    }

    /// Sends this leader's address to the replicas without an entry of its term. A replica that was
    /// down while this process joined may know no living process.
    async fn announce(&self, term: Term) -> Infallible {
        let config = client_config(self.tls.as_ref());
        loop {
            sleep(DISCOVERY_INTERVAL / 2).await;
            let (contacts, mut peers) = (self.contacts(), self.peers.reachable());
            peers.retain(|peer| peer.status.last_term < term);
            // The next round repeats a failed announcement.
            join_all(peers.iter().map(|it| announce_leader(&it.address, &contacts, &config))).await;
        }
    }

    /// Returns when the shard no longer leads in `term`.
    async fn watch_lead(&self, shard: &Shard, term: Term) -> Result<()> {
        let mut readable = Instant::now();
        while shard.role() != ReplicaRole::Follower && shard.term() == term {
            let known = self.refresh(shard)?;
            if let Some((node, seen)) = self.leader_slot.service().and_then(|it| it.missing_entry())
            {
                shard.step_down();
                let index = seen.index;
                return Err(self.outdated(&format!("node {node} has seen its log entry {index}")));
            }
            if shard.is_readable() {
                readable = Instant::now();
            } else if readable.elapsed() > SILENCE_MIN && shard.is_settled() {
                // A majority hears nothing, and may have elected another leader.
                shard.step_down();
            }
            let peers = self.peers.reachable();
            let replaced = peers.iter().map(|peer| &peer.status).filter(|peer| {
                // A voter in a later term ignores this leader until the next election.
                let votes = peer.node.is_some_and(|node| known.voters.contains(&node));
                let leads = peer.role != ReplicaRole::Follower;
                peer.term > term && (votes || leads || epoch_of(peer.term) > term)
            });
            if let Some(later) = replaced.map(|peer| peer.term).max() {
                shard.pledge(later).await?;
            }
            sleep(TICK).await;
        }
        say("this meta process no longer leads");
        Ok(())
    }

    /// Settles the shard after an election, or when elections are turned on. Every request of the
    /// service waits for that. Returns only with an error.
    async fn keep_settled(&self, shard: &Shard) -> Result<()> {
        loop {
            if !shard.is_settled() && shard.replica_status().await?.electors.is_some() {
                shard.settle().await?;
            }
            sleep(TICK / 2).await;
        }
    }

    /// Opens the service and maintains the members. Returns only with an error.
    async fn serve(&self, shard: &Arc<Shard>) -> Result<()> {
        loop {
            let known = self.refresh(shard)?;
            if !known.voters.is_empty() && !shard.is_settled() {
                sleep(TICK / 5).await;
                continue;
            }
            match self.leader_slot.service() {
                None => self.start_meta_service(shard, true).await?,
                Some(service) if service.is_stale().await => {
                    bail!("the meta service missed a write of the members, and is opened again");
                }
                Some(service) => {
                    // A write that is dropped halfway would leave the service's cache behind.
                    let maintenance = maintain(service, shard.clone(), known);
                    tokio::spawn(maintenance).await?;
                }
            }
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    /// Opens the meta service. `is_new`: another process may have led before.
    pub(super) async fn start_meta_service(&self, shard: &Arc<Shard>, is_new: bool) -> Result<()> {
        let (term, address) = (shard.term(), self.address.clone());
        let here = Here { node: self.identity, address, term };
        if is_new {
            let known = MetaProcesses::logged(shard)?;
            if known.voters.is_empty() {
                expect_newer_mirrors(&**shard, known.version).await?;
            }
            skip_versions(&**shard).await?;
        }
        let service = MetaService::open_at(shard.clone(), here, is_new).await.map_err(failed)?;
        let addresses = MetaProcesses::logged(shard)?.all.into_iter().map(|it| it.1);
        self.leader_slot.take(service.clone());
        self.locks.fetch(&service, addresses.filter(|it| is_new && *it != self.address).collect());
        if is_new {
            say(format_args!("this process leads the cluster in term {term}"));
        }
        Ok(())
    }
}

/// Stores positions, and admits one follower that has caught up as a voter.
async fn maintain(service: Arc<MetaService>, shard: Arc<Shard>, known: MetaProcesses) {
    if let Err(error) = service.record_meta_positions().await {
        tracing::debug!(%error, "could not store the positions of the meta processes");
    }
    if let Err(error) = service.end_abandoned_holds().await {
        tracing::debug!(%error, "could not undo an interrupted change of voters");
    }
    let newcomers: Vec<_> = known.newcomers().collect();
    for node in newcomers {
        if !shard.can_admit(node).await {
            continue;
        }
        let change = ReplicaChange::Admit(node).only_while(known.voters.clone());
        match service.connect().change_replicas(ShardId::META, change).await {
            Ok(()) => say(format_args!("meta process {node} is a voter now")),
            Err(error) => tracing::debug!(%node, %error, "could not admit a voter"),
        }
        // The next admission needs the new set of voters.
        return;
    }
}
