//! Binds assignments to parts of a column.
//!
//! Examples are `SET a[2] = 5`, `SET a[1:2] = '{3,4}'` and `SET j['k'] = '1'`.
//!
//! sqlparser accepts only names on the left side, so our parser returns `a = MARK(a[2], 5)`. That
//! call binds to the column's whole new value.

use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::{AccessExpr, Expr, Subscript};

use super::{insert::is_default, update::arguments_of};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        subscripts::{ArraySubscript, not_subscripted},
        typed::Kind,
        types::Target,
    },
};

pub use cortex_sql_parser::marks::PART_MARK;

/// Maximum subscripts of one target, which also limits the depth of the resulting document.
const SUBSCRIPTS_MAX: usize = 64;

/// Maximum parts that one statement assigns. Each nests a call around the previous ones.
const PARTS_MAX: usize = 200;

pub(super) fn check_parts(n_parts: usize) -> Result<(), PlanError> {
    if n_parts <= PARTS_MAX {
        return Ok(());
    }
    let message = format!("a statement may assign to at most {PARTS_MAX} parts of columns");
    Err(PlanError::new(PlanErrorKind::TooComplex, message).with_hint("Assign the whole value."))
}

/// The subscripts after the column's name, with the assigned value.
pub(super) struct Part<'a> {
    path: &'a [AccessExpr],
    value: &'a Expr,
}

impl<'a> Part<'a> {
    /// `None` for the value of a whole column.
    pub(super) fn of(assigned: &'a Expr) -> Option<Part<'a>> {
        let [Expr::CompoundFieldAccess { access_chain, .. }, value] =
            arguments_of(assigned, PART_MARK)?[..]
        else {
            return None;
        };
        Part::new(access_chain, value)
    }

    /// Returns `None` if the chain has the name of a field.
    pub(super) fn new(access_chain: &'a [AccessExpr], value: &'a Expr) -> Option<Part<'a>> {
        Some(Part { path: access_chain, value })
    }
}

