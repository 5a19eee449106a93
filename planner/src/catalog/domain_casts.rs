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

use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TypeMod};

const CHECK: &str = "domain_check(bool,text,text)";
const NOT_NULL: &str = "domain_not_null(bool,text)";

/// A cast to a domain or to an array of a domain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DomainCast<'e> {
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
pub(crate) fn marker_arguments(domain: Oid) -> [(Datum, SqlType); 3] {
    let text = |text: &str| (Datum::Text(text.into()), SqlType::Text);
    [(Datum::Bool(true), SqlType::Bool), text(""), text(&domain.0.to_string())]
}

/// Adds the marker if the expression is a cast that an earlier release stored without it. `find`
/// returns the domain with a name and a base type.
pub(super) fn add_marker(expr: &mut ScalarExpr, find: &dyn Fn(&str, SqlType) -> Option<Oid>) {
    let Some((conditions, value)) = guarded_value(expr) else { return };
    let Some(name) = conditions.first().and_then(domain_name) else { return };
    if conditions.iter().any(|condition| domain_name(condition) != Some(name)) {
        return;
    }
    let Some(domain) = find(name, value.ty().ty) else { return };
    let args = marker_arguments(domain).map(|(value, ty)| ScalarExpr::literal(value, ty)).into();
    let marker =
        ScalarExpr::Call { function: CHECK.to_owned(), args, ty: TypeMod::plain(SqlType::Bool) };
    let marked = ScalarExpr::And([&[marker][..], conditions].concat());
    if let ScalarExpr::Case { branches, .. } = expr {
        branches[0].0 = marked;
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
