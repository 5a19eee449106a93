//! Lowers schema commands such as CREATE KEYSPACE and VCREATE to DDL for the tables that `storage`
//! defines, and their indexes.

use cortex_functions::document::Schema;
use cortex_shard_api::descriptor::Placement;
use cortex_sql_parser::ddl::DdlCommand;
use cortexql::{
    Span, Spanned,
    ast::{
        CreateCollection, CreateIndex, CreateKeyspace, Json, Key, Metric, Name, Quantize, ShardBy,
        VectorIndex,
    },
};

use super::{
    Context, DEFAULT_KEYSPACE, Lowered,
    field::path_text,
    sql::Sql,
    storage::{self, check_free},
};
use crate::{
    PlanError, PlanErrorKind,
    catalog::{
        Relation,
        deparse::{quote, quote_literal},
    },
};

/// A keyspace's columns, open for a default and constraints of its own; `EXPIRING` closes them.
const KEYSPACE_COLUMNS: &str =
    "(key text PRIMARY KEY, value jsonb, raw bytea, expires_at timestamptz";
const EXPIRING: &str = ") WITH (ttl = 'expires_at')";

pub(super) fn create_keyspace(
    create: &CreateKeyspace,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    check_free(&create.name, "a keyspace", context)?;
    let mut sql = Sql::default().sql("CREATE TABLE");
    if create.if_not_exists {
        sql = sql.sql("IF NOT EXISTS");
    }
    sql = sql.name(&create.name.node).sql(KEYSPACE_COLUMNS);
    if let Some(ttl) = &create.ttl {
        sql = sql
            .sql("DEFAULT statement_timestamp() +")
            .text(format!("{} milliseconds", ttl.node.ms));
        sql = sql.sql("::interval");
    }
    if let Some(schema) = &create.schema {
        check_schema(schema, context)?;
        sql = sql.sql(", CHECK (cortexql_document(value,").text(&schema.node.text);
        sql = sql.sql("::jsonb))");
    }
    sql = sql.sql(EXPIRING);
    let is_range = create.shard_by == Some(ShardBy::Range)
        || create.shard_by.is_none()
            && (create.name.node == DEFAULT_KEYSPACE || !create.split_at.is_empty());
    if is_range {
        sql = sql.sql("SHARD BY RANGE (key)");
    } else if create.shard_by == Some(ShardBy::Hash) {
        sql = sql.sql("SHARD BY HASH (key)");
    }
    if let Some(split) = create.split_at.first() {
        if !is_range {
            return Err(invalid("SPLIT AT needs SHARD BY RANGE")
                .with_hint("Keys that are sharded by hash are spread from the start.")
                .at(context.position(split.span)));
        }
        let splits = create.split_at.iter().map(|split| match &split.node {
            Key::Text(text) => Ok(Sql::default().text(text)),
            Key::Bytes(bytes) => Ok(Sql::default().text(storage::printed_bytes(bytes))),
            Key::Parameter(_) => Err(PlanError::unsupported(
                "a schema change takes no parameters",
                "Write the keys into the statement.",
            )
            .at(context.position(split.span))),
        });
        let splits = splits.collect::<Result<Vec<_>, _>>()?;
        sql = sql.sql("SPLIT AT (").list(&splits, ",").sql(")");
    }
    Ok(Lowered::Ddl(vec![called(sql.schema_change()?, "keyspace")]))
}

/// Fails with 22023 and the position of the error inside the literal.
fn check_schema(schema: &Spanned<Json>, context: &Context<'_>) -> Result<(), PlanError> {
    let Json { text } = &schema.node;
    let Err(error) = Schema::parse(text) else { return Ok(()) };
    // Skip JSON and the quotes. If the literal has doubled quotes, report the whole literal.
    let literal = schema.span.of(context.source);
    let offset = literal.find(text.as_str()).map_or(0, |start| start + error.offset);
    let place = Span::new(schema.span.start + offset, schema.span.end);
    Err(invalid(error.message).with_hint(error.hint).at(context.position(place)))
}

/// Sets the CortexQL word for the object in the messages of a schema change.
fn called(mut command: DdlCommand, word: &'static str) -> DdlCommand {
    match &mut command {
        DdlCommand::CreateTable(table) => table.called = word,
        DdlCommand::Drop(drop) => drop.called = word,
        _ => {}
    }
    command
}

fn invalid(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidParameterValue, message)
}

/// Returns the command that creates the default keyspace.
pub fn default_keyspace() -> Result<DdlCommand, PlanError> {
    Sql::default()
        .sql("CREATE TABLE IF NOT EXISTS")
        .name(DEFAULT_KEYSPACE)
        .sql(KEYSPACE_COLUMNS)
        .sql(EXPIRING)
        .sql("SHARD BY RANGE (key)")
        .schema_change()
}

pub(super) fn drop_keyspace(
    name: &Name,
    if_exists: bool,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    match storage::keyspace(Some(name), context) {
        Err(error) if !(if_exists && error.kind == PlanErrorKind::UndefinedTable) => {
            return Err(PlanError { hint: Some(drop_hint(name, context)), ..error });
        }
        Ok(_) | Err(_) => {}
    }
    let drop = Sql::default().sql("DROP TABLE");
    let drop = if if_exists { drop.sql("IF EXISTS") } else { drop };
    Ok(Lowered::Ddl(vec![called(drop.name(&name.node).schema_change()?, "keyspace")]))
}