impl Binder<'_> {
    /// `whole` with the part assigned.
    pub(super) fn bind_part(
        &mut self,
        whole: TypedExpr,
        part: &Part<'_>,
        target: Target<'_>,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if is_default(part.value) {
            return Err(PlanError::unsupported(
                "cannot set an array element to DEFAULT",
                "Write the value.",
            ));
        }
        if part.path.len() > SUBSCRIPTS_MAX {
            let message =
                format!("a column may be assigned to with at most {SUBSCRIPTS_MAX} subscripts");
            return Err(PlanError::new(PlanErrorKind::TooComplex, message));
        }
        let leading = part.path.iter().map_while(|access| match access {
            AccessExpr::Subscript(subscript) => Some(subscript),
            AccessExpr::Dot(_) => None,
        });
        let subscripts: Vec<&Subscript> = leading.collect();
        let value = match part.path {
            [] => return self.bind_assignment(part.value, scope, clause, target),
            [AccessExpr::Dot(Expr::Identifier(name)), path @ ..] => {
                return self.with_field(
                    whole,
                    &cortex_sql_parser::fold_ident(name),
                    |binder, field| {
                        let target = Target { ty: field.ty, ..target };
                        binder.bind_part(field, &Part { path, ..*part }, target, scope, clause)
                    },
                );
            }
            path if subscripts.len() < path.len() => {
                let indexes = subscripts
                    .iter()
                    .map(|it| self.bind_subscript(it, scope, clause))
                    .collect::<Result<_, _>>()?;
                let element = self.subscripted(whole.clone(), indexes, None, clause)?;
                let target = Target { ty: element.ty, ..target };
                self.bind_part(
                    element,
                    &Part { path: &path[subscripts.len()..], ..*part },
                    target,
                    scope,
                    clause,
                )?
            }
            _ => self.bind_expr(part.value, scope, clause)?,
        };
        let assigned = match (target.ty.ty, &subscripts[..]) {
            (SqlType::Array(_), subscripts) => {
                let subscripts = subscripts.iter().map(|it| self.bind_subscript(it, scope, clause));
                let subscripts = subscripts.collect::<Result<_, _>>()?;
                self.with_elements(whole, subscripts, value, target)?
            }
            (SqlType::Jsonb, subscripts) => {
                let steps = subscripts.iter().map(|subscript| match subscript {
                    Subscript::Index { index } => self.bind_expr(index, scope, clause),
                    Subscript::Slice { .. } => Err(not_subscripted(SqlType::Jsonb)),
                });
                let steps = steps.collect::<Result<_, _>>()?;
                self.with_member(whole, steps, value, target)?
            }
            (SqlType::Point, [subscript]) => {
                let index = self.bind_coordinate(subscript, scope, clause)?;
                let value = self.assign(value, Target { ty: SqlType::Float8.into(), ..target })?;
                self.call("cortex_assign_coordinate", vec![whole, index, value], None, clause)?
            }
            (SqlType::Hstore, [Subscript::Index { index }]) => {
                let text = Target { ty: SqlType::Text.into(), ..target };
                let pair = vec![
                    self.bind_assignment(index, scope, clause, text)?,
                    self.assign(value, text)?,
                ];
                // The array form rejects a NULL key.
                let pair = TypedExpr::new(Kind::Array(pair), SqlType::Array(&SqlType::Text));
                let pair = self.call("hstore", vec![pair], None, clause)?;
                let whole = self.or_empty(whole, "")?;
                self.binary("||", whole, pair, None)?
            }
            (ty, _) => return Err(not_subscripted(ty)),
        };
        self.assign(assigned, target)
    }

    fn with_elements(
        &mut self,
        array: TypedExpr,
        subscripts: Vec<ArraySubscript>,
        value: TypedExpr,
        target: Target<'_>,
    ) -> Result<TypedExpr, PlanError> {
        if let [ArraySubscript::Slice(Some(first), Some(last))] = &subscripts[..] {
            let args = vec![array, first.clone(), last.clone(), self.assign(value, target)?];
            return self.call("cortex_assign_slice", args, None, Clause::Update);
        }
        if subscripts.iter().any(|it| matches!(it, ArraySubscript::Slice(..))) {
            return self.with_slices(array, subscripts, value, target);
        }
        let indexes = subscripts.into_iter().filter_map(|subscript| match subscript {
            ArraySubscript::Index(index) => Some(index),
            ArraySubscript::Slice(..) => None,
        });
        let indexes = Kind::Array(indexes.collect());
        let indexes = TypedExpr::new(indexes, SqlType::Array(&SqlType::Int4));
        let ty = TypeMod { ty: target.ty.ty.element().unwrap_or(target.ty.ty), ..target.ty };
        let args = vec![array, indexes, self.assign(value, Target { ty, ..target })?];
        self.call("cortex_assign_element", args, None, Clause::Update)
    }

    /// Assigns to a slice with several dimensions or omitted bounds. There `[n]` means `[1:n]`.
    fn with_slices(
        &mut self,
        array: TypedExpr,
        subscripts: Vec<ArraySubscript>,
        value: TypedExpr,
        target: Target<'_>,
    ) -> Result<TypedExpr, PlanError> {
        let one = || TypedExpr::literal(Datum::Int4(1), SqlType::Int4);
        let bounds = subscripts.into_iter().flat_map(|subscript| match subscript {
            ArraySubscript::Index(upper) => [Some(one()), Some(upper)],
            ArraySubscript::Slice(lower, upper) => [lower, upper],
        });
        let (written, bounds): (Vec<TypedExpr>, Vec<TypedExpr>) = bounds
            .map(|bound| {
                let is_written = TypedExpr::literal(Datum::Bool(bound.is_some()), SqlType::Bool);
                (is_written, bound.unwrap_or_else(one))
            })
            .unzip();
        let bounds = TypedExpr::new(Kind::Array(bounds), SqlType::Array(&SqlType::Int4));
        let written = TypedExpr::new(Kind::Array(written), SqlType::Array(&SqlType::Bool));
        let args = vec![array, bounds, written, self.assign(value, target)?];
        self.call("cortex_assign_slices", args, None, Clause::Update)
    }

    fn with_member(
        &mut self,
        document: TypedExpr,
        steps: Vec<TypedExpr>,
        value: TypedExpr,
        target: Target<'_>,
    ) -> Result<TypedExpr, PlanError> {
        let is_array = steps.first().is_some_and(|step| step.ty.ty.is_number());
        let document = self.or_empty(document, if is_array { "[]" } else { "{}" })?;
        let args = vec![document, self.json_path(steps)?, self.assign(value, target)?];
        self.call("cortex_assign_member", args, None, Clause::Update)
    }

    fn or_empty(&mut self, value: TypedExpr, empty: &str) -> Result<TypedExpr, PlanError> {
        let ty = value.ty;
        let empty =
            self.cast(TypedExpr::literal(Datum::Text(empty.into()), SqlType::Unknown), ty)?;
        Ok(TypedExpr::new(Kind::Coalesce(vec![value, empty]), ty))
    }
}

impl Binder<'_> {
    /// Binds the call that stands for a PL/pgSQL assignment to a part of a variable.
    pub(in crate::bind) fn bind_assigned_part(
        &mut self,
        function: &sqlparser::ast::Function,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        use cortex_sql_parser::plpgsql::ASSIGN_PART;
        if function
            .name
            .0
            .first()
            .and_then(|it| it.as_ident())
            .is_none_or(|it| it.value != ASSIGN_PART)
        {
            return Ok(None);
        }
        let call = Expr::Function(function.clone());
        let Some([whole, Expr::CompoundFieldAccess { access_chain, .. }, value]) =
            arguments_of(&call, ASSIGN_PART).and_then(|it| <[&Expr; 3]>::try_from(it).ok())
        else {
            return Ok(None);
        };
        let whole = self.bind_expr(whole, scope, clause)?;
        let target = Target { column: "variable", ty: whole.ty };
        self.bind_part(whole, &Part { path: access_chain, value }, target, scope, clause).map(Some)
    }
}
