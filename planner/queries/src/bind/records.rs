//! Row values: their construction, their fields, and their comparison.
//!
//! `ROW(a, b)` is a `Kind::Row`, which compares field by field under SQL's rules for NULL. Every
//! other row value is a record, in which NULL fields are equal. As in PostgreSQL, the modifier of
//! the type `record` identifies the names and types of the fields within one statement.

use std::sync::Arc;

use cortex_functions::registry::{self, CastContext, RECORD_CONSTRUCTOR};
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    value::{
        record,
        row_type::{RowField, RowTypeId, RowTypes},
    },
};
use sqlparser::ast::{
    AccessExpr, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, ObjectName,
};

use super::{
    Binder,
    names::{Clause, Scope},
    typed::{Kind, TypedExpr},
};
use crate::{PlanError, PlanErrorKind, catalog::Catalog};

/// Modifier of the first entry of `Binder::row_types`. The registry uses other ranges.
const FIRST_MODIFIER: i32 = 1 << 24;

/// Maximum number of fields in a row, as in PostgreSQL.
const FIELDS_MAX: usize = 1664;

/// Names and types of the fields of a record.
pub(crate) type RowType = Vec<(String, TypeMod)>;

/// A row value whose fields are separate expressions.
#[derive(Clone)]
pub(crate) struct Constructor {
    pub names: Vec<String>,
    pub fields: Vec<TypedExpr>,
    /// The row is NULL unless this is true. `None` if the row is never NULL. The fields of a NULL
    /// row are NULL.
    pub exists: Option<TypedExpr>,
}

impl Constructor {
    pub fn of(expr: &TypedExpr) -> Option<Constructor> {
        match &expr.kind {
            Kind::Row(fields) => {
                // The row of a function's results has the names of its output parameters.
                let names = match registry::record_fields(expr.ty.typmod) {
                    Some(declared) => declared.into_iter().map(|(name, _)| name).collect(),
                    None => (1..=fields.len()).map(|number| format!("f{number}")).collect(),
                };
                Some(Constructor { names, fields: fields.clone(), exists: None })
            }
            Kind::Call { call, args } if call.signature.starts_with(RECORD_CONSTRUCTOR) => {
                let [template, exists, fields @ ..] = args.as_slice() else { return None };
                let Kind::Literal(Datum::Text(template)) = &template.kind else { return None };
                let is_certain = matches!(exists.kind, Kind::Literal(Datum::Bool(true)));
                Some(Constructor {
                    names: record::fields(template).map(|field| field.name.to_owned()).collect(),
                    fields: fields.to_vec(),
                    exists: (!is_certain).then(|| exists.clone()),
                })
            }
            _ => None,
        }
    }

    /// Returns the call that builds the record.
    pub fn into_record(self, typmod: i32) -> Result<TypedExpr, PlanError> {
        let types = self.fields.iter().map(|field| field.ty.ty);
        let (call, template) =
            registry::record_constructor(self.names.iter().map(String::as_str).zip(types))?;
        let always = || TypedExpr::literal(Datum::Bool(true), SqlType::Bool);
        let mut args = vec![TypedExpr::literal(template, SqlType::Record)];
        args.push(self.exists.unwrap_or_else(always));
        args.extend(self.fields);
        let ty = TypeMod { ty: SqlType::Record, typmod };
        // Fields keep their collations to themselves, so they cannot conflict.
        let call = TypedExpr::new(Kind::Call { call: Arc::new(call), args }, ty);
        Ok(call.with_collation(Default::default()))
    }
}

impl TypedExpr {
    /// Converts `ROW(...)` to a record. Returns other expressions unchanged.
    pub(crate) fn into_record(self) -> Result<TypedExpr, PlanError> {
        match Constructor::of(&self).filter(|_| matches!(self.kind, Kind::Row(_))) {
            Some(row) => Ok(row.into_record(self.ty.typmod)?.at(self.position)),
            None => Ok(self),
        }
    }
}

/// Returns the modifier of a call's result if the call passes on records from its arguments, as
/// `array_agg`, `unnest` and `lag` do.
pub(super) fn passed_modifier(returns: SqlType, args: &[TypedExpr]) -> Option<i32> {
    let is_row = |arg: &&TypedExpr| record::is_in(arg.ty.ty) && !arg.is_null_literal();
    let mut modifiers = args.iter().filter(is_row).map(|arg| arg.ty.typmod);
    let first = modifiers.next().filter(|_| record::is_in(returns))?;
    modifiers.all(|other| other == first).then_some(first)
}

