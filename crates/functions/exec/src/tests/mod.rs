//! Tests against recorded PostgreSQL results, and tests that vectorized forms match their kernels.

mod aggregates;
mod answers;
mod conditions;
mod expression;
mod extremes;
mod large;
mod vectorized;

use cortex_kernels::registry::{ResolvedCall, operators, resolve_operator};
use cortex_shard_api::SqlType;

/// The operators whose operands have types of ours, by name.
fn operator_calls() -> impl Iterator<Item = (&'static str, ResolvedCall)> {
    operators().into_iter().filter_map(|operator| {
        let (left, right) = (SqlType::from_oid(operator.left), SqlType::from_oid(operator.right));
        if operator.left != 0 && left.is_none() {
            return None;
        }
        let call = resolve_operator(operator.name, left, right?).expect("the operator exists");
        Some((operator.name, call))
    })
}
