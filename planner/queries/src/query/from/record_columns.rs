//! Functions in FROM that return records: `unnest(rows) AS r (a int, b text)`.

use cortex_functions::registry::CastContext;
use cortex_shard_api::SqlType;
use datafusion::{
    common::Column,
    logical_expr::{Expr as PlanExpr, LogicalPlan},
};
use sqlparser::ast::TableAlias;

use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, TypedExpr, names::fold_ident, typed::Kind},
    query::{PlanColumn, expr::lower, project, set_returning::plan_column},
};

impl Binder<'_> {
    /// Returns the fields that replace a function's result column. Returns `None` unless the
    /// column is a record whose fields the statement or a column definition list determines.
    pub(super) fn result_fields(
        &mut self,
        result: &PlanColumn,
        alias: Option<&TableAlias>,
    ) -> Result<Option<Vec<(String, TypedExpr)>>, PlanError> {
        if result.ty.ty != SqlType::Record {
            return Ok(None);
        }
        let record = TypedExpr::new(Kind::Plan(PlanExpr::Column(result.column.clone())), result.ty);
        let known = self.row_type(result.ty);
        let columns = alias.map_or(&[][..], |alias| &alias.columns[..]);
        let defined = columns.iter().filter_map(|it| Some((&it.name, it.data_type.as_ref()?)));
        let defined: Vec<_> = defined.collect();
        if defined.is_empty() {
            return known.map(|_| self.all_fields(&record)).transpose();
        }
        if let Some(known) = known.as_ref().filter(|known| known.len() != defined.len()) {
            return Err(row_mismatch().with_detail(format!(
                "Returned row contains {} attributes, but query expects {}.",
                known.len(),
                defined.len()
            )));
        }
        let mut fields = Vec::new();
        for (index, (name, ty)) in defined.into_iter().enumerate() {
            let (ty, domain) = self.named_type(ty)?;
            let own = known.as_ref().map(|known| known[index].1);
            let field = self.field_at(record.clone(), index, own.unwrap_or(ty))?;
            let field = self.coerce(field, ty, CastContext::Implicit)?;
            fields.push((fold_ident(name), self.as_domain(field, domain, Clause::FromFunction)?));
        }
        Ok(Some(fields))
    }

    /// Fails with 42804 if a column definition list gives a field of `row` another type.
    pub(super) fn check_defined_types(
        &self,
        row: &TypedExpr,
        alias: Option<&TableAlias>,
    ) -> Result<(), PlanError> {
        let defined =
            alias.into_iter().flat_map(|it| &it.columns).filter_map(|it| it.data_type.as_ref());
        let fields = self.row_type(row.ty).unwrap_or_default();
        for (index, ((_, own), defined)) in fields.iter().zip(defined).enumerate() {
            let (own, defined) = (own.ty, self.named_type(defined)?.0.ty);
            if own != defined && !(own.is_string() && defined.is_string()) {
                return Err(row_mismatch().with_detail(format!(
                    "Returned type {} at ordinal position {}, but query expects {}.",
                    own.sql_name(),
                    index + 1,
                    defined.sql_name()
                )));
            }
        }
        Ok(())
    }

    /// Replaces the first column with the fields.
    pub(super) fn project_fields(
        &mut self,
        plan: LogicalPlan,
        columns: &mut Vec<PlanColumn>,
        fields: &[(String, TypedExpr)],
    ) -> Result<LogicalPlan, PlanError> {
        let mut exprs: Vec<_> = plan.schema().columns().into_iter().map(PlanExpr::Column).collect();
        let mut replacements = Vec::new();
        for (name, field) in fields {
            let own = self.fresh(name);
            exprs.push(lower(field)?.alias(&own));
            replacements.push(PlanColumn {
                collated: field.collation().as_column(),
                domain: field.domain,
                ..plan_column(name, field.ty, Column::from_name(own))
            });
        }
        columns.splice(..1, replacements);
        project(plan, exprs)
    }
}

fn row_mismatch() -> PlanError {
    let message = "function return row and query-specified return row do not match";
    PlanError::new(PlanErrorKind::DatatypeMismatch, message)
}
