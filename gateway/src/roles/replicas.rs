//! The replicas that a process holds: it does with each what the cluster says.
//!
//! The meta shard says who holds a shard, who leads it and since which term. Each replica has a
//! task that makes it so: it copies a shard that is new here, follows the leader, or leads. Lives
//! here: these tasks, and what only a leader does besides (reference tables of other shards,
//! expired rows). Not here: who is to lead (`exec::administration::replicas`), and how a log is
//! followed (`cortex_shard_node`).

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{Identity, MemberState, Members, MetaClient, ReplicaChange, Role},
    ids::{NodeId, Term},
    replica::{ReplicaRole, SILENCE_MIN},
};
use cortex_shard_node::{
    Follower, OpenReport, Shard, ShardConfig, copy_shard, put_in_place, release_shard,
    replace_shard,
};
use cortex_shard_rpc::server::Shards;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet};

use super::RemoteShards;
use crate::{
    cluster::promotion::promote, config::NodeTls, error::PgError, open_files::tables_of_each_shard,
    run::say,
};

/// Pause after something failed.
const PAUSE: Duration = Duration::from_millis(500);

/// How often a leader looks whether it still is one.
const TICK: Duration = Duration::from_secs(1);

/// A leader that has stepped down for another one leads again if there is none after so long.
const NO_LEADER_MAX: Duration = Duration::from_secs(5);

/// How long a process that ends tries to have others lead its shards, and then lets gateways go
/// there.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);
const NEWS_WAIT: Duration = Duration::from_secs(1);

/// How far apart replicas stand for election, and how often they look whether there is a leader.
const ELECTION_SPREAD: Duration = Duration::from_millis(400);
const ELECTION_POLL: Duration = Duration::from_millis(20);

/// How often a leader looks whether a new follower can vote.
const ADMISSION_POLL: Duration = Duration::from_millis(100);

/// How long the news that this replica leads may take to come back.
const LEAD_NEWS_MAX: Duration = Duration::from_secs(2);

/// Shards of one process among which open files are divided.
const SHARDS_EXPECTED: u32 = 4;

/// What the cluster wants of this process for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Duty {
    Lead {
        term: Term,
        followers: Vec<NodeId>,
        /// Those that elect the leader; empty: nobody does.
        voters: BTreeSet<NodeId>,
    },
    Follow {
        /// The leader's address.
        leader: String,
        /// By replicas, of which this may be one.
        is_elected: bool,
        votes: bool,
    },
    /// Others hold the shard.
    Nothing,
    /// There is no such shard.
    Unknown,
}

impl Duty {
    fn of(members: &Members, shard: ShardId, node: NodeId) -> Duty {
        let Some(leader) = members.replicas_of(shard).find(|it| it.leads) else {
            return Duty::Unknown;
        };
        let mut others = members.replicas_of(shard).filter(|it| !it.leads);
        let voters = members.voters_of(shard);
        if leader.node == node {
            let followers = others.map(|it| it.node).collect();
            return Duty::Lead { term: leader.term, followers, voters };
        }
        let (leader, is_elected) = (leader.address.clone(), !voters.is_empty());
        match others.any(|it| it.node == node) {
            true => Duty::Follow { leader, is_elected, votes: voters.contains(&node) },
            false => Duty::Nothing,
        }
    }
}

/// The members of the cluster as they are known here.
pub(super) type Known = watch::Receiver<Arc<Members>>;

/// See the module.
pub(super) struct Host {
    pub node: NodeId,
    /// Whether the process has made the shard of its number.
    pub has_own: bool,
    pub data_dir: PathBuf,
    pub cluster: Identity,
    pub tls: Option<NodeTls>,
    pub meta: Arc<dyn MetaClient>,
    pub members: Known,
    pub server: Shards,
    /// Shards that are open, to be closed with the process.
    pub open: Mutex<BTreeMap<ShardId, Arc<Shard>>>,
}

impl Host {
    fn config(&self, shard: ShardId) -> ShardConfig {
        let directory = if self.has_own && shard.0 == self.node.0 {
            self.data_dir.join("shard")
        } else {
            self.data_dir.join("replicas").join(shard.to_string())
        };
        let open_tables_max = tables_of_each_shard(0, SHARDS_EXPECTED);
        ShardConfig { open_tables_max, ..ShardConfig::new(shard, directory) }
    }

    /// Opens a replica, made if it is the process's own and new. It follows until it leads.
    pub async fn open(&self, shard: ShardId) -> Result<(Arc<Shard>, OpenReport)> {
        let config = self.config(shard);
        let open = move || {
            put_in_place(&config.directory)?;
            anyhow::Ok(Shard::open_follower(config)?)
        };
        let opened = cortex_shard_node::blocking(open).await.context("opening a shard")?;
        let (opened, report) = opened.with_context(|| format!("cannot open shard {shard}"))?;
        self.open.lock().insert(shard, opened.clone());
        self.server.add(opened.clone());
        Ok((opened, report))
    }

