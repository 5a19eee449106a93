//! Matches index expressions and partial index predicates against a WHERE clause.
//!
//! An indexed expression is treated like a column. It has a virtual position after the table's
//! columns, shared by all indexes on it. `predicate` compares DataFusion expressions with them.

use cortex_functions::session::EvalContext;
use cortex_shard_api::{
    ScalarExpr, SqlType, TableDescriptor,
    descriptor::{IndexDescriptor, IndexKey},
};

use super::{domain::Constraint, scalar};

/// Returns the expressions of indexes and partition keys with their virtual positions.
pub fn expressions(table: &TableDescriptor) -> impl Iterator<Item = (usize, &ScalarExpr)> {
    let all = table.ordered_indexes().flat_map(|(_, index)| &index.expressions);
    let bounded = table.bound_exprs().filter(|it| !matches!(it, ScalarExpr::Column { .. }));
    (table.columns.len()..).zip(all.map(|expression| &expression.expr).chain(bounded))
}

/// Returns the virtual position of an expression over the row, if it is an index key.
pub fn position_of(table: &TableDescriptor, expr: &ScalarExpr) -> Option<usize> {
    expressions(table).find(|(_, indexed)| indexed.is_same(expr)).map(|(position, _)| position)
}

/// Returns the position and the type of one part of a key.
pub fn part(table: &TableDescriptor, key: IndexKey<'_>) -> Option<(usize, SqlType)> {
    let position = match key {
        IndexKey::Column(position) => {
            (!table.columns.get(position)?.dropped).then_some(position)?
        }
        IndexKey::Expression(expression) => position_of(table, &expression.expr)?,
    };
    Some((position, key.ty(table)?))
}

/// True if an index contains all rows that a WHERE clause accepts. Each term of its predicate must
/// follow from the constraint, or appear literally in the clause (`is_demanded`).
pub fn has_all(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    known: &Constraint,
    is_demanded: &dyn Fn(&ScalarExpr) -> bool,
) -> bool {
    terms(index.predicate.as_ref()).iter().all(|term| {
        let follows = |demand: Constraint| known.implies(&demand);
        is_demanded(term) || exactly(table, term).is_some_and(follows)
    })
}

/// Returns the AND terms of a predicate.
pub fn terms(predicate: Option<&ScalarExpr>) -> &[ScalarExpr] {
    match predicate {
        Some(ScalarExpr::And(terms)) => terms,
        Some(term) => std::slice::from_ref(term),
        None => &[],
    }
}

/// Returns the constraint that is exactly equivalent to a term, if there is one.
fn exactly(table: &TableDescriptor, term: &ScalarExpr) -> Option<Constraint> {
    /// Maximum number of alternatives. More could be merged into one range.
    const ALTERNATIVES_MAX: usize = 100;
    let is_exact = |term: &ScalarExpr| match term {
        ScalarExpr::Column { .. } | ScalarExpr::IsNull(_) => true,
        ScalarExpr::Not(arg) => {
            matches!(**arg, ScalarExpr::Column { .. } | ScalarExpr::IsNull(_))
        }
        ScalarExpr::Call { function, .. } => scalar::comparison(function).is_some(),
        _ => false,
    };
    let is_exact = match term {
        ScalarExpr::Or(terms) => terms.len() <= ALTERNATIVES_MAX && terms.iter().all(is_exact),
        term => is_exact(term),
    };
    if !is_exact {
        return None;
    }
    // A comparison with a non-constant has no constraint, and alternatives over several columns
    // have an inexact one.
    scalar::constraint(table, Some(term), &[], &EvalContext::default()).of_one_column()
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::TypeMod;

    use super::*;

    /// Such an index was computed with other semantics, so a lookup would miss rows.
    #[test]
    fn an_expression_with_an_old_function_is_not_that_of_a_query() {
        let text = TypeMod::plain(SqlType::Text);
        let column = ScalarExpr::Column { position: 0, ty: text };
        let query =
            ScalarExpr::Call { function: "lower(text)".to_owned(), args: vec![column], ty: text };
        let old = query.in_first_meaning();
        assert!(!old.is_same(&query) && old.has_first_meaning());
        assert!(old.in_todays_meaning().is_same(&query));
    }
}
