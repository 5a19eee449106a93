//! Plans the storage parameter `ttl`, which names the column that holds each row's expiry time.
//!
//! A TTL table has a hidden index with which shards find expired rows. Expiry is permanent: if the
//! parameter is reset or names another column, the table is rewritten without its expired rows.

use std::sync::Arc;

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Table};
use cortex_shard_api::{
    ScalarExpr, SqlType, TableDescriptor, descriptor::IndexMethod, value::text::type_name,
};
use cortex_sql_parser::parse_fragment;

use super::{
    Ddl, Work,
    table::{ascending, column_position},
};

/// The name of the hidden index in messages.
const INDEX_NAME: &str = "ttl";

impl Ddl<'_> {
    /// Updates the descriptor from the parameter. Existing rows also need `rebuild_for_ttl`.
    pub(crate) fn settle_ttl(&self, table: &mut Table) -> Result<(), PlanError> {
        let column = match table.option("ttl") {
            Some(name) => Some(expiry_column(table, name)?),
            None => None,
        };
        if column == table.descriptor.ttl {
            return Ok(());
        }
        let mut indexes = table.descriptor.indexes.iter();
        let old = indexes.position(|index| matches!(index.method, IndexMethod::Expiry));
        if let Some(old) = old {
            table.remove_index(old);
        }
        if let Some(column) = column {
            check_unreferenced(&table.descriptor)?;
            let mut index =
                self.new_index(INDEX_NAME.to_owned(), false, false, vec![ascending(column)])?;
            index.method = IndexMethod::Expiry;
            let ty = table.descriptor.columns[column].ty;
            let is_null = ScalarExpr::IsNull(Box::new(ScalarExpr::Column { position: column, ty }));
            index.predicate = Some(ScalarExpr::Not(Box::new(is_null)));
            Arc::make_mut(&mut table.descriptor).indexes.push(index);
        }
        Arc::make_mut(&mut table.descriptor).ttl = column;
        Ok(())
    }

    /// Stores the changed table in the catalog, and plans the row work that the new `ttl` requires.
    pub(crate) fn rebuild_for_ttl(
        &mut self,
        from: Arc<TableDescriptor>,
        mut table: Table,
    ) -> Result<(), PlanError> {
        if from.ttl.is_some() && from.ttl != table.descriptor.ttl {
            self.move_storage(&mut table)?;
            self.work.push(Work::Rewrite { from, to: table.descriptor.clone() });
        } else if from.ttl != table.descriptor.ttl {
            let index = table.descriptor.indexes.len() - 1;
            self.work.push(Work::BuildIndex { table: table.descriptor.clone(), index });
        }
        self.catalog.put_table(table);
        Ok(())
    }
}

/// The position of the column that the parameter names, in the syntax of names.
fn expiry_column(table: &Table, text: &str) -> Result<usize, PlanError> {
    let bad = || {
        PlanError::new(
            PlanErrorKind::InvalidParameterValue,
            format!("invalid value for parameter \"ttl\": \"{text}\""),
        )
        .with_hint("Name the column that holds each row's expiry time: ttl = 'expires_at'.")
    };
    let name = parse_fragment(text, |cursor| cursor.name()).map_err(|_| bad())?;
    let position = column_position(table, &name)?;
    check_type(&name, table.descriptor.columns[position].ty)?;
    Ok(position)
}

/// Requires timestamptz, the only type that denotes an instant regardless of the session's time
/// zone.
pub(crate) fn check_type(name: &str, ty: cortex_shard_api::TypeMod) -> Result<(), PlanError> {
    if ty.ty == SqlType::Timestamptz {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::DatatypeMismatch,
        format!("column \"{name}\" of type {} cannot be the TTL column", type_name(ty)),
    )
    .with_hint("The column of parameter \"ttl\" must be of type timestamp with time zone."))
}

/// Rejects a referenced table, because expiry would leave dangling references.
fn check_unreferenced(table: &TableDescriptor) -> Result<(), PlanError> {
    if table.referenced_by.is_empty() && !table.refers_to_itself() {
        return Ok(());
    }
    Err(refers_to_expiring(&table.name))
}

/// Returns the error for a foreign key that references a TTL table.
pub(crate) fn refers_to_expiring(table: &str) -> PlanError {
    PlanError::unsupported(
        format!("a foreign key cannot refer to table \"{table}\", whose rows expire"),
        "Drop the constraint, or omit the parameter \"ttl\" and remove old rows with DELETE.",
    )
}
