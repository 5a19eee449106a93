//! `cortexdb meta`: the meta shard and the service beside it, or a follower of them.
//!
//! One meta process leads; others, started with `--join`, have copies of its shard. Who leads
//! stands nowhere but with them: each remembers the term in which it led, and one that finds a
//! later term follows. A follower leads when `cortex.promote(0)` asks it to, or when the others
//! elect it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    cluster::{Identity, Join, MemberState, MetaClient, ReplicaChange, Report, Role},
    ids::{NodeId, Term},
    replica::{ReplicaRole, ReplicaStatus, SILENCE_MIN},
    version::Versions,
};
use cortex_shard_node::{Shard, ShardConfig, copy_shard, put_in_place, replace_shard};
use cortex_shard_rpc::server::Shards;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::{RemoteShards, bind, join, ready};
use crate::{
    catalog::store::{bootstrap, skip_versions},
    cluster::{
        MetaService,
        metas::{MetaProcesses, check_own_release},
        promotion::{ANSWER_WAIT, promote},
        remote::{self, RemoteMeta, Seat},
        service::Here,
    },
    config::{NodeConfig, NodeTls, addresses},
    data_dir::{NodeDir, Owner},
    error::PgError,
    open_files::tables_of_each_shard,
    run::{Signals, say},
    session::auth::scram_verifier,
};

/// How often a process looks whether it still leads, or leads now.
const TICK: Duration = Duration::from_millis(100);

/// How often a follower looks for a later leader.
const LOOK: Duration = Duration::from_secs(1);

/// How long a process that ends tries to have another one lead.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

/// How far apart processes stand for election.
const ELECTION_SPREAD: Duration = Duration::from_millis(400);

/// Pause after something failed.
const PAUSE: Duration = Duration::from_millis(500);

/// A meta process, whether it leads or follows.
struct MetaProcess {
    identity: Identity,
    /// Drawn at the start.
    run: u64,
    cluster: Identity,
    /// Whether this process made the meta shard.
    is_first: bool,
    address: String,
    /// Where other meta processes were when this one was started.
    peers: Vec<String>,
    tls: Option<NodeTls>,
    config: ShardConfig,
    /// `None` while it is copied anew.
    shard: Mutex<Option<Arc<Shard>>>,
    server: Shards,
    seat: Seat,
}

/// Another meta process that says it leads.
struct Leader {
    address: String,
    term: Term,
}

/// Runs until Ctrl-C or SIGTERM.
pub async fn run(config: NodeConfig) -> Result<()> {
    let begun = Instant::now();
    let mut signals = Signals::new()?;
    let (server, address) = bind(&config).await?;
    let mut directory = NodeDir::open(&config.data_dir, Owner::Meta)?;
    let path = config.data_dir.join("meta");
    put_in_place(&path).with_context(|| path.display().to_string())?;
    let shard_config = ShardConfig {
        open_tables_max: tables_of_each_shard(0, 1),
        ..ShardConfig::new(ShardId::META, directory.shard_directory("meta")?)
    };
    let run = rand::random();
    let peers = addresses(config.join.as_deref().unwrap_or_default());
    let is_new = directory.identity.cluster.is_none();
    if is_new && !peers.is_empty() {
        let request = follower((directory.identity.node, run), None, &address, Term(0));
        let copying = copy(&config, request, &shard_config);
        let cluster = tokio::select! {
            copied = copying => copied?,
            () = signals.next() => {
                say("stopped while starting");
                return Ok(());
            }
        };
        directory.joined(cluster, None, false)?;
    }
    let to_open = shard_config.clone();
    let (shard, _) = cortex_shard_node::blocking(move || Shard::open_follower(to_open))
        .await
        .context("opening the meta shard")?
        .context("cannot open the meta shard")?;
    let is_first = directory.identity.has_own.unwrap_or(true);
    let cluster = match directory.identity.cluster {
        Some(cluster) => cluster,
        None => {
            shard.lead(shard.term()).await?;
            // Made with the shard's first entry.
            let cluster = MetaService::open(shard.clone()).await.map_err(failed)?.cluster().await;
            let verifier = config.initial_password.as_deref().map(scram_verifier);
            match bootstrap(&*shard, ShardId::HOME, verifier).await {
                Ok(()) | Err(ShardError::MetaConflict) => {}
                Err(error) => return Err(anyhow!("making the catalog: {error}")),
            }
            directory.joined(cluster, None, true)?;
            cluster
        }
    };
    let seat = Seat::default();
    let server = server
        .with_cluster(cluster.to_string())
        .add_service(remote::serve_seat(seat.clone()))
        .add_service(ready::serve())
        .add_shard(shard.clone());
    let process = Arc::new(MetaProcess {
        identity: directory.identity.node,
        run,
        cluster,
        is_first,
        address: address.clone(),
        peers,
        tls: config.tls.clone(),
        config: shard_config,
        shard: Mutex::new(Some(shard)),
        server: server.shards(),
        seat,
    });
    process.begin().await?;
    say(format_args!(
        "meta process of cluster {cluster}: ready in {:.1} s on {address}",
        begun.elapsed().as_secs_f64()
    ));
    let holding = AbortOnDropHandle::new(tokio::spawn(process.clone().hold()));
    let stopping = async {
        signals.next().await;
        say("stopping");
        if let Err(error) = process.hand_over().await {
            tracing::warn!(error = format!("{error:#}"), "nobody takes over");
        }
    };
    let served = server.serve(stopping).await;
    drop(holding);
    if let Some(service) = process.seat.service()
        && let Err(error) = service.end().await
    {
        tracing::debug!(%error, "the next start waits for advisory locks");
    }
    let shard = process.shard.lock().take();
    if let Some(shard) = shard {
        shard.shutdown().await?;
    }
    drop(directory);
    served?;
    say("stopped");
    Ok(())
}

