//! Implements `cortex.promote`, `cortex.transfer`, and `pg_promote` on a standby.

use std::{
    fmt::Write,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::{
    Cluster,
    elections::RetryingMeta,
    promotion::{ANSWER_WAIT, GivenUp, LEAD_MAX, POLL, Promoted, not_now, promote_with},
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Catalog;
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    Datum, ShardId, SqlType, client::Row, cluster::Members, cross_shard::crosses_shards,
    ids::NodeId, replica::ReplicaRole, value,
};
use futures::future::join_all;

use super::{
    Arguments,
    replicas::{check_has_processes, check_shard},
};
use crate::{
    session::{Session, shared::Gateway},
    settings::Settings,
};

/// Maximum wait that `pg_promote` accepts.
const WAIT_SECONDS_MAX: usize = 86_400;

/// Runs `cortex.promote()` or `cortex.transfer()`.
pub(super) async fn promote_replica(
    session: &mut Session,
    arguments: &Arguments,
    wanted: Option<NodeId>,
    is_forced: bool,
) -> Result<Vec<Row>, PgError> {
    let shard = arguments.shard(0)?;
    let cluster = session.gateway.store.cluster().clone();
    let members = match shard {
        // Use the cached members: the meta leader, which would refresh them, may be down.
        ShardId::META => cluster.members(),
        _ => cluster.fresh_members().await?,
    };
    check_has_processes(&members)?;
    check_shard(&members, shard)?;
    let (promoted, has_required) =
        promote_here(&cluster, &members, shard, wanted, is_forced).await?;
    if let Some(given_up) = &promoted.given_up {
        session.notices.extend([lost_commits_warning(
            &session.settings,
            shard,
            promoted.node,
            given_up,
        )]);
        session.notices.extend(foreign_keys_warning(&session.gateway.catalog(), shard));
    }
    if !has_required {
        if let Err(error) = session.gateway.store.mark_missing_copies(shard).await {
            let message =
                format!("could not mark the copies of lost reference tables: {}", error.message);
            session.notices.warning(SqlState::WARNING.0, message);
        }
        session.notices.extend([Notice {
            severity: "WARNING",
            code: SqlState::WARNING.0,
            message: format!("shard {shard} continues without entries that tables depend on"),
            detail: Some(
                "Rewritten tables, new indexes, global indexes and moved rows may lack data."
                    .to_owned(),
            ),
            hint: Some(
                "Repair the objects in cortex.problems, and call cortex.confirm_recovery()."
                    .to_owned(),
            ),
        }]);
    }
    Ok(vec![vec![Datum::Int4(promoted.node.0 as i32)]])
}

/// Names the foreign keys that the commits of another shard may rely on.
fn foreign_keys_warning(catalog: &Catalog, shard: ShardId) -> Option<Notice> {
    const NAMES_MAX: usize = 20;
    let mut names = Vec::new();
    for child in catalog.tables.values().map(|table| &table.descriptor) {
        for key in &child.foreign_keys {
            let Some(parent) = catalog.tables.get(&key.parent).map(|it| &it.descriptor) else {
                continue;
            };
            let is_affected = [child, parent].iter().any(|it| it.written_shards().contains(&shard));
            if is_affected && crosses_shards(child, key, parent) {
                names.push(format!("{} of {}", key.name, child.qualified_name()));
            }
        }
    }
    let n_keys = names.len();
    names.truncate(NAMES_MAX);
    let more = if n_keys > NAMES_MAX { ", and others" } else { "" };
    (n_keys > 0).then(|| Notice {
        severity: "WARNING",
        code: SqlState::WARNING.0,
        message: "rows may have lost the rows that they reference on another shard".to_owned(),
        detail: Some(format!("These foreign keys cross shards: {}{more}.", names.join(", "))),
        hint: Some("Check each one with ALTER TABLE ... VALIDATE CONSTRAINT.".to_owned()),
    })
}

fn lost_commits_warning(
    settings: &Settings,
    shard: ShardId,
    node: NodeId,
    given_up: &GivenUp,
) -> Notice {
    let nodes: Vec<String> = given_up.nodes.iter().map(NodeId::to_string).collect();
    let mut detail = format!("Node {node} has the log up to entry {}.", given_up.last);
    if let Some(leader) = given_up.leader {
        let at = Datum::Timestamptz(leader.seen_micros);
        let settings = settings.value_settings();
        let mut seen = String::new();
        value::text::format(&at, SqlType::Timestamptz, settings, &mut seen);
        let _ = write!(
            detail,
            " It last heard from the previous leader at {seen}, at entry {}.",
            leader.place.index
        );
    }
    Notice {
        severity: "WARNING",
        code: SqlState::WARNING.0,
        message: format!(
            "shard {shard} continues without commits that only these nodes had: {}",
            nodes.join(", ")
        ),
        detail: Some(detail),
        hint: Some(
            "When they rejoin as replicas, they save these commits to a file and \
             report its name."
                .to_owned(),
        ),
    }
}

/// Runs `pg_promote()`: promotes a replica of each shard whose leader is unreachable, and makes
/// this gateway accept writes.
pub(super) async fn end_standby(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let (waits, seconds) = (arguments.boolean(0)?, arguments.count(1, WAIT_SECONDS_MAX)?);
    let cluster = gateway.store.cluster().clone();
    if !cluster.is_standby() {
        return Err(not_now("recovery is not in progress".to_owned())
            .with_hint("Recovery control functions can only be executed during recovery."));
    }
    if leaderless(&cluster, &cluster.members(), ShardId::META).await? {
        promote_here(&cluster, &cluster.members(), ShardId::META, None, false).await?;
    }
    let members = cluster.fresh_members().await?;
    for shard in cluster.shards.data() {
        if leaderless(&cluster, &members, shard).await? {
            promote_here(&cluster, &members, shard, None, false).await?;
        }
    }
    cluster.end_standby();
    let limit = Duration::from_secs(if waits { seconds as u64 } else { 0 });
    let begun = Instant::now();
    while waits && !reaches_leaders(&cluster).await {
        if begun.elapsed() >= limit {
            return Ok(vec![vec![Datum::Bool(false)]]);
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(vec![vec![Datum::Bool(true)]])
}

/// Promotes a replica, and waits until this gateway routes requests to it.
async fn promote_here(
    cluster: &Arc<Cluster>,
    members: &Members,
    shard: ShardId,
    wanted: Option<NodeId>,
    is_forced: bool,
) -> Result<(Promoted, bool), PgError> {
    let reach = |shard, address: &str| cluster.replica(shard, address);
    let (meta, meta_shard) = (&**cluster.meta(), RetryingMeta::client(cluster)?);
    let promoted =
        promote_with(&reach, meta, &*meta_shard, members, shard, wanted, is_forced).await?;
    let begun = Instant::now();
    while begun.elapsed() < LEAD_MAX && !reaches_leader(cluster, shard).await {
        tokio::time::sleep(POLL).await;
    }
    Ok(promoted)
}

/// Whether the shard's recorded leader is unreachable or no longer leads.
async fn leaderless(cluster: &Cluster, members: &Members, shard: ShardId) -> Result<bool, PgError> {
    let Some(leader) = members.replicas_of(shard).find(|it| it.leads) else { return Ok(false) };
    let client = cluster.replica(shard, &leader.address)?;
    let status = tokio::time::timeout(ANSWER_WAIT, client.replica_status()).await;
    Ok(!matches!(status, Ok(Ok(status)) if status.role != ReplicaRole::Follower))
}

/// Whether this gateway's requests for a shard go to its leader.
async fn reaches_leader(cluster: &Cluster, shard: ShardId) -> bool {
    let Ok(client) = cluster.shards.get(shard) else { return false };
    client.replica_status().await.is_ok_and(|status| status.role == ReplicaRole::Leader)
}

async fn reaches_leaders(cluster: &Cluster) -> bool {
    let asked = cluster.shards.data().into_iter().map(|shard| reaches_leader(cluster, shard));
    join_all(asked).await.into_iter().all(|leads| leads)
}
