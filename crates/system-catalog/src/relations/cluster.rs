//! Builds cortex.shards, cortex.snapshots, cortex.placements, cortex.gateways and cortex.nodes by
//! querying the members at each scan.
//!
//! A member that does not answer in time is shown as down, with NULL for values that only it has.

use std::sync::Arc;

use cortex_cluster::{catalog::CatalogStore, clock::ANSWER_WAIT, topology::NodeState};
use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{
    Datum, ShardId, ValueError,
    cluster::{Member, MemberState, Role},
    descriptor::Placement,
    ids::NodeId,
};
use futures::future::join_all;
use tokio::time::timeout;

use super::{
    placement::placement_of,
    rows::{Rows, count, maybe_text, oid, text},
    table_sizes::{TableSizes, rows_and_bytes},
};
use crate::monitoring::cluster::{lag_bytes, leaders, members, serving, topology};

fn seen(member: Option<&Member>) -> Datum {
    let micros = member.map(|member| member.seen_micros).filter(|micros| *micros != 0);
    micros.map_or(Datum::Null, Datum::Timestamptz)
}

fn address(member: Option<&Member>) -> Datum {
    maybe_text(member.map(|member| &member.address).filter(|address| !address.is_empty()))
}

/// Builds the rows of cortex.shards.
pub async fn shards(
    catalog: &Catalog,
    store: &CatalogStore,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let tables: Vec<&Arc<Table>> = catalog.tables.values().collect();
    let ids = store.data_shards().into_iter().collect();
    let (members, held, leaders, serving) = tokio::join!(
        members(store),
        TableSizes::on(ids, &tables, store),
        leaders(store),
        serving(store)
    );
    let placeable = store.cluster().placeable(catalog);
    for (id, is_up) in held.shards() {
        let member = members.shards().find(|member| member.id == id.0);
        let here = tables.iter().filter(|table| table.descriptor.shards().contains(&id));
        let epoch = here.clone().map(|table| table.descriptor.epoch()).max();
        let is_draining =
            member.is_some_and(|it| it.is_draining && it.state != MemberState::Joining);
        let state = match is_up && serving.contains(&id) {
            false => "down",
            true if is_draining => "draining",
            // The shard receives no data until it has its replicas and the reference tables.
            true if !placeable.contains(&id) => "joining",
            true => "up",
        };
        let of_tables = here.clone().filter_map(|table| held.of(table.descriptor.oid, id));
        let (n_rows, bytes) =
            of_tables.fold((0, 0), |(rows, bytes), held| (rows + held.rows, bytes + held.bytes));
        let known = |n| if is_up { count(n) } else { Datum::Null };
        // Report the largest lag of any follower.
        let leader = leaders.get(&id);
        let followers =
            || leader.into_iter().flat_map(|it| it.followers.iter().map(move |f| (it, f)));
        let lag_bytes = followers().map(|(leader, it)| lag_bytes(leader, it)).max();
        let lag = followers().map(|(_, it)| it.lag).max();
        let leads = members.replicas_of(id).find(|it| it.leads);
        rows.push([
            ("shard_id", Datum::Int4(id.0 as i32)),
            ("address", address(member)),
            ("role", text("leader")),
            ("state", text(state)),
            ("tables", count(here.count() as u64)),
            ("rows", known(n_rows)),
            ("bytes", known(bytes)),
            ("map_epoch", epoch.map_or(Datum::Null, count)),
            ("last_seen", seen(member)),
            ("followers", Datum::Int4(members.replicas_of(id).skip(1).count() as i32)),
            ("lag_bytes", lag_bytes.map_or(Datum::Null, count)),
            ("lag_seconds", lag.map_or(Datum::Null, |lag| Datum::Float8(lag.as_secs_f64()))),
            ("leader", leads.map_or(Datum::Null, |it| Datum::Int4(it.node.0 as i32))),
            ("term", leads.map_or(Datum::Null, |it| count(it.term.0))),
        ]);
    }
    Ok(())
}

/// Builds cortex.snapshots: the start of each shard's oldest read, and the memory that reads pin.
pub async fn snapshots(store: &CatalogStore, rows: &mut Rows) -> Result<(), ValueError> {
    let asked = store.data_shards().into_iter().map(async |id| {
        let status = async { store.shard(id).ok()?.status().await.ok() };
        (id, timeout(ANSWER_WAIT, status).await.ok().flatten())
    });
    for (id, status) in join_all(asked).await {
        let since = status.as_ref().and_then(|status| status.oldest_read_micros);
        rows.push([
            ("shard_id", Datum::Int4(id.0 as i32)),
            ("oldest_since", since.map_or(Datum::Null, Datum::Timestamptz)),
            ("memory_bytes", status.map_or(Datum::Null, |status| count(status.kept_bytes))),
        ]);
    }
    Ok(())
}

