//! `cortexdb shard`: runs the process's own shard and replicas of other shards.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail};
use cortex_cluster::remote::{Contacts, RemoteMeta, serve_contacts, serve_relay};
use cortex_shard_api::{
    ShardId,
    cluster::{ClusterError, Join, Members, MetaClient, Replica, ReplicaChange, Report, Role},
    ids::NodeId,
    version::Versions,
};
use cortex_telemetry::say;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{
    bind, client_config,
    control::{self, Subject},
    join_or_fall_back, meta_addresses, open_port, ready,
    replicas::{Fault, Host, Prepared, Reporter},
};
use crate::{
    config::NodeConfig,
    data_dir::{NodeDir, Owner},
    query_runtime::query_runtime,
    run::Signals,
};

/// Timeout of the long poll for membership changes.
const QUESTION_WAIT: Duration = Duration::from_secs(30);

/// Pause after a failed poll.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a process that ends tries to store the last positions of its replicas.
const LAST_REPORT_WAIT: Duration = Duration::from_secs(1);

/// Runs until Ctrl-C or SIGTERM.
pub async fn run(config: NodeConfig) -> Result<()> {
    let begun = Instant::now();
    let mut signals = Signals::new()?;
    let (server, address) = bind(&config).await?;
    let mut directory = NodeDir::open(&config.data_dir, Owner::Shard)?;
    let identity = directory.identity.clone();
    let has_own = identity.has_own.unwrap_or(config.replica_of.is_none());
    let mut reporter = Reporter::open(&config.data_dir)?;
    let request = Join {
        role: if has_own { Role::Shard } else { Role::Node },
        node: identity.node,
        run: rand::random(),
        cluster: identity.cluster,
        member: identity.shard,
        address: address.clone(),
        meta_term: reporter.meta_term(),
        speaks: Versions::OURS,
    };
    let meta_address = config.join.as_deref().context("--join is missing")?;
    let stored = meta_addresses::read(&config.data_dir);
    let joining = async {
        let (meta, joined) =
            join_or_fall_back(meta_address, &stored, config.tls.as_ref(), request).await?;
        let members = retry(|| meta.members(0, Duration::ZERO)).await?;
        anyhow::Ok((meta, joined, members))
    };
    let (meta, joined, members) = tokio::select! {
        joined = joining => joined?,
        () = signals.next() => {
            say("stopped while starting");
            return Ok(());
        }
    };
    // A process that replaces a lost disk gets no shard.
    let has_own = has_own && members.shards().any(|it| it.id == joined.member);
    let queries = query_runtime()?;
    let server = server
        .with_cluster(joined.cluster.to_string())
        .with_queries(queries.handle.clone())
        .add_service(ready::serve());
    warn_of_predecessor(&members, NodeId(joined.member), &address);
    let (news, members) = watch::channel(Arc::new(members));
    let watching = AbortOnDropHandle::new(tokio::spawn(hear(meta.clone(), news)));
    let storing = meta_addresses::maintain(config.data_dir.clone(), stored, members.clone());
    let storing = AbortOnDropHandle::new(tokio::spawn(storing));
    let (known, own_address) = (members.clone(), address.clone());
    let server = server.add_service(serve_contacts(move || {
        let members = known.borrow();
        Contacts {
            cluster: joined.cluster,
            address: own_address.clone(),
            metas: meta_addresses::of(&members),
            version: members.version,
        }
    }));
    let known = members.clone();
    let leader = move || Some(known.borrow().replicas_of(ShardId::META).next()?.address.clone());
    let server =
        server.add_service(serve_relay(client_config(config.tls.as_ref()), Box::new(leader)));
    let host = Arc::new(Host {
        node: NodeId(joined.member),
        has_own,
        data_dir: config.data_dir.clone(),
        cluster: joined.cluster,
        tls: config.tls.clone(),
        meta: meta.clone(),
        members,
        server: server.shards(),
        open: Mutex::default(),
        stopped: Mutex::default(),
        parked: Mutex::default(),
        used_terms: Mutex::default(),
    });
    let (cluster, listen) = (joined.cluster, server.address());
    let starting = async {
        // An outdated meta shard must stop before this process acts on its records.
        while let Err(error) = reporter.report(&host, false).await {
            tracing::debug!(%error, "could not report to the meta service; retrying");
            tokio::time::sleep(PAUSE).await;
        }
        let own = ShardId(joined.member);
        let prepared = match (has_own, identity.cluster) {
            (false, _) => Prepared::New,
            (true, None) => host.create(own).await?,
            (true, Some(_)) => host.prepare(own).await?,
        };
        // Bind the directory to this shard before any data is stored.
        directory.joined(cluster, Some(joined.member), has_own)?;
        host.prepare_others(own).await;
        let holds_others =
            host.members.borrow().replicas.iter().any(|it| it.node == host.node && it.shard != own);
        let is_replicated = host.members.borrow().replicas_of(own).count() > 1;
        let ready = match prepared {
            Prepared::Open(shard, report) => {
                host.lead_if_alone(&shard).await?;
                format!(
                    "shard {own} of cluster {cluster}: ready in {:.1} s on {address} ({} log \
                     entries replayed)",
                    begun.elapsed().as_secs_f64(),
                    report.map_or(0, |report| report.n_replayed)
                )
            }
            // No SQL function can repair it, and the process has no other work.
            Prepared::Stopped(Fault::Missing | Fault::Unreadable(_) | Fault::Damaged(_))
                if !holds_others && !is_replicated =>
            {
                bail!("could not start: the only replica of this process is stopped");
            }
            Prepared::New | Prepared::Stopped(_) => {
                format!("node {} of cluster {cluster}: ready on {address}", host.node)
            }
        };
        open_port::record(&config, listen, &directory)?;
        say(ready);
        let is_missing = |shard: &u32| host.members.borrow().shards().all(|it| it.id != *shard);
        // A restart keeps its arguments after the shard was removed.
        if let Some(shard) = config.replica_of.filter(is_missing)
            && identity.cluster.is_some()
        {
            say(format_args!("--replica-of {shard} is ignored: there is no such shard"));
        } else if let Some(shard) = config.replica_of {
            let added = retry(|| add_replica(&*meta, ShardId(shard), host.node)).await;
            added.with_context(|| format!("--replica-of {shard}"))?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        started = starting => started?,
        () = signals.next() => {
            host.close().await?;
            say("stopped while starting");
            return Ok(());
        }
    }
    let reported = host.clone();
    let replicas = move || reported.open.lock().values().map(|it| it.clone() as _).collect();
    control::report_health(Subject::Node(Arc::new(replicas)));
    let holding = AbortOnDropHandle::new(tokio::spawn(host.clone().run()));
    let telling = AbortOnDropHandle::new(tokio::spawn(up(meta.clone())));
    let stopping = async {
        tokio::select! {
            () = signals.shutdown() => {}
            never = reporter.run(&host) => match never {},
        }
        say("stopping");
        host.hand_over().await;
        let open: Vec<_> = host.open.lock().values().cloned().collect();
        futures::future::join_all(open.iter().map(|shard| shard.finish_commits())).await;
        drop(open);
        let reported = tokio::time::timeout(LAST_REPORT_WAIT, reporter.report(&host, true)).await;
        if !matches!(reported, Ok(Ok(()))) {
            tracing::debug!("could not store the last positions of the replicas");
        }
        if let Err(error) = meta.report(Report::Leaving).await {
            tracing::debug!(%error, "could not report shutdown to the meta process");
        }
    };
    let served = server.serve(stopping).await;
    drop((holding, telling, watching, storing));
    queries.end();
    host.close().await?;
    drop(directory);
    served?;
    say("stopped");
    Ok(())
}

/// Repeats a request while the meta service is unavailable, for example during an election.
async fn retry<T, F>(request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T, ClusterError>>,
{
    loop {
        match request().await {
            Ok(answer) => return Ok(answer),
            Err(ClusterError::Refused { message }) => return Err(anyhow!(message)),
            Err(error) => tracing::debug!(%error, "the meta service is unavailable; retrying"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Warns if another node with replicas is registered at this process's address. That node's whole
/// data directory is missing, so this process has a new identity.
fn warn_of_predecessor(members: &Members, node: NodeId, address: &str) {
    let is_predecessor =
        |it: &&Replica| it.address == address && it.node != node && it.shard != ShardId::META;
    for Replica { shard, node: old, .. } in members.replicas.iter().filter(is_predecessor) {
        say(format_args!(
            "the replica of shard {shard} is stopped: the data directory of node {old} at \
             {address} is missing (is a volume not mounted?), and this process is node {node}. Put \
             the directory back and restart the process. To copy the replica again instead, run \
             cortex.promote({shard}) if node {old} leads, cortex.remove_replica({shard}, {old}) \
             and cortex.add_replica({shard}, {node})"
        ));
    }
}

/// Registers a replica for this process, unless it has one already.
async fn add_replica(
    meta: &dyn MetaClient,
    shard: ShardId,
    node: NodeId,
) -> Result<(), ClusterError> {
    let members = meta.members(0, Duration::ZERO).await?;
    if members.replicas_of(shard).any(|replica| replica.node == node) {
        return Ok(());
    }
    meta.change_replicas(shard, ReplicaChange::Add(node)).await
}

/// Reports that the process is up, retrying until the meta service acknowledges it.
async fn up(meta: Arc<RemoteMeta>) {
    while let Err(error) = meta.report(Report::Up).await {
        tracing::debug!(%error, "could not report to the meta process that the shard is up");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Keeps the members up to date.
async fn hear(meta: Arc<RemoteMeta>, news: watch::Sender<Arc<Members>>) {
    loop {
        let known = news.borrow().revision;
        match meta.members(known, QUESTION_WAIT).await {
            Ok(members) => drop(news.send_replace(Arc::new(members))),
            Err(error) => {
                tracing::debug!(%error, "could not refresh the membership");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