fn failed(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("{error}")
}

/// Makes a new process a copy of the meta shard; the cluster's identity.
async fn copy(config: &NodeConfig, request: Join, shard: &ShardConfig) -> Result<Identity> {
    let join_address = config.join.as_deref().unwrap_or_default();
    let (meta, joined) = join(join_address, config.tls.as_ref(), request).await?;
    let caller = format!("meta process {}", joined.member);
    let shards = RemoteShards::new(joined.cluster, caller, config.tls.as_ref());
    let leader = meta.address();
    copy_shard(shard, NodeId(joined.member), &*shards.client(ShardId::META, &leader)).await?;
    put_in_place(&shard.directory)?;
    say(format_args!("the meta shard is copied from {leader}"));
    Ok(joined.cluster)
}

/// `who`: the process's identity, and the number of its start.
fn follower(
    who: (Identity, u64),
    cluster: Option<Identity>,
    address: &str,
    meta_term: Term,
) -> Join {
    let ((node, run), address) = (who, address.to_owned());
    let speaks = Versions::OURS;
    Join { role: Role::Meta, node, run, cluster, member: None, address, meta_term, speaks }
}

impl MetaProcess {
    /// The shard, opened if it is not.
    async fn shard(&self) -> Result<Arc<Shard>> {
        if let Some(shard) = &*self.shard.lock() {
            return Ok(shard.clone());
        }
        let config = self.config.clone();
        let open = move || {
            put_in_place(&config.directory)?;
            anyhow::Ok(Shard::open_follower(config)?)
        };
        let opened = cortex_shard_node::blocking(open).await?;
        let (shard, _) = opened.context("cannot open the meta shard")?;
        self.server.add(shard.clone());
        *self.shard.lock() = Some(shard.clone());
        Ok(shard)
    }

    /// Leads at once if this process was the last to do so and nobody else has done it since.
    async fn begin(&self) -> Result<()> {
        let shard = self.shard().await?;
        check_own_release(&*shard).await.map_err(failed)?;
        if !MetaProcesses::known_to(&*shard).await.voters.is_empty() {
            // The others say who leads.
            return Ok(());
        }
        if !shard.was_leader().unwrap_or(self.is_first) {
            return Ok(());
        }
        if let Some(leader) = self.later_leader(&shard).await {
            say(format_args!("the meta process at {} leads by now", leader.address));
            return Ok(());
        }
        shard.lead(shard.term()).await?;
        self.take_seat(shard, false).await
    }

