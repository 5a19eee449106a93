//! `enum_first`, `enum_last` and `enum_range`.
//!
//! Shards know no enum types, so the binder computes these functions. A check, a default or the
//! condition of a trigger keeps the call as a mark around the result, which ADD VALUE replaces.

use cortex_shard_api::{
    Datum, ScalarExpr, SqlType,
    expr::children_mut,
    value::{
        ArrayValue,
        enumerated::{EnumTypes, EnumValues},
    },
};

use super::{Binder, Clause, TypedExpr, syntax_marks::mark_call, typed::Kind};
use crate::{
    PlanError, PlanErrorKind,
    catalog::{require_upgrade, written_calls::WrittenCall},
};

/// A function of an enum type alone.
#[derive(Clone, Copy)]
enum Function {
    First,
    Last,
    Range,
}

impl Function {
    fn named(name: &str) -> Option<Function> {
        [Function::First, Function::Last, Function::Range].into_iter().find(|it| it.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Function::First => "enum_first",
            Function::Last => "enum_last",
            Function::Range => "enum_range",
        }
    }
}

/// A call of such a function, whose argument only names the type.
#[derive(Clone, Copy)]
pub(crate) struct EnumCall {
    function: Function,
    pub ty: SqlType,
}

impl EnumCall {
    /// Returns the call and its stored result if the expression is a mark.
    pub fn of(expr: &ScalarExpr) -> Option<(EnumCall, &Datum)> {
        let WrittenCall { routine: None, args, body: ScalarExpr::Literal { value, .. } } =
            WrittenCall::of(expr)?
        else {
            return None;
        };
        let [ScalarExpr::Literal { value: Datum::Text(name), .. }, null] = args[..] else {
            return None;
        };
        Some((EnumCall { function: Function::named(name)?, ty: null.ty().ty }, value))
    }

    pub fn name(self) -> &'static str {
        self.function.name()
    }

    /// Returns the values of the type that the result contains.
    fn selected(self, all: &[String]) -> &[String] {
        match self.function {
            Function::First => &all[..all.len().min(1)],
            Function::Last => &all[all.len().saturating_sub(1)..],
            Function::Range => all,
        }
    }

    fn result(self, selected: &[String]) -> Datum {
        let mut values = selected.iter().map(|it| Datum::Enum(it.as_str().into()));
        match self.function {
            Function::Range => Datum::Array(Box::new(ArrayValue::flat(self.ty, values.collect()))),
            Function::First | Function::Last => values.next().unwrap_or(Datum::Null),
        }
    }

    fn result_for(self, known: &EnumValues) -> Datum {
        self.result(self.selected(&known.values))
    }

    fn constant(self, result: Datum) -> TypedExpr {
        let array = self.ty.array().filter(|_| matches!(self.function, Function::Range));
        TypedExpr::literal(result, array.unwrap_or(self.ty))
    }

    /// Returns the result inside a mark.
    pub fn marked(self, result: Datum) -> TypedExpr {
        let name = TypedExpr::literal(Datum::Text(self.name().into()), SqlType::Text);
        mark_call(None, &[name, TypedExpr::literal(Datum::Null, self.ty)], self.constant(result))
    }
}

/// Gives the marked calls their results for these types. Returns true if a result has changed.
#[doc(hidden)]
pub fn update_enum_calls(exprs: Vec<&mut ScalarExpr>, types: &EnumTypes) -> bool {
    let mut is_changed = false;
    for expr in exprs {
        let Some((call, _)) = EnumCall::of(expr) else {
            is_changed |= update_enum_calls(children_mut(expr), types);
            continue;
        };
        if let Some(known) = types.get(&call.ty.oid())
            && let ScalarExpr::Case { otherwise: Some(old), .. } = expr
        {
            let new = ScalarExpr::literal(call.result_for(known), old.ty().ty);
            is_changed |= !new.is_same(old);
            **old = new;
        }
    }
    is_changed
}

impl Binder<'_> {
    /// Binds a call of one of these functions. Returns `None` for any other call.
    pub(super) fn enum_call(
        &mut self,
        name: &str,
        args: &[TypedExpr],
    ) -> Result<Option<TypedExpr>, PlanError> {
        let ty = args.iter().map(|arg| arg.ty.ty).find(|ty| matches!(ty, SqlType::Enum(_)));
        let (Some(function), Some(ty)) = (Function::named(name), ty) else { return Ok(None) };
        let settings = self.settings;
        let known = settings.enums.get(&ty.oid()).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::Internal,
                format!("the values of type {} are not known", ty.sql_name()),
            )
        })?;
        let call = EnumCall { function, ty };
        let is_stored = self.is_check || self.routines.keeps_calls;
        let constant = |selected: &[String]| {
            selected.iter().try_for_each(|it| known.usable(it).map(drop))?;
            Ok::<_, PlanError>(call.constant(call.result(selected)))
        };
        let whole = || match is_stored {
            true => Ok(call.marked(call.result_for(known))),
            false => constant(call.selected(&known.values)),
        };
        Ok(Some(match (function, args) {
            (_, [_]) => whole()?,
            (Function::Range, [first, last]) => match (&first.kind, &last.kind) {
                // The earlier release can store only the constant.
                (Kind::Literal(first), Kind::Literal(last))
                    if !is_stored || require_upgrade(name).is_err() =>
                {
                    constant(between(known, first, last)?)?
                }
                _ => {
                    let args = vec![whole()?, first.clone(), last.clone()];
                    self.call("cortex_array_between", args, None, Clause::Select)?
                }
            },
            _ => return Ok(None),
        }))
    }
}

/// Returns the values between two inclusive bounds. NULL leaves the range open.
fn between<'v>(
    known: &'v EnumValues,
    first: &Datum,
    last: &Datum,
) -> Result<&'v [String], PlanError> {
    let (first, last, all) = (bound(first, known)?, bound(last, known)?, &known.values);
    let start = first.map_or(0, |first| all.partition_point(|it| it.as_str() < first));
    let end = last.map_or(all.len(), |last| all.partition_point(|it| it.as_str() <= last));
    Ok(all.get(start..end).unwrap_or_default())
}

fn bound<'v>(value: &'v Datum, known: &'v EnumValues) -> Result<Option<&'v str>, PlanError> {
    Ok(match value {
        Datum::Enum(value) => Some(&**value),
        Datum::Text(label) => Some(known.value(label)?),
        _ => None,
    })
}
