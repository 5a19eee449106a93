//! Types that users made, in expressions: by name, in casts, and what can be asked of them.

use std::sync::Arc;

use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    value::{ArrayValue, enumerated::EnumValues},
};
use sqlparser::ast::{ArrayElemTypeDef, DataType, Expr};

use super::{
    Binder, Clause, Scope, TypedExpr,
    collation::Collated,
    names::{ScopeColumn, ScopeRelation},
    repeated::Repeated,
    typed::Kind,
    types::data_type,
    write::split_name,
};
use crate::{PlanError, PlanErrorKind, catalog::UserType};

impl Binder<'_> {
    /// A type as a statement names it, and the domain if it is one.
    pub(crate) fn named_type(
        &self,
        ty: &DataType,
    ) -> Result<(TypeMod, Option<Arc<UserType>>), PlanError> {
        let error = match data_type(ty) {
            Ok(ty) => return Ok((ty, None)),
            Err(error) => error,
        };
        let (name, is_array) = match ty {
            DataType::Custom(name, modifiers) if modifiers.is_empty() => (name, false),
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => match &**element {
                DataType::Custom(name, modifiers) if modifiers.is_empty() => (name, true),
                _ => return Err(error),
            },
            _ => return Err(error),
        };
        let (schema, name) = split_name(name)?;
        let Some(found) = self.namespace.user_type(schema.as_deref(), &name) else {
            return Err(error);
        };
        let ty = found.sql_type();
        if is_array {
            let array = ty.ty.array().filter(|_| found.domain().is_none());
            return array.map(|array| (TypeMod::plain(array), None)).ok_or(error);
        }
        Ok((ty, found.domain().is_some().then_some(found)))
    }

    /// The value, or an error where it is none of the domain.
    pub(super) fn as_domain(
        &mut self,
        value: TypedExpr,
        ty: Option<&UserType>,
    ) -> Result<TypedExpr, PlanError> {
        let Some((ty, domain)) = ty.and_then(|ty| Some((ty, ty.domain()?))) else {
            return Ok(value);
        };
        let text = |text: &str| TypedExpr::literal(Datum::Text(text.into()), SqlType::Text);
        let mut repeated = Repeated::default();
        let value = repeated.argument(value);
        let mut conditions = Vec::new();
        if domain.not_null {
            let is_there = TypedExpr::boolean(Kind::IsNull(Box::new(value.clone()))).negate();
            let args = vec![is_there, text(&ty.name)];
            conditions.push(self.call("domain_not_null", args, None, Clause::Select)?);
        }
        for check in &domain.checks {
            let holds =
                self.bind_predicate(&parsed(&check.sql)?, &value_alone(&value), Clause::Check)?;
            let args = vec![holds, text(&ty.name), text(&check.name)];
            conditions.push(self.call("domain_check", args, None, Clause::Select)?);
        }
        let value = match domain.collation {
            Some(collation) => value.with_collation(Collated::Implicit(collation)),
            None => value,
        };
        if conditions.is_empty() {
            return Ok(repeated.around(value));
        }
        let (kind, position) = (value.ty, value.position);
        let branches = vec![(TypedExpr::and(conditions), value)];
        let checked = TypedExpr::new(Kind::Case { branches, otherwise: None }, kind);
        Ok(repeated.around(checked.at(position)))
    }

    /// enum_first, enum_last, enum_range and pg_typeof of enum types: the type says it all.
    pub(super) fn ask_enum(
        &self,
        name: &str,
        args: &[TypedExpr],
    ) -> Result<Option<TypedExpr>, PlanError> {
        let Some(ty) = args.iter().map(|arg| arg.ty.ty).find(|ty| matches!(ty, SqlType::Enum(_)))
        else {
            return Ok(None);
        };
        let values = || {
            let known = self.settings.enums.get(&ty.oid());
            known.ok_or_else(|| {
                PlanError::new(
                    PlanErrorKind::Internal,
                    format!("the values of type {} are not known", ty.sql_name()),
                )
            })
        };
        let value = |value: Option<&String>| -> Result<TypedExpr, PlanError> {
            let value = match value {
                Some(value) => Datum::Enum(values()?.usable(value)?.into()),
                None => Datum::Null,
            };
            Ok(TypedExpr::literal(value, ty))
        };
        Ok(Some(match (name, args) {
            ("pg_typeof", [_]) => TypedExpr::literal(Datum::Oid(ty.oid()), SqlType::Regtype),
            ("enum_first", [_]) => value(values()?.values.first())?,
            ("enum_last", [_]) => value(values()?.values.last())?,
            ("enum_range", [_]) => range(ty, values()?, None, None)?,
            ("enum_range", [first, last]) => match (&first.kind, &last.kind) {
                (Kind::Literal(first), Kind::Literal(last)) => {
                    let values = values()?;
                    range(ty, values, bound(first, values)?, bound(last, values)?)?
                }
                _ => {
                    return Err(PlanError::unsupported(
                        "enum_range takes constants only",
                        "Filter the values: SELECT v FROM unnest(enum_range(NULL::type)) v WHERE v >= x.",
                    ));
                }
            },
            _ => return Ok(None),
        }))
    }
}

/// Resolves a bound of `enum_range`; NULL leaves the range open.
fn bound<'v>(value: &'v Datum, values: &'v EnumValues) -> Result<Option<&'v str>, PlanError> {
    Ok(match value {
        Datum::Enum(value) => Some(&**value),
        Datum::Text(label) => Some(values.value(label)?),
        _ => None,
    })
}

fn range(
    ty: SqlType,
    values: &EnumValues,
    first: Option<&str>,
    last: Option<&str>,
) -> Result<TypedExpr, PlanError> {
    let is_inside = |value: &&String| {
        first.is_none_or(|first| value.as_str() >= first)
            && last.is_none_or(|last| value.as_str() <= last)
    };
    let mut elements = Vec::new();
    for value in values.values.iter().filter(is_inside) {
        elements.push(Datum::Enum(values.usable(value)?.into()));
    }
    let array = ArrayValue::flat(ty, elements);
    Ok(TypedExpr::literal(Datum::Array(Box::new(array)), ty.array().unwrap_or(ty)))
}

pub(super) fn parsed(sql: &str) -> Result<Expr, PlanError> {
    cortex_sql_parser::parse_stored_expr(sql).map_err(|error| {
        PlanError::new(PlanErrorKind::Internal, format!("the stored expression {sql}: {error}"))
    })
}

/// What VALUE means.
fn value_alone(value: &TypedExpr) -> Scope {
    let column = ScopeColumn { name: "value".to_owned(), expr: value.clone() };
    let relation = ScopeRelation {
        name: "domain".to_owned(),
        schema: None,
        table_name: None,
        oid: None,
        columns: vec![column.clone()],
        identity: None,
        table: None,
        blocked: false,
        scalar: false,
        rows: None,
        constants: None,
    };
    Scope { relations: vec![relation], visible: vec![column], ..Scope::empty() }
}
