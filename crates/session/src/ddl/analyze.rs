//! ANALYZE and VACUUM ANALYZE: every shard of a table reads a new sample (docs/statistics.md).

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Namespace, Relation};
use cortex_session_api::{
    parse::{Analyze, AnalyzedTable},
    statement::Execution,
};
use cortex_shard_api::TableDescriptor;

use crate::session::{Session, notices::Notices, privileges::may_maintain};

pub(crate) async fn run_analyze(
    session: &mut Session,
    statement: &Analyze,
) -> Result<Execution, PgError> {
    if statement.is_vacuum {
        session.refuse_in_block("VACUUM")?;
    }
    let (namespace, mut tables) = (session.namespace(), Vec::new());
    for target in &statement.tables {
        tables.extend(analyzed_table(&mut session.notices, &namespace, target)?);
    }
    if statement.tables.is_empty() {
        tables.extend(namespace.catalog.tables.values().map(|it| it.descriptor.clone()));
    }
    tables.retain(|table| {
        may_maintain(session, table.oid, if statement.is_vacuum { "vacuum" } else { "analyze" })
    });
    if !statement.tables.is_empty() {
        let partitioned = tables.iter().filter_map(|it| namespace.catalog.tables.get(&it.oid));
        let partitioned = partitioned.filter(|it| it.is_partitioned());
        let leaves = partitioned.flat_map(|it| namespace.catalog.leaves(it.descriptor.oid));
        let leaves = Vec::from_iter(leaves.map(|it| it.descriptor.clone()));
        tables.extend(leaves);
    }
    if statement.is_vacuum {
        super::vacuum::vacuum(session, &tables).await;
    }
    for table in tables {
        let (name, refreshed) =
            (&table.name, session.gateway.statistics.refresh(&table, true).await);
        match refreshed {
            Ok(statistics) if statement.is_verbose => {
                session.notices.info(format!("analyzing \"{}\"", table.qualified_name()));
                session.notices.info(format!(
                    "\"{name}\": {} rows in sample, {} estimated total rows",
                    statistics.n_sampled, statistics.n_rows
                ));
            }
            Ok(_) => {}
            Err(error) => skip(&mut session.notices, name, &error.message),
        }
    }
    Ok(Execution::command(if statement.is_vacuum { "VACUUM" } else { "ANALYZE" }))
}

/// Checks the names of a target. Returns `None` for a relation that stores no rows.
fn analyzed_table(
    notices: &mut Notices,
    namespace: &Namespace,
    AnalyzedTable { name: parts, columns }: &AnalyzedTable,
) -> Result<Option<Arc<TableDescriptor>>, PgError> {
    namespace.catalog.check_database_of(parts)?;
    let missing = || {
        let message = format!("relation \"{}\" does not exist", parts.join("."));
        PgError::new(SqlState::UNDEFINED_TABLE, message)
    };
    let (name, qualifiers) = parts.split_last().ok_or_else(missing)?;
    let schema = qualifiers.last().map(String::as_str);
    match namespace.relation(schema, name) {
        Some(Relation::Table(table)) => {
            check_columns(name, columns, |column| table.descriptor.column(column).is_some())?;
            Ok(Some(table.descriptor.clone()))
        }
        Some(Relation::System(relation)) => {
            let exists = |column: &str| relation.columns.iter().any(|(it, _)| *it == column);
            check_columns(name, columns, exists).map(|()| None)
        }
        None if namespace.index(schema, name).is_none() => Err(missing()),
        _ => {
            skip(notices, name, "cannot analyze non-tables or special system tables");
            Ok(None)
        }
    }
}

fn skip(notices: &mut Notices, table: &str, reason: &str) {
    notices.warning(SqlState::WARNING.0, format!("skipping \"{table}\" --- {reason}"));
}

fn check_columns(
    table: &str,
    columns: &[String],
    exists: impl Fn(&str) -> bool,
) -> Result<(), PgError> {
    for (position, column) in columns.iter().enumerate() {
        let (code, problem) = if !exists(column) {
            (SqlState::UNDEFINED_COLUMN, "does not exist")
        } else if columns[..position].contains(column) {
            (SqlState::DUPLICATE_COLUMN, "appears more than once")
        } else {
            continue;
        };
        let message = format!("column \"{column}\" of relation \"{table}\" {problem}");
        return Err(PgError::new(code, message));
    }
    Ok(())
}
