//! Builds the cumulative statistics views, cortex.metrics and cortex.problems.
//!
//! A column that CortexDB does not count, such as a number of blocks, is NULL.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use cortex_planner::catalog::security::predefined;
use cortex_shard_api::{Datum, Oid, SqlType, ValueError, ValueErrorKind, usage::StorageUsage};

use super::{
    Source,
    activity::HIDDEN,
    rows::{Rows, count, maybe_text, oid, parse, text},
    table_sizes::{TableSizes, rows_and_bytes},
    views::schema_name,
};
use crate::monitoring::{
    cluster::Usage,
    metrics::{self, Shards},
    problems::{self, Severity},
};

fn counted(usage: Option<StorageUsage>, read: fn(StorageUsage) -> u64) -> Datum {
    usage.map(read).map_or(Datum::Null, count)
}

pub async fn pg_stat_user_tables(source: &Source<'_>, rows: &mut Rows) {
    let (tables, store): (Vec<_>, _) =
        (source.catalog.tables.values().collect(), source.session.store());
    let (held, usage) = tokio::join!(TableSizes::by(&tables, store), Usage::collect(store));
    for table in tables {
        let used = usage.of(&table.descriptor, table.storages());
        let indexed = used.filter(|_| table.relation_names().len() > 1);
        rows.push([
            ("relid", oid(table.descriptor.oid)),
            ("schemaname", schema_name(source.catalog, table.schema)),
            ("relname", text(&table.descriptor.name)),
            ("seq_scan", counted(used, |it| it.full_scans)),
            ("seq_tup_read", counted(used, |it| it.full_scan_rows)),
            ("idx_scan", counted(indexed, |it| it.key_scans)),
            ("idx_tup_fetch", counted(indexed, |it| it.key_scan_rows)),
            ("n_tup_ins", counted(used, |it| it.inserted)),
            ("n_tup_upd", counted(used, |it| it.updated)),
            ("n_tup_del", counted(used, |it| it.deleted)),
            ("n_live_tup", rows_and_bytes(held.in_all(table)).0),
        ]);
    }
}

pub async fn pg_stat_user_indexes(source: &Source<'_>, rows: &mut Rows) {
    let usage = Usage::collect(source.session.store()).await;

    for table in source.catalog.tables.values() {
        let descriptor = &table.descriptor;
        for (index, name) in table.relation_names().into_iter().skip(1) {
            let used = match descriptor.indexes.iter().find(|it| it.oid == index) {
                Some(index) => usage.of(descriptor, [index.storage]),
                // The primary key is the table itself, and the hidden index that supplies its order.
                None => {
                    let ordered = descriptor.key_order_index().map(|(_, index)| index.storage);
                    usage.of(descriptor, ordered.into_iter().chain([descriptor.storage]))
                }
            };
            rows.push([
                ("relid", oid(descriptor.oid)),
                ("indexrelid", oid(index)),
                ("schemaname", schema_name(source.catalog, table.schema)),
                ("relname", text(&descriptor.name)),
                ("indexrelname", text(name)),
                ("idx_scan", counted(used, |it| it.key_scans)),
                ("idx_tup_read", counted(used, |it| it.key_scan_rows)),
                ("idx_tup_fetch", counted(used, |it| it.key_scan_rows)),
            ]);
        }
    }
}

pub async fn pg_stat_database(source: &Source<'_>, rows: &mut Rows) {
    let (store, sessions) = (source.session.store(), source.session.activities());
    let (usage, whole) = (Usage::collect(store).await, store.current());
    let mut by_database = BTreeMap::<Oid, Option<StorageUsage>>::new();
    for table in whole.tables.values() {
        if let Some(schema) = whole.schemas.get(&table.schema) {
            let sum = by_database.entry(schema.database).or_insert(Some(StorageUsage::default()));
            match (sum.as_mut(), usage.of(&table.descriptor, table.storages())) {
                (Some(sum), Some(used)) => *sum += used,
                _ => *sum = None,
            }
        }
    }
    for (database, name) in source.catalog.all_databases() {
        let n_sessions = sessions.iter().filter(|it| it.database == database).count();
        let used = by_database.get(&database).copied().unwrap_or(Some(StorageUsage::default()));
        let totals = source
            .session
            .monitoring()
            .map(|it| it.totals.of_database(database))
            .unwrap_or_default();
        let reset = Some(totals.reset_micros.load(Ordering::Relaxed)).filter(|it| *it != 0);
        rows.push([
            ("datid", oid(database)),
            ("datname", text(name)),
            ("numbackends", Datum::Int4(n_sessions as i32)),
            ("xact_commit", count(totals.commits.since_reset())),
            ("xact_rollback", count(totals.rollbacks.since_reset())),
            ("tup_returned", counted(used, |it| it.full_scan_rows + it.key_scan_rows)),
            ("tup_fetched", counted(used, |it| it.key_scan_rows)),
            ("tup_inserted", counted(used, |it| it.inserted)),
            ("tup_updated", counted(used, |it| it.updated)),
            ("tup_deleted", counted(used, |it| it.deleted)),
            ("deadlocks", count(totals.deadlocks.since_reset())),
            ("sessions", count(totals.sessions.since_reset())),
            ("stats_reset", reset.map_or(Datum::Null, Datum::Timestamptz)),
        ]);
    }
}

