//! VPUT, VGET, VDELETE and the source of VSEARCH.

use std::fmt::Write;

use cortex_shard_api::SqlType;
use cortexql::{
    Span, Spanned,
    ast::{Condition, Input, Json, Key, Name},
};

use super::{
    Context, Lowered,
    condition::condition,
    field::{Column, Columns, Value},
    pipeline::{Select, SortedBy, count},
    sql::Sql,
    storage,
};
use crate::PlanError;

type VectorInput = Spanned<Input<Vec<f32>>>;

pub(super) fn put(
    collection: &Name,
    id: &Spanned<Key>,
    vector: &VectorInput,
    meta: Option<&Spanned<Input<Json>>>,
    span: Span,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let (table, _) = storage::collection(collection, context)?;
    let meta = match meta {
        None => Sql::at(span).sql("NULL"),
        Some(Spanned { node: Input::Literal(json), span }) => Sql::at(*span).text(&json.text),
        Some(Spanned { node: Input::Parameter(index), span }) => Sql::at(*span).parameter(*index),
    };
    let sql = Sql::at(span)
        .sql("INSERT INTO")
        .name(table)
        .sql("(id, embedding, meta) VALUES (")
        .list([&storage::key(id, context), &literal(vector, context), &meta], ",")
        .sql(
            ") ON CONFLICT (id) DO UPDATE SET embedding = excluded.embedding, meta = excluded.meta",
        );
    Ok(Lowered::Sql(sql.statement(context.source)?))
}

pub(super) fn get(
    collection: &Name,
    id: &Spanned<Key>,
    span: Span,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let (table, _) = storage::collection(collection, context)?;
    let select = Sql::at(span).sql("SELECT id, embedding, meta FROM").name(table);
    let sql = select.sql("WHERE id =").add(&storage::key(id, context));
    Ok(Lowered::Sql(sql.statement(context.source)?))
}

pub(super) fn delete(
    collection: &Name,
    id: &Spanned<Key>,
    span: Span,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let (table, _) = storage::collection(collection, context)?;
    let delete = Sql::at(span).sql("DELETE FROM").name(table);
    let sql = delete.sql("WHERE id =").add(&storage::key(id, context));
    Ok(Lowered::Sql(sql.statement(context.source)?))
}

/// Searches the `k` nearest rows to each vector, nearest first. With several vectors, each row has
/// the 1-based number of its vector.
pub(super) fn search(
    collection: &Name,
    vectors: &[VectorInput],
    k: &Spanned<Input<u64>>,
    filter: Option<&Spanned<Condition>>,
    span: Span,
    context: &Context<'_>,
) -> Result<Select, PlanError> {
    let (table, metric) = storage::collection(collection, context)?;
    let nearest = |vector: &Sql| -> Result<Select, PlanError> {
        let distance = Sql::at(span).sql("( embedding").sql(metric.operator()).add(vector).sql(")");
        let columns = columns(distance.clone(), span);
        let filter = filter.map(|filter| condition(filter, &columns, context)).transpose()?;
        Ok(Select {
            filter: filter.into_iter().collect(),
            order: vec![SortedBy { sql: distance, is_descending: false }],
            limit: Some(count(k)),
            ..Select::of_table(table, columns, span)
        })
    };
    if let [vector] = vectors {
        return nearest(&literal(vector, context));
    }
    let queries = vectors.iter().enumerate().map(|(position, vector)| {
        let number = Sql::at(vector.span).sql("(").number(&(position + 1).to_string());
        number.sql(",").add(&literal(vector, context)).sql(")")
    });
    let from = Sql::at(span)
        .sql("(VALUES")
        .list(&queries.collect::<Vec<_>>(), ",")
        .sql(") AS queries (query, vector) CROSS JOIN LATERAL (")
        .add(&nearest(&Sql::at(span).sql("queries.vector"))?.sql())
        .sql(") AS nearest");
    let mut columns = columns(Sql::at(span).sql("distance"), span);
    columns.hidden.clear();
    let number = Value::Plain(Sql::at(span).sql("query"));
    columns.shown.insert(0, Column { name: "query".to_owned(), value: number });
    let by = |name| SortedBy { sql: Sql::at(span).sql(name), is_descending: false };
    Ok(Select {
        order: vec![by("queries.query"), by("nearest.distance"), by("nearest.id")],
        ..Select::of(from, "nearest", columns, span)
    })
}

/// Returns the columns of a search result.
fn columns(distance: Sql, span: Span) -> Columns {
    let column = |name: &str, value| Column { name: name.to_owned(), value };
    let sql = |name: &'static str| Sql::at(span).sql(name);
    let meta = column("meta", Value::Document(sql("meta")));
    Columns {
        shown: vec![
            column("id", Value::Text(sql("id"))),
            column("distance", Value::Plain(distance)),
            meta.clone(),
        ],
        hidden: vec![column("embedding", Value::Plain(sql("embedding")))],
        document: Some(meta),
    }
}

/// A vector as pgvector reads it.
fn literal(vector: &VectorInput, context: &Context<'_>) -> Sql {
    let sql = Sql::at(vector.span);
    let components = match &vector.node {
        Input::Parameter(index) => {
            // Drivers send a list of small integers as this type, for which pgvector has no cast.
            let is_small = context.parameter(*index) == SqlType::Int2.array();
            let sql = sql.parameter(*index);
            return if is_small { sql.sql("::real[]::vector") } else { sql.sql("::vector") };
        }
        Input::Literal(components) => components,
    };
    let mut text = String::with_capacity(12 * components.len() + 2);
    for component in components {
        text.push(if text.is_empty() { '[' } else { ',' });
        // Writing into a String does not fail.
        let _ = write!(text, "{component}");
    }
    text.push(']');
    sql.text(text).sql("::vector")
}
