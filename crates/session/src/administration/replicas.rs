//! Implements `cortex.add_replica`, `cortex.remove_replica` and `cortex.verify_replicas`.
//!
//! The meta shard records the replicas and the leader of each shard. The processes apply that
//! assignment automatically (`cortex_server::process::replicas`). `promotion` changes the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_cluster::{
    Cluster,
    promotion::{Asked, POLL, ask, not_now},
    redundancy::Redundancy,
    voters::{await_voters, check_quorum, checked_removal},
};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    Datum, LogIndex, ShardError, ShardId,
    client::Row,
    cluster::{MemberState, Members, ReplicaChange},
    ids::NodeId,
    replica::StateChecksum,
};
use futures::future::join_all;

use super::Arguments;
use crate::session::{Session, shared::Gateway};

/// Maximum time that a comparison blocks writers, and the number of attempts.
const PIN_MAX: Duration = Duration::from_millis(500);
const PIN_TRIES: usize = 5;

/// First protocol version with `delay_commits`.
const DELAYS_SINCE: u32 = 14;

/// Chooses the node for a new replica. It must be up and have no replica of the shard. Nodes on
/// another host and with few replicas are preferred.
fn choose_node(members: &Members, shard: ShardId) -> Option<NodeId> {
    let host = |address: &str| address.rsplit_once(':').map_or("", |(host, _)| host).to_owned();
    let taken: Vec<_> = members.replicas_of(shard).collect();
    let mut held: BTreeMap<NodeId, usize> = BTreeMap::new();
    members.replicas.iter().for_each(|it| *held.entry(it.node).or_default() += 1);
    let candidates = members.processes().filter(|process| {
        process.state == MemberState::Up && taken.iter().all(|it| it.node != process.node)
    });
    let best = candidates.min_by_key(|process| {
        let is_near = taken.iter().any(|it| host(&it.address) == host(&process.address));
        (is_near, held.get(&process.node).copied().unwrap_or_default(), process.node)
    });
    best.map(|process| process.node)
}

pub(super) fn check_has_processes(members: &Members) -> Result<(), PgError> {
    if members.shards().any(|shard| !shard.address.is_empty()) {
        return Ok(());
    }
    Err(PgError::unsupported(
        "the shards of this database are in one process, and have no replicas",
        "Restart it with \"cortexdb node\", start more nodes, and run \"cortexdb init\".",
    ))
}

pub(super) fn check_shard(members: &Members, shard: ShardId) -> Result<(), PgError> {
    if members.replicas_of(shard).next().is_some() {
        return Ok(());
    }
    Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("there is no shard {shard}")))
}

pub(super) async fn add_replica(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let (shard, wait) = (arguments.shard(0)?, arguments.boolean(2)?);
    let cluster = gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    check_has_processes(&members)?;
    check_shard(&members, shard)?;
    if shard == ShardId::META {
        return Err(match cluster.topology() {
            Some(_) => not_now("the nodes place the replicas of the meta shard".to_owned())
                .with_hint("Start another node, and call cortex.rebalance_start()."),
            None => not_now("only meta processes hold the meta shard".to_owned())
                .with_hint("Start another meta process: cortexdb meta --join META."),
        });
    }
    let node = match arguments.maybe_node(1)? {
        Some(node) => node,
        None => choose_node(&members, shard).ok_or_else(|| {
            not_now(format!("every node that is up has a replica of shard {shard}")).with_hint(
                format!("Start another process: cortexdb shard --join META --replica-of {shard}."),
            )
        })?,
    };
    cluster.meta().change_replicas(shard, ReplicaChange::Add(node)).await?;
    while wait && !has_caught_up(&cluster, shard, node).await? {
        tokio::time::sleep(10 * POLL).await;
    }
    Ok(vec![vec![Datum::Int4(node.0 as i32)]])
}

/// Gives a shard the replicas and voters that all other shards have.
pub(super) async fn replicate_like_others(
    cluster: &Cluster,
    shard: ShardId,
) -> Result<(), PgError> {
    let mut members = cluster.fresh_members().await?;
    let required = Redundancy::required(&members, shard);
    let lacks = |n: usize, noun: &str| {
        not_now(format!("could not add shard {shard}: it needs {n} {noun}, like the other shards"))
            .with_hint("Start more shard processes and retry, or accept fewer with force => true.")
    };
    while members.replicas_of(shard).count() < required.n_replicas {
        let node =
            choose_node(&members, shard).ok_or_else(|| lacks(required.n_replicas, "replicas"))?;
        cluster.meta().change_replicas(shard, ReplicaChange::Add(node)).await?;
        members = cluster.fresh_members().await?;
    }
    for node in Vec::from_iter(members.replicas_of(shard).filter(|it| !it.leads).map(|it| it.node))
    {
        // The gateway creates its client of a new shard in the background.
        while cluster.shards.get(shard).is_err() || !has_caught_up(cluster, shard, node).await? {
            let members = cluster.fresh_members().await?;
            if !members
                .replicas_of(shard)
                .any(|it| it.node == node && it.state != MemberState::Down)
            {
                return Err(lacks(required.n_replicas, "running replicas"));
            }
            tokio::time::sleep(10 * POLL).await;
        }
    }
    if !Redundancy::of(&members, shard).meets(required) {
        cluster.meta().change_replicas(shard, ReplicaChange::Elect(true)).await?;
        await_voters(cluster, shard).await?;
        if !Redundancy::of(&*cluster.fresh_members().await?, shard).meets(required) {
            return Err(lacks(required.n_voters, "voters"));
        }
    }
    Ok(())
}

