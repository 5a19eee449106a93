//! Repairs the damaged replicas of a shard process (docs/adr/0035).

use std::{collections::BTreeSet, fs, io, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    ids::NodeId,
    replica::{ReplicaRole, ReplicaStatus},
};
use cortex_shard_node::{Shard, ShardConfig, copy_shard};
use cortex_telemetry::say;
use tokio::time::sleep;

use super::Host;
use crate::process::repair::{self, Other};

/// Longer than an election or a promotion waits for answers that this replica may have sent.
const OLD_ANSWERS_WAIT: Duration = Duration::from_secs(3);

/// Installs the copy of a replica whose damaged directory was moved away, also after a crash.
pub(super) fn finish_repair(directory: &Path) -> io::Result<()> {
    let [copy, kept] = ["repair.new", "damaged"].map(|it| directory.with_extension(it));
    if !directory.try_exists()? && kept.try_exists()? && Shard::exists(&copy) {
        fs::rename(copy, directory)?;
        fs::File::open(directory.join(".."))?.sync_all()?;
    }
    Ok(())
}

impl Host {
    /// Switches over each shard that this process leads with a damaged replica.
    pub(super) async fn watch_leaders(self: Arc<Host>) {
        let mut suspects = BTreeSet::new();
        loop {
            sleep(repair::POLL).await;
            let ids = Vec::from_iter(self.open.lock().keys().copied());
            for id in ids {
                let Some(shard) = self.open.lock().get(&id).cloned() else { continue };
                if !repair::is_damaged(&*shard).await {
                    suspects.remove(&id);
                } else if !suspects.insert(id) {
                    let members = self.members.borrow().clone();
                    repair::switch_over(shard, &self.peers(), &*self.meta, &members).await;
                }
            }
        }
    }

    async fn ask_others(&self, id: ShardId) -> Vec<Other> {
        let (peers, members) = (self.peers(), self.members.borrow().clone());
        repair::ask(repair::others(&peers, &members, id, self.node)).await
    }

    /// Returns once a follower is damaged and may be copied again.
    pub(super) async fn await_repair(&self, shard: &Shard, voters: &BTreeSet<NodeId>) {
        loop {
            repair::await_damage(shard).await;
            if repair::may_copy(self.node, voters, &self.ask_others(shard.id()).await) {
                return;
            }
        }
    }

    /// Replaces a follower that is too damaged to open, and keeps its directory.
    ///
    /// Its votes and acknowledgements are unknown, so the copy must cover all possible ones.
    /// No other voter has a later term than the leader, so no vote was for a later term. The
    /// leader has applied its whole log of that time, so the copy has every entry that counts.
    pub(super) async fn replace_unopened(&self, id: ShardId, address: &str) -> Result<()> {
        let config = self.config(id);
        let (directory, kept) =
            (config.directory.clone(), config.directory.with_extension("damaged"));
        ensure!(
            !kept.try_exists()?,
            "\"{}\" is left from an earlier repair; delete it",
            kept.display()
        );
        sleep(OLD_ANSWERS_WAIT).await;
        let before = self.undisputed_leader(id).await?;
        sleep(repair::POLL).await;
        let leader = self.peers().client(id, address);
        let now = leader.replica_status().await?;
        let is_same = |it: &ReplicaStatus| (it.node, it.term) == (before.node, before.term);
        ensure!(
            is_same(&now) && now.progress.applied.index >= before.progress.flushed.index,
            "the leader has not committed its whole log"
        );
        // Under the usual name, a restart would install the copy and delete the damaged directory.
        let config = ShardConfig { directory: directory.with_extension("repair"), ..config };
        copy_shard(&config, self.node, &*leader).await?;
        ensure!(is_same(&leader.replica_status().await?), "the leader has changed");
        fs::rename(&directory, &kept)?;
        finish_repair(&directory)?;
        say(format_args!(
            "shard {id} is copied again from {address}; the damaged replica is in {}",
            kept.display()
        ));
        Ok(())
    }

    /// Returns the leader's status, if all other voters answer and no replica has a later term.
    async fn undisputed_leader(&self, id: ShardId) -> Result<ReplicaStatus> {
        let (members, others) =
            (self.meta.members(0, Duration::ZERO).await?, self.ask_others(id).await);
        let ours = members.replicas_of(id).find(|it| it.node == self.node && !it.leads);
        let ours = ours.context("the replica is no longer a follower")?;
        let leader =
            others.iter().find(|it| it.status.role != ReplicaRole::Follower && !it.is_damaged);
        let leader = &leader.context("the shard has no intact leader")?.status;
        for replica in members.replicas_of(id).filter(|it| it.node != self.node) {
            let node = replica.node;
            let other = others.iter().find(|it| it.node == node);
            ensure!(other.is_some() || !replica.votes, "node {node} is unreachable");
            let term = other.map_or(replica.term, |it| it.status.term.max(replica.term));
            ensure!(term <= leader.term, "node {node} has a later term than the leader");
        }
        // The last entry of the copy gives the replica its term.
        ensure!(
            !ours.votes || leader.last_term == leader.term,
            "the leader has not begun its term"
        );
        ensure!(
            ours.position.is_none_or(|it| it.is_in(leader)),
            "the leader lacks commits of this replica"
        );
        Ok(leader.clone())
    }
}