impl Binder<'_> {
    /// Binds `ROW(...)`.
    pub(super) fn bind_row_call(
        &mut self,
        function: &Function,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let mut fields = Vec::new();
        let FunctionArguments::List(list) = &function.args else { return row(fields) };
        for arg in &list.args {
            fields.extend(match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(item)) => {
                    self.row_item(item, scope, clause)?
                }
                FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
                    self.relation_fields(name, scope)?
                }
                other => {
                    let message = format!("syntax error at or near \"{other}\"");
                    return Err(PlanError::new(PlanErrorKind::Syntax, message));
                }
            });
        }
        row(fields)
    }

    /// Binds `(a, b)`.
    pub(super) fn bind_tuple(
        &mut self,
        items: &[Expr],
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let mut fields = Vec::new();
        for item in items {
            fields.extend(self.row_item(item, scope, clause)?);
        }
        row(fields)
    }

    /// Binds one item of a row constructor.
    fn row_item(
        &mut self,
        item: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        self.bind_list_item(item, scope, clause)?.into_iter().map(TypedExpr::into_record).collect()
    }

    /// Binds one item of a row or of VALUES, where `t.*` and `(row).*` stand for all fields.
    pub(crate) fn bind_list_item(
        &mut self,
        item: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        if let Some(row) = expanded_row(item) {
            let row = self.bind_expr(row, scope, clause)?;
            return Ok(self.all_fields(&row)?.into_iter().map(|(_, field)| field).collect());
        }
        match item {
            Expr::QualifiedWildcard(name, _) => self.relation_fields(name, scope),
            item => Ok(vec![self.bind_expr(item, scope, clause)?]),
        }
    }

    fn relation_fields(
        &mut self,
        name: &ObjectName,
        scope: &Scope,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let whole = self.bind_whole_row(name, scope)?;
        match Constructor::of(&whole) {
            Some(row) => Ok(row.fields),
            None if self.row_type(whole.ty).is_some() => {
                Ok(self.all_fields(&whole)?.into_iter().map(|it| it.1).collect())
            }
            None => Ok(vec![whole]),
        }
    }

    /// Gives a newly constructed row value the modifier that identifies its fields.
    pub(crate) fn with_row_type(&mut self, mut value: TypedExpr) -> TypedExpr {
        if value.ty == TypeMod::plain(SqlType::Record)
            && let Some(Constructor { names, fields, .. }) = Constructor::of(&value)
        {
            let types = fields.iter().map(|field| match field.ty.ty {
                SqlType::Unknown => TypeMod::plain(SqlType::Text),
                _ => field.ty,
            });
            value.ty = self.anonymous_row(names.into_iter().zip(types).collect());
        }
        value
    }

    /// Returns the fields of a record type, if the statement determines them.
    pub(crate) fn row_type(&self, ty: TypeMod) -> Option<RowType> {
        if ty.ty != SqlType::Record {
            return None;
        }
        if let Some(id) = RowTypeId::of(ty) {
            return Some(
                self.namespace
                    .catalog
                    .row_fields(id)?
                    .into_iter()
                    .map(|it| (it.name, it.ty))
                    .collect(),
            );
        }
        let index = usize::try_from(ty.typmod - FIRST_MODIFIER).ok();
        index.and_then(|index| self.row_types.get(index).cloned()).or_else(|| {
            let declared = registry::record_fields(ty.typmod)?.into_iter();
            Some(declared.map(|(name, ty)| (name, TypeMod::plain(ty))).collect())
        })
    }

    /// `(value).name`
    pub(super) fn select_field(
        &mut self,
        value: TypedExpr,
        name: &str,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let error = |kind, message: String| Err(PlanError::new(kind, message).at(position));
        if value.ty.ty != SqlType::Record {
            let ty = value.ty.ty.sql_name();
            let message = format!(
                "column notation .{name} applied to type {ty}, which is not a composite type"
            );
            return error(PlanErrorKind::WrongObjectType, message);
        }
        let row_type = self.row_type(value.ty).unwrap_or_default();
        let mut found = row_type.iter().enumerate().filter(|(_, (known, _))| known == name);
        match (found.next(), found.next()) {
            (Some((index, (_, ty))), None) => self.field_at(value, index, *ty),
            (Some(_), Some(_)) => {
                let message = format!("column reference \"{name}\" is ambiguous");
                error(PlanErrorKind::AmbiguousColumn, message)
            }
            (None, _) => {
                let message = match self.namespace.catalog.row_type_name(value.ty) {
                    Some((_, ty)) => format!("column \"{name}\" not found in data type {ty}"),
                    None => format!("could not identify column \"{name}\" in record data type"),
                };
                error(PlanErrorKind::UndefinedColumn, message)
            }
        }
    }

    /// `(value).*`: returns the name and value of each field.
    pub(crate) fn all_fields(
        &mut self,
        value: &TypedExpr,
    ) -> Result<Vec<(String, TypedExpr)>, PlanError> {
        let Some(row_type) = self.row_type(value.ty) else {
            let message = match value.ty.ty {
                SqlType::Record => "record type has not been registered".to_owned(),
                ty => format!("type {} is not composite", ty.sql_name()),
            };
            return Err(PlanError::new(PlanErrorKind::WrongObjectType, message).at(value.position));
        };
        let fields = row_type.into_iter().enumerate();
        fields.map(|(at, (name, ty))| Ok((name, self.field_at(value.clone(), at, ty)?))).collect()
    }

    /// Returns the field with this index and type.
    pub(crate) fn field_at(
        &mut self,
        value: TypedExpr,
        index: usize,
        ty: TypeMod,
    ) -> Result<TypedExpr, PlanError> {
        let named = self.field_domain(value.ty, index);
        if let Some(field) = Constructor::of(&value).and_then(|it| it.fields.into_iter().nth(index))
        {
            let domain = named.unwrap_or(field.domain);
            return Ok(self.default_to_text(field)?.with_domain(domain));
        }
        let position = value.position;
        let declared = self.namespace.catalog.field_collation(value.ty, index);
        let declared = declared.or_else(|| self.variable_field_collation(&value, index));
        let of_variable = || self.type_of_variable(&value)?.fields.as_ref()?.get(index)?.domain;
        let domain = named
            .or_else(|| of_variable().map(super::domains::ValueDomain::Of))
            .unwrap_or_default();
        let index = TypedExpr::literal(Datum::Int4(index as i32), SqlType::Int4);
        let args = vec![value, index, TypedExpr::literal(Datum::Null, ty.ty)];
        let call = self.call("cortex_field", args, position, Clause::Select)?;
        Ok(TypedExpr { ty, domain, ..call }
            .with_collation(super::collation::Collated::of_column(ty.ty, declared)))
    }

    /// `IS NULL` holds if all fields are NULL, and `IS NOT NULL` if none is.
    pub(super) fn row_is_null(
        &mut self,
        value: TypedExpr,
        negated: bool,
    ) -> Result<TypedExpr, PlanError> {
        let position = value.position;
        let Some(row) = Constructor::of(&value) else {
            let args = vec![value, TypedExpr::literal(Datum::Bool(!negated), SqlType::Bool)];
            return self.call("cortex_fields_are_null", args, position, Clause::Select);
        };
        let test = |field| {
            let is_null = TypedExpr::boolean(Kind::IsNull(Box::new(field)));
            if negated { is_null.negate() } else { is_null }
        };
        Ok(TypedExpr::and(row.fields.into_iter().map(test).collect()).at(position))
    }

    /// Prepares two records for a comparison. Constructed fields are cast to the types of the
    /// other side. Records with the same field types get the same modifier, which lets the
    /// comparison use keys instead of checking the types of each value.
    pub(super) fn align_records(
        &mut self,
        left: TypedExpr,
        right: TypedExpr,
    ) -> Result<(TypedExpr, TypedExpr), PlanError> {
        let (Some(of_left), Some(of_right)) = (self.row_type(left.ty), self.row_type(right.ty))
        else {
            return Ok((left, right));
        };
        if of_left.len() != of_right.len() {
            return Ok((left, right));
        }
        let pairs = of_left.iter().zip(&of_right);
        let common = pairs.map(|((_, a), (_, b))| match (a.ty, b.ty) {
            // One side may be an untyped literal, which takes the type of the other side.
            (SqlType::Text, ty) | (ty, SqlType::Text) => Some(ty),
            (a, b) => registry::common_type(&[a, b], "ROW").ok(),
        });
        // The comparison itself reports fields that cannot be compared.
        let common = common.map(|ty| ty.filter(|ty| ty.is_comparable()));
        let Some(common) = common.collect::<Option<Vec<SqlType>>>() else {
            return Ok((left, right));
        };
        match (self.with_field_types(&left, &common)?, self.with_field_types(&right, &common)?) {
            (Some(left), Some(right)) => {
                let ty = left.ty;
                Ok((left, TypedExpr { ty, ..right }))
            }
            _ => Ok((left, right)),
        }
    }

    /// Returns the record with fields of these types, if implicit casts allow it.
    fn with_field_types(
        &mut self,
        value: &TypedExpr,
        types: &[SqlType],
    ) -> Result<Option<TypedExpr>, PlanError> {
        let Some(mut row) = Constructor::of(value) else {
            let own = self.row_type(value.ty).unwrap_or_default();
            return Ok(own.iter().map(|(_, ty)| &ty.ty).eq(types).then(|| value.clone()));
        };
        for (field, ty) in row.fields.iter_mut().zip(types) {
            if !registry::can_cast(field.ty.ty, *ty, CastContext::Implicit) {
                return Ok(None);
            }
            *field = self.coerce(field.clone(), TypeMod::plain(*ty), CastContext::Implicit)?;
        }
        Ok(Some(self.with_row_type(row.into_record(-1)?.at(value.position))))
    }
}

