//! Lowers CortexQL statements to SQL syntax trees.
//!
//! Keyspaces and collections are tables, so every CortexQL statement has an SQL equivalent. It is
//! built from SQL tokens that carry their positions in the CortexQL source, so later errors point
//! into that source. Both languages then share one binder, one planner and one set of fast paths.
//!
//! The crate `cortexql` parses the language, and `cortex_session` runs the statements. The modules
//! are listed in reading order.

/// Builder of SQL tokens with source positions.
mod sql;

/// Table layout of keyspaces and collections.
mod storage;

/// PUT, GET and the other commands on keys.
mod key_value;

/// Fields of a row and of its document.
mod field;

/// WHERE and FILTER.
mod condition;

/// Pages of a scan.
mod cursor;

/// SCAN and its stages.
mod pipeline;

/// Commands on vectors.
mod vector;

/// Statements in FROM.
pub mod in_from;

/// Schema commands.
mod schema;

/// DESCRIBE, STATS, SHOW.
mod introspection;

use cortex_shard_api::SqlType;
use cortex_sql_parser::ddl::DdlCommand;
use cortexql::{
    Parsed, Span,
    ast::{KeyValue, Pipeline, Source, Statement},
};

pub use self::{
    in_from::{lacks_default_keyspace, reads_missing_default_keyspace},
    schema::default_keyspace,
    storage::{
        default_ttl, document_schema, is_collection, is_keyspace, metric, metric_by_name,
        metric_name,
    },
};
use crate::{PlanError, PlanErrorKind, catalog::Namespace};

/// The keyspace of a session that has not chosen one. It is created on first use.
pub const DEFAULT_KEYSPACE: &str = "kv";

/// The result of lowering a statement.
#[derive(Clone, Debug)]
pub enum Lowered {
    /// A query or a write.
    Sql(Box<sqlparser::ast::Statement>),
    /// Schema changes to apply together.
    Ddl(Vec<DdlCommand>),
    /// USE: the session's keyspace from now on.
    Use(String),
}

/// Returns the command tag of a statement: its leading keywords. Queries use SQL's `SELECT`, from
/// which drivers read the row count.
pub fn verb(statement: &Statement) -> &'static str {
    match statement {
        Statement::KeyValue { command, .. } => match command {
            KeyValue::Put { .. } => "PUT",
            KeyValue::Delete { .. } | KeyValue::DeleteRange { .. } => "DELETE",
            KeyValue::Expire { .. } => "EXPIRE",
            KeyValue::Incr { .. } => "INCR",
            KeyValue::Get { .. }
            | KeyValue::Mget { .. }
            | KeyValue::Exists { .. }
            | KeyValue::Ttl { .. } => "SELECT",
        },
        Statement::Pipeline(_)
        | Statement::GetVector { .. }
        | Statement::Describe { .. }
        | Statement::Stats { .. }
        | Statement::Show(_) => "SELECT",
        Statement::PutVector { .. } => "VPUT",
        Statement::DeleteVector { .. } => "VDELETE",
        Statement::CreateKeyspace(_) => "CREATE KEYSPACE",
        Statement::DropKeyspace { .. } => "DROP KEYSPACE",
        Statement::CreateIndex(_) => "CREATE INDEX",
        Statement::CreateCollection(_) => "VCREATE",
        Statement::Use { .. } => "USE",
        Statement::Explain { .. } => "EXPLAIN",
        Statement::Begin => "BEGIN",
        Statement::Commit => "COMMIT",
        Statement::Rollback => "ROLLBACK",
    }
}

/// True if a statement uses the default keyspace and that keyspace does not exist yet.
pub fn wants_default_keyspace(statement: &Statement, context: &Context<'_>) -> bool {
    let keyspace = match statement {
        Statement::KeyValue { keyspace, .. }
        | Statement::Pipeline(Pipeline { source: Source::Scan { keyspace, .. }, .. }) => {
            keyspace.as_ref().map_or(context.keyspace, |name| name.node.as_str())
        }
        Statement::Use { keyspace } => keyspace.node.as_str(),
        Statement::CreateIndex(create) => create.keyspace.node.as_str(),
        _ => return false,
    };
    keyspace == DEFAULT_KEYSPACE && context.namespace.relation(None, keyspace).is_none()
}

/// The context in which a statement's names and parameters are resolved.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    pub namespace: &'a Namespace,
    /// The session's keyspace, `cortex.keyspace`.
    pub keyspace: &'a str,
    /// Types that the client has given to `$1`...
    pub parameters: &'a [Option<SqlType>],
    /// The statement's text, to which spans refer.
    pub source: &'a str,
}

/// Lowers a statement. The gateway handles EXPLAIN and transaction control, and passes only the
/// explained statement to this function.
pub fn lower(parsed: &Parsed, context: &Context<'_>) -> Result<Lowered, PlanError> {
    let statement = &parsed.statement;
    let span = statement.span;
    match &statement.node {
        Statement::KeyValue { keyspace, command } => {
            key_value::lower(keyspace.as_ref(), command, span, context)
        }
        Statement::Pipeline(pipeline) => {
            pipeline::lower(pipeline, &parsed.parameters, span, context)
        }
        Statement::PutVector { collection, id, vector, meta } => {
            vector::put(collection, id, vector, meta.as_ref(), span, context)
        }
        Statement::GetVector { collection, id } => vector::get(collection, id, span, context),
        Statement::DeleteVector { collection, id } => vector::delete(collection, id, span, context),
        Statement::CreateKeyspace(create) => schema::create_keyspace(create, context),
        Statement::DropKeyspace { name, if_exists } => {
            schema::drop_keyspace(name, *if_exists, context)
        }
        Statement::CreateIndex(create) => schema::create_index(create, context),
        Statement::CreateCollection(create) => schema::create_collection(create, context),
        Statement::Use { keyspace } => {
            storage::keyspace(Some(keyspace), context)?;
            Ok(Lowered::Use(keyspace.node.clone()))
        }
        Statement::Describe { name } => introspection::describe(name, span, context),
        Statement::Stats { name } => introspection::stats(name, span, context),
        Statement::Show(what) => introspection::show(*what, span, context),
        Statement::Explain { .. } | Statement::Begin | Statement::Commit | Statement::Rollback => {
            Err(PlanError::new(PlanErrorKind::Internal, "statement cannot be lowered to SQL"))
        }
    }
}

impl Context<'_> {
    /// Returns the 1-based character position for errors.
    pub(crate) fn position(&self, span: Span) -> Option<usize> {
        let before = self.source.get(..span.start)?;
        Some(before.chars().count() + 1)
    }
}
