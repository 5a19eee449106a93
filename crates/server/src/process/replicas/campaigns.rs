//! Runs the elections of a process's replicas.
//!
//! A winner may have counted outdated voters. So it leads only after the meta service has recorded
//! it, or a majority of the voters has confirmed it (docs/adr/0045).

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::Result;
use cortex_cluster::{leaders::Leader, promotion::ANSWER_WAIT, remote::confirm_leader};
use cortex_shard_api::{
    client::ShardClient,
    cluster::{ClusterError, ReplicaChange},
    ids::NodeId,
    replica::followers_needed,
};
use cortex_shard_node::Shard;
use cortex_shard_rpc::{LinkState, RemoteShard};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{
    Host,
    terms::{NEWS_WAIT, RETRY_PAUSE},
};
use crate::process::{client_config, elections};

/// Head start of the meta service over a confirmation. Voters wait only `SILENCE_MIN` for a winner.
const RECORD_WAIT: Duration = Duration::from_millis(200);

/// Clients of the other voters. They outlast a campaign, because a busy machine may need longer
/// for a TLS handshake than a pre-vote waits.
type Others = BTreeMap<NodeId, Arc<RemoteShard>>;

impl Host {
    /// Campaigns whenever the leader is silent. The caller drops this when the record changes.
    pub(super) async fn stand_for_election(&self, shard: &Shard) -> Infallible {
        let mut others = Others::new();
        loop {
            elections::await_timeout(shard).await;
            if let Err(error) = self.campaign(shard, &mut others).await {
                tracing::debug!(shard = %shard.id(), %error, "could not campaign");
            }
            elections::back_off().await;
        }
    }

    /// Holds one election among the cached voters.
    async fn campaign(&self, shard: &Shard, others: &mut Others) -> Result<()> {
        let (id, members) = (shard.id(), self.members.borrow().clone());
        let voters = members.voters_of(id);
        if !voters.contains(&self.node) || self.is_leaving.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut cached = std::mem::take(others);
        let mut asked: Vec<(NodeId, Arc<dyn ShardClient>)> = Vec::new();
        for other in members.replicas_of(id).filter(|it| it.votes && it.node != self.node) {
            let client = cached.remove(&other.node).filter(|it| {
                it.address() == other.address && !matches!(it.state(), LinkState::Down { .. })
            });
            let client = client.unwrap_or_else(|| self.peers().client(id, &other.address));
            others.insert(other.node, client.clone());
            asked.push((other.node, client));
        }
        if let Some(term) = shard.campaign_among(&asked, asked.len()).await? {
            self.announce(shard, Leader { shard: id, node: self.node, term, voters }, others).await;
        }
        Ok(())
    }

    /// Has a won election recorded or confirmed. Retries until this replica votes for another
    /// candidate.
    async fn announce(&self, shard: &Shard, leader: Leader, others: &Others) {
        let recorded = async {
            while shard.term() == leader.term {
                if self.record_leader(&leader).await {
                    return sleep(NEWS_WAIT).await;
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let confirmed = async {
            loop {
                sleep(RECORD_WAIT).await;
                if timeout(ANSWER_WAIT, self.is_confirmed(&leader, others)).await == Ok(true) {
                    self.unrecorded.add(leader.clone());
                    return sleep(NEWS_WAIT).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = recorded => {}
            () = confirmed => {}
        }
    }

    /// Returns false if the request should be retried.
    async fn record_leader(&self, leader: &Leader) -> bool {
        let lead = ReplicaChange::Lead(leader.node, leader.term).only_while(leader.voters.clone());
        // A refusal may mean that an earlier attempt has succeeded.
        let answer = self.meta.change_replicas(leader.shard, lead).await;
        matches!(answer, Ok(()) | Err(ClusterError::Refused { .. }))
    }

    async fn is_confirmed(&self, leader: &Leader, others: &Others) -> bool {
        if !leader.is_confirmed_by(&self.members.borrow()) {
            return false;
        }
        let (config, mut answers) = (&client_config(self.tls.as_ref()), FuturesUnordered::new());
        for (node, client) in others {
            // The term is read first, so a later acknowledgement of a hold reveals this election.
            answers.push(async move {
                let status = client.replica_status().await;
                status.is_ok_and(|it| it.node == Some(*node) && it.term == leader.term)
                    && confirm_leader(&client.address(), config, self.cluster, leader).await
            });
        }
        let mut n_needed = followers_needed(others.len());
        while n_needed > 0
            && let Some(confirms) = answers.next().await
        {
            n_needed -= usize::from(confirms);
        }
        n_needed == 0
    }

    /// Records this process's confirmed leaders, and acknowledges the holds of its shards.
    pub(super) async fn report_elections(self: Arc<Host>) {
        let (mut members, mut acknowledged) = (self.members.clone(), BTreeSet::new());
        loop {
            let (holds, mut is_done) = (members.borrow_and_update().holds.clone(), true);
            for leader in self.unrecorded.of_node(self.node) {
                is_done &= self.record_leader(&leader).await;
            }
            acknowledged.retain(|it| holds.contains(it));
            for (shard, hold) in holds {
                let term = self.open.lock().get(&shard).map(|it| it.term());
                if let Some(term) = term.filter(|_| !acknowledged.contains(&(shard, hold))) {
                    let change = ReplicaChange::Acknowledge { hold, node: self.node, term };
                    let is_sent = self.meta.change_replicas(shard, change).await.is_ok();
                    acknowledged.extend(is_sent.then_some((shard, hold)));
                    is_done &= is_sent;
                }
            }
            if !is_done {
                sleep(RETRY_PAUSE).await;
            } else if members.changed().await.is_err() {
                return;
            }
        }
    }
}
