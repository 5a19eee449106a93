//! Protects several IN lists in one expression from incorrect merging.
//!
//! DataFusion's optimizer merges lists over one expression and folds an empty result to TRUE or
//! FALSE. That is wrong for NULL: `a NOT IN (1, 2) OR a NOT IN (3, 4)` is then NULL, and a DELETE
//! must keep the row. Affected lists are rewritten to `a = ANY (array)`, which the optimizer does
//! not merge. If NULL counts as false and nothing is negated, the merge is correct and the lists
//! stay.

use std::sync::Arc;

use cortex_functions::{lower::comparison_operator, registry::ResolvedCall};
use cortex_shard_api::TypeMod;
use datafusion::logical_expr::Operator;

use crate::bind::typed::{Kind, TypedExpr};

/// Rewrites a condition so that its lists are not merged. Returns `None` if merging is safe.
pub(super) fn apart(condition: &TypedExpr) -> Option<TypedExpr> {
    let is_repeated = match &condition.kind {
        Kind::And(terms) => repeats(terms.iter().filter_map(listed)),
        Kind::Or(terms) => {
            let negated = terms.iter().filter(|term| matches!(term.kind, Kind::Not(_)));
            repeats(negated.filter_map(listed))
        }
        // The negation goes down to the lists, and AND and OR change places.
        Kind::Not(arg) => matches!(arg.kind, Kind::And(_) | Kind::Or(_)) && lists_in(arg) > 1,
        _ => false,
    };
    is_repeated.then(|| separate(condition))
}

/// Returns the expression that a term compares with a list, if any.
fn listed(term: &TypedExpr) -> Option<&TypedExpr> {
    match &term.kind {
        Kind::Not(arg) => listed(arg),
        Kind::InList { expr, .. } => Some(expr),
        // The optimizer makes a list of it.
        Kind::Or(terms) => Some(equality(terms.first()?)?.0),
        _ => None,
    }
}

fn equality(term: &TypedExpr) -> Option<(&TypedExpr, &TypedExpr, &Arc<ResolvedCall>)> {
    let Kind::Call { call, args } = &term.kind else { return None };
    let [left, right] = args.as_slice() else { return None };
    let is_equal = comparison_operator(&call.signature) == Some(Operator::Eq);
    is_equal.then_some((left, right, call))
}

fn repeats<'a>(listed: impl Iterator<Item = &'a TypedExpr>) -> bool {
    let mut met: Vec<&TypedExpr> = Vec::new();
    for expr in listed {
        if met.iter().any(|other| other.same(expr)) {
            return true;
        }
        met.push(expr);
    }
    false
}

fn lists_in(condition: &TypedExpr) -> usize {
    let inside = match &condition.kind {
        Kind::And(terms) | Kind::Or(terms) => terms.iter().map(lists_in).sum(),
        Kind::Not(arg) => lists_in(arg),
        _ => 0,
    };
    inside + usize::from(!matches!(condition.kind, Kind::Not(_)) && listed(condition).is_some())
}

fn separate(condition: &TypedExpr) -> TypedExpr {
    let all = |terms: &[TypedExpr]| terms.iter().map(separate).collect();
    let any = |left: &TypedExpr, list: Vec<TypedExpr>, call: &Arc<ResolvedCall>| {
        let array = list.first()?.ty.ty.array()?;
        let array = TypedExpr::new(Kind::Array(list), TypeMod::plain(array));
        let (left, array) = (Box::new(left.clone()), Box::new(array));
        Some(Kind::Quantified { left, array, call: call.clone(), all: false })
    };
    let kind = match &condition.kind {
        Kind::And(terms) => Some(Kind::And(all(terms))),
        Kind::Or(terms) => Some(Kind::Or(all(terms))),
        Kind::Not(arg) => Some(Kind::Not(Box::new(separate(arg)))),
        Kind::InList { expr, list, equality } => any(expr, list.clone(), equality),
        _ => {
            equality(condition).and_then(|(left, right, call)| any(left, vec![right.clone()], call))
        }
    };
    TypedExpr { kind: kind.unwrap_or_else(|| condition.kind.clone()), ..condition.clone() }
}
