//! `cortexdb meta`: runs the meta shard and the meta service, as leader or follower.
//!
//! One meta process leads; the others, started with `--join`, hold replicas of its shard. Only
//! their terms record which process leads (`cortex_cluster::metas`). A follower becomes leader
//! through `cortex.promote(0)` or an election. A process is identified by the identity in its data
//! directory.

mod creation;
mod follow;
mod lead;
mod peers;
mod replica;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use cortex_cluster::{
    MetaService,
    catalog::store::bootstrap,
    metas::{LoggedMetas, MetaProcesses},
    promotion::promote,
    remote,
    remote::{Contacts, LeaderSlot},
};
use cortex_errors::PgError;
use cortex_session_api::auth::scram_verifier;
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    cluster::{Identity, Join, MemberState, MetaClient, Role},
    ids::{NodeId, Term},
    replica::{ReplicaRole, SILENCE_MIN},
    version::Versions,
};
use cortex_shard_node::{Shard, ShardConfig, copy_shard, put_in_place};
use cortex_shard_rpc::{Server, server::Shards};
use cortex_telemetry::say;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use self::peers::Peers;
pub(super) use self::replica::{MetaReplica, MetaSetup};
use super::{
    RemoteShards, bind, client_config,
    control::{Subject, report_health},
    join, open_port, ready, repair,
};
use crate::{
    config::{NodeConfig, NodeTls, addresses, creation_wait, lease_seconds},
    data_dir::{NodeDir, Owner},
    open_files::tables_of_each_shard,
    run::Signals,
};

/// Interval at which a process checks which process leads.
const TICK: Duration = Duration::from_millis(50);

/// Time limit for the switchover at shutdown.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(200);

/// A meta process, whether it leads or follows.
struct MetaProcess {
    identity: Identity,
    /// Random ID of this start of the process.
    run: u64,
    cluster: Identity,
    /// True if this process created the meta shard.
    is_first: bool,
    address: String,
    /// Addresses of `--join` of a meta process.
    join_addresses: Vec<String>,
    /// Addresses of `--join` of a node. They may have no meta replica, or one whose address
    /// changed.
    seeds: Vec<String>,
    /// Meta addresses from other processes, until the log names the leader.
    discovered: Mutex<BTreeSet<String>>,
    peers: Peers,
    logged: Mutex<LoggedMetas>,
    /// ID that a leader gave this process. The log has an obsolete one if the process was removed.
    joined_as: Mutex<Option<NodeId>>,
    /// True once the process has fetched entries, which hide that its directory was outdated.
    has_followed: AtomicBool,
    tls: Option<NodeTls>,
    config: ShardConfig,
    /// `None` during a full copy.
    shard: Mutex<Option<Arc<Shard>>>,
    server: Shards,
    leader_slot: LeaderSlot,
    locks: Arc<remote::LockHandover>,
}

/// Error that ends the process: its data directory is older than the cluster knows it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Outdated(String);

