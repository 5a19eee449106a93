//! ANALYZE and VACUUM ANALYZE: every shard of a table reads a new sample (docs/statistics.md).

use std::sync::Arc;

use cortex_planner::catalog::{Namespace, Relation};
use cortex_shard_api::TableDescriptor;

use crate::{
    error::{PgError, SqlState},
    exec::session::Session,
    parse::{Analyze, AnalyzedTable},
    statement::Execution,
};

impl Session {
    pub(crate) async fn run_analyze(&mut self, statement: &Analyze) -> Result<Execution, PgError> {
        if statement.is_vacuum {
            self.refuse_in_block("VACUUM")?;
        }
        let (namespace, mut tables) = (self.namespace(), Vec::new());
        for target in &statement.tables {
            tables.extend(self.analyzed_table(&namespace, target)?);
        }
        if statement.tables.is_empty() {
            tables.extend(namespace.catalog.tables.values().map(|it| it.descriptor.clone()));
        }
        for table in tables {
            let (name, refreshed) =
                (&table.name, self.gateway.statistics.refresh(&table, true).await);
            match refreshed {
                Ok(statistics) if statement.is_verbose => {
                    self.info(format!("analyzing \"{}\"", table.qualified_name()));
                    self.info(format!(
                        "\"{name}\": {} rows in sample, {} estimated total rows",
                        statistics.n_sampled, statistics.n_rows
                    ));
                }
                Ok(_) => {}
                Err(error) => self.skip(name, &error.message),
            }
        }
        Ok(Execution::command(if statement.is_vacuum { "VACUUM" } else { "ANALYZE" }))
    }

    /// Checks the names of a target. Returns `None` for a relation that stores no rows.
    fn analyzed_table(
        &mut self,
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
                self.skip(name, "cannot analyze non-tables or special system tables");
                Ok(None)
            }
        }
    }

    fn skip(&mut self, table: &str, reason: &str) {
        self.warning(SqlState::WARNING.0, format!("skipping \"{table}\" --- {reason}"));
    }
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
