//! Keeps conditions away from the rows that a policy or a security-barrier view hides.
//!
//! A condition that can fail or that calls a user's function could reveal its argument. In a query
//! that needs its barriers, such a term is *late*. It selects no key or index, and is checked after
//! all other terms of its step. Late terms keep their order, in which a view precedes its readers.
//!
//! The policies of a table read no other relation of the join. They are therefore checked at the
//! table's step, before any later step sees the row.

use cortex_functions::{lower::is_leakproof, scalar::columns_of};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod};

use super::resolve::{Rows, Select, Subqueries};
use crate::{bind::TypedExpr, query::expr::lower};

/// The barriers of one SELECT.
#[derive(Clone, Debug, Default)]
pub(super) struct Guards {
    /// The late terms of the filter. Their numbers follow those of `Select::filter`.
    pub late: Vec<ScalarExpr>,
    /// So many first terms of `late` may belong to a barrier.
    pub n_hiding: usize,
    /// True if a join hides rows. Late terms then wait for all relations.
    pub has_join: bool,
}

impl Select {
    /// Ends a barrier around the relations from position `first` on.
    pub(super) fn close_barrier(&mut self, first: usize) {
        self.guards.has_join |= self.relations.len() > first + 1;
        self.guards.n_hiding = self.guards.late.len();
    }

    /// True if a step could pass a row to a function before a join has hidden that row.
    pub(super) fn has_early_reader(&self, subqueries: &Subqueries) -> bool {
        let is_own = |register: &usize| self.fills(*register);
        self.guards.has_join
            && (self.nearest.iter().any(|it| subqueries.inputs(&it.vector).iter().any(is_own))
                || self.relations.iter().any(|relation| {
                    !relation.late_on.is_empty()
                        || matches!(&relation.rows, Rows::Query(it) if it.free.iter().any(is_own))
                }))
    }
}

/// True if a resolved condition, given in both forms, could reveal a row that it reads.
pub(super) fn may_leak(typed: &TypedExpr, scalar: &ScalarExpr, subqueries: &Subqueries) -> bool {
    let is_correlated = |at: usize| subqueries.0.get(&at).is_some_and(|it| !it.1.free.is_empty());
    columns_of(scalar).into_iter().any(is_correlated)
        || !lower(typed).is_ok_and(|it| is_leakproof(&it))
}

/// Returns a condition that checks the `late` terms in order, and only if the `earlier` ones hold.
pub(super) fn after(earlier: &[ScalarExpr], mut late: Vec<ScalarExpr>) -> Option<ScalarExpr> {
    let (last, ty) = (late.pop()?, TypeMod::plain(SqlType::Bool));
    let no = || ScalarExpr::literal(Datum::Bool(false), SqlType::Bool);
    let reject = |term| {
        (ScalarExpr::Not(Box::new(ScalarExpr::Coalesce { args: vec![term, no()], ty })), no())
    };
    let branches = Vec::from_iter(earlier.iter().cloned().chain(late).map(reject));
    Some(match branches.is_empty() {
        true => last,
        false => ScalarExpr::Case { branches, otherwise: Some(Box::new(last)), ty },
    })
}