    /// Whether the cluster wants this process to lead a shard, or does not know it yet.
    pub fn leads(&self, shard: ShardId) -> bool {
        let duty = Duty::of(&self.members.borrow(), shard, self.node);
        matches!(duty, Duty::Lead { .. } | Duty::Unknown)
    }

    /// Leads an open replica, if the cluster wants it.
    pub async fn lead(&self, shard: &Shard) -> Result<()> {
        let duty = Duty::of(&self.members.borrow(), shard.id(), self.node);
        // Where replicas vote, one that was away may have been replaced: the others say so. One
        // that has promised to follow somebody else has to wait for that (`lead_again`).
        if let Duty::Lead { term, voters, .. } = duty
            && voters.is_empty()
            && shard.term() <= term
        {
            shard.lead(term).await?;
        }
        Ok(())
    }

    /// Holds all that the cluster wants here, until this is dropped.
    pub async fn run(self: Arc<Host>) {
        let mut tasks = JoinSet::new();
        let mut held: BTreeMap<ShardId, tokio::task::AbortHandle> = BTreeMap::new();
        let mut members = self.members.clone();
        loop {
            let known = members.borrow_and_update().clone();
            held.retain(|_, task| !task.is_finished());
            let ours = known.replicas.iter().filter(|it| it.node == self.node);
            let left = self.open.lock().keys().copied().collect::<Vec<_>>();
            for shard in ours.map(|it| it.shard).chain(left) {
                held.entry(shard).or_insert_with(|| tasks.spawn(self.clone().hold(shard)));
            }
            if members.changed().await.is_err() {
                return;
            }
        }
    }

