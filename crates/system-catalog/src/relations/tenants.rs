//! Builds cortex.tenants, from the shards' samples of their rows and of their recent requests.

use std::{collections::BTreeMap, sync::Arc};

use cortex_planner::catalog::Table;
use cortex_shard_api::{
    Datum, Oid, cross_shard,
    descriptor::Placement,
    ids::Slot,
    key::{self, KeyOrder},
    row,
    value::text::format,
    version::is_spoken_by_all,
};

use super::{
    Source,
    rows::{Rows, count, oid, text},
    table_sizes::TableSizes,
};
use crate::monitoring::cluster::ask_shards;

struct Tenant {
    text: String,
    slot: Slot,
    shard: i32,
    n_rows: f64,
    n_bytes: f64,
    reads: u64,
    writes: u64,
}

/// The tenants by their co-location group and their encoded value.
struct Tenants<'s>(&'s Source<'s>, BTreeMap<(Oid, Vec<u8>), Tenant>);

impl Tenants<'_> {
    fn of(&mut self, table: &Table, value: &Datum) -> Option<&mut Tenant> {
        let Placement::Hash { key, map } = &table.descriptor.placement else { return None };
        let (ty, mut encoded) = (table.descriptor.columns[key[0]].ty.ty, Vec::new());
        key::encode_datum(&mut encoded, value, ty, KeyOrder::default());
        Some(self.1.entry((map.group, encoded)).or_insert_with(|| {
            let (slot, mut text) = (key::slot(&[(value, ty)]), String::new());
            format(value, ty, &self.0.session.value_settings(), &mut text);
            let shard = map.owner[usize::from(slot.0)].0.cast_signed();
            Tenant { text, slot, shard, n_rows: 0.0, n_bytes: 0.0, reads: 0, writes: 0 }
        }))
    }
}

/// Shard keys are data, so only the tables count whose rows the role may all read.
pub(super) async fn tenants(source: &Source<'_>, rows: &mut Rows) {
    let (store, authority) = (source.session.store(), source.authority());
    let is_listed = |table: &&Arc<Table>| {
        matches!(&table.descriptor.placement, Placement::Hash { key, .. } if key.len() == 1)
            && authority.sees_all(table, None)
    };
    let tables = Vec::from_iter(source.catalog.tables.values().filter(is_listed));
    let (sizes, mut tenants) =
        (TableSizes::by(&tables, store).await, Tenants(source, BTreeMap::new()));
    for table in &tables {
        // The size is unknown while a shard is unreachable.
        let Some(size) = sizes.in_all(table).filter(|it| it.rows > 0) else { continue };
        let Ok(statistics) = source.session.statistics().refresh(&table.descriptor, false).await
        else {
            continue;
        };
        let position = table.descriptor.shard_key()[0];
        let column = statistics.column(position, table.descriptor.columns[position].ty.ty);
        for (value, share) in column.iter().flat_map(|it| &it.common) {
            let Some(tenant) = tenants.of(table, &value.datum) else { continue };
            tenant.n_rows += share * size.rows as f64;
            tenant.n_bytes += share * size.bytes as f64;
        }
    }
    let shards =
        if is_spoken_by_all(cross_shard::SINCE) { store.data_shards() } else { Vec::new() };
    let reports =
        ask_shards(store, shards, |shard| async move { shard.tenant_usage().await }).await;
    let by_storage = BTreeMap::from_iter(tables.iter().map(|it| (it.descriptor.storage, *it)));
    for usage in reports.into_values().flatten() {
        let Some(table) = by_storage.get(&usage.storage) else { continue };
        let column = &table.descriptor.columns[table.descriptor.shard_key()[0]];
        let value = row::read_value(&usage.value, column.ty.ty).ok();
        if let Some(tenant) = value.and_then(|it| tenants.of(table, &it)) {
            tenant.reads += usage.reads;
            tenant.writes += usage.writes;
        }
    }
    for ((group, _), tenant) in tenants.1 {
        rows.push([
            ("colocation_group", oid(group)),
            ("tenant", text(tenant.text)),
            ("slot", Datum::Int4(tenant.slot.0.into())),
            ("shard_id", Datum::Int4(tenant.shard)),
            ("rows", count(tenant.n_rows.round() as u64)),
            ("bytes", count(tenant.n_bytes.round() as u64)),
            ("recent_reads", count(tenant.reads)),
            ("recent_writes", count(tenant.writes)),
        ]);
    }
}
