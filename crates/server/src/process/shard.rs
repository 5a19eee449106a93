//! `cortexdb shard`: runs the process's own shard and replicas of other shards.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use cortex_shard_api::{
    ShardId,
    cluster::{ClusterError, Members, MetaClient, Replica, ReplicaChange, Role},
    ids::NodeId,
};
use cortex_telemetry::say;

use super::{
    bind,
    control::{self, Subject},
    member::{Member, add_services, retry},
    open_port,
    replicas::{Fault, Layout, Prepared},
};
use crate::{
    config::NodeConfig,
    data_dir::{NodeDir, Owner},
    open_files::tables_of_each_shard,
    query_runtime::query_runtime,
    run::Signals,
};

/// Shards of one process among which open files are divided.
const SHARDS_EXPECTED: u32 = 4;

/// Runs until Ctrl-C or SIGTERM.
pub async fn run(config: NodeConfig) -> Result<()> {
    let begun = Instant::now();
    let mut signals = Signals::new()?;
    let (server, address) = bind(&config).await?;
    let mut directory = NodeDir::open(&config.data_dir, Owner::Shard)?;
    let identity = directory.identity.clone();
    let has_own = identity.has_own.unwrap_or(config.replica_of.is_none());
    let role = if has_own { Role::Shard } else { Role::Node };
    let metas = config.join.as_deref().context("--join is missing")?;
    let joining = Member::join(&config, metas, &identity, role, &address);
    let mut member = tokio::select! {
        joined = joining => joined?,
        () = signals.next() => {
            say("stopped while starting");
            return Ok(());
        }
    };
    let (joined, members) = (member.joined, member.members.borrow().clone());
    // A process that replaces a lost disk gets no shard.
    let has_own = has_own && members.shards().any(|it| it.id == joined.member);
    let queries = query_runtime()?;
    let server =
        server.with_cluster(joined.cluster.to_string()).with_queries(queries.handle.clone());
    warn_of_predecessor(&members, NodeId(joined.member), &address);
    let known = member.members.clone();
    let server =
        add_services(server, &config, joined.cluster, &address, move || Some(known.clone()));
    let (layout, tables_max) =
        (Layout::Process { has_own }, tables_of_each_shard(0, SHARDS_EXPECTED));
    let host = member.host(&config, layout, tables_max, server.shards());
    let (cluster, listen) = (joined.cluster, server.address());
    let starting = async {
        member.check_meta_shard(&host).await;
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
            let added = retry(|| add_replica(&*host.meta, ShardId(shard), host.node)).await;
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
    control::report_health(Subject::Node(Arc::new(move || reported.open_shards())));
    member.serve(&host, queries.handle.clone());
    let stopping = async {
        signals.shutdown().await;
        say("stopping");
        member.leave(&host).await;
    };
    let served = server.serve(stopping).await;
    drop(member);
    queries.end();
    host.close().await?;
    drop(directory);
    served?;
    say("stopped");
    Ok(())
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
    // A check before the request would race with `cortex.add_replica`, and with a delayed attempt.
    let result = meta.change_replicas(shard, ReplicaChange::Add(node)).await;
    if let Err(ClusterError::Refused { .. }) = result
        && meta.members(0, Duration::ZERO).await?.replicas_of(shard).any(|it| it.node == node)
    {
        return Ok(());
    }
    result
}
