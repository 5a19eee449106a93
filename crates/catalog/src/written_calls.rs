//! Calls that binding has replaced in a stored expression.
//!
//! Shards cannot run routines, so checks, indexes and generated columns store a function's body. A
//! mark around the body keeps the call, in a branch that is never evaluated:
//!
//! ```text
//!   CASE WHEN false THEN CASE WHEN '16390' IS NULL AND x IS NULL THEN NULL END ELSE x < 10 END
//! ```
//!
//! The first test is an AND with a single term, which no SQL string produces. The label is the OID
//! of the routine, or empty for keyword syntax such as `TRIM(BOTH FROM x)`. Every release can
//! evaluate the mark.

use cortex_shard_api::{
    Datum, Oid, ScalarExpr,
    expr::{children, children_mut},
};

/// A call as it was written, and the expression that computes it.
#[derive(Clone, Debug)]
pub struct WrittenCall<'e> {
    /// `None` for a built-in function in keyword syntax.
    pub routine: Option<Oid>,
    pub args: Vec<&'e ScalarExpr>,
    pub body: &'e ScalarExpr,
}

impl<'e> WrittenCall<'e> {
    /// Returns the call if the expression is a mark.
    pub fn of(expr: &'e ScalarExpr) -> Option<WrittenCall<'e>> {
        let ScalarExpr::Case { branches, otherwise: Some(body), .. } = expr else { return None };
        let [(ScalarExpr::And(never), ScalarExpr::Case { branches, .. })] = &branches[..] else {
            return None;
        };
        let ([ScalarExpr::Literal { value: Datum::Bool(false), .. }], [(ScalarExpr::And(held), _)]) =
            (&never[..], &branches[..])
        else {
            return None;
        };
        let mut held = held.iter().flat_map(children);
        let ScalarExpr::Literal { value: Datum::Text(label), .. } = held.next()? else {
            return None;
        };
        Some(WrittenCall { routine: label.parse().ok().map(Oid), args: held.collect(), body })
    }
}

/// Returns the expression without its marks.
pub fn unmarked(expr: &ScalarExpr) -> ScalarExpr {
    fn remove(expr: &mut ScalarExpr) {
        while let Some(body) = WrittenCall::of(expr).map(|call| call.body.clone()) {
            *expr = body;
        }
        children_mut(expr).into_iter().for_each(remove);
    }
    let mut expr = expr.clone();
    remove(&mut expr);
    expr
}

/// Returns the routines whose bodies an expression contains, at any depth.
pub fn inlined_routines(expr: &ScalarExpr) -> Vec<Oid> {
    let own = WrittenCall::of(expr).and_then(|call| call.routine);
    own.into_iter().chain(children(expr).into_iter().flat_map(inlined_routines)).collect()
}

/// Returns the value and the quoted ID of the collation if the expression marks a COLLATE clause.
#[doc(hidden)]
pub fn marked_collation(expr: &ScalarExpr) -> Option<(&ScalarExpr, &str)> {
    let ScalarExpr::Case { branches, otherwise: Some(value), .. } = expr else { return None };
    let [(ScalarExpr::And(test), _)] = &branches[..] else { return None };
    let [ScalarExpr::IsNull(name)] = &test[..] else { return None };
    let ScalarExpr::Literal { value: Datum::Text(name), .. } = &**name else { return None };
    Some((&**value, &**name))
}
