//! Lowers conditions that are not function calls: AND and OR chains, IN lists and IS DISTINCT FROM.

use datafusion::logical_expr::{BinaryExpr, Case, Expr, Operator, expr::InList, lit};

/// Builds a balanced tree, so that thousands of terms have logarithmic depth.
pub fn balanced(op: Operator, mut terms: Vec<Expr>) -> Expr {
    while terms.len() > 1 {
        let mut halved = Vec::with_capacity(terms.len().div_ceil(2));
        let mut pending = terms.into_iter();
        while let Some(left) = pending.next() {
            halved.push(match pending.next() {
                Some(right) => {
                    Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)))
                }
                None => left,
            });
        }
        terms = halved;
    }
    terms.pop().unwrap_or_else(|| lit(op == Operator::And))
}

/// Returns the OR of the terms. If all are native equalities on one expression, the result is a
/// native IN list. Pushdown and pruning recognize it, and it needs one lookup instead of many
/// comparisons.
pub fn any_of(terms: Vec<Expr>) -> Expr {
    fn parts(term: &Expr) -> Option<(&Expr, &Expr)> {
        match term {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => Some((left, right)),
            _ => None,
        }
    }
    let native = match &terms[..] {
        [first, _, ..] => parts(first).and_then(|(common, _)| {
            let item = |term| parts(term).filter(|(left, _)| *left == common);
            let list = terms.iter().map(|term| Some(item(term)?.1.clone()));
            Some((common.clone(), list.collect::<Option<Vec<_>>>()?))
        }),
        _ => None,
    };
    match native {
        Some((expr, list)) => Expr::InList(InList { expr: Box::new(expr), list, negated: false }),
        None => balanced(Operator::Or, terms),
    }
}

/// `left IS [NOT] DISTINCT FROM right`, where `equal` is the call of their equality.
pub fn is_distinct(left: Expr, right: Expr, equal: Expr, negated: bool) -> Expr {
    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = equal {
        let op = if negated { Operator::IsNotDistinctFrom } else { Operator::IsDistinctFrom };
        return Expr::BinaryExpr(BinaryExpr { left, op, right });
    }
    let distinct = Expr::Case(Case {
        expr: None,
        when_then_expr: vec![
            (Box::new(left.is_null()), Box::new(right.clone().is_not_null())),
            (Box::new(right.is_null()), Box::new(lit(true))),
        ],
        else_expr: Some(Box::new(Expr::Not(Box::new(equal)))),
    });
    if negated { Expr::Not(Box::new(distinct)) } else { distinct }
}
