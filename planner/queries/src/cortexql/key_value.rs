//! Lowers PUT, GET and the other key commands.
//!
//! Each identifies its row by primary key, so it qualifies for the fast path of SELECT, INSERT,
//! UPDATE or DELETE.

use cortex_shard_api::SqlType;
use cortexql::{
    Span, Spanned,
    ast::{Duration, Input, Key, KeyRange, KeyValue, Name, PutCondition, Value},
};

use super::{
    Context, Lowered,
    condition::condition,
    field::Columns,
    sql::Sql,
    storage::{self, Stored, expiry, printed_value},
};
use crate::PlanError;

pub(super) fn lower(
    keyspace: Option<&Name>,
    command: &KeyValue,
    span: Span,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let keyspace = storage::keyspace(keyspace, context)?;
    let select = |what: Sql| Sql::at(span).sql("SELECT").add(&what).sql("FROM").name(keyspace);
    let with_key = |sql: Sql, key| sql.sql("WHERE key =").add(&storage::key(key, context));
    let sql = match command {
        KeyValue::Put { key, value, ttl, condition } => {
            put(keyspace, span, context, (key, value, ttl.as_ref(), condition.as_ref()))?
        }
        KeyValue::Get { key } => with_key(select(printed_value(span).sql("AS value")), key),
        KeyValue::Mget { keys } => {
            let keys: Vec<Sql> = keys.iter().map(|key| storage::key(key, context)).collect();
            select(Sql::at(span).sql("key,").add(&printed_value(span)).sql("AS value"))
                .sql("WHERE key IN (")
                .list(&keys, ",")
                .sql(") ORDER BY key")
        }
        KeyValue::Delete { key } => with_key(Sql::at(span).sql("DELETE FROM").name(keyspace), key),
        KeyValue::DeleteRange { range, filter } => {
            let mut terms = key_range(range, context);
            if let Some(filter) = filter {
                terms.push(condition(filter, &Columns::of_keyspace(span), context)?);
            }
            let delete = Sql::at(span).sql("DELETE FROM").name(keyspace);
            if terms.is_empty() { delete } else { delete.sql("WHERE").list(&terms, "AND") }
        }
        KeyValue::Exists { key } => Sql::at(span)
            .sql("SELECT EXISTS (")
            .add(&with_key(select(Sql::default()), key))
            .sql(") AS \"exists\""),
        KeyValue::Ttl { key } => {
            with_key(select(Sql::at(span).sql("expires_at - statement_timestamp() AS ttl")), key)
        }
        KeyValue::Expire { key, ttl } => {
            let update = Sql::at(span).sql("UPDATE").name(keyspace).sql("SET expires_at =");
            with_key(update.add(&expiry(ttl)), key)
        }
        KeyValue::Incr { key, by } => increase(keyspace, key, by.as_ref(), span, context),
    };
    Ok(Lowered::Sql(sql.statement(context.source)?))
}

type Put<'a> = (
    &'a Spanned<Key>,
    &'a Spanned<Value>,
    Option<&'a Spanned<Input<Duration>>>,
    Option<&'a PutCondition>,
);

/// Lowers PUT, which replaces everything about an existing key, including its TTL. Without TTL, the
/// key gets the keyspace's, which is the column default.
fn put(
    keyspace: &str,
    span: Span,
    context: &Context<'_>,
    (key, value, ttl, condition): Put<'_>,
) -> Result<Sql, PlanError> {
    let key = storage::key(key, context);
    let Stored { value, raw } = storage::value(value, context)?;
    let expires_at = ttl.map_or_else(|| Sql::at(span).sql("DEFAULT"), expiry);
    if let Some(PutCondition::Value(old)) = condition {
        let old = storage::value(old, context)?;
        return Ok(Sql::at(span)
            .sql("UPDATE")
            .name(keyspace)
            .sql("SET value =")
            .add(&value)
            .sql(", raw =")
            .add(&raw)
            .sql(", expires_at =")
            .add(&expires_at)
            .sql("WHERE key =")
            .add(&key)
            .sql("AND")
            .add(&is_stored(&old, span)));
    }
    let insert = Sql::at(span)
        .sql("INSERT INTO")
        .name(keyspace)
        .sql("(key, value, raw, expires_at) VALUES (")
        .list([&key, &value, &raw, &expires_at], ",")
        .sql(") ON CONFLICT (key) DO");
    Ok(match condition {
        Some(_) => insert.sql("NOTHING"),
        None => insert.sql(
            "UPDATE SET value = excluded.value, raw = excluded.raw, expires_at = excluded.expires_at",
        ),
    })
}

/// Whether a row has a value: one of its two columns is NULL, so the other decides.
fn is_stored(old: &Stored, span: Span) -> Sql {
    let is = |column, value: &Sql| Sql::at(span).sql(column).sql("IS NOT DISTINCT FROM").add(value);
    is("value", &old.value).sql("AND").add(&is("raw", &old.raw))
}

/// Adds to the value as an integer, or creates the key. The TTL is kept. The cast rejects bytes and
/// documents.
fn increase(
    keyspace: &str,
    key: &Spanned<Key>,
    by: Option<&Spanned<Input<i64>>>,
    span: Span,
    context: &Context<'_>,
) -> Sql {
    let by = match by {
        None => Sql::at(span).sql("1::bigint"),
        Some(Spanned { node: Input::Literal(by), span }) => {
            // Passed as text, because the smallest bigint overflows without its sign.
            Sql::at(*span).text(by.to_string()).sql("::bigint")
        }
        Some(Spanned { node: Input::Parameter(index), span }) => {
            // Through text, so that neither a fraction nor NULL passes for a whole number.
            let is_whole = context.parameter(*index).is_none_or(SqlType::is_integer);
            let number = Sql::at(*span).sql("coalesce(").parameter(*index);
            let number = if is_whole { number.sql("::bigint::text") } else { number.sql("::text") };
            number.sql(", 'null')::bigint")
        }
    };
    // Through text, because `to_jsonb` may look at the session, which a shard that updates a row cannot.
    let sum = Sql::at(span)
        .sql("((coalesce(cortexql_value(old.value, old.raw), 'null')::bigint +")
        .add(&by)
        .sql(")::text::jsonb)");
    Sql::at(span)
        .sql("INSERT INTO")
        .name(keyspace)
        .sql("AS old (key, value) VALUES (")
        .add(&storage::key(key, context))
        .sql(", (")
        .add(&by)
        .sql(")::text::jsonb) ON CONFLICT (key) DO UPDATE SET value =")
        .add(&sum)
        .sql(", raw = NULL RETURNING (value #>> '{}')::bigint AS value")
}

/// Returns the condition on `key`, if the range restricts it.
pub(super) fn key_range(range: &KeyRange, context: &Context<'_>) -> Vec<Sql> {
    match range {
        KeyRange::All => Vec::new(),
        KeyRange::Prefix(prefix) => {
            let value = storage::key(prefix, context);
            vec![Sql::at(prefix.span).sql("starts_with(key,").add(&value).sql(")")]
        }
        KeyRange::Between(low, high) => {
            let end = |key: &Spanned<Key>, operator| {
                Sql::at(key.span).sql("key").sql(operator).add(&storage::key(key, context))
            };
            vec![end(low, ">="), end(high, "<")]
        }
    }
}
