//! Defines how keyspaces and collections are stored as tables.
//!
//! They are recognized by their columns, so a table created or restored with SQL works like one
//! from CREATE KEYSPACE.
//!
//! | | columns |
//! |---|---|
//! | keyspace | `key text PRIMARY KEY, value jsonb, raw bytea, expires_at timestamptz` |
//! | collection | `id text PRIMARY KEY, embedding vector(n), meta jsonb` |
//!
//! A text value is a JSON string in `value`, and a binary value is in `raw`. A binary key is stored
//! in PostgreSQL's bytea output format, which preserves order and prefixes: `X'00ff'` is the key
//! `\x00ff`.

use std::fmt::Write;

use cortex_functions::registry::type_by_name;
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TableDescriptor, descriptor::IndexDescriptor, value::Interval,
    vector::VectorMetric,
};
use cortexql::{
    Span, Spanned,
    ast::{Cast, Duration, Input, Key, Name, ParameterIndex, Value, ValueKind},
};

use super::{
    Context, DEFAULT_KEYSPACE,
    sql::{Sql, json_string},
};
use crate::{
    PlanError, PlanErrorKind,
    catalog::{Relation, Table, deparse::quote},
};

const KEYSPACE_COLUMNS: &[(&str, SqlType)] = &[
    ("key", SqlType::Text),
    ("value", SqlType::Jsonb),
    ("raw", SqlType::Bytea),
    ("expires_at", SqlType::Timestamptz),
];

const COLLECTION_COLUMNS: &[(&str, SqlType)] =
    &[("id", SqlType::Text), ("embedding", SqlType::Vector), ("meta", SqlType::Jsonb)];

/// A value as the columns of a keyspace hold it.
pub(super) struct Stored {
    pub value: Sql,
    pub raw: Sql,
}

/// Whether a table is a keyspace.
pub fn is_keyspace(table: &TableDescriptor) -> bool {
    has(table, KEYSPACE_COLUMNS)
}

/// Whether a table is a collection of vectors.
pub fn is_collection(table: &TableDescriptor) -> bool {
    has(table, COLLECTION_COLUMNS)
}

/// Whether the first of `columns` is the primary key, and the others are there.
fn has(table: &TableDescriptor, columns: &[(&str, SqlType)]) -> bool {
    let key = columns.first().and_then(|(name, _)| table.column(name));
    key.is_some_and(|key| table.primary_key == [key])
        && columns.iter().all(|(name, ty)| {
            table.column(name).is_some_and(|position| table.columns[position].ty.ty == *ty)
        })
}

/// Resolves the keyspace of a statement: the one after IN, or the session's.
pub(super) fn keyspace<'a>(
    name: Option<&'a Name>,
    context: &Context<'a>,
) -> Result<&'a str, PlanError> {
    let (word, span) = match name {
        Some(name) => (name.node.as_str(), Some(name.span)),
        None => (context.keyspace, None),
    };
    let error = match context.namespace.relation(None, word) {
        Some(Relation::Table(table)) if is_keyspace(&table.descriptor) => {
            if table.is_partitioned() || !context.namespace.catalog.has_children(table.descriptor.oid) {
                return Ok(word);
            }
            // Its keys are not unique among the rows of its children.
            PlanError::new(PlanErrorKind::WrongObjectType, format!("keyspace \"{word}\" has child tables"))
                .with_hint("Remove them with ALTER TABLE ... NO INHERIT, or use SQL.")
        }
        Some(_) => PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!("\"{word}\" is not a keyspace"),
        )
        .with_detail("A keyspace has the columns key, value, raw and expires_at, and key is its primary key.")
        .with_hint("Use SELECT to read other tables."),
        None => PlanError::new(
            PlanErrorKind::UndefinedTable,
            format!("keyspace \"{word}\" does not exist"),
        )
        .with_hint(if word == DEFAULT_KEYSPACE {
            "It is created on first use outside a read-only transaction.".to_owned()
        } else {
            format!("Create it: CREATE KEYSPACE {}", quote(word))
        }),
    };
    Err(error.at(span.and_then(|span| context.position(span))))
}

pub(super) fn has_gin_index(name: &str, context: &Context<'_>) -> bool {
    matches!(context.namespace.relation(None, name), Some(Relation::Table(table)) if crate::route::terms::is_indexed(&table.descriptor))
}

