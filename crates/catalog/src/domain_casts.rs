//! Casts to domains in bound expressions.
//!
//! A bound value has only the base type of its domain. The cast is a CASE that tests the
//! constraints, and its first condition is a marker with the OID of the domain:
//!
//! ```text
//!   CASE WHEN domain_check(true, '', '16390') AND domain_check(v > 0, 'positive', 'c') THEN v END
//! ```
//!
//! The marker is always true, and processes of the earlier release can evaluate it.

use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TypeMod, expr::children_mut};

use super::{Domain, UserType};

const CHECK: &str = "domain_check(bool,text,text)";
const NOT_NULL: &str = "domain_not_null(bool,text)";

/// A cast to a domain or to an array of a domain.
#[derive(Clone, Copy, Debug)]
pub struct DomainCast<'e> {
    /// See `Catalog::type_by_oid`.
    pub domain: Oid,
    /// The operand, converted to the base type.
    pub value: &'e ScalarExpr,
}

impl<'e> DomainCast<'e> {
    /// Returns the cast that an expression is.
    pub fn of(expr: &'e ScalarExpr) -> Option<DomainCast<'e>> {
        let (conditions, value) = guarded_value(expr)?;
        let ScalarExpr::Call { function, args, .. } = conditions.first()? else { return None };
        match args.as_slice() {
            [_, name, oid] if function == CHECK && text_of(name) == Some("") => {
                Some(DomainCast { domain: Oid(text_of(oid)?.parse().ok()?), value })
            }
            _ => None,
        }
    }
}

/// Returns the arguments of the call of `domain_check` that marks a cast.
pub fn marker_arguments(domain: Oid) -> [(Datum, SqlType); 3] {
    let text = |text: &str| (Datum::Text(text.into()), SqlType::Text);
    [(Datum::Bool(true), SqlType::Bool), text(""), text(&domain.0.to_string())]
}

/// Removes the markers, as the optimizer does in a query: they are constant.
pub fn remove_markers(expr: &mut ScalarExpr) {
    children_mut(expr).into_iter().for_each(remove_markers);
    if DomainCast::of(expr).is_some()
        && let ScalarExpr::Case { branches, .. } = expr
        && let ScalarExpr::And(conditions) = &mut branches[0].0
        && conditions.len() > 1
    {
        conditions.remove(0);
        if conditions.len() == 1 {
            branches[0].0 = conditions.remove(0);
        }
    }
}

/// Adds the marker if the expression is a cast that an earlier release stored without it. `named`
/// returns the types with a name, the likeliest first.
///
/// The name alone is not enough: the domain may be in another schema, or dropped and created again.
pub(super) fn add_marker<'c>(expr: &mut ScalarExpr, named: impl Fn(&str) -> Vec<&'c UserType>) {
    let Some((conditions, value)) = guarded_value(expr) else { return };
    let Some(name) = conditions.first().and_then(domain_name) else { return };
    if conditions.iter().any(|condition| domain_name(condition) != Some(name)) {
        return;
    }
    let is_meant = |ty: &&UserType| ty.domain().is_some_and(|it| is_cast_to(it, conditions, value));
    let Some(domain) = named(name).into_iter().find(is_meant) else { return };
    let args =
        marker_arguments(domain.oid).map(|(value, ty)| ScalarExpr::literal(value, ty)).into();
    let marker =
        ScalarExpr::Call { function: CHECK.to_owned(), args, ty: TypeMod::plain(SqlType::Bool) };
    let marked = ScalarExpr::And([&[marker][..], conditions].concat());
    if let ScalarExpr::Case { branches, .. } = expr {
        branches[0].0 = marked;
    }
}

/// True if the conditions are exactly the domain's constraints, applied to `value`.
fn is_cast_to(domain: &Domain, conditions: &[ScalarExpr], value: &ScalarExpr) -> bool {
    let mut tested = Vec::new();
    for condition in conditions {
        if let ScalarExpr::Call { function, args, .. } = condition
            && function == CHECK
        {
            tested.extend(args.first());
        }
    }
    domain.base.ty == value.ty().ty
        && domain.not_null == (conditions.len() > tested.len())
        && domain.checks.len() == tested.len()
        && domain.checks.iter().all(|check| {
            let mut expected = check.expr.clone();
            replace_columns(&mut expected, value);
            tested.iter().any(|it| it.is_same(&expected))
        })
}

fn replace_columns(expr: &mut ScalarExpr, value: &ScalarExpr) {
    match expr {
        ScalarExpr::Column { .. } => *expr = value.clone(),
        _ => children_mut(expr).into_iter().for_each(|child| replace_columns(child, value)),
    }
}

/// Splits `CASE WHEN a AND b THEN value END` into its conditions and its value.
fn guarded_value(expr: &ScalarExpr) -> Option<(&[ScalarExpr], &ScalarExpr)> {
    let ScalarExpr::Case { branches, otherwise: None, .. } = expr else { return None };
    match branches.as_slice() {
        [(ScalarExpr::And(conditions), value)] => Some((conditions.as_slice(), value)),
        [(condition, value)] => Some((std::slice::from_ref(condition), value)),
        _ => None,
    }
}

/// Returns the name of the domain whose constraint a condition tests.
fn domain_name(condition: &ScalarExpr) -> Option<&str> {
    match condition {
        ScalarExpr::Call { function, args, .. } if function == CHECK || function == NOT_NULL => {
            text_of(args.get(1)?)
        }
        _ => None,
    }
}

fn text_of(expr: &ScalarExpr) -> Option<&str> {
    match expr {
        ScalarExpr::Literal { value: Datum::Text(text), .. } => Some(&**text),
        _ => None,
    }
}