/// cortex.placements: a row for each table and each shard that it is on.
pub async fn placements(
    tables: &[&Arc<Table>],
    store: &CatalogStore,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let held = TableSizes::by(tables, store).await;
    for table in tables {
        let descriptor = &table.descriptor;
        let (placement, _) = placement_of(descriptor);
        for id in descriptor.shards() {
            let owned = |owners: &[ShardId]| {
                let n = owners.iter().filter(|owner| **owner == id).count();
                Datum::Int4(i32::try_from(n).unwrap_or(i32::MAX))
            };
            let (slots, ranges) = match &descriptor.placement {
                Placement::Hash { map, .. } => (owned(&map.owner), Datum::Null),
                Placement::Range { map, .. } => (Datum::Null, owned(&map.owner)),
                Placement::Home(_) | Placement::Reference(_) => (Datum::Null, Datum::Null),
            };
            let (n_rows, bytes) = rows_and_bytes(held.of(descriptor.oid, id));
            rows.push([
                ("schema_name", text(&descriptor.schema)),
                ("table_name", text(&descriptor.name)),
                ("table_oid", oid(descriptor.oid)),
                ("shard_id", Datum::Int4(id.0 as i32)),
                ("placement", text(placement)),
                ("slots", slots),
                ("ranges", ranges),
                ("is_primary", Datum::Bool(descriptor.primary_copy().is_none_or(|it| it == id))),
                ("rows", n_rows),
                ("bytes", bytes),
                ("map_epoch", count(descriptor.epoch())),
            ]);
        }
    }
    Ok(())
}

/// Builds the rows of cortex.gateways.
pub async fn gateways(store: &CatalogStore, rows: &mut Rows) -> Result<(), ValueError> {
    let members = members(store).await;
    let this = store.cluster().number();
    for member in members.gateways() {
        let is_this = member.id == this;
        // This gateway is up, regardless of the meta process's record.
        let state = if is_this { MemberState::Up } else { member.state };
        let version = if is_this { store.version() } else { member.catalog_version };
        rows.push([
            ("gateway_id", Datum::Int4(member.id as i32)),
            ("address", address(Some(member))),
            ("role", text("gateway")),
            ("state", text(state.to_string())),
            ("is_this", Datum::Bool(is_this)),
            ("catalog_version", count(version)),
            ("last_seen", seen(Some(member))),
        ]);
    }
    Ok(())
}

/// Builds cortex.nodes: every process with its supported internal protocol versions. The view is
/// empty if the meta process runs a release that does not report them.
pub async fn nodes(store: &CatalogStore, rows: &mut Rows) -> Result<(), ValueError> {
    let (members, topology) = tokio::join!(members(store), topology(store));
    let number = |version: u32| Datum::Int4(version as i32);
    for speaker in &members.speakers {
        let speaks = speaker.speaks;
        let node = topology.as_ref().and_then(|topology| match speaker.role {
            Role::Gateway => topology.nodes.values().find(|it| it.gateway == Some(speaker.id)),
            _ => topology.node_of(NodeId(speaker.id)).map(|(_, it)| it),
        });
        let state = match node.map(|it| it.state).filter(|_| speaker.state == MemberState::Up) {
            Some(NodeState::Decommissioning) => "decommissioning".to_owned(),
            Some(NodeState::Decommissioned) => "decommissioned".to_owned(),
            _ => speaker.state.to_string(),
        };
        rows.push([
            ("role", text(speaker.role.to_string())),
            ("node_id", Datum::Int4(speaker.id as i32)),
            ("address", text(&speaker.address)),
            ("state", text(state)),
            ("oldest_protocol", speaks.map_or(Datum::Null, |it| number(it.oldest))),
            ("newest_protocol", speaks.map_or(Datum::Null, |it| number(it.newest))),
            ("cluster_protocol", number(members.version)),
            ("name", maybe_text(node.map(|it| &it.name))),
            ("zone", maybe_text(node.and_then(|it| it.zone.as_ref()))),
        ]);
    }
    Ok(())
}
