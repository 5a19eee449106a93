//! Plans functions that expand JSON to records, such as `json_to_recordset(j) AS r(a int, b text)`.
//!
//! The function returns objects. Each column is a member of the object, parsed from text as its
//! type.

use cortex_functions::registry::CastContext;
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    value::row_type::{RowTypeId, RowTypes},
};
use datafusion::{
    common::Column,
    logical_expr::{Expr as PlanExpr, LogicalPlan},
};
use sqlparser::ast::{Expr, TableAlias, Value};

use super::functions::definitions;
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, Scope, TypedExpr, typed::Kind, types::Target},
    query::{PlanColumn, expr::lower, project, set_returning::plan_column},
};

/// The name and type of a column, and its domain if it has one.
type Field = (String, TypeMod, Option<cortex_shard_api::Oid>);

/// A call of such a function.
pub(super) struct JsonRecords<'f> {
    document: &'f Expr,
    /// json or jsonb
    ty: SqlType,
    /// The document is an array of objects, not one.
    is_set: bool,
    columns: Vec<Field>,
}

impl Binder<'_> {
    /// `None` for other functions.
    pub(super) fn json_records<'f>(
        &self,
        name: &str,
        args: &[&'f Expr],
        alias: Option<&TableAlias>,
    ) -> Result<Option<JsonRecords<'f>>, PlanError> {
        let (ty, form) = match name.split_once('_') {
            Some(("json", form)) => (SqlType::Json, form),
            Some(("jsonb", form)) => (SqlType::Jsonb, form),
            _ => return Ok(None),
        };
        let (document, columns) = match (form, args) {
            ("to_record" | "to_recordset", [document]) => (document, self.defined_columns(alias)?),
            ("populate_record" | "populate_recordset", [row, document]) => {
                let Some(columns) = self.columns_of_row(row)? else { return Ok(None) };
                (document, columns)
            }
            _ => return Ok(None),
        };
        Ok(Some(JsonRecords { document, ty, is_set: form.ends_with("set"), columns }))
    }

    /// Returns the columns of `r(a int, b text)`.
    fn defined_columns(&self, alias: Option<&TableAlias>) -> Result<Vec<Field>, PlanError> {
        let missing = || {
            let message = "a column definition list is required for functions returning \"record\"";
            PlanError::new(PlanErrorKind::Syntax, message)
        };
        let columns = definitions(alias).map(|(name, data_type)| {
            let (ty, domain) = self.named_type(data_type)?;
            Ok((name, ty, domain))
        });
        let columns = columns.collect::<Result<Vec<_>, PlanError>>()?;
        if columns.is_empty() { Err(missing()) } else { Ok(columns) }
    }

    /// Returns the columns of `NULL::table`.
    fn columns_of_row(&self, row: &Expr) -> Result<Option<Vec<Field>>, PlanError> {
        if let Expr::Cast { expr, data_type, .. } = row
            && matches!(&**expr, Expr::Value(it) if it.value == Value::Null)
            && let (ty, _) = self.named_type(data_type)?
            && let Some(fields) =
                RowTypeId::of(ty).and_then(|id| self.namespace.catalog.row_fields(id))
        {
            let domain = |at| self.field_domain(ty, at)?.oid();
            let fields = fields.into_iter().enumerate();
            return Ok(Some(fields.map(|(at, it)| (it.name, it.ty, domain(at))).collect()));
        }
        Ok(None)
    }

    /// The call that gives the objects.
    pub(super) fn bind_json_objects(
        &mut self,
        records: &JsonRecords<'_>,
        scope: &Scope,
    ) -> Result<TypedExpr, PlanError> {
        let document = self.bind_expr(records.document, scope, Clause::FromFunction)?;
        let document = self.coerce(document, records.ty.into(), CastContext::Implicit)?;
        let ty = records.ty.catalog_name();
        let name = if records.is_set { format!("{ty}_array_elements") } else { format!("to_{ty}") };
        self.call(&name, vec![document], None, Clause::FromFunction)
    }

    /// Replaces the first column, which holds the objects, by their members.
    pub(super) fn json_members(
        &mut self,
        plan: LogicalPlan,
        columns: &mut Vec<PlanColumn>,
        records: &JsonRecords<'_>,
    ) -> Result<LogicalPlan, PlanError> {
        let object =
            TypedExpr::new(Kind::Plan(PlanExpr::Column(columns[0].column.clone())), records.ty);
        let mut exprs: Vec<_> = plan.schema().columns().into_iter().map(PlanExpr::Column).collect();
        let mut members = Vec::new();
        for (name, ty, domain) in &records.columns {
            let flag = |is_so| TypedExpr::literal(Datum::Bool(is_so), SqlType::Bool);
            let is_row = RowTypeId::of(*ty).is_some();
            let is_json = is_row
                || matches!(ty.ty.element().unwrap_or(ty.ty), SqlType::Json | SqlType::Jsonb);
            let key = TypedExpr::literal(Datum::Text(name.as_str().into()), SqlType::Text);
            let args = vec![
                object.clone(),
                key,
                flag(is_json),
                flag(!is_row && ty.ty.element().is_some()),
            ];
            let text = self.call("cortex_json_field", args, None, Clause::FromFunction)?;
            let value = match ty.ty {
                _ if is_row => {
                    self.populated(TypedExpr::new(Kind::Literal(Datum::Null), *ty), text, false)?
                }
                // As for a literal, the fields of the type give the unit of a bare number.
                SqlType::Interval => {
                    let arg = Box::new(TypedExpr { ty: SqlType::Unknown.into(), ..text });
                    TypedExpr::new(Kind::Cast { arg, explicit: true }, *ty)
                }
                // A cast with the modifier would cut off a long string.
                plain => self.cast(text, plain.into())?,
            };
            let value = self.assign(value, Target { column: name, ty: *ty })?;
            let value = self.as_domain(value, *domain, Clause::FromFunction)?;
            let own = self.fresh(name);
            exprs.push(lower(&value)?.alias(&own));
            let column = plan_column(name, *ty, Column::from_name(own));
            members.push(PlanColumn { domain: value.domain, ..column });
        }
        columns.splice(..1, members);
        project(plan, exprs)
    }
}
