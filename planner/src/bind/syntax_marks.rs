//! Keeps the syntax of a stored expression that binding would remove, so that it prints as written.
//!
//! A mark never changes a value, and it consists of nodes that every release can evaluate.

use cortex_functions::{collation::Collation, quoting::quote_identifier};
use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use super::{TypedExpr, typed::Kind};

/// Marks syntax that is stored like other syntax, so that it prints as it was written. The mark is
/// an AND or OR with a single term, which does not change the value.
pub(super) fn mark_syntax(expr: &mut TypedExpr) {
    expr.children_mut().into_iter().for_each(mark_syntax);
    match &mut expr.kind {
        // `a = 1 OR a = 2` is not `a IN (1, 2)`.
        Kind::Or(terms) if terms.iter().all(|term| matches!(term.kind, Kind::Call { .. })) => {
            if let Some(first) = terms.first_mut() {
                *first = TypedExpr::boolean(Kind::Or(vec![first.clone()]));
            }
        }
        // `a IS TRUE` is not `COALESCE(a, false)`, whose constant has a source position.
        Kind::Coalesce(args) => {
            if let [_, last] = args.as_mut_slice()
                && matches!(last.kind, Kind::Literal(Datum::Bool(false)))
                && last.position.is_none()
            {
                *last = TypedExpr::boolean(Kind::And(vec![last.clone()]));
            }
        }
        _ => {}
    }
}

/// Marks `value COLLATE collation` for a collation that needs no keys. Without the clause, a
/// restored dump would compare by the collation of the column.
///
/// The mark is `CASE WHEN name IS NULL THEN NULL ELSE value END`, with a single-term AND as its test.
pub(super) fn mark_collation(value: TypedExpr, collation: Collation) -> TypedExpr {
    let name = Datum::Text(quote_identifier(collation.name()).into());
    let never = TypedExpr::boolean(Kind::IsNull(Box::new(TypedExpr::literal(name, SqlType::Text))));
    let (ty, position) = (value.ty, value.position);
    let null = TypedExpr::new(Kind::Literal(Datum::Null), ty);
    let branches = vec![(TypedExpr::boolean(Kind::And(vec![never])), null)];
    TypedExpr::new(Kind::Case { branches, otherwise: Some(Box::new(value)) }, ty).at(position)
}

/// Returns the value and the quoted collation name if the expression is that mark.
pub(crate) fn marked_collation(expr: &ScalarExpr) -> Option<(&ScalarExpr, &str)> {
    let ScalarExpr::Case { branches, otherwise: Some(value), .. } = expr else { return None };
    let [(ScalarExpr::And(test), _)] = &branches[..] else { return None };
    let [ScalarExpr::IsNull(name)] = &test[..] else { return None };
    let ScalarExpr::Literal { value: Datum::Text(name), .. } = &**name else { return None };
    Some((&**value, &**name))
}

/// Returns the explicit cast of a number or a boolean that the binder has folded into `folded`.
pub(super) fn unfolded(written: TypedExpr, folded: TypedExpr) -> TypedExpr {
    let is_constant = |expr: &TypedExpr| matches!(&expr.kind, Kind::Literal(it) if !it.is_null());
    let is_bare = written.ty.ty.is_number() || written.ty.ty == SqlType::Bool;
    if !is_bare || !is_constant(&written) || !is_constant(&folded) || written.ty == folded.ty {
        return folded;
    }
    TypedExpr::new(Kind::Cast { arg: Box::new(written), explicit: true }, folded.ty)
        .at(folded.position)
}
