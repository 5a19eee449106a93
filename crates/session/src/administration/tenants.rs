//! Implements `cortex.sharding_plan`, `cortex.shard_schema`, and the functions for one tenant.

use std::collections::{BTreeMap, BTreeSet};

use cortex_cluster::{catalog::placement_changes::Request, moves::record::Subject};
use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::ddl::{
        DdlCommand, Place,
        plan::tenants::{PlannedTable, plan_schema},
    },
    catalog::{
        Catalog,
        deparse::{quote, quote_literal},
        security::predefined,
    },
};
use cortex_shard_api::{
    Datum, Oid, ShardId, TableDescriptor,
    client::Row,
    cross_shard::{self, crosses_shards},
    descriptor::{Placement, SlotMap},
    ids::Slot,
    key,
    value::text,
};

use super::{Arguments, moves::start_move, scatter::scattered_tables, void};
use crate::{
    ddl::{change_schema, online_placement::change_online, table_locks::lock_together},
    session::{Session, environment::Environment, shared::needs_upgrade},
};

/// Saves 99% of the requests. A session that ends loses at most this many values.
const RECOMMENDED_CACHE: u32 = 100;

fn plan_row(kind: &str, table: &TableDescriptor, texts: [Option<String>; 3]) -> Row {
    let name = format!("{}.{}", quote(&table.schema), quote(&table.name));
    let texts = [Some(kind.to_owned()), Some(name)].into_iter().chain(texts);
    texts.map(|text| text.map_or(Datum::Null, |it| Datum::Text(it.into()))).collect()
}

pub(super) fn sharding_plan(
    env: &Environment<'_>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let catalog = env.catalog();
    let planned = plan_schema(&catalog, arguments.oid(0)?)?;
    let placed = BTreeMap::from_iter(planned.iter().map(|it| (it.table.oid, &it.table)));
    let mut rows = Vec::from_iter(planned.iter().map(table_row));
    for table in planned.iter().map(|it| &it.table) {
        let lacks_key =
            |columns: &[usize]| table.shard_key().iter().any(|it| !columns.contains(it));
        let primary = table.primary_key_name.iter().filter(|_| lacks_key(&table.primary_key));
        let others = table.public_indexes().filter(|it| !it.is_internal() && table.is_global(it));
        for name in primary.chain(others.map(|it| &it.name)) {
            let reason = format!("{} lacks the shard key, so it needs a global index", quote(name));
            rows.push(plan_row("unique key", table, [None, Some(reason), None]));
        }
        for key in &table.foreign_keys {
            let Some(parent) = placed.get(&key.parent).filter(|it| crosses_shards(table, key, it))
            else {
                continue;
            };
            let (name, parent) = (quote(&key.name), quote(&parent.name));
            let reason =
                format!("{name} crosses shards, so a delete from {parent} checks them all");
            rows.push(plan_row("foreign key", table, [None, Some(reason), None]));
        }
    }
    rows.extend(sequence_rows(&catalog, &placed));
    rows.extend(statement_rows(env, &catalog, &placed));
    Ok(rows)
}

fn table_row(planned: &PlannedTable) -> Row {
    let table = &planned.table;
    let key = Vec::from_iter(table.shard_key().iter().map(|it| quote(&table.columns[*it].name)))
        .join(", ");
    let placement = match table.placement {
        Placement::Home(_) => "home".to_owned(),
        Placement::Reference(_) => "reference".to_owned(),
        Placement::Hash { .. } => format!("hash({key})"),
        Placement::Range { .. } => format!("range({key})"),
    };
    let options =
        planned.options.iter().map(|(name, value)| format!("{name} = {}", quote_literal(value)));
    let options = Some(Vec::from_iter(options).join(", ")).filter(|it| !it.is_empty());
    let sql = options.map(|it| {
        format!("ALTER TABLE {}.{} SET ({it})", quote(&table.schema), quote(&table.name))
    });
    plan_row("table", table, [Some(placement), Some(planned.reason.clone()), sql])
}

/// Recommends CACHE for the sequences of sharded tables.
fn sequence_rows(catalog: &Catalog, placed: &BTreeMap<Oid, &TableDescriptor>) -> Vec<Row> {
    let rows = catalog.sequences.values().filter(|it| it.cache <= 1).filter_map(|sequence| {
        let table = placed.get(&sequence.owned_by?.0).filter(|it| !it.shard_key().is_empty())?;
        let name = format!("{}.{}", quote(&table.schema), quote(&sequence.name));
        let reason = format!(
            "each insert asks shard {} for a value of {name}, unless the sequence has a cache",
            sequence.home
        );
        let sql = format!("ALTER SEQUENCE {name} CACHE {RECOMMENDED_CACHE}");
        Some(plan_row("sequence", table, [None, Some(reason), Some(sql)]))
    });
    rows.collect()
}

