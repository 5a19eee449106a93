//! LIMIT and OFFSET as conditions on numbered rows, for the cases that DataFusion's operator cannot
//! run: counts from an outer row or a subquery, a limit for each outer row, and WITH TIES.

use cortex_functions::lower::row_count;
use datafusion::{
    functions::core::expr_fn::coalesce,
    logical_expr::{Case, Expr, lit},
};

/// Marks a count that is known when the statement starts, for `compute_row_counts` to check.
///
/// A count from an outer row is not checked, so a negative one acts as 0. As a join, the subquery
/// also runs for outer rows that a later condition excludes, and a check would fail valid queries.
pub(super) fn marked(count: &Expr, clause: &'static str) -> Expr {
    match count {
        Expr::Literal(..) => count.clone(),
        _ if !count.contains_outer() => row_count(count.clone(), clause),
        _ if clause == "OFFSET" => at_least_zero(count),
        _ => count.clone(),
    }
}

/// Returns 0 for a count that is NULL or negative. Shards cannot decode DataFusion's `greatest`.
pub(super) fn at_least_zero(count: &Expr) -> Expr {
    let positive = (Box::new(count.clone().gt(lit(0_i64))), Box::new(count.clone()));
    Expr::Case(Case::new(None, vec![positive], Some(Box::new(lit(0_i64)))))
}

/// Returns the conditions for the rows that the counts select. `place` numbers the rows from 1, and
/// `rank` is given for WITH TIES. A NULL count means no offset or no limit.
///
/// The first condition always applies the offset, and `locked_marks` relies on that.
pub(super) fn selecting(
    place: Expr,
    rank: Option<Expr>,
    limit: Option<Expr>,
    offset: Option<Expr>,
) -> Vec<Expr> {
    let offset = offset.map(|it| coalesce(vec![it, lit(0_i64)]));
    let mut terms = vec![offset.clone().map_or(lit(true), |it| place.clone().gt(it))];
    if let Some(limit) = limit {
        // The sum of the counts could overflow.
        let after_offset = |number: Expr| offset.into_iter().fold(number, std::ops::Sub::sub);
        let is_within = match rank {
            // Rows after the offset may tie with a row before it.
            Some(rank) => limit.clone().gt(lit(0_i64)).and(after_offset(rank).lt_eq(limit.clone())),
            None => after_offset(place).lt_eq(limit.clone()),
        };
        terms.push(limit.is_null().or(is_within));
    }
    terms
}
