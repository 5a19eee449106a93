//! Partitioning and inheritance (docs/adr/0060).
//!
//! A command changes the table that it names. `alter` repeats changes of columns in its descendants,
//! and `follow` then gives each child the checks of its parents, and each partition the placement,
//! indexes, foreign keys and row triggers of its parent.

mod alter;
mod attach;
mod bounds;
mod create;
mod fences;
mod follow;
mod foreign_keys;
mod indexes;
mod triggers;

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Table,
        deparse::{Deparser, column_names},
    },
};
use cortex_shard_api::{Oid, ScalarExpr, partition};
use cortex_sql_parser::ddl::{ObjectKind, QualifiedName};

use crate::{Ddl, Work};

/// Maximum number of tables above a table. It bounds the recursion over a tree.
const ANCESTORS_MAX: usize = 100;

/// SQLSTATE 42809.
fn wrong_type(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::WrongObjectType, message.into())
}

/// SQLSTATE 42P16.
fn invalid_table(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidTableDefinition, message.into())
}

/// SQLSTATE 42P17.
fn invalid_object(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidObjectDefinition, message.into())
}

/// SQLSTATE 42804.
fn mismatch(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::DatatypeMismatch, message.into())
}

fn name(table: &Table) -> &str {
    &table.descriptor.name
}

impl Ddl<'_> {
    fn require_lineage(&self) -> Result<(), PlanError> {
        self.require_version(partition::SINCE, "partitioning or inheritance")
    }

    /// Resolves the other table of a link, which the role must own.
    fn relative(&self, name: &QualifiedName) -> Result<Arc<Table>, PlanError> {
        name.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let oid = self.lookup(name)?.ok_or_else(|| crate::undefined_relation(name))?;
        if self.kind_of(oid) != ObjectKind::Table {
            return Err(wrong_type(format!("\"{}\" is not a table", name.name)));
        }
        self.authority().require_owner(oid)?;
        self.table_by_oid(oid)
    }

    /// Fails unless a child in this schema and its parent are both temporary or both permanent.
    fn check_persistence(&self, schema: Oid, parent: &Table) -> Result<(), PlanError> {
        let parent_name = name(parent);
        match (self.is_temporary(schema), self.is_temporary(parent.schema)) {
            (false, true) => Err(wrong_type(format!(
                "a permanent table cannot be a child of temporary relation \"{parent_name}\""
            ))),
            (true, false) if parent.is_partitioned() => Err(wrong_type(format!(
                "a temporary table cannot be a partition of permanent relation \"{parent_name}\""
            ))),
            (true, false) => Err(PlanError::unsupported(
                format!(
                    "a temporary table cannot inherit from permanent relation \"{parent_name}\""
                ),
                "Copy its columns with LIKE.",
            )),
            _ => Ok(()),
        }
    }

    fn children_of(&self, table: Oid) -> Vec<Oid> {
        self.catalog.children(table).map(|it| it.descriptor.oid).collect()
    }

    fn descendants_of(&self, table: Oid) -> Vec<Oid> {
        self.catalog.descendants(table).into_iter().map(|it| it.descriptor.oid).collect()
    }

    /// Returns the next version of a table that the command does not name, and locks it first.
    fn next_locked(&mut self, table: Oid) -> Result<Table, PlanError> {
        self.early_locks.insert(table);
        self.next_version(table)
    }

    fn is_locked(&self, table: Oid) -> bool {
        self.work.iter().any(|it| matches!(it, Work::Lock(locked) if locked.oid == table))
    }

    /// Changes what only the catalog knows of a table.
    fn edit_table(&mut self, oid: Oid, edit: impl FnOnce(&mut Table)) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        edit(&mut table);
        self.catalog.put_table(table);
        Ok(())
    }

    /// Returns a text that is equal for equal expressions of related tables.
    fn by_names(&self, table: &Table, expr: &ScalarExpr) -> String {
        Deparser { catalog: &self.catalog, columns: &column_names(table), pretty: false }.top(expr)
    }
}
