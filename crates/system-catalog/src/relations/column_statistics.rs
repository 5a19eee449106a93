//! pg_stats, from the samples of the shards.

use std::collections::BTreeSet;

use cortex_planner::statistics::{TableStatistics, Value};
use cortex_shard_api::{
    Datum, SqlType, TableDescriptor,
    value::{ValueSettings, text::format},
};
use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Operator},
};

use super::{
    rows::{Rows, array, text},
    source::Source,
    table_sizes::TableSizes,
    views::schema_name,
};

/// Above this share of the rows, PostgreSQL reports distinct values as a negative share.
const SCALING_SHARE: f64 = 0.1;

/// Returns the column and the name of a filter such as `tablename = 'orders'`.
pub(super) fn name_filter(filter: &Expr) -> Option<(&str, &str)> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = filter else {
        return None;
    };
    let (Expr::Column(column), Expr::Literal(ScalarValue::Utf8(Some(name)), _)) =
        (&**left, &**right)
    else {
        return None;
    };
    ["schemaname", "tablename"].contains(&column.name.as_str()).then_some((&column.name, name))
}

/// Adds the tables that the filters allow, and samples those without current statistics. A table
/// on an unreachable shard shows its cached statistics, if there are any.
pub(super) async fn pg_stats(source: &Source<'_>, filters: &[Expr], rows: &mut Rows) {
    let (store, settings) = (source.session.store(), source.session.value_settings());
    let (cache, mut tables) = (source.session.statistics(), Vec::new());
    for table in source.catalog.tables.values() {
        let (schema, table) = (schema_name(source.catalog, table.schema), &table.descriptor);
        let mut names = filters.iter().filter_map(name_filter);
        if names.all(|(column, name)| match column {
            "tablename" => table.name == name,
            _ => schema.is_identical(&text(name)),
        }) {
            tables.push((schema, table));
        }
    }
    let shards = tables.iter().flat_map(|(_, table)| table.written_shards()).collect();
    let held = TableSizes::on(shards, &[], store).await;
    let down: BTreeSet<_> = held.shards().filter(|(_, is_up)| !is_up).map(|(id, _)| id).collect();
    for (schema, table) in tables {
        let mut current = None;
        if !table.written_shards().iter().any(|shard| down.contains(shard)) {
            current = cache.refresh(table, false).await.ok();
        }
        if let Some(statistics) = current.or_else(|| cache.entry(table).planned()) {
            push_table(rows, (&schema, table), &statistics, &settings);
        }
    }
}

fn push_table(
    rows: &mut Rows,
    (schema, table): (&Datum, &TableDescriptor),
    statistics: &TableStatistics,
    settings: &ValueSettings,
) {
    for (position, descriptor) in table.live_columns() {
        let Some(column) = statistics.column(position, descriptor.ty.ty) else { continue };
        let share = column.n_distinct / statistics.n_rows;
        let n_distinct = if share > SCALING_SHARE { -share } else { column.n_distinct };
        let shares = column.common.iter().map(|(_, share)| Datum::Float4(*share as f32));
        let common = column.common.iter().map(|(value, _)| value);
        rows.push([
            ("schemaname", schema.clone()),
            ("tablename", text(&table.name)),
            ("attname", text(&descriptor.name)),
            ("inherited", Datum::Bool(false)),
            ("null_frac", Datum::Float4(column.null_share as f32)),
            ("avg_width", Datum::Int4(column.width as i32)),
            ("n_distinct", Datum::Float4(n_distinct as f32)),
            ("most_common_vals", array_text(common, column.ty, settings)),
            ("most_common_freqs", array_or_null(SqlType::Float4, shares.collect())),
            ("histogram_bounds", array_text(column.histogram.iter(), column.ty, settings)),
        ]);
    }
}

fn array_or_null(element: SqlType, elements: Vec<Datum>) -> Datum {
    if elements.is_empty() { Datum::Null } else { array(element, elements) }
}

/// Returns values in the text form of an array. PostgreSQL's type `anyarray` does not exist here.
fn array_text<'v>(
    values: impl Iterator<Item = &'v Value>,
    ty: SqlType,
    settings: &ValueSettings,
) -> Datum {
    let printed = |value: &Datum, ty| {
        let mut printed = String::new();
        format(value, ty, settings, &mut printed);
        text(printed)
    };
    match array_or_null(SqlType::Text, values.map(|it| printed(&it.datum, ty)).collect()) {
        Datum::Null => Datum::Null,
        list => printed(&list, SqlType::Array(&SqlType::Text)),
    }
}
