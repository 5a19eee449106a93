//! VPUT, VGET, VDELETE and the source of VSEARCH.

use std::fmt::Write;

use cortex_shard_api::SqlType;
use cortexql::{
    Span, Spanned,
    ast::{Condition, HybridSearch, Input, Json, Key, Name, Step},
};

use super::{
    Context, Lowered,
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
        let mut select = Select {
            order: vec![SortedBy { sql: distance, is_descending: false }],
            limit: Some(count(k)),
            ..Select::of_table(table, columns, span)
        };
        filter.map_or(Ok(()), |filter| select.restrict(filter, context)).map(|()| select)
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

/// Fuses the ranks of a vector search and a BM25 search. Each contributes at least 100 rows.
pub(super) fn hybrid_search(
    search: &HybridSearch,
    span: Span,
    context: &Context<'_>,
) -> Result<Select, PlanError> {
    let HybridSearch { collection, vector, words, field, k, filter } = search;
    let sql = |text: &'static str| Sql::at(span).sql(text);
    let side = || {
        self::search(collection, std::slice::from_ref(vector), k, filter.as_ref(), span, context)
    };
    let (by_vector, mut by_text) = (side()?, side()?);
    let words = match &words.node {
        Input::Literal(text) => Sql::at(words.span).text(text),
        Input::Parameter(index) => Sql::at(words.span).cast(*index, SqlType::Text),
    };
    let document = by_arrows(&by_text.columns.find(field, context)?.1, field.span);
    let score = sql("((").add(&document).sql(") <@>").add(&words).sql(")");
    by_text.filter.push(score.clone().sql("< 0"));
    by_text.columns = columns(score.clone(), span);
    by_text.order = vec![SortedBy { sql: score, is_descending: false }];
    let ranked = [by_vector, by_text].map(|side| {
        let limit = Some(sql("greatest(").add(&count(k)).sql("::int8, 100)"));
        sql("SELECT id, meta, row_number() OVER (ORDER BY distance, id) AS rank FROM (")
            .add(&Select { limit, ..side }.sql())
            .sql(") AS found")
    });
    let from = sql(
        "(SELECT id, (array_agg(meta))[1] AS meta, sum(1 / (60 + rank)::float8) AS score FROM (",
    )
    .list(&ranked, "UNION ALL")
    .sql(") AS ranks GROUP BY id) AS fused");
    let mut columns = Columns { hidden: Vec::new(), ..columns(sql("score"), span) };
    "score".clone_into(&mut columns.shown[1].name);
    let order = [("score", true), ("id", false)]
        .map(|(name, is_descending)| SortedBy { sql: sql(name), is_descending });
    Ok(Select {
        order: order.into(),
        limit: Some(count(k)),
        ..Select::of(from, "fused", columns, span)
    })
}

/// Returns the text of a field as users write it in an index: `meta -> 'a' ->> 'b'`.
fn by_arrows(value: &Value, span: Span) -> Sql {
    let Value::Field { document, path } = value else { return value.text(span) };
    path.iter().zip(1..).fold(document.moved(span), |sql, (step, number)| {
        let sql = sql.sql(if number == path.len() { "->>" } else { "->" });
        match step {
            Step::Field(name) => sql.text(name),
            Step::Index(index) => sql.number(&index.to_string()),
        }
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
