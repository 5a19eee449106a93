//! Builds cortex.keyspaces, cortex.collections and cortex.indexes, with their current sizes.

use std::sync::Arc;

use cortex_cluster::{catalog::vector_indexes::progress, clock::ANSWER_WAIT};
use cortex_planner::{
    catalog::{Table, deparse, vector_classes::VectorMethod},
    cortexql::{default_ttl, document_schema, is_collection, is_keyspace, metric, metric_name},
};
use cortex_shard_api::{
    Datum, ScalarExpr, ValueError,
    client::StorageStats,
    vector::{Quantization, VectorIndexSpec},
};

use super::{
    Source,
    placement::{placement_of, shards_of},
    rows::{Rows, count, maybe_text, oid, text},
    table_sizes::{TableSizes, rows_and_bytes},
};

/// Builds the rows of cortex.keyspaces.
pub async fn keyspaces(
    tables: &[&Arc<Table>],
    source: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let keyspaces = tables.iter().copied().filter(|table| is_keyspace(&table.descriptor));
    let keyspaces: Vec<_> = keyspaces.collect();
    let held = TableSizes::by(&keyspaces, source.session.store()).await;
    for table in keyspaces {
        let descriptor = &table.descriptor;
        let (n_rows, bytes) = rows_and_bytes(held.in_all(table));
        let schema = document_schema(descriptor).map(|(_, schema)| Datum::Jsonb(schema.into()));
        rows.push([
            ("schema_name", text(&descriptor.schema)),
            ("keyspace_name", text(&descriptor.name)),
            ("table_oid", oid(descriptor.oid)),
            ("placement", text(placement_of(descriptor).0)),
            ("shards", shards_of(descriptor)),
            ("default_ttl", default_ttl(table).map_or(Datum::Null, Datum::Interval)),
            ("document_schema", schema.unwrap_or(Datum::Null)),
            ("rows", n_rows),
            ("bytes", bytes),
        ]);
    }
    Ok(())
}

/// Builds the rows of cortex.collections.
pub async fn collections(
    tables: &[&Arc<Table>],
    source: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let collections = tables.iter().copied().filter(|table| is_collection(&table.descriptor));
    let collections: Vec<_> = collections.collect();
    let held = TableSizes::by(&collections, source.session.store()).await;
    let ef_search = source.session.setting("hnsw.ef_search").and_then(|ef| ef.parse().ok());
    for table in collections {
        let descriptor = &table.descriptor;
        let (n_rows, bytes) = rows_and_bytes(held.in_all(table));
        let dim = descriptor.column("embedding").map(|at| descriptor.columns[at].ty.typmod);
        let index = searched_index(table);
        let of_index = |value: fn(&VectorIndexSpec) -> Datum| index.map_or(Datum::Null, value);
        rows.push([
            ("schema_name", text(&descriptor.schema)),
            ("collection_name", text(&descriptor.name)),
            ("table_oid", oid(descriptor.oid)),
            ("dim", dim.filter(|dim| *dim > 0).map_or(Datum::Null, Datum::Int4)),
            ("metric", maybe_text(metric(table).map(metric_name))),
            ("engine", text(index.map_or("flat".to_owned(), |index| index.engine.to_string()))),
            ("quantization", of_index(|index| text(quantization(index.quantization)))),
            ("m", of_index(|index| Datum::Int4(index.m.into()))),
            ("ef_construction", of_index(|index| Datum::Int4(index.ef_construction.into()))),
            ("ef_search", ef_search.filter(|_| index.is_some()).map_or(Datum::Null, Datum::Int4)),
            ("placement", text(placement_of(descriptor).0)),
            ("shards", shards_of(descriptor)),
            ("rows", n_rows),
            ("bytes", bytes),
        ]);
    }
    Ok(())
}

/// Returns the index that VSEARCH uses: on the plain `embedding` column, with the collection's
/// metric.
fn searched_index(table: &Table) -> Option<&VectorIndexSpec> {
    let embedding = table.descriptor.column("embedding")?;
    let metric = metric(table)?;
    let specs = table.descriptor.indexes.iter().filter_map(|index| index.vector());
    let mut fitting = specs.filter(|spec| {
        let is_over_it =
            matches!(&spec.vector, ScalarExpr::Column { position, .. } if *position == embedding);
        is_over_it && spec.metric == metric && spec.predicate.is_none()
    });
    fitting.next().map(|spec| &**spec)
}

/// Returns the name used in `WITH (quantization = ...)`.
fn quantization(quantization: Quantization) -> &'static str {
    match quantization {
        Quantization::None => "none",
        Quantization::Int8 => "int8",
        Quantization::Int4 => "int4",
    }
}

/// Builds the rows of cortex.indexes. Vector indexes are in memory and other indexes on disk. The
/// primary key is the table itself and uses no extra space.
pub async fn indexes(
    tables: &[&Arc<Table>],
    source: &Source<'_>,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let store = source.session.store();
    let held = TableSizes::by(tables, store).await;
    for table in tables {
        let descriptor = &table.descriptor;
        for (index_oid, name) in table.relation_names().into_iter().skip(1) {
            let position = descriptor.indexes.iter().position(|index| index.oid == index_oid);
            let index = position.and_then(|position| descriptor.indexes.get(position));
            let (state, entries, bytes) = match position {
                None => {
                    let rows = held.in_all(table).map(|held| StorageStats { bytes: 0, ..held });
                    let (entries, bytes) = rows_and_bytes(rows);
                    (Some("ready"), entries, bytes)
                }
                Some(position) if index.is_some_and(|index| index.vector().is_some()) => {
                    let progress = progress(store, descriptor, position, ANSWER_WAIT).await;
                    match progress.missing {
                        Some((_, error)) => {
                            let has_answered = error.down.is_none() && error.leaderless.is_none();
                            (has_answered.then_some("failed"), Datum::Null, Datum::Null)
                        }
                        None => {
                            let state = if progress.is_ready() { "ready" } else { "building" };
                            (Some(state), count(progress.rows_done), count(progress.bytes))
                        }
                    }
                }
                Some(position) => {
                    let (entries, bytes) = rows_and_bytes(held.index(table, position));
                    (Some("ready"), entries, bytes)
                }
            };
            let keys = deparse::index_key_list(source.catalog, table, position);
            rows.push([
                ("schema_name", text(&descriptor.schema)),
                ("table_name", text(&descriptor.name)),
                ("index_name", text(name)),
                ("table_oid", oid(descriptor.oid)),
                ("index_oid", oid(index_oid)),
                ("method", text(method(table, position))),
                ("keys", text(keys)),
                ("is_unique", Datum::Bool(index.is_none_or(|index| index.is_distinct()))),
                ("is_primary", Datum::Bool(index.is_none())),
                ("state", maybe_text(state)),
                ("entries", entries),
                ("bytes", bytes),
            ]);
        }
    }
    Ok(())
}

/// The access method of an index; `None` is the primary key.
pub fn method(table: &Table, index: Option<usize>) -> &'static str {
    let index = index.and_then(|position| table.descriptor.indexes.get(position));
    let Some(index) = index else { return "btree" };
    index.vector().map_or(index.stored_method(), |spec| VectorMethod::of(spec).name())
}