pub fn pg_stat_statements(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let (authority, millis) = (source.authority(), |seconds: f64| Datum::Float8(seconds * 1e3));
    let reads_all = authority.acts_as(predefined::READ_ALL_STATS);
    for (entry, figures) in
        source.session.monitoring().map(|it| it.statements.list()).unwrap_or_default()
    {
        let is_visible = reads_all || entry.key.role == source.session.current_role();
        rows.push([
            ("userid", oid(entry.key.role)),
            ("dbid", oid(entry.key.database)),
            ("toplevel", Datum::Bool(true)),
            ("queryid", if is_visible { Datum::Int8(entry.key.query_id) } else { Datum::Null }),
            ("query", text(if is_visible { &entry.text } else { HIDDEN })),
            // PostgreSQL reports these while `track_planning` is off, and tools add them to the times.
            ("plans", count(0)),
            ("total_plan_time", millis(0.0)),
            ("min_plan_time", millis(0.0)),
            ("max_plan_time", millis(0.0)),
            ("mean_plan_time", millis(0.0)),
            ("stddev_plan_time", millis(0.0)),
            ("calls", count(figures.calls)),
            ("total_exec_time", millis(figures.times.sum().as_secs_f64())),
            ("min_exec_time", millis(figures.min.as_secs_f64())),
            ("max_exec_time", millis(figures.max.as_secs_f64())),
            ("mean_exec_time", millis(figures.mean_seconds())),
            ("stddev_exec_time", millis(figures.deviation_seconds())),
            ("rows", count(figures.rows)),
            ("p99_exec_time", millis(figures.p99().as_secs_f64())),
            ("mean_shards", Datum::Float8(figures.shards as f64 / figures.calls as f64)),
            ("max_shards", Datum::Int4(figures.shards_max.cast_signed())),
            ("errors", count(figures.errors)),
        ]);
    }
    Ok(())
}

pub fn pg_stat_statements_info(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    if let Some(statements) = source.session.monitoring().map(|it| &it.statements) {
        rows.push([
            ("dealloc", count(statements.n_evictions.load(Ordering::Relaxed))),
            ("stats_reset", Datum::Timestamptz(statements.reset_micros.load(Ordering::Relaxed))),
        ]);
    }
    Ok(())
}

/// Builds cortex.metrics.
pub async fn metrics(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    require_monitor(source, "metrics")?;
    let Some(monitoring) = source.session.monitoring() else { return Ok(()) };
    for sample in metrics::of_gateway(monitoring, Shards::All).await.0 {
        let labels = serde_json::Value::from_iter(sample.labels).to_string();
        rows.push([
            ("name", text(format!("{}{}", sample.metric.name, sample.suffix))),
            ("labels", parse(SqlType::Jsonb, &labels)?),
            ("value", Datum::Float8(sample.value)),
            ("type", text(sample.metric.kind)),
            ("help", text(sample.metric.help)),
        ]);
    }
    Ok(())
}

/// Builds cortex.load_history.
pub async fn load_history(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    require_monitor(source, "load_history")?;
    let Some(monitoring) = source.session.monitoring() else { return Ok(()) };
    for load in monitoring.history.lock().iter() {
        let [median, p99] = [load.median, load.p99]
            .map(|it| it.map_or(Datum::Null, |it| Datum::Float8(it.as_secs_f64())));
        rows.push([
            ("sampled_at", Datum::Timestamptz(load.micros)),
            ("statements", Datum::Float8(load.statements)),
            ("errors", Datum::Float8(load.errors)),
            ("median_seconds", median),
            ("p99_seconds", p99),
            ("rows_read", Datum::Float8(load.rows_read)),
            ("rows_written", Datum::Float8(load.rows_written)),
            ("sessions", count(load.n_sessions)),
            ("active_sessions", count(load.n_active)),
        ]);
    }
    Ok(())
}

pub(super) fn require_monitor(source: &Source<'_>, view: &str) -> Result<(), ValueError> {
    if source.authority().acts_as(predefined::READ_ALL_STATS) {
        return Ok(());
    }
    let message = format!("permission denied for view {view}");
    Err(ValueError::new(ValueErrorKind::InsufficientPrivilege, message)
        .with_hint("Grant pg_monitor to the role."))
}

/// Builds cortex.problems.
pub async fn problems(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    require_monitor(source, "problems")?;
    let Some(monitoring) = source.session.monitoring() else { return Ok(()) };
    for mut problem in problems::find(monitoring).await {
        if problem.kind == crate::monitoring::subscriptions::FAILED
            && !source.authority().is_superuser
        {
            problem.message = format!("{} has stopped; a superuser sees why", problem.subject);
        }
        rows.push([
            ("severity", text(Severity::NAMES[problem.severity as usize])),
            ("kind", text(problem.kind)),
            ("subject", text(problem.subject)),
            ("message", text(problem.message)),
            ("hint", text(problem.hint)),
            ("fix", maybe_text(problem.fix)),
        ]);
    }
    Ok(())
}
