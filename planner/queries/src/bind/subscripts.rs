//! Binds subscripts and field selections: `a[1]`, `a[1:2]`, `j['key']` and `(r).field`.

use cortex_functions::registry::CastContext;
use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueErrorKind,
    value::array::{DIMENSIONS_MAX, too_many_dimensions},
};
use sqlparser::ast::{AccessExpr, Expr, Ident, Subscript, Value};

use super::{
    Binder,
    names::{Clause, Scope},
    repeated::Repeated,
    typed::{Kind, TypedExpr},
};
use crate::{PlanError, PlanErrorKind};

impl Binder<'_> {
    /// `a[1]`, `a[1:2]`, `a[1][2]`, `j['key']`.
    pub(super) fn bind_subscripts(
        &mut self,
        root: &Expr,
        chain: &[AccessExpr],
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.start(root);
        let record = self.bind_record_column(root, chain, scope, clause)?;
        let (mut value, chain) = match (record, column_in_front(root, chain)) {
            (Some(record), _) => (record, chain),
            (None, (Some(column), chain)) => (self.bind_column(&column, scope, clause)?, chain),
            (None, (None, chain)) => (self.bind_typed(root, scope, clause)?, chain),
        };
        let mut chain = chain.iter().peekable();
        while let Some(access) = chain.next() {
            let subscript = match access {
                AccessExpr::Subscript(subscript) => subscript,
                AccessExpr::Dot(Expr::Identifier(name)) => {
                    let at = self.position(name.span);
                    self.note_field(value.ty, name);
                    value = self.select_field(value, &super::names::fold_ident(name), at)?;
                    continue;
                }
                AccessExpr::Dot(_) => {
                    return Err(PlanError::unsupported(
                        "row expansion via \"*\" is not supported here",
                        "Name the fields.",
                    )
                    .at(position));
                }
            };
            if let Some(element) = value.ty.ty.element() {
                let mut subscripts = vec![self.bind_subscript(subscript, scope, clause)?];
                while let Some(AccessExpr::Subscript(next)) = chain.peek()
                    && !(element == SqlType::Jsonb && names_member(next))
                {
                    subscripts.push(self.bind_subscript(next, scope, clause)?);
                    chain.next();
                }
                let element = self.element_domain(value.domain);
                let domain =
                    match subscripts.iter().all(|it| matches!(it, ArraySubscript::Index(_))) {
                        true => element,
                        false => element.array(false),
                    };
                value = self.subscripted(value, subscripts, position, clause)?.with_domain(domain);
                continue;
            }
            match (value.ty.ty, subscript) {
                (SqlType::Name, Subscript::Index { index }) => {
                    value = self.bind_letter(value, index, scope, clause)?;
                }
                (SqlType::Point, _) => {
                    let args = vec![value, self.bind_coordinate(subscript, scope, clause)?];
                    value = self.call("cortex_coordinate", args, position, clause)?;
                }
                (SqlType::Jsonb, Subscript::Index { index }) => {
                    let index = self.bind_expr(index, scope, clause)?;
                    let path = self.json_path(vec![index])?;
                    value = self.binary("#>", value, path, position)?;
                }
                (SqlType::Hstore, Subscript::Index { index }) => {
                    let key = self.bind_expr(index, scope, clause)?;
                    value = self.bind_hstore_subscript(value, key, position)?;
                }
                (ty, _) => return Err(not_subscripted(ty).at(position)),
            }
        }
        Ok(value)
    }

    /// Binds `[0]` after a point.
    pub(super) fn bind_coordinate(
        &mut self,
        subscript: &Subscript,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        match self.bind_subscript(subscript, scope, clause)? {
            ArraySubscript::Index(index) => Ok(index),
            ArraySubscript::Slice(..) => Err(PlanError::unsupported(
                "slices of fixed-length arrays not implemented",
                "Use the subscripts [0] and [1].",
            )),
        }
    }

    /// `h['key']`
    fn bind_hstore_subscript(
        &mut self,
        value: TypedExpr,
        key: TypedExpr,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        let key = self.coerce(key, TypeMod::plain(SqlType::Text), CastContext::Assignment)?;
        self.binary("->", value, key, position)
    }

    /// Binds `[1]` or `[1:2]` after an array.
    pub(super) fn bind_subscript(
        &mut self,
        subscript: &Subscript,
        scope: &Scope,
        clause: Clause,
    ) -> Result<ArraySubscript, PlanError> {
        let mut whole = |index: &Expr| {
            let index = self.bind_expr(index, scope, clause)?;
            if !index.ty.ty.is_number() && index.ty.ty != SqlType::Unknown {
                let message = "array subscript must have type integer";
                return Err(
                    PlanError::new(PlanErrorKind::DatatypeMismatch, message).at(index.position)
                );
            }
            self.cast(index, TypeMod::plain(SqlType::Int4))
        };
        let mut bound = |index: &Option<Expr>| index.as_ref().map(&mut whole).transpose();
        match subscript {
            Subscript::Slice { lower_bound, upper_bound, stride: None } => {
                Ok(ArraySubscript::Slice(bound(lower_bound)?, bound(upper_bound)?))
            }
            Subscript::Slice { .. } => {
                Err(PlanError::new(PlanErrorKind::Syntax, "array slices cannot have a stride"))
            }
            Subscript::Index { index } => whole(index).map(ArraySubscript::Index),
        }
    }

    /// Applies all subscripts of an array. They select one element, or a slice if any of them is a
    /// slice: `a[1:2][3]` is `a[1:2][1:3]`.
    pub(super) fn subscripted(
        &mut self,
        array: TypedExpr,
        subscripts: Vec<ArraySubscript>,
        position: Option<usize>,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if subscripts.len() > DIMENSIONS_MAX {
            let message = too_many_dimensions(subscripts.len());
            return Err(PlanError::new(
                PlanErrorKind::Value(ValueErrorKind::LimitExceeded),
                message,
            )
            .at(position));
        }
        let mut args = vec![array];
        if subscripts.iter().all(|it| matches!(it, ArraySubscript::Index(_))) {
            args.extend(subscripts.into_iter().filter_map(|it| match it {
                ArraySubscript::Index(index) => Some(index),
                ArraySubscript::Slice(..) => None,
            }));
            return self.call("array_subscript", args, position, clause);
        }
        // The function treats NULL as an open end, but an explicit NULL bound must yield NULL.
        let mut unknown = Vec::new();
        let mut repeated = Repeated::default();
        for subscript in subscripts {
            let (lower, upper) = match subscript {
                ArraySubscript::Index(index) => {
                    (Some(TypedExpr::literal(Datum::Int4(1), SqlType::Int4)), Some(index))
                }
                ArraySubscript::Slice(lower, upper) => (lower, upper),
            };
            for bound in [lower, upper] {
                args.push(match bound {
                    None => TypedExpr::literal(Datum::Null, SqlType::Int4),
                    Some(bound) if matches!(&bound.kind, Kind::Literal(it) if !it.is_null()) => {
                        bound
                    }
                    Some(bound) => {
                        let bound = repeated.argument(bound);
                        unknown.push(TypedExpr::boolean(Kind::IsNull(Box::new(bound.clone()))));
                        bound
                    }
                });
            }
        }
        let part = self.call("array_slice", args, position, clause)?;
        if unknown.is_empty() {
            return Ok(part);
        }
        let ty = part.ty;
        let nothing = TypedExpr::new(Kind::Literal(Datum::Null), ty);
        let branches = vec![(TypedExpr::or(unknown), nothing)];
        let kind = Kind::Case { branches, otherwise: Some(Box::new(part)) };
        Ok(repeated.around(TypedExpr::new(kind, ty).at(position)))
    }

    /// Converts the subscripts of `j['key'][1]` to a text array.
    pub(super) fn json_path(&mut self, steps: Vec<TypedExpr>) -> Result<TypedExpr, PlanError> {
        let steps = steps.into_iter().map(|step| self.json_step(step)).collect::<Result<_, _>>()?;
        Ok(TypedExpr::new(Kind::Array(steps), SqlType::Array(&SqlType::Text)))
    }

    fn json_step(&mut self, step: TypedExpr) -> Result<TypedExpr, PlanError> {
        let at = step.position;
        let ty = step.ty.ty;
        let whole = matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8);
        if !whole && !matches!(ty, SqlType::Unknown | SqlType::Text | SqlType::Varchar) {
            return Err(PlanError::new(
                PlanErrorKind::DatatypeMismatch,
                format!("subscript type {} is not supported", ty.sql_name()),
            )
            .with_hint("jsonb subscript must be coercible to either integer or text.")
            .at(at));
        }
        self.cast(step, TypeMod::plain(SqlType::Text))
    }
}

