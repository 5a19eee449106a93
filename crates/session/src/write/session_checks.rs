//! Handles CHECK constraints that read the session or the catalog, which shards cannot access.

use std::sync::Arc;

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{ScalarExpr, TableDescriptor};

/// Replaces parts of checks such as `current_user` or `tableoid::regclass::text` by their values.
/// A table without such a part is returned as it is, so that shards can keep it cached.
pub(super) fn with_session_values(
    mut table: Arc<TableDescriptor>,
    eval: impl Fn() -> EvalContext,
) -> Arc<TableDescriptor> {
    for position in 0..table.checks.len() {
        if scalar::is_immutable(&table.checks[position].expr) {
            continue;
        }
        let (mut expr, session) = (table.checks[position].expr.clone(), eval());
        let shard = EvalContext { session: None, ..session.clone() };
        if substitute(&mut expr, &session, &shard) {
            Arc::make_mut(&mut table).checks[position].expr = expr;
        }
    }
    table
}

/// Replaces each row-independent part that a shard would compute differently. Returns whether
/// there was one.
fn substitute(expr: &mut ScalarExpr, session: &EvalContext, shard: &EvalContext) -> bool {
    if scalar::columns_of(expr).is_empty()
        && !scalar::is_volatile(expr)
        && let Ok(value) = scalar::evaluate(expr, &[], &[], session)
    {
        let differs =
            !scalar::evaluate(expr, &[], &[], shard).is_ok_and(|it| it.is_identical(&value));
        if differs {
            *expr = ScalarExpr::Literal { value, ty: expr.ty() };
        }
        return differs;
    }
    let mut is_changed = false;
    for child in scalar::children_mut(expr) {
        is_changed |= substitute(child, session, shard);
    }
    is_changed
}
