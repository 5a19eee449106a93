//! Plans EXCLUDE constraints (docs/adr/0061).

use std::sync::Arc;

use cortex_functions::registry::resolve_operator;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Deferral, Table},
};
use cortex_shard_api::{SqlType, TableDescriptor, descriptor::IndexDescriptor};
use cortex_sql_parser::ddl::OrderedIndexDefinition;

use super::Ddl;

/// The first protocol version whose shards enforce them.
const SINCE: u32 = 14;

/// Fails unless an operator can compare the keys of two rows in either order.
pub(crate) fn check_operator(method: &str, operator: &str, ty: SqlType) -> Result<(), PlanError> {
    resolve_operator(operator, Some(ty), ty)?;
    let detail = match operator {
        "=" => return Ok(()),
        "<>" | "&&" | "-|-" | "~=" if matches!(method, "gist" | "spgist") => return Ok(()),
        "<>" | "&&" | "-|-" | "~=" => {
            format!("The access method \"{method}\" supports only equality.")
        }
        _ => "Only commutative operators can be used in exclusion constraints.".to_owned(),
    };
    let message =
        format!("operator {operator}({0},{0}) cannot be used in this constraint", ty.sql_name());
    Err(PlanError::new(PlanErrorKind::WrongObjectType, message).with_detail(detail))
}

/// Returns the columns whose values are equal in any two rows that conflict.
pub(crate) fn equal_columns(index: &IndexDescriptor) -> Vec<usize> {
    let keys = index.columns.iter().zip(&index.excludes);
    keys.filter_map(|(key, operator)| key.column.filter(|_| operator == "=")).collect()
}

/// Fails unless the rows that can conflict are on one shard.
pub(crate) fn check_shard_key(table: &TableDescriptor) -> Result<(), PlanError> {
    for index in table.indexes.iter().filter(|it| it.is_exclusion()) {
        let equal = equal_columns(index);
        if let Some(column) = table.shard_key().iter().find(|it| !equal.contains(it)) {
            let column = &table.columns[*column].name;
            return Err(PlanError::unsupported(
                format!(
                    "EXCLUDE constraint \"{}\" of sharded table \"{}\" must compare the shard key with =",
                    index.name, table.name
                ),
                format!(
                    "Add {column} WITH = to the constraint, or shard the table by a column that it compares with =."
                ),
            ));
        }
    }
    Ok(())
}

impl Ddl<'_> {
    /// Adds the constraint with its index, which is not filled. Returns the index's position.
    pub(crate) fn add_exclusion(
        &mut self,
        table: &mut Table,
        name: Option<&str>,
        (definition, operators): (&OrderedIndexDefinition, &[String]),
        deferral: Option<Deferral>,
    ) -> Result<usize, PlanError> {
        self.require_version(SINCE, "an EXCLUDE constraint")?;
        let name = |ddl: &Self, table: &Table, keys: &str| {
            ddl.index_constraint_name(table, name, Some(keys), "excl")
        };
        let index = self.ordered_index(table, definition, (false, operators), name)?;
        let method = definition.instead_of.as_deref().unwrap_or("btree");
        for ((key, _), operator) in index.keys().zip(operators) {
            check_operator(method, operator, key.expr(&table.descriptor).ty().ty)?;
        }
        table.deferrable.extend(deferral.map(|deferral| (index.oid, deferral)));
        let position = table.descriptor.indexes.len();
        table.unique_constraints.push((self.catalog.ids.oid()?, index.name.clone(), position));
        Arc::make_mut(&mut table.descriptor).indexes.push(index);
        Ok(position)
    }
}
