//! ALTER TABLE with a default or a USING expression that calls a user's function. Shards rewrite
//! the table but cannot call such a function, so the gateway computes the values with an UPDATE.

use std::{ops::ControlFlow, sync::Arc};

use cortex_errors::PgError;
use cortex_planner::{
    bind::ddl::{AlterAction, AlterTable, ColumnDefinition, DdlCommand, SourceExpr},
    catalog::{Namespace, Relation, Table},
};
use cortex_session_api::parse;
use cortex_sql_parser::{fold_ident, in_quotes, print_expr, walk};
use sqlparser::ast::{Expr, Ident};

use super::change_schema;
use crate::{
    catalog::DdlOutcome, plans::prepare::prepare_now, routines::nested::run_nested,
    session::Session,
};

fn calls_routine(namespace: &Namespace, value: &SourceExpr) -> bool {
    let is_call = |expr: &Expr| {
        let Expr::Function(function) = expr else { return false };
        let name = function.name.0.last().and_then(|it| it.as_ident()).map(fold_ident);
        name.is_some_and(|name| namespace.catalog.routines_named(&name).next().is_some())
    };
    walk::expressions(&value.expr, |it| {
        if is_call(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .is_break()
}

/// Fills a new column of a table, and of the descendants that have inherited it.
async fn fill(
    session: &mut Session,
    table: &Table,
    column: &str,
    value: &SourceExpr,
) -> Result<(), PgError> {
    fill_one(session, table, column, value).await?;
    let catalog = session.catalog();
    for below in catalog.descendants(table.descriptor.oid) {
        if below
            .descriptor
            .column(column)
            .is_some_and(|it| below.lineage.inherited_columns.contains(&it))
        {
            fill_one(session, below, column, value).await?;
        }
    }
    Ok(())
}

/// Assigns a value to a column of every row. No trigger fires and no policy applies.
async fn fill_one(
    session: &mut Session,
    table: &Table,
    column: &str,
    value: &SourceExpr,
) -> Result<(), PgError> {
    let name =
        format!("{}.{}", in_quotes(&table.descriptor.schema), in_quotes(&table.descriptor.name));
    let statements = parse::parse_sql_text(&format!(
        "UPDATE ONLY {name} SET {} = {}",
        in_quotes(column),
        print_expr(&value.expr)
    ))?;
    let outer = session.routines.rewritten.replace((table.descriptor.oid, session.routines.depth));
    let done = match prepare_now(&session.environment(), &statements[0], Vec::new()) {
        Ok(prepared) => run_nested(session, &Arc::new(prepared), Arc::default()).await.map(drop),
        Err(error) => Err(error),
    };
    session.routines.rewritten = outer;
    done.map_err(|mut error| {
        error.position = None;
        error
    })
}

/// Runs an ALTER TABLE that needs values of a user's function. Returns `None` for any other.
pub(super) async fn alter_with_calls(
    session: &mut Session,
    alter: &AlterTable,
) -> Result<Option<DdlOutcome>, PgError> {
    let namespace = session.namespace();
    let Some(Relation::Table(table)) =
        namespace.relation(alter.name.schema.as_deref(), &alter.name.name)
    else {
        return Ok(None);
    };
    let command = |actions| DdlCommand::AlterTable(AlterTable { actions, ..alter.clone() });
    let (mut actions, mut added, mut last) = (alter.actions.clone(), Vec::new(), Vec::new());
    for (number, action) in actions.iter_mut().enumerate() {
        match action {
            AlterAction::SetType { ty, named_type, using: Some(using), .. }
                if calls_routine(&namespace, using) =>
            {
                let name = format!("cortex_converted_{number}");
                let column = Box::new(ColumnDefinition {
                    named_type: named_type.clone(),
                    ..ColumnDefinition::plain(name.clone(), *ty)
                });
                change_schema(
                    session,
                    &command(vec![AlterAction::AddColumn { column, if_not_exists: false }]),
                )
                .await?;
                fill(session, &table, &name, using).await?;
                *using =
                    SourceExpr { expr: Expr::Identifier(Ident::new(&name)), sql: name.clone() };
                last.push(AlterAction::DropColumn { name, if_exists: false, cascade: false });
            }
            AlterAction::AddColumn { column, .. }
                if table.descriptor.column(&column.name).is_none() =>
            {
                let Some(default) = column.default.take_if(|it| calls_routine(&namespace, it))
                else {
                    continue;
                };
                let name = column.name.clone();
                last.extend(
                    column
                        .not_null
                        .take()
                        .map(|not_null| AlterAction::SetNotNull { column: name.clone(), not_null }),
                );
                last.push(AlterAction::SetDefault {
                    column: name.clone(),
                    default: Some(default.clone()),
                });
                added.push((name, default));
            }
            _ => {}
        }
    }
    if last.is_empty() {
        return Ok(None);
    }
    let outcome = change_schema(session, &command(actions)).await?;
    for (column, default) in &added {
        fill(session, &table, column, default).await?;
    }
    change_schema(session, &command(last)).await?;
    Ok(Some(outcome))
}
