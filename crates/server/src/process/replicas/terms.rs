//! Begins the terms of a leader. Without Raft, it obtains them from the meta service.
//!
//! A replica leads only in a term that the members have assigned to it since the replica was
//! opened. It never resumes the term in which it led before a restart.

use std::{convert::Infallible, time::Duration};

use anyhow::Result;
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{ClusterError, Replica, ReplicaChange},
    ids::{NodeId, Term},
    position::POSITIONS_SINCE,
};
use cortex_shard_node::Shard;
use cortex_telemetry::say;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Assignment, Host};
use crate::process::elections::{FOLLOWER_WAIT, is_ahead};

/// Time for a recorded term to come back with the members.
pub(super) const NEWS_WAIT: Duration = Duration::from_secs(1);

/// Pause before a request to an unavailable process is retried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A leader that has stepped down for a promotion leads again if none is recorded by then.
const PROMOTION_WAIT: Duration = Duration::from_secs(5);

impl Host {
    /// True if the replica may begin to lead in the recorded `term`.
    pub(super) fn may_lead(&self, shard: &Shard, term: Term) -> bool {
        let used = self.used_terms.lock().get(&shard.id()).copied();
        used.is_some_and(|used| term > used) && term >= shard.term()
    }

    pub(super) async fn begin_term(&self, shard: &Shard, term: Term) -> Result<()> {
        shard.lead(term).await?;
        self.used_terms.lock().insert(shard.id(), term);
        Ok(())
    }

    /// Leads a shard without other replicas at once, so that it serves when the process is ready.
    pub(in crate::process) async fn lead_if_alone(&self, shard: &Shard) -> Result<()> {
        let duty = Assignment::of(&self.members.borrow(), shard.id(), self.node);
        let Assignment::Lead { mut term, followers, voters } = duty else { return Ok(()) };
        if !followers.is_empty() || !voters.is_empty() {
            return Ok(());
        }
        if !self.may_lead(shard, term) {
            // `renew_term` retries.
            let Ok(renewed) = self.request_term(shard, term).await else { return Ok(()) };
            term = renewed;
        }
        shard.set_voters(None);
        self.begin_term(shard, term).await
    }

    /// Has the meta service record a new term for this asynchronous leader, if its log is current.
    /// The caller drops this when the shard's record changes.
    pub(super) async fn renew_term(&self, shard: &Shard, recorded: Term) -> Infallible {
        let id = shard.id();
        if shard.term() > recorded {
            sleep(PROMOTION_WAIT).await;
        }
        loop {
            match self.follower_ahead(shard).await {
                Ok(None) => {
                    if let Err(error) = self.request_term(shard, recorded).await {
                        tracing::debug!(shard = %id, %error, "could not get a new term");
                    }
                }
                Ok(Some(follower)) => {
                    self.log_outdated_leader(id, follower);
                    let _parked = self.park(id);
                    // No retry: the follower may be down by then.
                    std::future::pending::<Infallible>().await;
                }
                Err(error) => tracing::debug!(shard = %id, %error, "could not compare the logs"),
            }
            sleep(NEWS_WAIT).await;
        }
    }

    fn log_outdated_leader(&self, id: ShardId, follower: NodeId) {
        let directory = self.config(id).directory;
        say(format_args!(
            "the replica of shard {id} is stopped: \"{}\" is outdated: node {follower} has commits \
             that it lacks. Put the current directory back and restart the process, or run \
             cortex.promote({id})",
            directory.display()
        ));
    }

    async fn request_term(&self, shard: &Shard, recorded: Term) -> Result<Term, ClusterError> {
        let term = Term(recorded.max(shard.term()).0 + 1);
        let change = match self.members.borrow().version >= POSITIONS_SINCE {
            true => ReplicaChange::Renew(self.node, term),
            false => ReplicaChange::Lead(self.node, term),
        };
        self.meta.change_replicas(shard.id(), change).await.map(|()| term)
    }

    /// Returns a follower with commits that this leader lacks. The stored position cannot reveal
    /// the loss of the very last commits.
    async fn follower_ahead(&self, shard: &Shard) -> Result<Option<NodeId>> {
        let (id, ours, peers) = (shard.id(), shard.replica_status().await?, self.peers());
        let members = self.members.borrow().clone();
        let status_of = async |follower: &Replica| {
            let client = peers.connect(id, &follower.address);
            loop {
                if let Ok(status) = client.replica_status().await {
                    return status;
                }
                sleep(RETRY_PAUSE).await;
                // A follower that restarts may come back at another address.
                let now = self.members.borrow().clone();
                if let Some(now) = now.replicas_of(id).find(|it| it.node == follower.node) {
                    client.set_address(&now.address);
                }
            }
        };
        let followers: Vec<&Replica> = members.replicas_of(id).filter(|it| !it.leads).collect();
        let mut asked = Vec::new();
        for follower in &followers {
            asked.push(timeout(FOLLOWER_WAIT, status_of(follower)));
        }
        for (follower, theirs) in followers.iter().zip(join_all(asked).await) {
            if theirs.is_ok_and(|theirs| is_ahead(&theirs, &ours, follower.lossless_since())) {
                return Ok(Some(follower.node));
            }
        }
        Ok(None)
    }
}
