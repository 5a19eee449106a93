//! Implements `cortex.decommission`, and the rows of replica moves in the rebalancing functions.

use std::sync::Arc;

use cortex_cluster::{
    Cluster,
    topology::{self, Phase, ReplicaMove},
};
use cortex_errors::PgError;
use cortex_shard_api::{Datum, client::Row};

use super::Arguments;
use crate::session::shared::Gateway;

/// Returns the cluster if it consists of nodes.
pub(super) fn node_cluster(gateway: &Gateway) -> Option<&Arc<Cluster>> {
    Some(gateway.store.cluster()).filter(|it| it.topology().is_some())
}

pub(super) async fn decommission(gateway: &Gateway, arguments: &Arguments) -> Result<(), PgError> {
    topology::decommission(
        gateway.store.cluster(),
        arguments.text(0)?,
        arguments.boolean(1)?,
        arguments.boolean(2)?,
    )
    .await
}

pub(super) async fn plan_rows(gateway: &Gateway) -> Result<Vec<Row>, PgError> {
    let mut rows = Vec::new();
    let Some(cluster) = node_cluster(gateway) else { return Ok(rows) };
    for (subject, planned) in topology::planned_moves(cluster).await? {
        let bytes = match planned.to {
            Some(_) => cluster.led_shard(planned.shard).await?.status().await?.bytes,
            None => 0,
        };
        let (shard, bytes) = (Datum::Int4(planned.shard.0 as i32), Datum::Int8(bytes as i64));
        rows.push(vec![text(&subject), shard.clone(), shard, bytes, text(&planned.reason)]);
    }
    Ok(rows)
}

pub(super) async fn status_rows(gateway: &Gateway) -> Result<Vec<Row>, PgError> {
    let Some(cluster) = node_cluster(gateway) else { return Ok(Vec::new()) };
    let topology = cluster.fresh_topology().await?;
    let row = |it: &ReplicaMove| {
        let shard = Datum::Int4(it.shard.0 as i32);
        let phase = match it.phase {
            Phase::Planned => "planned",
            Phase::Copying => "copying",
            Phase::Done => "done",
            Phase::Aborted => "aborted",
        };
        let mut row =
            vec![Datum::Null, text(&topology.describe(it)), shard.clone(), shard, text(phase)];
        // The columns from `rows` to `write_stall_ms` describe moves of rows.
        row.extend(std::iter::repeat_n(Datum::Null, 6));
        row.extend([
            Datum::Timestamptz(it.created_micros),
            it.ended_micros.map_or(Datum::Null, Datum::Timestamptz),
            text(&it.reason),
            it.error.as_deref().map_or(Datum::Null, text),
        ]);
        row
    };
    Ok(topology.moves.iter().map(row).collect())
}

fn text(text: &str) -> Datum {
    Datum::Text(text.into())
}