/// Returns the hint on how to drop a relation that is not a keyspace.
fn drop_hint(name: &Name, context: &Context<'_>) -> String {
    let word = match context.namespace.relation(None, &name.node) {
        Some(Relation::Table(_)) => "TABLE",
        Some(Relation::View(_)) => "VIEW",
        Some(Relation::Sequence(_)) => "SEQUENCE",
        Some(Relation::System(_)) | None => return "SHOW KEYSPACES lists them.".to_owned(),
    };
    format!("DROP {word} {} drops it.", quote(&name.node))
}

pub(super) fn create_index(
    create: &CreateIndex,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let keyspace = storage::keyspace(Some(&create.keyspace), context)?;
    check_index(create, keyspace, context)?;
    let mut sql =
        Sql::default().sql(if create.is_unique { "CREATE UNIQUE INDEX" } else { "CREATE INDEX" });
    if create.if_not_exists {
        sql = sql.sql("IF NOT EXISTS");
    }
    if let Some(name) = &create.name {
        sql = sql.name(&name.node);
    }
    let path = path_text(&create.path.node.steps);
    let sql = sql.sql("ON").name(keyspace).sql("((value #>").text(path).sql("))");
    Ok(Lowered::Ddl(vec![sql.schema_change()?]))
}

/// Fails with 0A000 for unsupported options of an index on a field.
fn check_index(
    create: &CreateIndex,
    keyspace: &str,
    context: &Context<'_>,
) -> Result<(), PlanError> {
    let place = context.position(create.path.span);
    if let Some(name) = &create.name
        && name.node == "concurrently"
    {
        let sql = format!(
            "CREATE INDEX CONCURRENTLY ON {} ((value #> {}))",
            quote(keyspace),
            quote_literal(&path_text(&create.path.node.steps))
        );
        let hint = format!("Use SQL instead: {sql}");
        let error = PlanError::unsupported("CortexQL has no CREATE INDEX CONCURRENTLY", hint);
        return Err(error.at(context.position(name.span)));
    }
    let is_spread = match context.namespace.relation(None, keyspace) {
        Some(Relation::Table(table)) => {
            matches!(table.descriptor.placement, Placement::Hash { .. } | Placement::Range { .. })
        }
        _ => false,
    };
    if create.is_unique && is_spread {
        return Err(PlanError::unsupported(
            format!("\"{keyspace}\" is sharded by key, so a field index cannot be unique"),
            "Create the keyspace without SHARD BY, so that it is on one shard.",
        )
        .at(place));
    }
    Ok(())
}

/// Creates the table and its index. A flat collection has no index and compares all vectors
/// exactly.
pub(super) fn create_collection(
    create: &CreateCollection,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    check_free(&create.name, "a collection", context)?;
    if let (Some(VectorIndex::Flat), Some(Spanned { node, span })) =
        (create.index, &create.quantize)
        && *node != Quantize::None
    {
        return Err(invalid(format!("QUANTIZE {node} needs INDEX hnsw"))
            .with_hint(
                "Without an index, vectors are compared as they are, and nothing is quantized.",
            )
            .at(context.position(*span)));
    }
    let name = &create.name.node;
    let (metric, class) = match create.metric {
        Metric::Cosine => ("cosine", "vector_cosine_ops"),
        Metric::L2 => ("l2", "vector_l2_ops"),
        Metric::Dot => ("dot", "vector_ip_ops"),
    };
    let table = Sql::default().sql("CREATE TABLE");
    let table = if create.if_not_exists { table.sql("IF NOT EXISTS") } else { table };
    let table = table
        .name(name)
        .sql("(id text PRIMARY KEY, embedding vector(")
        .number(&create.dim.node.to_string())
        .sql(") NOT NULL, meta jsonb) WITH (metric =")
        .text(metric)
        .sql(")")
        .schema_change()?;
    let table = called(table, "collection");
    let is_there = create.if_not_exists && context.namespace.relation(None, name).is_some();
    if is_there || create.index == Some(VectorIndex::Flat) {
        return Ok(Lowered::Ddl(vec![table]));
    }
    if create.index == Some(VectorIndex::Ivfflat) {
        if let Some(Spanned { node, span }) = &create.quantize {
            let hint = "Remove QUANTIZE: an ivfflat index chooses its own codes.";
            return Err(invalid(format!("QUANTIZE {node} needs INDEX hnsw"))
                .with_hint(hint)
                .at(context.position(*span)));
        }
        let index =
            Sql::default().sql("CREATE INDEX ON").name(name).sql("USING ivfflat (embedding");
        return Ok(Lowered::Ddl(vec![table, index.name(class).sql(")").schema_change()?]));
    }
    let quantization = match create.quantize.as_ref().map(|quantize| quantize.node) {
        Some(Quantize::None) => "none",
        Some(Quantize::Int4) => "int4",
        Some(Quantize::Int8) | None => "int8",
    };
    let index = Sql::default().sql("CREATE INDEX");
    let index = index
        .sql("ON")
        .name(name)
        .sql("USING hnsw (embedding")
        .name(class)
        .sql(") WITH (quantization =")
        .text(quantization)
        .sql(")")
        .schema_change()?;
    Ok(Lowered::Ddl(vec![table, index]))
}