/// Resolves a collection and its distance metric.
pub(super) fn collection<'a>(
    name: &'a Name,
    context: &Context<'_>,
) -> Result<(&'a str, VectorMetric), PlanError> {
    let word = name.node.as_str();
    let error = match context.namespace.relation(None, word) {
        Some(Relation::Table(table)) if is_collection(&table.descriptor) => match metric(&table) {
            Some(metric) => return Ok((word, metric)),
            None => PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{word}\" has no distance metric"),
            )
            .with_hint(format!(
                "Run ALTER TABLE {} SET (metric = 'cosine'), or create an hnsw index.",
                quote(word)
            )),
        },
        Some(_) => PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!("\"{word}\" is not a collection of vectors"),
        )
        .with_detail(
            "A collection has the columns id, embedding and meta, and id is its primary key.",
        )
        .with_hint("Use SELECT to read other tables."),
        None => PlanError::new(
            PlanErrorKind::UndefinedTable,
            format!("collection \"{word}\" does not exist"),
        )
        .with_hint(format!("Create it: VCREATE {} DIM 768 METRIC cosine", quote(word))),
    };
    Err(error.at(context.position(name.span)))
}

/// Returns the word for a relation in messages.
pub(super) fn is_called(relation: &Relation) -> &'static str {
    match relation {
        Relation::Table(table) if is_keyspace(&table.descriptor) => "a keyspace",
        Relation::Table(table) if is_collection(&table.descriptor) => "a collection",
        Relation::Table(_) => "a table",
        Relation::View(_) => "a view",
        Relation::Sequence(_) => "a sequence",
        Relation::System(_) => "a system view",
    }
}

/// Fails with 42P07 if the name belongs to another kind of object, even with IF NOT EXISTS, because
/// later statements would fail on it. CREATE TABLE handles an existing object of the same kind.
pub(super) fn check_free(
    name: &Name,
    wanted: &str,
    context: &Context<'_>,
) -> Result<(), PlanError> {
    let catalog = &context.namespace.catalog;
    let mut path = context.namespace.search_path.iter().filter(|schema| *schema != "pg_catalog");
    let schema = path.find_map(|schema| catalog.schema_by_name(schema));
    let taken = schema.and_then(|it| catalog.names.get(&(it.oid, name.node.clone())));
    let Some(oid) = taken else { return Ok(()) };
    let found = catalog.relation_by_oid(*oid);
    let found = found.as_ref().map_or("an index", is_called);
    if found == wanted {
        return Ok(());
    }
    let message = format!("\"{}\" already exists and is {found}", name.node);
    Err(PlanError::new(PlanErrorKind::DuplicateTable, message).at(context.position(name.span)))
}

/// Returns the CHECK constraint that validates a keyspace's documents, and its schema as jsonb.
pub fn document_schema(table: &TableDescriptor) -> Option<(Oid, &str)> {
    table.checks.iter().find_map(|check| match &check.expr {
        ScalarExpr::Call { function, args, .. } if function == "cortexql_document(jsonb,jsonb)" => {
            match args.as_slice() {
                [_, ScalarExpr::Literal { value: Datum::Jsonb(schema), .. }] => {
                    Some((check.oid, &**schema))
                }
                _ => None,
            }
        }
        _ => None,
    })
}

