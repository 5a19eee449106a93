//! Moves the clauses after a query in parentheses into that query, as PostgreSQL's grammar does.
//!
//! `(SELECT ... LIMIT 3) OFFSET 1` is one query, and returns three rows.

use sqlparser::ast::{LimitClause, Query, SetExpr};

use crate::stack::with_stack;

/// Returns whether the query has ORDER BY, a limit and OFFSET.
fn clauses(query: &Query) -> [bool; 3] {
    let (has_limit, has_offset) = match &query.limit_clause {
        None => (false, false),
        Some(LimitClause::LimitOffset { limit, offset, .. }) => (limit.is_some(), offset.is_some()),
        Some(LimitClause::OffsetCommaLimit { .. }) => (true, true),
    };
    [query.order_by.is_some(), has_limit || query.fetch.is_some(), has_offset]
}

/// Moves ORDER BY, LIMIT and OFFSET, unless the inner query has a clause of the same kind.
/// PostgreSQL rejects that, and earlier releases apply the outer clauses to the inner query's rows.
pub(super) fn merge_clauses(mut query: Box<Query>) -> Box<Query> {
    let own = clauses(&query);
    let fits = |inner: &Query| !own.into_iter().zip(clauses(inner)).any(|it| it.0 && it.1);
    let mut inner = match *query.body {
        SetExpr::Query(inner) if own.contains(&true) && fits(&inner) => inner,
        _ => return query,
    };
    inner.order_by = query.order_by.take().or(inner.order_by);
    inner.fetch = query.fetch.take().or(inner.fetch);
    inner.limit_clause = match (query.limit_clause.take(), inner.limit_clause) {
        (
            Some(LimitClause::LimitOffset { limit, offset, limit_by }),
            Some(LimitClause::LimitOffset { limit: own_limit, offset: own_offset, .. }),
        ) => {
            let (limit, offset) = (limit.or(own_limit), offset.or(own_offset));
            Some(LimitClause::LimitOffset { limit, offset, limit_by })
        }
        (outer, inner) => outer.or(inner),
    };
    let inner = with_stack(|| merge_clauses(inner));
    if query.with.is_none() && query.locks.is_empty() {
        return inner;
    }
    *query.body = SetExpr::Query(inner);
    query
}
