//! Lowers DESCRIBE, STATS and SHOW to queries over the system views in schema `cortex`.

use cortexql::{
    Span,
    ast::{Name, Show},
};

use super::{Context, Lowered, sql::Sql, storage::is_called};
use crate::{PlanError, PlanErrorKind, catalog::Relation};

/// Lowers DESCRIBE: columns, placement, schema and indexes.
pub(super) fn describe(
    name: &Name,
    span: Span,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let oid = match relation(name, context)? {
        Relation::Table(table) => table.descriptor.oid,
        Relation::View(view) => view.oid,
        other @ (Relation::Sequence(_) | Relation::System(_)) => {
            let hint = "Read it with SELECT, or describe it in psql with \\d.";
            return Err(not_for(name, &other, "has no description", context).with_hint(hint));
        }
    };
    let sql = Sql::at(span)
        .sql("SELECT kind, name, type, details FROM cortex.descriptions WHERE relation_oid =")
        .number(&oid.to_string())
        .sql("ORDER BY position");
    Ok(Lowered::Sql(sql.statement(context.source)?))
}

/// Lowers STATS: sizes in total, per shard and per index, the progress of TTL deletion, and the
/// search method of a collection.
pub(super) fn stats(name: &Name, span: Span, context: &Context<'_>) -> Result<Lowered, PlanError> {
    let table = match relation(name, context)? {
        Relation::Table(table) => table.descriptor.oid,
        other => return Err(not_for(name, &other, "stores no rows", context)),
    };
    let of_table = |sql: Sql| sql.sql("WHERE table_oid =").number(&table.to_string());
    let sql = Sql::at(span).sql(
        "SELECT kind, name, shard_id, rows, bytes, value FROM (
            SELECT 1 AS part, 'total' AS kind, min(table_name::text) AS name, NULL::int AS shard_id,
                CASE WHEN count(rows) = count(*) THEN (sum(rows) FILTER (WHERE is_primary))::bigint END AS rows,
                CASE WHEN count(bytes) = count(*) THEN sum(bytes)::bigint END AS bytes, NULL::text AS value
            FROM cortex.placements",
    );
    let sql = of_table(sql).sql(
        "UNION ALL SELECT 2, 'shard', table_name, shard_id, rows, bytes,
            CASE WHEN rows IS NULL THEN 'does not answer' END FROM cortex.placements",
    );
    let sql = of_table(sql).sql(
        "UNION ALL SELECT 3, 'index', index_name, NULL, entries, bytes,
            CASE method WHEN 'hnsw' THEN state || ', in memory' ELSE state END FROM cortex.indexes",
    );
    let sql = of_table(sql).sql(
        "UNION ALL SELECT 4, 'expiry', column_name, shard_id, rows_expiring, NULL,
            concat(rows_swept, ' swept', ', last at ' || last_sweep::text, ', next due at ' || earliest_expiry::text)
        FROM cortex.ttl",
    );
    let sql = of_table(sql).sql(
        "UNION ALL SELECT 5, 'setting', setting.name, NULL, NULL, NULL, setting.value
        FROM cortex.collections CROSS JOIN LATERAL (VALUES ('metric', metric), ('dim', dim::text),
            ('engine', engine), ('quantization', quantization), ('m', m::text),
            ('ef_construction', ef_construction::text), ('ef_search', ef_search::text)) AS setting (name, value)",
    );
    let sql = of_table(sql).sql(
        ") AS stats WHERE kind <> 'setting' OR value IS NOT NULL ORDER BY part, shard_id, name",
    );
    Ok(Lowered::Sql(sql.statement(context.source)?))
}

/// Lists what statements can name without a schema, as `\d` does.
pub(super) fn show(what: Show, span: Span, context: &Context<'_>) -> Result<Lowered, PlanError> {
    let sql = match what {
        Show::Keyspaces => {
            "SELECT keyspace_name AS keyspace, placement, shards, rows, bytes, default_ttl, document_schema AS schema
            FROM cortex.keyspaces WHERE pg_table_is_visible(table_oid) ORDER BY keyspace_name"
        }
        Show::Collections => {
            "SELECT collection_name AS collection, dim, metric, engine, quantization, placement, shards, rows, bytes
            FROM cortex.collections WHERE pg_table_is_visible(table_oid) ORDER BY collection_name"
        }
        Show::Shards => "SELECT * FROM cortex.shards ORDER BY shard_id",
        Show::Indexes => {
            "SELECT table_name AS \"table\", index_name AS \"index\", method, keys, is_unique, state, entries, bytes
            FROM cortex.indexes WHERE pg_table_is_visible(table_oid) ORDER BY table_name, index_name"
        }
    };
    Ok(Lowered::Sql(Sql::at(span).sql(sql).statement(context.source)?))
}

fn relation(name: &Name, context: &Context<'_>) -> Result<Relation, PlanError> {
    context.namespace.relation(None, &name.node).ok_or_else(|| {
        PlanError::new(PlanErrorKind::UndefinedTable, format!("\"{}\" does not exist", name.node))
            .with_hint("List the names with SHOW KEYSPACES or SHOW COLLECTIONS.")
            .at(context.position(name.span))
    })
}

fn not_for(name: &Name, found: &Relation, why: &str, context: &Context<'_>) -> PlanError {
    let message = format!("\"{}\" is {} and {why}", name.node, is_called(found));
    PlanError::new(PlanErrorKind::WrongObjectType, message).at(context.position(name.span))
}