/// Runs until Ctrl-C or SIGTERM.
pub async fn run(mut config: NodeConfig) -> Result<()> {
    let begun = Instant::now();
    let lease_seconds = lease_seconds()?;
    let mut signals = Signals::new()?;
    let (mut server, address) = bind(&config).await?;
    let mut directory = NodeDir::open(&config.data_dir, Owner::Meta)?;
    let path = config.data_dir.join("meta");
    put_in_place(&path).with_context(|| path.display().to_string())?;
    let shard_config = ShardConfig {
        open_tables_max: tables_of_each_shard(0, 1),
        ..ShardConfig::new(ShardId::META, directory.shard_directory("meta")?)
    };
    let run = rand::random();
    let (is_new, wait) = (directory.identity.cluster.is_none(), creation_wait()?);
    let mut peers = addresses(config.join.as_deref().unwrap_or_default());
    if is_new && peers.is_empty() && !wait.is_zero() {
        let listen = server.address();
        config.join = tokio::select! {
            claimed = creation::await_claim(server, wait) => claimed?,
            () = signals.next() => {
                say("stopped while starting");
                return Ok(());
            }
        };
        peers.extend(config.join.clone());
        server = Server::bind(listen, super::control::server_config(config.tls.clone())).await?;
    }
    if is_new && !peers.is_empty() {
        let request = follower((directory.identity.node, run), None, &address, Term(0));
        let copying = copy(
            config.join.as_deref().unwrap_or_default(),
            config.tls.as_ref(),
            request,
            &shard_config,
        );
        let cluster = tokio::select! {
            copied = copying => copied?,
            () = signals.next() => {
                say("stopped while starting");
                return Ok(());
            }
        };
        directory.joined(cluster, None, false)?;
    }
    let shard = open_shard(&shard_config).await?;
    let is_first = directory.identity.has_own.unwrap_or(true);
    let cluster = match directory.identity.cluster {
        Some(cluster) => cluster,
        None => {
            shard.lead(shard.term()).await?;
            // The cluster's identity is created with the shard's first entry.
            let cluster = MetaService::create(&*shard, lease_seconds).await.map_err(failed)?;
            let verifier = config.initial_password.as_deref().map(scram_verifier);
            create_catalog(&shard, verifier).await?;
            directory.joined(cluster, None, true)?;
            cluster
        }
    };
    let leader_slot = LeaderSlot::default();
    let server = server
        .with_cluster(cluster.to_string())
        .add_service(remote::serve_leader_slot(leader_slot.clone()))
        .add_service(ready::serve());
    let setup = MetaSetup {
        cluster,
        run,
        address: address.clone(),
        join_addresses: peers,
        seeds: Vec::new(),
        tls: config.tls.clone(),
        config: shard_config,
        server: server.shards(),
        leader_slot,
        locks: remote::LockHandover::new(cluster, client_config(config.tls.as_ref())),
    };
    let mut replica = MetaReplica::start(setup, directory.identity.node, is_first, shard).await?;
    let process = replica.process.clone();
    let server = server.add_service(process.locks.clone().serve());
    let asked = process.clone();
    let server = server.add_service(remote::serve_contacts(move || asked.contacts()));
    let relay = process.clone();
    let leader = move || Some(relay.leader(relay.shard.lock().as_ref()?)?.address);
    let server = server
        .add_service(remote::serve_relay(client_config(config.tls.as_ref()), Box::new(leader)));
    open_port::record(&config, server.address(), &directory)?;
    say(format_args!(
        "meta process of cluster {cluster}: ready in {:.1} s on {address}",
        begun.elapsed().as_secs_f64()
    ));
    let reported = process.clone();
    let replicas = move || reported.shard.lock().iter().map(|it| it.clone() as _).collect();
    report_health(Subject::Node(Arc::new(replicas)));
    let claiming = AbortOnDropHandle::new(tokio::spawn(process.claim_addresses()));
    let mut failure = None;
    let stopping = async {
        tokio::select! {
            error = replica.failure() => failure = Some(error),
            () = signals.shutdown() => {
                say("stopping");
                replica.hand_over().await;
            }
        }
    };
    let served = server.serve(stopping).await;
    drop(claiming);
    replica.close().await?;
    drop(directory);
    if let Some(failure) = failure {
        return Err(failure);
    }
    served?;
    say("stopped");
    Ok(())
}

/// Opens or creates the meta shard as a follower.
pub(super) async fn open_shard(config: &ShardConfig) -> Result<Arc<Shard>> {
    let config = config.clone();
    let open = move || {
        put_in_place(&config.directory)?;
        anyhow::Ok(Shard::open_follower(config)?.0)
    };
    cortex_shard_node::blocking(open).await?.context("could not open the meta shard")
}

/// Creates the catalog, unless the meta shard has one.
pub(super) async fn create_catalog(shard: &Shard, verifier: Option<String>) -> Result<()> {
    match bootstrap(shard, ShardId::HOME, verifier).await {
        Ok(()) | Err(ShardError::MetaConflict) => Ok(()),
        Err(error) => Err(anyhow!("could not create the catalog: {error}")),
    }
}

/// True if the shard has applied, and so committed, its whole log.
fn has_applied_all(shard: &Shard) -> bool {
    let status = shard.replica_status().now_or_never().and_then(Result::ok);
    status.is_some_and(|it| it.progress.applied.index >= it.progress.flushed.index)
}

fn failed(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("{error}")
}

/// Copies the meta shard into a new process. Returns the cluster's identity.
async fn copy(
    join_address: &str,
    tls: Option<&NodeTls>,
    request: Join,
    shard: &ShardConfig,
) -> Result<Identity> {
    let (meta, joined) = join(join_address, tls, request).await?;
    let caller = format!("meta process {}", joined.member);
    let shards = RemoteShards::new(joined.cluster, caller, tls);
    let leader = meta.address();
    copy_shard(shard, NodeId(joined.member), &*shards.client(ShardId::META, &leader)).await?;
    put_in_place(&shard.directory)?;
    say(format_args!("the meta shard is copied from {leader}"));
    Ok(joined.cluster)
}

