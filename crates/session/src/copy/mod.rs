//! Runs COPY: resolves the table, columns and options of the statement.
//!
//! `cortex_session_api::copy` implements the data formats.

mod from;
mod options;
mod pending;
mod reader;
mod to;

use crate::session::environment::Environment;
use std::{collections::BTreeSet, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, Scope, TypedExpr, typed::Kind},
    catalog::{Relation, Table},
};
use cortex_session_api::{
    parse::{CopyDirection, CopySource, CopyStatement, Parsed},
    statement::Execution,
};
use cortex_shard_api::ScalarExpr;
use sqlparser::ast::Expr;

pub(crate) use self::pending::PendingCopy;
use self::{
    from::copy_from,
    to::{copy_query_to, copy_table_to},
};
use super::{
    retry::schema_change::{Attempts, RERUNS_MAX, next_attempt},
    session::{Session, privileges::require_copy},
};

pub(crate) async fn run_copy(
    session: &mut Session,
    copy: &CopyStatement,
    parsed: &Parsed,
    autocommit: bool,
) -> Result<Execution, PgError> {
    if let CopySource::Table { name, .. } = &copy.source {
        session.shared_catalog().check_database_of(name)?;
    }
    match (&copy.source, copy.direction) {
        (CopySource::Table { name, columns }, CopyDirection::FromStdin) => {
            let mut attempts = Attempts::new(session.catalog().version, BTreeSet::new());
            for _ in 0..RERUNS_MAX {
                let table = copy_table(&session.environment(), name)?;
                let positions = column_positions(&table, columns)?;
                require_copy(&session.catalog(), &session.settings, &table, &positions)?;
                let filter = copy
                    .filter
                    .as_ref()
                    .map(|it| bind_filter(&session.environment(), &table, it, parsed));
                let filter = filter.transpose().map_err(|error| error.shifted(parsed.offset))?;
                match copy_from(session, &table, positions, &copy.options, filter).await {
                    // The table changed during the wait for its lock. No data has been
                    // requested yet.
                    Err(error) if error.is_stale => {
                        next_attempt(session, &mut attempts).await?;
                        session.look_at_catalog();
                    }
                    done => return done,
                }
            }
            Err(PgError::new(
                SqlState::SERIALIZATION_FAILURE,
                format!(
                    "could not start COPY: the schema of \"{}\" keeps changing",
                    name.join(".")
                ),
            )
            .with_hint("Run the statement again."))
        }
        (CopySource::Table { name, columns }, CopyDirection::ToStdout) => {
            copy_table_to(session, name, columns, &copy.options).await
        }
        (CopySource::Query(query), CopyDirection::ToStdout) => {
            copy_query_to(session, &parsed.sql, query, &copy.options, autocommit).await
        }
        (CopySource::Query(_), CopyDirection::FromStdin) => {
            Err(PgError::internal("COPY FROM into a query passed the parser"))
        }
    }
}

/// Binds the WHERE condition of COPY FROM over a row of the table.
fn bind_filter(
    env: &Environment<'_>,
    table: &Arc<Table>,
    filter: &Expr,
    parsed: &Parsed,
) -> Result<ScalarExpr, PgError> {
    let (namespace, settings) = (env.namespace(), env.eval_context().settings);
    let mut binder = Binder::for_principal(
        env.settings.principal(),
        &namespace,
        &settings,
        parsed.sql.clone(),
        Vec::new(),
    );
    let bound = binder.bind_predicate(filter, &Scope::of_table(table, None), Clause::Where)?;
    binder.check_requirements()?;
    if !binder.parameters.is_empty() {
        let message = format!("there is no parameter ${}", binder.parameters.len());
        return Err(PlanError::new(PlanErrorKind::UndefinedParameter, message).into());
    }
    // The shard computes generated columns, after the condition.
    let mut is_generated = |expr: &TypedExpr| {
        matches!(&expr.kind, Kind::Column { column, .. }
            if table.descriptor.generation(column.position).is_some())
    };
    if bound.any(&mut is_generated) {
        return Err(PgError::new(
            SqlState::INVALID_COLUMN_REFERENCE,
            "generated columns are not supported in COPY FROM WHERE conditions",
        ));
    }
    bound.to_row_scalar().ok_or_else(|| {
        let what = if bound.has_subquery() { "subquery" } else { "this expression" };
        PgError::unsupported(
            format!("cannot use {what} in COPY FROM WHERE condition"),
            "Copy into a temporary table, then use INSERT ... SELECT ... WHERE.",
        )
    })
}

/// The table that data is copied into.
fn copy_table(env: &Environment<'_>, name: &[String]) -> Result<Arc<Table>, PgError> {
    let (schema, relation) = split(name)?;
    match env.namespace().relation(schema, relation) {
        Some(Relation::Table(table))
            if env.catalog().materialized(table.descriptor.oid).is_some() =>
        {
            Err(PgError::new(
                SqlState::WRONG_OBJECT_TYPE,
                format!("cannot copy to materialized view \"{relation}\""),
            ))
        }
        Some(Relation::Table(table)) => Ok(env.catalog().with_partitions(table)?),
        Some(Relation::View(view))
            if view.triggers.iter().any(|it| {
                it.is_for_each_row
                    && it.events.contains(&cortex_planner::catalog::triggers::TriggerEvent::Insert)
            }) =>
        {
            Ok(Arc::new(cortex_planner::bind::ddl::plan::view_as_table(&view)))
        }
        Some(_) => Err(PgError::new(
            SqlState::WRONG_OBJECT_TYPE,
            format!("cannot copy to non-table relation \"{relation}\""),
        )),
        None => Err(undefined(name)),
    }
}

fn split(name: &[String]) -> Result<(Option<&str>, &str), PgError> {
    match name {
        [relation] => Ok((None, relation)),
        [schema, relation] | [_, schema, relation] => Ok((Some(schema), relation)),
        _ => Err(PgError::new(SqlState::SYNTAX_ERROR, "improper relation name")),
    }
}

fn undefined(name: &[String]) -> PgError {
    PgError::new(
        SqlState::UNDEFINED_TABLE,
        format!("relation \"{}\" does not exist", name.join(".")),
    )
}

/// Positions of the columns named, or of all live ones that are not generated.
fn column_positions(table: &Table, columns: &[String]) -> Result<Vec<usize>, PgError> {
    let descriptor = &table.descriptor;
    if columns.is_empty() {
        let all = descriptor.live_columns().map(|(position, _)| position);
        return Ok(all.filter(|position| descriptor.generation(*position).is_none()).collect());
    }
    let mut positions = Vec::with_capacity(columns.len());
    for name in columns {
        let position = descriptor.column(name).ok_or_else(|| {
            PgError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column \"{name}\" of relation \"{}\" does not exist", descriptor.name),
            )
        })?;
        if descriptor.generation(position).is_some() {
            let message = format!("column \"{name}\" is a generated column");
            return Err(PgError::new(SqlState::INVALID_COLUMN_REFERENCE, message)
                .with_detail("Generated columns cannot be used in COPY."));
        }
        if positions.contains(&position) {
            return Err(PgError::new(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{name}\" specified more than once"),
            ));
        }
        positions.push(position);
    }
    Ok(positions)
}
