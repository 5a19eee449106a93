//! Implements `cortex.add_shard`, `cortex.drain_shard` and `cortex.remove_shard`.

use std::{collections::BTreeSet, sync::Arc};

use cortex_cluster::{
    log_holds,
    moves::{copies::held_by, plan::Strategy},
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Catalog;
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    Datum, ShardId,
    client::Row,
    cluster::{MemberState, ReplicaChange},
};

use super::{
    Arguments,
    rebalance::{add_planned, planned_moves},
    replicas::replicate_like_others,
};
use crate::session::{Session, shared::Gateway};

fn not_now(message: String) -> PgError {
    PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}

/// Fails unless the shard is known to the cluster.
fn check_is_shard(gateway: &Arc<Gateway>, shard: ShardId) -> Result<(), PgError> {
    if gateway.shards.data().contains(&shard) {
        return Ok(());
    }
    Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("there is no shard {shard}")))
}

pub(super) async fn add_shard(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let address = arguments.text(0)?;
    let cluster = gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    if members.shards().all(|shard| shard.address.is_empty()) {
        return Err(PgError::unsupported(
            "the shards of this database are in one process; none can be added",
            "Run shards as processes: cortexdb meta, cortexdb shard --join, cortexdb \
             gateway --join.",
        ));
    }
    // A shard is listed at the address of its leader, which need not be the process that added it.
    let process =
        members.processes().find(|it| it.address == address && it.state != MemberState::Down);
    let added = if cluster.topology().is_some() {
        let drained = members.shards().find(|it| it.is_draining && it.address == address);
        Some(drained.ok_or_else(|| {
            PgError::unsupported(
                "a cluster of nodes cannot add shards",
                "Run cortex.rebalance_start() to move replicas to a new node.",
            )
        })?)
    } else {
        process.and_then(|process| members.shards().find(|it| it.id == process.node.0))
    };
    let Some(shard) = added.or_else(|| members.shards().find(|shard| shard.address == address))
    else {
        return Err(PgError::new(
            SqlState::UNDEFINED_OBJECT,
            format!("no shard has joined from {address}"),
        )
        .with_hint(format!(
            "Start it first: cortexdb shard --listen {address} --data-dir DIR --join META."
        )));
    };
    let id = ShardId(shard.id);
    let state = members.replicas_of(id).next().map_or(shard.state, |leader| leader.state);
    if state != MemberState::Up {
        return Err(not_now(format!("the shard at {address} is {state}")));
    }
    if !arguments.boolean(1)? {
        replicate_like_others(&cluster, id).await?;
    }
    cluster.meta().set_draining(id, false).await?;
    // The next statement places rows by the cached members.
    cluster.fresh_members().await?;
    gateway.moves.add_copies(id).await?;
    Ok(vec![vec![Datum::Int4(id.0 as i32)]])
}

pub(super) async fn drain_shard(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let shard = arguments.shard(0)?;
    check_is_shard(gateway, shard)?;
    let cluster = gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    let draining: BTreeSet<u32> =
        members.shards().filter(|it| it.is_draining).map(|it| it.id).collect();
    let others = cluster.shards.data();
    if !others.iter().any(|it| *it != shard && !draining.contains(&it.0)) {
        return Err(not_now(format!("no other shard can take the data of shard {shard}")));
    }
    cluster.meta().set_draining(shard, true).await?;
    let moves = planned_moves(gateway, Strategy::Count).await?;
    let moves: Vec<_> = moves.into_iter().filter(|it| it.from == shard).collect();
    let added = add_planned(gateway, moves).await?.len();
    if added == 0 {
        gateway.moves.drop_copies(shard).await?;
    }
    Ok(vec![vec![Datum::Int8(added as i64)]])
}

fn refuse_used(catalog: &Catalog, shard: ShardId) -> Result<(), PgError> {
    let Some(what) = held_by(catalog, shard) else { return Ok(()) };
    Err(not_now(format!("shard {shard} holds {what}"))
        .with_hint(format!("SELECT cortex.drain_shard({shard}) moves everything off it.")))
}

pub(super) async fn remove_shard(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let (gateway, shard, is_forced) =
        (&session.gateway, arguments.shard(0)?, arguments.boolean(1)?);
    check_is_shard(gateway, shard)?;
    let cluster = gateway.store.cluster().clone();
    let members = cluster.fresh_members().await?;
    if members.shards().any(|it| it.id == shard.0 && it.address.is_empty()) {
        return Err(PgError::unsupported(
            "the shards of this database are in one process; none can be removed",
            "cortex.drain_shard() empties one.",
        ));
    }
    if is_forced && held_by(&*gateway.store.refresh().await?, shard).is_some() {
        let affected = gateway.moves.abandon(shard).await?;
        session.notices.extend([Notice {
            severity: "WARNING",
            code: SqlState::WARNING.0,
            message: format!("the data of shard {shard} is lost"),
            detail: (!affected.is_empty()).then(|| format!("Affected: {}.", affected.join(", "))),
            hint: Some("Reload the rows, and call setval for the sequences.".to_owned()),
        }]);
    }
    let catalog = gateway.store.refresh().await?;
    refuse_used(&catalog, shard)?;
    if !is_forced {
        super::undrop::refuse_retained(&catalog, shard)?;
    }
    let records = gateway.moves.records.all().await?;
    let concerns = |from: ShardId, to: ShardId| from == shard || to == shard;
    if let Some(open) = records.iter().find(|it| it.is_open() && concerns(it.from, it.to)) {
        return Err(not_now(format!(
            "move {} from or to shard {shard} is still in progress",
            open.id
        )));
    }
    cluster.meta().set_draining(shard, true).await?;
    gateway.moves.drop_copies(shard).await?;
    // A gateway may have placed data there before it learned of the change.
    let catalog = gateway.store.refresh().await?;
    refuse_used(&catalog, shard)?;
    if !is_forced {
        Box::pin(log_holds::await_consumers(&cluster, shard, catalog.version)).await?;
        refuse_used(&*gateway.store.refresh().await?, shard)?;
    }
    Box::pin(cortex_cluster::changes::retire(&gateway.store, shard, is_forced)).await?;
    for it in &members.replicas {
        if is_forced && it.shard == shard && !it.leads {
            cluster.meta().change_replicas(shard, ReplicaChange::Remove(it.node)).await?;
        }
    }
    cluster.meta().remove_shard(shard).await?;
    Ok(())
}
