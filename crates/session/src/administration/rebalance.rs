//! Implements `cortex.rebalance_plan` and the functions that start and stop rebalancing.

use std::{collections::BTreeSet, sync::Arc};

use cortex_cluster::{
    clock::now_micros,
    moves::{
        plan::{PlannedMove, Situation, Sizes, Strategy, plan},
        record::{Phase, Record},
    },
    topology::{start_moves, stop_moves},
};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Catalog;
use cortex_session_api::statement::Notice;
use cortex_shard_api::{Datum, ShardId, client::Row};

use super::{
    Arguments,
    moves::{add_moves, subject_text},
    nodes::{node_cluster, plan_rows},
};
use crate::session::{Session, environment::Environment, shared::Gateway};

pub(super) async fn rebalance_plan(
    env: &Environment<'_>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let moves = planned_moves(env.gateway, strategy(arguments.text(0)?)?).await?;
    let of_replicas = plan_rows(env.gateway).await?;
    let shard = |shard: ShardId| Datum::Int4(shard.0 as i32);
    let rows = moves.iter().map(|planned| {
        vec![
            Datum::Text(subject_text(&env.catalog(), &planned.subject).into()),
            shard(planned.from),
            shard(planned.to),
            Datum::Int8(i64::try_from(planned.bytes).unwrap_or(i64::MAX)),
            Datum::Text(planned.reason.as_str().into()),
        ]
    });
    Ok(of_replicas.into_iter().chain(rows).collect())
}

pub(super) async fn rebalance_start(
    session: &mut Session,
    strategy_name: &str,
) -> Result<Vec<Row>, PgError> {
    let (gateway, strategy) = (&session.gateway, strategy(strategy_name)?);
    // The rows are planned first, because the moves of replicas cause switchovers.
    let of_rows =
        async { add_planned(gateway, planned_moves(gateway, strategy).await?).await }.await;
    let (of_replicas, short) = match node_cluster(gateway) {
        Some(cluster) => start_moves(cluster).await?,
        None => (0, Vec::new()),
    };
    session.notices.extend(short.into_iter().map(|shard| Notice {
        severity: "WARNING",
        code: SqlState::WARNING.0,
        message: format!("no running node can take a missing replica of shard {shard}"),
        detail: None,
        hint: Some("Start a node, and call cortex.rebalance_start again.".to_owned()),
    }));
    let added = match of_rows {
        // An open move or an unavailable shard must not delay the repair of replicas.
        Err(error) if of_replicas > 0 => {
            session.notices.extend([Notice {
                severity: "WARNING",
                code: SqlState::WARNING.0,
                message: format!("only replicas are moved: {}", error.message),
                detail: None,
                hint: Some("Call cortex.rebalance_start again later to move rows.".to_owned()),
            }]);
            of_replicas
        }
        of_rows => of_rows?.len() + of_replicas,
    };
    Ok(vec![vec![Datum::Int8(added as i64)]])
}

pub(super) async fn add_planned(
    gateway: &Arc<Gateway>,
    moves: Vec<PlannedMove>,
) -> Result<Vec<Record>, PgError> {
    if moves.is_empty() {
        return Ok(Vec::new());
    }
    let now = now_micros();
    let records = moves.into_iter().map(|planned| Record {
        created_micros: now,
        is_of_plan: true,
        bytes_total: planned.bytes,
        ..Record::new(planned.subject, planned.from, planned.to, planned.reason)
    });
    add_moves(gateway, records.collect()).await
}

pub(super) async fn rebalance_stop(gateway: &Arc<Gateway>) -> Result<Vec<Row>, PgError> {
    let records = &gateway.moves.records;
    let mut stopped = 0;
    for record in records.all().await? {
        let is_waiting = record.phase == Phase::Planned && record.copied.is_empty();
        if !record.is_of_plan || !is_waiting {
            continue;
        }
        let mut next = Record { phase: Phase::Aborted, failed: None, ..record.clone() };
        next.trouble = Some("the rebalancing was stopped".to_owned());
        next.ended_micros = now_micros();
        // A move that has just started runs to completion.
        match records.replace(&record, &next).await {
            Ok(()) => stopped += 1,
            Err(cortex_shard_api::ShardError::MetaConflict) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(cluster) = node_cluster(gateway) {
        stopped += stop_moves(cluster).await? as i64;
    }
    Ok(vec![vec![Datum::Int8(stopped)]])
}

/// Plans the moves for the current state of the cluster.
pub(super) async fn planned_moves(
    gateway: &Arc<Gateway>,
    strategy: Strategy,
) -> Result<Vec<PlannedMove>, PgError> {
    let catalog = gateway.store.refresh().await?;
    let sizes = sizes(gateway, &catalog).await?;
    let members = gateway.store.cluster().fresh_members().await?;
    let draining: BTreeSet<ShardId> =
        members.shards().filter(|it| it.is_draining).map(|it| ShardId(it.id)).collect();
    let takers: BTreeSet<ShardId> =
        gateway.shards.data().into_iter().filter(|it| !draining.contains(it)).collect();
    let (takers, draining) = (&takers, &draining);
    let situation = Situation { catalog: &catalog, sizes: &sizes, takers, draining, strategy };
    Ok(plan(situation))
}

async fn sizes(gateway: &Arc<Gateway>, catalog: &Catalog) -> Result<Sizes, PgError> {
    let mut sizes = Sizes::new();
    for table in catalog.tables.values() {
        for shard in table.descriptor.shards() {
            let client = gateway.shards.get(shard)?;
            for storage in table.storages() {
                let stats = client.storage_stats(storage).await?;
                sizes.insert((shard, storage), stats.bytes);
            }
        }
    }
    Ok(sizes)
}

pub(super) fn strategy(text: &str) -> Result<Strategy, PgError> {
    Strategy::parse(text).ok_or_else(|| {
        PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("unrecognized strategy \"{text}\""))
            .with_hint("Available strategies: by_bytes, by_slots.")
    })
}