/// `who` is the identity of the process and the ID of its current start.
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
    /// Returns the shard, opening it if needed.
    async fn shard(&self) -> Result<Arc<Shard>> {
        if let Some(shard) = &*self.shard.lock() {
            return Ok(shard.clone());
        }
        let shard = open_shard(&self.config).await?;
        self.server.add(shard.clone());
        *self.shard.lock() = Some(shard.clone());
        Ok(shard)
    }

    /// Opens the service at once if this is the only meta process.
    async fn begin(&self) -> Result<()> {
        let shard = self.shard().await?;
        let known = self.refresh(&shard)?;
        known.check_own_release().map_err(failed)?;
        if shard.role() != ReplicaRole::Follower {
            // The cluster has just been created.
            return self.start_meta_service(&shard, false).await;
        }
        if known.all.len() <= 1 && self.join_addresses.is_empty() {
            self.resume(&shard).await?;
        }
        Ok(())
    }

    /// Leads or follows, as the shard does. Returns only if the data directory is outdated.
    async fn hold(self: Arc<MetaProcess>) -> anyhow::Error {
        let mut is_starting = true;
        loop {
            match self.take_turn(&mut is_starting).await {
                Ok(()) => {}
                Err(error) if error.is::<Outdated>() => return error,
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "could not lead or follow the meta shard; retrying");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Switches over whenever this process leads with a damaged replica.
    async fn watch_damage(self: Arc<MetaProcess>) {
        loop {
            tokio::time::sleep(repair::POLL).await;
            let Some(shard) = self.shard.lock().clone() else { continue };
            if repair::is_damaged(&*shard).await
                && let Some(session) = self.leader_slot.service().map(|it| it.connect())
                && let Ok(members) = session.members(0, Duration::ZERO).await
            {
                repair::switch_over(shard, &self.reach(), &*session, &members).await;
            }
        }
    }

    async fn take_turn(&self, is_starting: &mut bool) -> Result<()> {
        let shard = self.shard().await?;
        if *is_starting {
            self.resume(&shard).await?;
            *is_starting = false;
        }
        match shard.role() {
            ReplicaRole::Follower => {
                self.leader_slot.leave();
                self.follow(shard).await
            }
            ReplicaRole::Leader | ReplicaRole::Paused => self.lead(&shard).await,
        }
    }

    /// Returns the ID of this process; `None` until the first process has registered itself.
    fn node(&self, known: &MetaProcesses) -> Option<NodeId> {
        self.joined_as.lock().or_else(|| known.identities.get(&self.identity).copied())
    }

    /// Reads the members from the log, and passes them on to the shard and to `peers`.
    fn refresh(&self, shard: &Shard) -> Result<MetaProcesses> {
        let known = self.logged.lock().read(shard)?;
        let node = self.node(&known);
        if let Some(node) = node {
            shard.set_node(node);
        }
        let is_other = |other: &NodeId| Some(*other) != node;
        let voters: Vec<NodeId> = known.voters.iter().copied().filter(is_other).collect();
        if !known.voters.is_empty() {
            shard.set_voters(Some(&voters));
        } else if shard.role() == ReplicaRole::Follower || has_applied_all(shard) {
            // Turning elections off is no change of one voter: the old quorum must commit it.
            shard.set_voters(None);
        }
        let follows = shard.role() == ReplicaRole::Follower;
        let seeds = self.seeds.iter().filter(|_| follows && !voters.is_empty());
        let others = known.all.iter().filter(|(other, _)| is_other(other));
        let addresses = others.map(|(_, address)| address).chain(&self.join_addresses).chain(seeds);
        let mut addresses: BTreeSet<String> = addresses.cloned().collect();
        addresses.extend(self.discovered.lock().iter().filter(|_| follows).cloned());
        addresses.remove(&self.address);
        let is_silent = !known.voters.is_empty() && shard.leader_silence() > SILENCE_MIN / 2;
        self.peers.watch(addresses, follows && (is_silent || self.leader(shard).is_none()));
        Ok(known)
    }

    /// Returns the registered meta processes; none during a full copy.
    fn contacts(&self) -> Contacts {
        let shard = self.shard.lock().clone();
        let known = shard.and_then(|it| self.logged.lock().read(&it).ok()).unwrap_or_default();
        let metas = known.all.into_iter().map(|(_, address)| address).collect();
        Contacts {
            cluster: self.cluster,
            address: self.address.clone(),
            metas,
            version: known.version,
        }
    }

    /// Returns the error that ends a process with an outdated directory.
    fn outdated(&self, why: &str) -> anyhow::Error {
        let message = format!(
            "could not serve the meta shard: \"{}\" is outdated: {why}. Put the current directory \
             back. If another meta process leads, run cortex.remove_replica(0, node) for this one \
             and start it with --join on an empty directory. Otherwise run \"cortexdb recover\" on \
             the newest directory that is left",
            self.config.directory.display()
        );
        Outdated(message).into()
    }

    /// Switches over to a follower before shutdown, if there is a follower and a process that needs
    /// it.
    async fn hand_over(&self) -> Result<()> {
        let Some(service) = self.leader_slot.service() else { return Ok(()) };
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
        self.locks.await_successor().await;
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
}
