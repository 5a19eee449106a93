//! Plans generated columns: `GENERATED ALWAYS AS (expr) STORED`.
//!
//! The shard that writes a row computes them, so they are up to date on every write path.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::scalar::{is_immutable, runs_in_shard};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{ColumnDefault, Table},
};
use cortex_shard_api::{Datum, Oid, ScalarExpr, descriptor::GeneratedColumn};
use cortex_sql_parser::ddl::{ColumnDefinition, SourceExpr};

use super::{Ddl, constraint::columns_of};

impl Ddl<'_> {
    /// Binds the generation expressions of new columns, which may reference later columns.
    pub(crate) fn add_generated(
        &self,
        table: &mut Table,
        columns: &[ColumnDefinition],
    ) -> Result<(), PlanError> {
        let generated =
            columns.iter().filter_map(|column| Some((column, column.generated.as_ref()?)));
        let mut added = Vec::new();
        for (column, source) in generated {
            let Some(position) = table.descriptor.column(&column.name) else { continue };
            let expr = self.generation(table, position, source);
            // `pg_attrdef` lists the expression under its own OID.
            let nothing = ScalarExpr::Literal { value: Datum::Null, ty: column.ty };
            let (oid, sql) = (self.catalog.ids.oid()?, source.sql.clone());
            table.columns[position].default = Some(ColumnDefault { oid, expr: nothing, sql });
            added.push(GeneratedColumn {
                column: position,
                expr: expr.map_err(|error| error.at(column.position))?,
            });
        }
        Arc::make_mut(&mut table.descriptor).generated.extend(added);
        refuse_generated_inputs(table)
    }

    fn generation(
        &self,
        table: &Table,
        position: usize,
        source: &SourceExpr,
    ) -> Result<ScalarExpr, PlanError> {
        let column = &table.descriptor.columns[position];
        let namespace = self.namespace();
        let expr =
            self.env.binder.generation(&namespace, table, &column.name, column.ty, &source.expr)?;
        if !is_immutable(&expr) || !runs_in_shard(&expr) {
            return Err(PlanError::new(
                PlanErrorKind::InvalidObjectDefinition,
                "generation expression is not immutable",
            ));
        }
        Ok(expr)
    }

    /// `ALTER COLUMN ... DROP EXPRESSION`: the column keeps its values.
    pub(crate) fn drop_expression(
        &mut self,
        oid: Oid,
        column: &str,
        if_exists: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = super::table::column_position(&table, column)?;
        if table.descriptor.generation(position).is_none() {
            let message = format!(
                "column \"{column}\" of relation \"{}\" is not a stored generated column",
                table.descriptor.name
            );
            if if_exists {
                self.notice("00000", format!("{message}, skipping"));
                return Ok(());
            }
            return Err(PlanError::new(PlanErrorKind::WrongState, message));
        }
        table.remove_generation(position);
        self.catalog.put_table(table);
        Ok(())
    }
}

/// Positions of the columns that are computed from a column.
pub(crate) fn generated_from(table: &Table, position: usize) -> Vec<usize> {
    let uses = |expr: &ScalarExpr| {
        let mut used = BTreeSet::new();
        columns_of(expr, &mut used);
        used.contains(&position)
    };
    let generated = table.descriptor.generated.iter();
    generated.filter(|it| uses(&it.expr)).map(|it| it.column).collect()
}

/// Fails with 42P17 if a generated column references another, because they have no evaluation
/// order.
fn refuse_generated_inputs(table: &Table) -> Result<(), PlanError> {
    for generated in &table.descriptor.generated {
        if !generated_from(table, generated.column).is_empty() {
            let name = &table.descriptor.columns[generated.column].name;
            return Err(PlanError::new(
                PlanErrorKind::InvalidObjectDefinition,
                format!("cannot use generated column \"{name}\" in column generation expression"),
            )
            .with_detail("A generated column cannot reference another generated column."));
        }
    }
    Ok(())
}

/// Fails with 42601 if a generated column also has another source of values.
pub(crate) fn refuse_other_values(column: &ColumnDefinition, table: &str) -> Result<(), PlanError> {
    let other = match () {
        () if column.generated.is_none() => return Ok(()),
        () if column.identity.is_some() => "identity",
        () if column.default.is_some() || column.serial => "default",
        () => return Ok(()),
    };
    Err(PlanError::new(
        PlanErrorKind::Syntax,
        format!(
            "both {other} and generation expression specified for column \"{}\" of table \"{table}\"",
            column.name
        ),
    )
    .at(column.position))
}