/// Returns the statements of `pg_stat_statements` that would scatter, the most frequent first.
fn statement_rows(
    env: &Environment<'_>,
    catalog: &Catalog,
    placed: &BTreeMap<Oid, &TableDescriptor>,
) -> Vec<Row> {
    let role = env.settings.current_role();
    let reads_all = catalog.authority(role).acts_as(predefined::READ_ALL_STATS);
    let mut recorded = env.gateway.monitoring.statements.list();
    recorded
        .retain(|(it, _)| it.key.database == env.database && (reads_all || it.key.role == role));
    recorded.sort_by_key(|(entry, figures)| (std::cmp::Reverse(figures.calls), entry.text.clone()));
    let mut by_name: BTreeMap<&str, Vec<&TableDescriptor>> = BTreeMap::new();
    placed.values().for_each(|table| by_name.entry(&table.name).or_default().push(table));
    let mut rows = Vec::new();
    for (entry, figures) in recorded.into_iter().filter(|it| it.1.calls > 0) {
        // The statement's session may have another search path than this one.
        let find = |schema: Option<&str>, name: &str| {
            let mut named = by_name.get(name)?.iter().copied();
            named
                .find(|it| schema.is_none_or(|schema| schema == it.schema) && entry.may_use(it.oid))
        };
        for table in scattered_tables(&entry.text, &find) {
            let reason = format!(
                "reads all shards, without a condition on a key (calls: {})",
                figures.calls
            );
            rows.push(plan_row("statement", table, [None, Some(reason), Some(entry.text.clone())]));
        }
    }
    rows
}

pub(super) async fn shard_schema(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    if !session.gateway.supports(cross_shard::SINCE) {
        return Err(needs_upgrade("cortex.shard_schema()").into());
    }
    let mut placed = BTreeSet::new();
    // Migrations can add tables while the rows are copied.
    loop {
        let catalog = session.catalog();
        let mut planned = plan_schema(&catalog, arguments.oid(0)?)?;
        planned.retain(|it| !it.options.is_empty() && placed.insert(it.table.oid));
        // No row is copied for a call that must fail.
        let authority = catalog.authority(session.settings.current_role());
        planned.iter().try_for_each(|it| authority.require_owner(it.table.oid))?;
        let tables =
            planned.iter().map(|it| catalog.tables[&it.table.oid].descriptor.clone()).collect();
        let requests =
            Vec::from_iter(planned.into_iter().map(|it| (it.table.oid, Some(it.options))));
        if requests.is_empty() {
            return Ok(void());
        }
        if !arguments.may_commit || !change_online(session, requests.clone()).await? {
            lock_together(session, tables).await?;
            return place_locked(session, requests).await;
        }
    }
}

async fn place_locked(session: &mut Session, requests: Vec<Request>) -> Result<Vec<Row>, PgError> {
    let outcome =
        change_schema(session, &DdlCommand::Place(Place { tables: requests, filled: None }))
            .await?;
    session.notices.extend(outcome.notices);
    Ok(void())
}

/// Returns the slot of the tenant that the first two arguments name.
fn tenant_slot(
    env: &Environment<'_>,
    arguments: &Arguments,
) -> Result<(std::sync::Arc<SlotMap>, Slot), PgError> {
    let catalog = env.catalog();
    let table = catalog.tables.get(&arguments.oid(0)?).map(|it| &*it.descriptor);
    let Some(table @ TableDescriptor { placement: Placement::Hash { key, map }, .. }) = table
    else {
        return Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, "the table is not sharded by hash")
            .with_hint("Name a table that cortex.tables lists with the placement hash."));
    };
    let [column] = key[..] else {
        return Err(PgError::unsupported(
            format!("the shard key of table \"{}\" has several columns", table.name),
            "EXPLAIN a query with the whole key to see its shard.",
        ));
    };
    let (ty, settings) = (table.columns[column].ty.ty, env.eval_context().settings);
    let value = arguments.maybe_text(1).map(|it| text::parse(ty, it, &settings)).transpose()?;
    Ok((map.clone(), key::slot(&[(&value.unwrap_or_default(), ty)])))
}

pub(super) fn locate_tenant(
    env: &Environment<'_>,
    arguments: &Arguments,
) -> Result<(Slot, ShardId), PgError> {
    let (map, slot) = tenant_slot(env, arguments)?;
    Ok((slot, map.owner[usize::from(slot.0)]))
}

/// Moves a tenant's slot. Without a target, chooses the other shard with the fewest slots.
pub(super) async fn move_tenant(
    env: &Environment<'_>,
    arguments: &Arguments,
    to: Option<ShardId>,
    waits: bool,
) -> Result<Vec<Row>, PgError> {
    let catalog = env.gateway.store.refresh().await?;
    env.look_at_catalog();
    let (map, slot) = tenant_slot(env, arguments)?;
    let from = map.owner[usize::from(slot.0)];
    let others =
        env.gateway.store.cluster().placeable(&catalog).into_iter().filter(|it| *it != from);
    let emptiest = others.min_by_key(|shard| map.owner.iter().filter(|it| *it == shard).count());
    let subject = Subject::Slots { group: map.group, runs: vec![(slot.0, slot.0)] };
    start_move(env.gateway, subject, from, to.or(emptiest).unwrap_or(from), waits).await
}