/// Returns the lifetime of keys that are written without TTL. `None` if they never expire, or if
/// the default is not in the form that CREATE KEYSPACE writes.
pub fn default_ttl(table: &Table) -> Option<Interval> {
    let expires_at = table.descriptor.column("expires_at")?;
    match &table.columns.get(expires_at)?.default.as_ref()?.expr {
        ScalarExpr::Call { function, args, .. }
            if function == "timestamptz_pl_interval(timestamptz,interval)" =>
        {
            match args.as_slice() {
                [
                    ScalarExpr::Call { .. },
                    ScalarExpr::Literal { value: Datum::Interval(ttl), .. },
                ] => Some(*ttl),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Returns the distance metric of the table, or else that of its vector index.
pub fn metric(table: &Table) -> Option<VectorMetric> {
    let said = table.option("metric").and_then(metric_by_name);
    said.or_else(|| {
        let embedding = table.descriptor.column("embedding");
        let over = |index: &IndexDescriptor| matches!(&index.columns[..], [column] if column.column == embedding);
        let mut over_it = table.descriptor.indexes.iter().filter(|index| over(index));
        over_it.find_map(|index| index.vector()).map(|spec| spec.metric)
    })
}

const METRICS: &[(&str, VectorMetric)] = &[
    ("cosine", VectorMetric::Cosine),
    ("l2", VectorMetric::L2),
    ("dot", VectorMetric::InnerProduct),
];

/// Parses the storage parameter `metric` of a table.
pub fn metric_by_name(name: &str) -> Option<VectorMetric> {
    let found = METRICS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, metric)| *metric)
}

/// Returns the name of a metric in VCREATE.
pub fn metric_name(metric: VectorMetric) -> &'static str {
    METRICS.iter().find(|(_, known)| *known == metric).map_or(metric.name(), |(name, _)| name)
}

/// A key, as text.
pub(super) fn key(key: &Spanned<Key>, context: &Context<'_>) -> Sql {
    let sql = Sql::at(key.span);
    match &key.node {
        Key::Text(text) => sql.text(text),
        Key::Bytes(bytes) => sql.text(printed_bytes(bytes)),
        Key::Parameter(index) => match context.parameter(*index) {
            Some(SqlType::Bytea) => sql.sql("('\\x' || encode(").parameter(*index).sql(", 'hex'))"),
            Some(ty) if !is_text(ty) => sql.parameter(*index).sql("::text"),
            _ => sql.parameter(*index),
        },
    }
}

/// As PostgreSQL prints bytea.
pub(super) fn printed_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 + 2 * bytes.len());
    text.push_str("\\x");
    for byte in bytes {
        // Writing into a String does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// A value as it is stored.
pub(super) fn value(value: &Spanned<Value>, context: &Context<'_>) -> Result<Stored, PlanError> {
    let sql = || Sql::at(value.span);
    let json = |value| Stored { value, raw: sql().sql("NULL") };
    let bytes = |raw| Stored { value: sql().sql("NULL"), raw };
    Ok(match &value.node {
        Value::Text(text) => json(sql().text(json_string(text)).sql("::jsonb")),
        Value::Bytes(raw) => bytes(sql().text(printed_bytes(raw)).sql("::bytea")),
        Value::Json(literal) => json(sql().text(&literal.text).sql("::jsonb")),
        Value::Parameter { index, kind } => match kind.or_else(|| context.kind(*index)) {
            Some(ValueKind::Bytes) => bytes(sql().parameter(*index).sql("::bytea")),
            kind => {
                let parameter = sql().sql("cortexql_json(").parameter(*index);
                json(match kind {
                    Some(ValueKind::Json) => parameter.sql("::jsonb)"),
                    Some(ValueKind::Text) => parameter.sql("::text)"),
                    Some(ValueKind::Bytes) | None => parameter.sql(")"),
                })
            }
        },
        Value::Cast(cast) => match context.cast_type(cast)? {
            SqlType::Bytea => bytes(sql().cast(cast.index, SqlType::Bytea)),
            ty => json(sql().sql("to_jsonb(").cast(cast.index, ty).sql(")")),
        },
    })
}

/// Returns a stored value as GET prints it: text unchanged, JSON as JSON, bytes in bytea format.
pub(super) fn printed_value(span: Span) -> Sql {
    Sql::at(span).sql("cortexql_value(value, raw)")
}

/// Returns the expiry time of a key that is written now.
pub(super) fn expiry(ttl: &Spanned<Input<Duration>>) -> Sql {
    let sql = Sql::at(ttl.span);
    // Use the statement's time, as TTL does. The transaction may have begun much earlier.
    let sql = sql.sql("statement_timestamp() +");
    match &ttl.node {
        Input::Literal(duration) => {
            sql.text(format!("{} milliseconds", duration.ms)).sql("::interval")
        }
        Input::Parameter(index) => sql.sql("cortexql_ttl(").parameter(*index).sql("::interval)"),
    }
}

fn is_text(ty: SqlType) -> bool {
    matches!(ty, SqlType::Text | SqlType::Varchar | SqlType::Bpchar | SqlType::Name)
}

impl Context<'_> {
    /// The type that a statement gives to a parameter.
    pub(super) fn cast_type(&self, cast: &Cast) -> Result<SqlType, PlanError> {
        type_by_name(&cast.ty.node).ok_or_else(|| {
            let message = format!("type \"{}\" does not exist", cast.ty.node);
            PlanError::new(PlanErrorKind::UndefinedObject, message).at(self.position(cast.ty.span))
        })
    }

    /// The type that the client gave to a parameter, if any.
    pub(super) fn parameter(&self, index: ParameterIndex) -> Option<SqlType> {
        self.parameters.get(usize::from(index).checked_sub(1)?).copied().flatten()
    }

    /// A parameter that is compared with what is inside of a document.
    pub(super) fn json_parameter(&self, index: ParameterIndex, span: Span) -> Sql {
        let sql = Sql::at(span);
        match self.kind(index) {
            Some(ValueKind::Json) => sql.parameter(index).sql("::jsonb"),
            Some(ValueKind::Text) => sql.sql("to_jsonb(").parameter(index).sql("::text)"),
            Some(ValueKind::Bytes) | None => sql.sql("to_jsonb(").parameter(index).sql(")"),
        }
    }

    /// Returns the kind of value for a parameter's type. `None` for other types, such as numbers
    /// and dates, which `to_jsonb` converts.
    fn kind(&self, index: ParameterIndex) -> Option<ValueKind> {
        match self.parameter(index) {
            None => Some(ValueKind::Text),
            Some(SqlType::Json | SqlType::Jsonb) => Some(ValueKind::Json),
            Some(SqlType::Bytea) => Some(ValueKind::Bytes),
            Some(ty) if is_text(ty) => Some(ValueKind::Text),
            Some(_) => None,
        }
    }
}