    async fn hold(self: Arc<Host>, shard: ShardId) {
        let mut members = self.members.clone();
        loop {
            let duty = Duty::of(&members.borrow_and_update(), shard, self.node);
            let done = match duty {
                Duty::Lead { .. } => self.keep_leading(shard, &mut members).await,
                Duty::Follow { .. } => self.follow(shard, duty, &mut members).await,
                Duty::Nothing => match self.give_up(shard).await {
                    Ok(()) => return,
                    failed => failed,
                },
                // Whoever does not know it any more may be wrong.
                Duty::Unknown => members.changed().await.map_err(anyhow::Error::from),
            };
            if let Err(error) = done {
                tracing::warn!(%shard, error = format!("{error:#}"), "a replica cannot do what it is to do");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn opened(&self, shard: ShardId) -> Result<Arc<Shard>> {
        let open = self.open.lock().get(&shard).cloned();
        match open {
            Some(open) => Ok(open),
            None => Ok(self.open(shard).await?.0),
        }
    }

    fn forget(&self, id: ShardId) {
        self.server.remove(id);
        self.open.lock().remove(&id);
    }

    /// Leads for as long as the cluster says so.
    async fn keep_leading(&self, id: ShardId, members: &mut Known) -> Result<()> {
        let shard = self.opened(id).await?;
        let others = RemoteShards::new(self.cluster, format!("shard {id}"), self.tls.as_ref());
        let mut copies: BTreeMap<ShardId, Follower> = BTreeMap::new();
        let mut led = Term(0);
        let mut deposed = None;
        let _sweeper = shard.sweep();
        loop {
            let known = members.borrow_and_update().clone();
            let Duty::Lead { term, followers, voters } = Duty::of(&known, id, self.node) else {
                return Ok(());
            };
            let votes = !voters.is_empty();
            let others_voting: Vec<NodeId> =
                voters.iter().copied().filter(|it| *it != self.node).collect();
            shard.set_voters(votes.then_some(&others_voting));
            // It has promised to follow somebody who does not lead, or not yet.
            let is_promised = term > led && shard.term() > term;
            if is_promised && votes {
                self.await_leader(&shard, members).await?;
                continue;
            }
            if term > led && !is_promised {
                shard.lead(term).await?;
                if followers.is_empty() {
                    tracing::info!(shard = %id, %term, "leads");
                } else {
                    say(format_args!("this process leads shard {id} in term {term}"));
                }
                led = term;
            }
            shard.keep_followers(&followers);
            if votes && shard.role() != ReplicaRole::Follower && !shard.is_settled() {
                shard.settle().await?;
            }
            others.follow(&without(&known, id));
            let sources = others.shards.all();
            copies.retain(|id, _| sources.contains_key(id));
            for (id, source) in sources.iter() {
                copies.entry(*id).or_insert_with(|| shard.follow(source.clone()));
            }
            let newcomers: Vec<NodeId> =
                followers.iter().copied().filter(|it| votes && !voters.contains(it)).collect();
            let pause = if newcomers.is_empty() { TICK } else { ADMISSION_POLL };
            self.admit(&shard, &newcomers, voters).await;
            let changed = tokio::time::timeout(pause, members.changed()).await;
            changed.unwrap_or(Ok(())).context("the members are not known any more")?;
            match votes {
                true if shard.role() == ReplicaRole::Follower => {
                    self.await_leader(&shard, members).await?;
                }
                true => {}
                false => self.lead_again(&shard, &mut deposed).await?,
            }
        }
    }

    /// Has a follower vote that has all.
    async fn admit(&self, shard: &Shard, newcomers: &[NodeId], voters: BTreeSet<NodeId>) {
        for node in newcomers {
            if shard.can_admit(*node).await {
                let change = ReplicaChange::Admit(*node).only_while(voters);
                if let Err(error) = self.meta.change_replicas(shard.id(), change).await {
                    tracing::debug!(shard = %shard.id(), %node, %error, "it does not vote yet");
                }
                // Whoever is next counts on this one.
                return;
            }
        }
    }

    /// Whoever wanted another leader may be gone before there was one.
    async fn lead_again(&self, shard: &Shard, deposed: &mut Option<Instant>) -> Result<()> {
        let status = shard.replica_status().await?;
        if status.role != ReplicaRole::Follower {
            *deposed = None;
            return Ok(());
        }
        if deposed.get_or_insert_with(Instant::now).elapsed() < NO_LEADER_MAX {
            return Ok(());
        }
        *deposed = None;
        let lead = ReplicaChange::Lead(self.node, Term(status.term.0 + 1));
        self.meta.change_replicas(shard.id(), lead).await.map_err(|error| anyhow!("{error}"))
    }

    /// Follows this leader for as long as the cluster says so.
    async fn follow(&self, id: ShardId, duty: Duty, members: &mut Known) -> Result<()> {
        let Duty::Follow { leader: address, is_elected, votes } = &duty else { return Ok(()) };
        let caller = format!("node {}", self.node);
        let leaders = RemoteShards::new(self.cluster, caller, self.tls.as_ref());
        let leader = leaders.client(id, address);
        let config = self.config(id);
        let is_new = !Shard::exists(&config.directory) && !self.open.lock().contains_key(&id);
        if is_new {
            copy_shard(&config, self.node, &*leader).await?;
            say(format_args!("shard {id} is copied from {address}"));
        }
        let shard = self.opened(id).await?;
        let replication = shard.replicate(self.node, leader.clone());
        let mut others = members.borrow().voters_of(id);
        others.remove(&self.node);
        let others: Vec<NodeId> = others.into_iter().collect();
        shard.set_voters(is_elected.then_some(&others));
        let is_same = |members: &Members| Duty::of(members, id, self.node) == duty;
        let election = async {
            match votes {
                true => self.stand_for_election(&shard.clone()).await,
                // It does not know of all that was committed.
                false => std::future::pending().await,
            }
        };
        let another = async { members.wait_for(|members| !is_same(members)).await.map(drop) };
        tokio::select! {
            changed = another => changed.context("the members are not known any more")?,
            () = election => {}
            () = replication.apart() => {
                drop(replication);
                // One that cannot be copied goes on serving readers.
                let let_go = || self.forget(id);
                match replace_shard(shard, &config, self.node, &*leader, let_go).await? {
                    Some(lost) => say(format_args!(
                        "shard {id} is copied anew from {address}. What this process had \
                         written and nobody else had is in {}",
                        lost.display()
                    )),
                    None => say(format_args!("shard {id} is copied anew from {address}")),
                }
            }
        }
        Ok(())
    }

    /// Waits until there is another leader, be it this replica.
    async fn await_leader(&self, shard: &Shard, members: &mut Known) -> Result<()> {
        let duty = |members: &Members| Duty::of(members, shard.id(), self.node);
        let is_other = |members: &Arc<Members>| !matches!(duty(members), Duty::Lead { .. });
        tokio::select! {
            () = self.stand_for_election(shard) => Ok(()),
            other = members.wait_for(is_other) => {
                other.map(drop).context("the members are not known any more")
            }
        }
    }

    /// Waits until a shard has no leader, and until this replica is elected. The cluster hears of
    /// it.
    async fn stand_for_election(&self, shard: &Shard) {
        let id = shard.id();
        let others =
            RemoteShards::new(self.cluster, format!("node {}", self.node), self.tls.as_ref());
        loop {
            // Two that begin at the same moment take each other's votes.
            let patience = SILENCE_MIN + rand::random_range(Duration::ZERO..ELECTION_SPREAD);
            while shard.leader_silence() < patience {
                tokio::time::sleep(ELECTION_POLL).await;
            }
            match self.campaign(shard, &others).await {
                Ok(Some(term)) => {
                    // Until this process hears of it, it would stand for election again.
                    let mut members = self.members.clone();
                    let is_known = |members: &Arc<Members>| {
                        members.replicas_of(id).any(|it| it.leads && it.term >= term)
                    };
                    let heard = tokio::time::timeout(LEAD_NEWS_MAX, members.wait_for(is_known));
                    drop(heard.await);
                    return;
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(shard = %id, %error, "no election"),
            }
            tokio::time::sleep(rand::random_range(ELECTION_POLL..ELECTION_SPREAD)).await;
        }
    }

    /// Asks the others once; the term in which this replica leads, if they and the cluster agree.
    async fn campaign(&self, shard: &Shard, others: &RemoteShards) -> Result<Option<Term>> {
        let (id, failed) = (shard.id(), |error| anyhow!("{error}"));
        // More than half of those who voted once may be less by now.
        let known = self.meta.members(0, Duration::ZERO).await.map_err(failed)?;
        let voters = known.voters_of(id);
        if !voters.contains(&self.node) {
            return Ok(None);
        }
        let asked = known.replicas_of(id).filter(|it| it.votes && it.node != self.node);
        let asked = asked.map(|it| -> Arc<dyn ShardClient> { others.client(id, &it.address) });
        let term = shard.campaign(&asked.collect::<Vec<_>>()).await?;
        if let Some(term) = term {
            let lead = ReplicaChange::Lead(self.node, term).only_while(voters);
            self.meta.change_replicas(id, lead).await.map_err(failed)?;
        }
        Ok(term)
    }

    /// Deletes a replica that others hold, if they have all that it has.
    async fn give_up(&self, id: ShardId) -> Result<()> {
        let known = self.members.borrow().clone();
        let leader = known.replicas_of(id).find(|it| it.leads).context("nobody leads the shard")?;
        let others =
            RemoteShards::new(self.cluster, format!("node {}", self.node), self.tls.as_ref());
        let theirs = others.client(id, &leader.address).replica_status().await?;
        let shard = self.opened(id).await?;
        let ours = shard.replica_status().await?;
        if ours.rank() > theirs.rank() {
            return Err(anyhow!("it has more than its leader, and is not deleted"));
        }
        self.forget(id);
        release_shard(shard).await?;
        let directory = self.config(id).directory;
        remove(&directory).with_context(|| format!("cannot delete {}", directory.display()))?;
        say(format_args!("the replica of shard {id} is deleted"));
        Ok(())
    }

    /// Has others lead what is led here, before the process ends: statements wait for them and go
    /// on.
    pub async fn hand_over(&self) {
        let known = self.members.borrow().clone();
        if !known.gateways().any(|it| it.state == MemberState::Up) {
            // The cluster ends, and nobody waits.
            return;
        }
        let mut others = (*known).clone();
        others.replicas.retain(|it| it.leads || it.state == MemberState::Up);
        let shards =
            RemoteShards::new(self.cluster, format!("node {}", self.node), self.tls.as_ref());
        let reach = |shard, address: &str| -> Result<Arc<dyn ShardClient>, PgError> {
            Ok(shards.client(shard, address))
        };
        let led = others.replicas.iter().filter(|it| it.leads && it.node == self.node);
        let handed = led.filter(|it| others.replicas_of(it.shard).count() > 1).map(async |it| {
            let promoted = promote(&reach, &*self.meta, &others, it.shard, None, false);
            match tokio::time::timeout(HAND_OVER_MAX, promoted).await {
                Ok(Ok(promoted)) => {
                    say(format_args!("node {} leads shard {} now", promoted.node, it.shard));
                }
                Ok(Err(error)) => {
                    tracing::warn!(shard = %it.shard, %error, "nobody takes over");
                }
                Err(_) => tracing::warn!(shard = %it.shard, "nobody takes over in time"),
            }
        });
        if !join_all(handed).await.is_empty() {
            // Until gateways have heard of it.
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

fn remove(directory: &Path) -> std::io::Result<()> {
    // By another name first: half of a replica must not look like one.
    let gone = directory.with_extension("gone");
    std::fs::rename(directory, &gone)?;
    std::fs::remove_dir_all(gone)
}

fn without(members: &Members, shard: ShardId) -> Members {
    let mut members = members.clone();
    members.members.retain(|it| !(it.role == Role::Shard && it.id == shard.0));
    members
}