/// Returns the error for a subscript that a type does not support.
pub(super) fn not_subscripted(ty: SqlType) -> PlanError {
    let message = match ty {
        SqlType::Hstore => {
            return PlanError::new(PlanErrorKind::Unsupported, "hstore allows only one subscript");
        }
        SqlType::Jsonb => "jsonb subscript does not support slices".to_owned(),
        _ => format!(
            "cannot subscript type {} because it does not support subscripting",
            ty.sql_name()
        ),
    };
    PlanError::new(PlanErrorKind::DatatypeMismatch, message)
}

/// One subscript of an array. An omitted bound is `None`.
#[expect(clippy::large_enum_variant, reason = "an array has at most six subscripts")]
pub(super) enum ArraySubscript {
    Index(TypedExpr),
    Slice(Option<TypedExpr>, Option<TypedExpr>),
}

/// `['key']`: in an array of jsonb it is a step into the element.
fn names_member(subscript: &Subscript) -> bool {
    let Subscript::Index { index: Expr::Value(value) } = subscript else { return false };
    matches!(&value.value, Value::SingleQuotedString(text) if text.trim().parse::<i32>().is_err())
}

/// Splits `t.a[1]` or `(t).a`, which the parser reads as fields of a value `t`, into the column's
/// name and the remaining accesses. The name is `None` if the expression starts otherwise.
fn column_in_front<'e>(
    root: &Expr,
    chain: &'e [AccessExpr],
) -> (Option<Vec<Ident>>, &'e [AccessExpr]) {
    let mut inner = root;
    while let Expr::Nested(next) = inner {
        inner = next;
    }
    let mut parts = match inner {
        Expr::Identifier(ident) => vec![ident.clone()],
        Expr::CompoundIdentifier(parts) => parts.clone(),
        _ => return (None, chain),
    };
    let fields = chain.iter().map_while(|access| match access {
        AccessExpr::Dot(Expr::Identifier(ident)) => Some(ident.clone()),
        AccessExpr::Dot(_) | AccessExpr::Subscript(_) => None,
    });
    let before = parts.len();
    // After `(t).a`, further names are fields of the column.
    parts.extend(fields.take(if matches!(root, Expr::Nested(_)) { 1 } else { usize::MAX }));
    match parts.len() - before {
        0 => (None, chain),
        fields => (Some(parts), &chain[fields..]),
    }
}