pub(super) async fn remove_replica(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let (shard, node, is_forced) = (arguments.shard(0)?, arguments.node(1)?, arguments.boolean(2)?);
    let cluster = session.gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    check_has_processes(&members)?;
    check_shard(&members, shard)?;
    let change = match checked_removal(&cluster, &members, shard, node).await {
        Err(error) if is_forced => {
            session.notices.extend([Notice {
                severity: "WARNING",
                code: SqlState::WARNING.0,
                message: format!(
                    "shard {shard} may lose commits or its quorum without node {node}"
                ),
                detail: Some(format!("This error is ignored: {}.", error.message)),
                hint: None,
            }]);
            ReplicaChange::Remove(node)
        }
        checked => checked?,
    };
    cluster.meta().change_replicas(shard, change).await?;
    await_voters(&cluster, shard).await
}

pub(super) async fn set_replication(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let (shard, mode) = (arguments.shard(0)?, arguments.text(1)?);
    let votes = match mode.to_ascii_lowercase().as_str() {
        "raft" => true,
        "async" => false,
        _ => {
            return Err(PgError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("unrecognized replication mode \"{mode}\""),
            )
            .with_hint("Use 'async' or 'raft'."));
        }
    };
    let cluster = gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    check_has_processes(&members)?;
    check_shard(&members, shard)?;
    if let Some(factor @ 2..) = cluster.replication_factor().filter(|_| !votes) {
        return Err(not_now(format!(
            "could not end the elections of shard {shard}: the cluster declares {factor} voters"
        ))
        .with_hint("Use separate meta and shard processes for asynchronous replicas."));
    }
    // The meta shard commits its own change with its quorum.
    if !votes && shard != ShardId::META && cluster.elects(shard) {
        check_quorum(&cluster, &members, shard, None, "end the elections").await?;
    }
    cluster.meta().change_replicas(shard, ReplicaChange::Elect(votes)).await?;
    await_voters(&cluster, shard).await
}

pub(super) async fn verify_replicas(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let shard = arguments.shard(0)?;
    let cluster = gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    check_has_processes(&members)?;
    check_shard(&members, shard)?;
    let asked = ask(&|shard, address| cluster.replica(shard, address), &members, shard).await?;
    if let Some(away) = asked.iter().find(|it| it.status.is_none()) {
        return Err(not_now(format!("node {} does not answer", away.replica.node)));
    }
    let sums = checksums(gateway, &asked).await?;
    let row = |(asked, sum): (&Asked, &StateChecksum)| {
        vec![
            Datum::Int4(asked.replica.node.0 as i32),
            Datum::Int8(sum.entries as i64),
            Datum::Int8(sum.checksum as i64),
            Datum::Bool(sums.first() == Some(sum)),
        ]
    };
    Ok(asked.iter().zip(&sums).map(row).collect())
}

/// Returns the checksums of all replicas at one log entry, the leader's first. Writers are blocked
/// until every replica has pinned its state at that entry.
async fn checksums(gateway: &Gateway, replicas: &[Asked]) -> Result<Vec<StateChecksum>, PgError> {
    let mut tries = 0;
    loop {
        let leader = &replicas[0].client;
        let at = match gateway.supports(DELAYS_SINCE) {
            true => leader.delay_commits(PIN_MAX).await?,
            false => leader.pause_writes(PIN_MAX).await?.progress.applied.index,
        };
        let sums = replicas.iter().map(|it| it.client.checksum_state(at, PIN_MAX));
        let sums = join_all(sums).await;
        let first_failed = sums.iter().take_while(|sum| sum.is_ok()).count();
        match sums.into_iter().collect() {
            // A follower was too slow, and writers have resumed.
            Err(ShardError::Conflict { .. }) if tries < PIN_TRIES => tries += 1,
            Err(error) => {
                let node = replicas[first_failed].replica.node;
                let mut error = PgError::from(error);
                error.message =
                    format!("could not verify the replica on node {node}: {}", error.message);
                return Err(error);
            }
            Ok(sums) => return Ok(sums),
        }
    }
}

/// Whether a new replica has caught up with its leader.
async fn has_caught_up(cluster: &Cluster, shard: ShardId, node: NodeId) -> Result<bool, PgError> {
    let status = cluster.shards.get(shard)?.replica_status().await?;
    let follower = status.followers.iter().find(|it| it.node == node);
    // Nothing is applied during the initial copy, and a new shard has no entries.
    let is_empty = status.progress.applied.index == LogIndex(0);
    let has_all = follower.is_some_and(|it| {
        let has_some = is_empty || it.progress.applied.index > LogIndex(0);
        has_some && it.lag < Duration::from_secs(1)
    });
    let members = cluster.members();
    let Some(replica) = members.replicas_of(shard).find(|it| has_all && it.node == node) else {
        return Ok(false);
    };
    // A client that contacted the replica before it existed briefly treats it as unreachable.
    Ok(cluster.replica(shard, &replica.address)?.replica_status().await.is_ok())
}