    /// Leads or follows, as the shard does, until this is dropped.
    async fn hold(self: Arc<MetaProcess>) {
        loop {
            if let Err(error) = self.take_turn().await {
                tracing::warn!(error = format!("{error:#}"), "the meta process cannot do its part");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn take_turn(&self) -> Result<()> {
        let shard = self.shard().await?;
        match shard.role() {
            ReplicaRole::Follower => self.follow(shard).await,
            ReplicaRole::Leader | ReplicaRole::Paused => self.lead(shard).await,
        }
    }

    /// Answers the cluster for as long as the shard leads.
    async fn lead(&self, shard: Arc<Shard>) -> Result<()> {
        let led = self.keep_leading(&shard).await;
        // Whatever ended it: another process may answer by now.
        self.seat.leave();
        led
    }

    async fn keep_leading(&self, shard: &Arc<Shard>) -> Result<()> {
        self.learn_voters(shard).await?;
        if self.seat.service().is_none() {
            self.take_seat(shard.clone(), true).await?;
        }
        let (mut looked, mut readable) = (Instant::now(), Instant::now());
        while shard.role() != ReplicaRole::Follower {
            tokio::time::sleep(TICK).await;
            if shard.is_readable() {
                readable = Instant::now();
            } else if readable.elapsed() > SILENCE_MIN {
                // More than half of the others hear nothing, and may have another leader.
                shard.step_down();
            }
            if looked.elapsed() > LOOK {
                looked = Instant::now();
                self.learn_voters(shard).await?;
                self.admit(shard).await;
                // It may have been replaced while it was down, and nobody there to say so when it
                // began.
                let later = self.later_leader(shard).await.filter(|it| it.term > shard.term());
                if let Some(later) = later {
                    shard.pledge(later.term).await?;
                }
            }
        }
        say("another meta process leads by now");
        Ok(())
    }

    /// Has followers vote that have all.
    async fn admit(&self, shard: &Shard) {
        let Some(service) = self.seat.service() else { return };
        let known = MetaProcesses::known_to(shard).await;
        for node in known.newcomers() {
            if !shard.can_admit(node).await {
                continue;
            }
            let change = ReplicaChange::Admit(node).only_while(known.voters.clone());
            match service.connect().change_replicas(ShardId::META, change).await {
                Ok(()) => say(format_args!("node {node} votes for the meta process that leads")),
                Err(error) => tracing::debug!(%node, %error, "it does not vote yet"),
            }
            // Whoever is next counts on this one.
            return;
        }
    }

    /// Tells the shard who must have what it shows, where they vote.
    async fn learn_voters(&self, shard: &Shard) -> Result<()> {
        let known = MetaProcesses::known_to(shard).await;
        let others = known.voters_besides(&self.address);
        let nodes = others.map(|others| others.iter().map(|(node, _)| *node).collect::<Vec<_>>());
        shard.set_voters(nodes.as_deref());
        if nodes.is_some() && shard.role() != ReplicaRole::Follower && !shard.is_settled() {
            shard.settle().await?;
        }
        Ok(())
    }

    /// Where there is no leader for a while, and the others vote for this process, it leads.
    async fn maybe_campaign(&self, shard: &Shard) -> Result<()> {
        let patience = SILENCE_MIN + rand::random_range(Duration::ZERO..ELECTION_SPREAD);
        let known = MetaProcesses::known_to(shard).await;
        let votes = known.at(&self.address).is_some_and(|node| known.voters.contains(&node));
        if !votes || shard.leader_silence() < patience {
            return Ok(());
        }
        let reach = self.reach();
        let others = known.voters_besides(&self.address).unwrap_or_default();
        let others = others
            .into_iter()
            .map(|(_, address)| -> Arc<dyn ShardClient> { reach.client(ShardId::META, address) });
        match shard.campaign(&others.collect::<Vec<_>>()).await? {
            Some(term) => Ok(shard.lead(term).await?),
            None => {
                // Two that begin at the same moment take each other's votes.
                tokio::time::sleep(rand::random_range(Duration::ZERO..ELECTION_SPREAD)).await;
                Ok(())
            }
        }
    }

    /// `is_new`: somebody else led before.
    async fn take_seat(&self, shard: Arc<Shard>, is_new: bool) -> Result<()> {
        let (term, address) = (shard.term(), self.address.clone());
        let here = Here { node: self.identity, address, term };
        if is_new {
            skip_versions(&*shard).await?;
        }
        let service = MetaService::open_at(shard, here, is_new).await.map_err(failed)?;
        self.seat.take(service);
        if is_new {
            say(format_args!("this process leads the cluster in term {term}"));
        }
        Ok(())
    }

    /// Follows a leader, until there is another one or this is it.
    async fn follow(&self, shard: Arc<Shard>) -> Result<()> {
        let Some(leader) = self.later_leader(&shard).await else {
            tokio::time::sleep(TICK).await;
            return self.maybe_campaign(&shard).await;
        };
        let known = MetaProcesses::known_to(&*shard).await;
        // One that is elected answers nobody before it is followed: so that comes first.
        let (node, member) = match known.at(&self.address) {
            Some(node) => (node, None),
            None => {
                let (meta, node) = self.join(&shard, &leader).await?;
                (node, Some(meta))
            }
        };
        let client = self.reach().client(ShardId::META, &leader.address);
        if shard.role() != ReplicaRole::Follower {
            return Ok(());
        }
        let replication = shard.replicate(node, client.clone());
        let mut joined = Box::pin(self.stay_joined(&shard, &leader, member));
        let mut looked = Instant::now();
        loop {
            let is_apart = tokio::select! {
                () = tokio::time::sleep(TICK) => false,
                () = &mut joined => false,
                () = replication.apart() => true,
            };
            if is_apart {
                drop((joined, replication));
                return self.replace(shard, node, &*client).await;
            }
            if shard.role() != ReplicaRole::Follower {
                return Ok(());
            }
            if shard.leader_silence() > SILENCE_MIN {
                self.maybe_campaign(&shard).await?;
            }
            if looked.elapsed() > LOOK {
                looked = Instant::now();
                let now = self.later_leader(&shard).await;
                if now.is_some_and(|now| now.address != leader.address) {
                    return Ok(());
                }
            }
        }
    }

    /// Is a member of the cluster until this is dropped, once its leader takes it.
    async fn stay_joined(&self, shard: &Shard, leader: &Leader, member: Option<Arc<RemoteMeta>>) {
        let mut member = member;
        while member.is_none() {
            match self.join(shard, leader).await {
                Ok((meta, _)) => member = Some(meta),
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "not joined yet");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        std::future::pending().await
    }

    /// Becomes a member of the cluster at its leader, for as long as the answer is held.
    async fn join(&self, shard: &Shard, leader: &Leader) -> Result<(Arc<RemoteMeta>, NodeId)> {
        let who = (self.identity, self.run);
        let request = follower(who, Some(self.cluster), &self.address, shard.term());
        let joining = join(&leader.address, self.tls.as_ref(), request);
        let joined = tokio::time::timeout(ANSWER_WAIT, joining).await;
        let (meta, joined) = joined.context("the leader does not answer")??;
        meta.report(Report::Up).await.map_err(failed)?;
        Ok((meta, NodeId(joined.member)))
    }

    /// Copies the shard anew: the logs have parted.
    async fn replace(
        &self,
        shard: Arc<Shard>,
        node: NodeId,
        leader: &dyn ShardClient,
    ) -> Result<()> {
        let let_go = || {
            self.server.remove(ShardId::META);
            self.shard.lock().take();
        };
        if let Some(lost) = replace_shard(shard, &self.config, node, leader, let_go).await? {
            say(format_args!(
                "the meta shard is copied anew. What this process had written and nobody else had \
                 is in {}",
                lost.display()
            ));
        }
        Ok(())
    }

    /// Has a follower lead before the process ends, if there is one and somebody to notice.
    async fn hand_over(&self) -> Result<()> {
        let Some(service) = self.seat.service() else { return Ok(()) };
        let session = service.connect();
        let mut members = session.members(0, Duration::ZERO).await.map_err(failed)?;
        members.replicas.retain(|it| it.leads || it.state == MemberState::Up);
        let has_gateways = members.gateways().any(|it| it.state == MemberState::Up);
        if !has_gateways || members.replicas_of(ShardId::META).count() < 2 {
            return Ok(());
        }
        let shards = self.reach();
        let reach = |shard, address: &str| -> Result<Arc<dyn ShardClient>, PgError> {
            Ok(shards.client(shard, address))
        };
        let promoted = promote(&reach, &*session, &members, ShardId::META, None, false);
        let promoted = tokio::time::timeout(HAND_OVER_MAX, promoted).await?.map_err(failed)?;
        say(format_args!("node {} leads the cluster now", promoted.node));
        Ok(())
    }

    fn reach(&self) -> RemoteShards {
        RemoteShards::new(
            self.cluster,
            format!("meta process at {}", self.address),
            self.tls.as_ref(),
        )
    }

    /// The meta process that leads in the latest term, unless that is earlier than this one's.
    async fn later_leader(&self, shard: &Shard) -> Option<Leader> {
        let mut places = self.peers.clone();
        let known = MetaProcesses::known_to(shard).await;
        places.extend(known.all.into_iter().map(|(_, address)| address));
        places.sort();
        places.dedup();
        places.retain(|address| *address != self.address);
        let reach = self.reach();
        let asked = places.into_iter().map(|address| {
            let client = reach.client(ShardId::META, &address);
            async move {
                let status = tokio::time::timeout(ANSWER_WAIT, client.replica_status()).await;
                let status: ReplicaStatus = status.ok()?.ok()?;
                let leads = status.role != ReplicaRole::Follower;
                leads.then_some(Leader { address, term: status.term })
            }
        });
        let leaders = join_all(asked).await.into_iter().flatten();
        leaders.filter(|it| it.term >= shard.term()).max_by_key(|it| it.term)
    }
}
