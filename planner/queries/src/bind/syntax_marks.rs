//! Keeps the syntax of a stored expression that binding would remove, so that it prints as written.
//!
//! A mark never changes a value, and it consists of nodes that every release can evaluate.

use cortex_functions::{collation::Collation, quoting::quote_identifier};
use cortex_shard_api::{Datum, Oid, SqlType};
use sqlparser::ast::Expr;

use super::{TypedExpr, enum_calls::EnumCall, typed::Kind};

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
    let name = Datum::Text(quote_identifier(&collation.id()).into());
    let never = TypedExpr::boolean(Kind::IsNull(Box::new(TypedExpr::literal(name, SqlType::Text))));
    let (ty, position) = (value.ty, value.position);
    let null = TypedExpr::new(Kind::Literal(Datum::Null), ty);
    let branches = vec![(TypedExpr::boolean(Kind::And(vec![never])), null)];
    TypedExpr::new(Kind::Case { branches, otherwise: Some(Box::new(value)) }, ty).at(position)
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

/// Keeps a call beside the expression that replaces it. `catalog::written_calls` reads the mark.
pub(super) fn mark_call(routine: Option<Oid>, args: &[TypedExpr], body: TypedExpr) -> TypedExpr {
    let (ty, position, collated) = (body.ty, body.position, body.collation());
    let label = routine.map(|it| it.0.to_string()).unwrap_or_default();
    let label = TypedExpr::literal(Datum::Text(label.as_str().into()), SqlType::Text);
    let held = std::iter::once(label).chain(args.iter().cloned());
    let held = Kind::And(held.map(|it| TypedExpr::boolean(Kind::IsNull(Box::new(it)))).collect());
    let branches = vec![(TypedExpr::boolean(held), TypedExpr::new(Kind::Literal(Datum::Null), ty))];
    let call = TypedExpr::new(Kind::Case { branches, otherwise: None }, ty);
    let never = Kind::And(vec![TypedExpr::literal(Datum::Bool(false), SqlType::Bool)]);
    let branches = vec![(TypedExpr::boolean(never), call)];
    TypedExpr::new(Kind::Case { branches, otherwise: Some(Box::new(body)) }, ty)
        .with_collation(collated)
        .at(position)
}

/// Removes the marks of calls, except those that ADD VALUE needs.
pub(super) fn unmark_calls(expr: &mut TypedExpr) {
    expr.children_mut().into_iter().for_each(unmark_calls);
    if let Kind::Case { branches, otherwise: Some(body) } = &expr.kind
        && let [(TypedExpr { kind: Kind::And(test), .. }, _)] = &branches[..]
        && let [TypedExpr { kind: Kind::Literal(Datum::Bool(false)), .. }] = &test[..]
        && !expr.to_row_scalar().is_some_and(|it| EnumCall::of(&it).is_some())
    {
        *expr = TypedExpr::clone(body).with_collation(expr.collation());
    }
}

/// True for a call in keyword syntax, which PostgreSQL prints as it was written.
pub(super) fn is_keyword_call(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::Trim { .. }
            | Expr::AtTimeZone { .. }
            | Expr::Position { .. }
            | Expr::Overlay { .. }
            | Expr::Substring { special: false, shorthand: false, .. }
    )
}
