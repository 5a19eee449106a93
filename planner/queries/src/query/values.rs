//! Plans VALUES. Constant rows are stored in the plan, and each row with a subquery becomes a
//! one-row query.

use std::sync::Arc;

use cortex_functions::effects::Calls;
use cortex_shard_api::{SqlType, TypeMod, value::arrow::arrow_type};
use datafusion::{
    common::DFSchema,
    logical_expr::{Expr, LogicalPlanBuilder},
};
use sqlparser::ast::Values;

use super::{
    BoundQuery, PlanColumn, Relational, engine_error,
    expr::lower,
    select::{Item, Stage},
    set_operation::{plain_stage, stage_of},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, OutputColumn, Scope, collation::Collated, domains::common_domain,
        typed::TypedExpr, types::Target,
    },
};

impl Binder<'_> {
    pub(super) fn bind_values(&mut self, values: &Values) -> Result<Stage, PlanError> {
        let scope = Scope::empty();
        let mut columns: Vec<Vec<TypedExpr>> = Vec::new();
        for (index, row) in values.rows.iter().enumerate() {
            let mut cells = Vec::with_capacity(row.content.len());
            for item in &row.content {
                cells.extend(self.bind_list_item(item, &scope, Clause::Values)?);
            }
            if index == 0 {
                columns.resize(cells.len(), Vec::new());
            }
            if cells.len() != columns.len() {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "VALUES lists must all be the same length",
                )
                .at(row.content.first().and_then(|expr| self.start(expr))));
            }
            for (column, cell) in columns.iter_mut().zip(cells) {
                column.push(cell);
            }
        }
        if values.rows.len() == 1 {
            // One row is a select list: its untyped literals may still become anything.
            return row_stage(columns.into_iter().flatten().collect());
        }
        let mut types = Vec::new();
        for column in &mut columns {
            let (unified, ty) = self.unify(std::mem::take(column), "VALUES")?;
            let ty = if ty.ty == SqlType::Unknown { TypeMod::plain(SqlType::Text) } else { ty };
            *column = unified
                .into_iter()
                .map(|expr| self.default_to_text(expr))
                .collect::<Result<Vec<_>, _>>()?;
            types.push(ty);
        }
        // DataFusion computes the other rows while it plans, column by column.
        let is_computed = |it: &TypedExpr| it.has_subquery() || it.has(Calls::WithEffects);
        if columns.is_empty() || columns.iter().flatten().any(is_computed) {
            let rows = (0..values.rows.len())
                .map(|row| columns.iter().map(|column| column[row].clone()).collect())
                .collect();
            return Ok(stage_of(self.computed_rows(rows)?, Some("VALUES")));
        }
        self.values_plan(&columns, &types)
    }

    fn values_plan(
        &mut self,
        columns: &[Vec<TypedExpr>],
        types: &[TypeMod],
    ) -> Result<Stage, PlanError> {
        let names: Vec<String> = (1..=types.len()).map(|index| format!("column{index}")).collect();
        let fields = names
            .iter()
            .zip(types)
            .map(|(name, ty)| arrow::datatypes::Field::new(name, arrow_type(ty.ty), true))
            .collect::<Vec<_>>();
        let schema = DFSchema::from_unqualified_fields(fields.into(), Default::default())
            .map_err(engine_error)?;
        let rows = columns.first().map_or(0, Vec::len);
        let exprs = (0..rows)
            .map(|row| columns.iter().map(|column| lower(&column[row])).collect())
            .collect::<Result<Vec<Vec<Expr>>, PlanError>>()?;
        let plan = LogicalPlanBuilder::values_with_schema(exprs, &Arc::new(schema))
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let columns = names
            .into_iter()
            .zip(types)
            .zip(plan.schema().columns())
            .zip(columns)
            .map(|(((name, ty), column), values)| {
                let all = values.iter().map(TypedExpr::collation);
                let collated = all.fold(Collated::Not, Collated::and).as_column();
                PlanColumn {
                    name,
                    ty: *ty,
                    column,
                    source: (0, 0),
                    collated,
                    domain: common_domain(values),
                }
            })
            .collect();
        Ok(stage_of(Relational::new(plan, columns), Some("VALUES")))
    }

    /// Binds the VALUES of an INSERT with subqueries or sets. Each value is cast to its column
    /// separately, so a date can be a string in one row and a subquery in the next.
    pub(crate) fn bind_values_into(
        &mut self,
        values: &Values,
        targets: &[Target<'_>],
    ) -> Result<BoundQuery, PlanError> {
        let (scope, clause) = (Scope::empty(), Clause::of_inserted_rows(values.rows.len()));
        let mut rows = Vec::with_capacity(values.rows.len());
        for row in &values.rows {
            let row = row.content.iter().zip(targets);
            let row = row.map(|(expr, target)| self.bind_assignment(expr, &scope, clause, *target));
            rows.push(row.collect::<Result<Vec<_>, _>>()?);
        }
        let Relational { plan, columns, .. } = self.computed_rows(rows)?;
        let columns = columns
            .into_iter()
            .map(|column| OutputColumn { name: column.name, ty: column.ty, source: column.source })
            .collect();
        self.settle_barriers(BoundQuery {
            plan,
            columns,
            collated: Vec::new(),
            locking: Vec::new(),
            shape: None,
        })
    }

    /// Concatenates rows of equal types as a balanced tree, because plans are walked recursively.
    fn computed_rows(&mut self, mut rows: Vec<Vec<TypedExpr>>) -> Result<Relational, PlanError> {
        if rows.len() > 1 {
            let second = rows.split_off(rows.len() / 2);
            let first = self.computed_rows(rows)?;
            let second = self.computed_rows(second)?;
            return self.union(first, second, true);
        }
        let mut stage = row_stage(rows.pop().unwrap_or_default())?;
        let mut exprs = Vec::from_iter(stage.items.iter_mut().map(|item| &mut item.expr));
        stage.plan = self.expand_sets(stage.plan, &mut exprs)?;
        self.finish(stage, None, false)
    }
}

/// A query without FROM whose select list is the row.
fn row_stage(row: Vec<TypedExpr>) -> Result<Stage, PlanError> {
    let items = row
        .into_iter()
        .enumerate()
        .map(|(index, expr)| Item::new(format!("column{}", index + 1), expr))
        .collect();
    let plan = LogicalPlanBuilder::empty(true).build().map_err(engine_error)?;
    Ok(plain_stage(plan, items, Some("VALUES")))
}
