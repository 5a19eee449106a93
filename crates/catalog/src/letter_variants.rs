//! Finds the stored calls that ignore the collation of their column, as those of version 0.3 do.

use cortex_shard_api::{
    ScalarExpr, SqlType, collation::Collation, expr::children, revision::in_collation,
};

use super::Table;

/// True if a query would bind a call of the expression to a variant for a column's collation.
pub(crate) fn is_missing(table: &Table, expr: &ScalarExpr) -> bool {
    if let ScalarExpr::Call { function, .. } = expr
        && let Some(collation) = implicit_collation(table, expr)
        && in_collation(function, collation).is_some()
        && !has_case(expr)
    {
        return true;
    }
    children(expr).into_iter().any(|child| is_missing(table, child))
}

fn implicit_collation(table: &Table, expr: &ScalarExpr) -> Option<Collation> {
    if let ScalarExpr::Column { position, ty } = expr {
        let of_type = (ty.ty == SqlType::Name).then_some(Collation::C);
        return table.columns.get(*position)?.collation.or(of_type);
    }
    let strings = children(expr).into_iter().filter(|it| it.ty().ty.is_string());
    strings.filter_map(|it| implicit_collation(table, it)).find(|it| *it != Collation::DEFAULT)
}

/// A COLLATE clause, which overrides the columns, is stored as a CASE.
fn has_case(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Case { .. }) || children(expr).into_iter().any(has_case)
}