/// Returns the `(row)` of `(row).*`.
pub(super) fn expanded_row(expr: &Expr) -> Option<&Expr> {
    let Expr::CompoundFieldAccess { root, access_chain } = expr else { return None };
    matches!(access_chain[..], [AccessExpr::Dot(Expr::Wildcard(_))]).then_some(&**root)
}

fn row(fields: Vec<TypedExpr>) -> Result<TypedExpr, PlanError> {
    if fields.len() > FIELDS_MAX {
        let message = format!("ROW expressions can have at most {FIELDS_MAX} entries");
        return Err(PlanError::new(PlanErrorKind::TooManyColumns, message));
    }
    Ok(TypedExpr::new(Kind::Row(fields), SqlType::Record))
}

impl Binder<'_> {
    /// Returns the type of rows with these fields. It is valid only within the statement.
    pub(crate) fn anonymous_row(&mut self, fields: RowType) -> TypeMod {
        let known = self.row_types.iter().position(|known| *known == fields);
        let typmod = FIRST_MODIFIER + known.unwrap_or(self.row_types.len()) as i32;
        self.row_types.extend(known.is_none().then_some(fields));
        TypeMod { ty: SqlType::Record, typmod }
    }

    /// Converts the fields of a row to those of a named row type. Gives back a value that is not
    /// a row, or whose fields are not known yet.
    pub(super) fn as_named_row(
        &mut self,
        value: TypedExpr,
        to: TypeMod,
        context: CastContext,
    ) -> Result<Result<TypedExpr, TypedExpr>, PlanError> {
        let wanted = RowTypeId::of(to)
            .filter(|_| to.ty == SqlType::Record)
            .and_then(|id| self.namespace.catalog.row_fields(id));
        let (Some(wanted), Some(row)) = (wanted, Constructor::of(&value)) else {
            return Ok(Err(value));
        };
        let name = self.namespace.catalog.row_type_name(to).map_or("record", |it| it.1);
        let mismatch = |detail: String| {
            PlanError::new(
                PlanErrorKind::CannotCoerce,
                format!("cannot cast type record to {name}"),
            )
            .with_detail(detail)
            .at(value.position)
        };
        if row.fields.len() != wanted.len() {
            return Err(mismatch(format!(
                "Input has too {} columns.",
                if row.fields.len() < wanted.len() { "few" } else { "many" }
            )));
        }
        let mut fields = Vec::new();
        for ((field, wanted), number) in row.fields.into_iter().zip(&wanted).zip(1..) {
            let detail = format!(
                "Cannot cast type {} to {} in column {number}.",
                field.ty.ty.sql_name(),
                wanted.ty.ty.sql_name()
            );
            let field =
                self.try_coerce(field, wanted.ty, context)?.map_err(|_| mismatch(detail))?;
            fields.push(self.as_domain(field, wanted.domain, Clause::Select)?);
        }
        let names = wanted.into_iter().map(|it| it.name).collect();
        Constructor { names, fields, exists: row.exists }.into_record(to.typmod).map(Ok)
    }

    /// Returns a row with one field replaced by the result of `change`.
    pub(super) fn with_field(
        &mut self,
        row: TypedExpr,
        name: &str,
        change: impl FnOnce(&mut Self, TypedExpr) -> Result<TypedExpr, PlanError>,
    ) -> Result<TypedExpr, PlanError> {
        let field = self.select_field(row.clone(), name, None)?;
        let (names, mut fields): (Vec<String>, Vec<TypedExpr>) =
            self.all_fields(&row)?.into_iter().unzip();
        if let Some(place) = names.iter().position(|it| it == name) {
            fields[place] = change(self, field)?;
        }
        let row = Constructor { names, fields, exists: None }.into_record(row.ty.typmod)?;
        self.with_field_domains(row)
    }
}

/// Returns the fields of a row type with their numbers, which stay the same across changes.
pub fn numbered_fields(catalog: &Catalog, id: RowTypeId) -> Vec<(usize, RowField)> {
    let numbers: Vec<usize> = match catalog.types.get(&id.owner()).and_then(|it| it.composite()) {
        Some(composite) => composite.live().map(|it| it.0).collect(),
        None => catalog.relation_columns(id.owner()).into_iter().flatten().map(|it| it.0).collect(),
    };
    numbers.into_iter().zip(catalog.row_fields(id).into_iter().flatten()).collect()
}

/// Returns the field of this name with its number.
pub(crate) fn field_named(
    catalog: &Catalog,
    id: RowTypeId,
    name: &str,
) -> Option<(usize, RowField)> {
    numbered_fields(catalog, id).into_iter().find(|it| it.1.name == name)
}
