//! Items that only the callers of earlier releases use. Their released paths re-export them.

use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use crate::{
    registry::{ArgType, ResolveError, choose_overload_in_path},
    scalar::{children, has_column, settle},
    session::EvalContext,
};

/// Like `settle`, for expressions that the optimizer may reorder. Returns `None` if a
/// row-independent part fails.
pub fn settle_all(
    expr: &ScalarExpr,
    parameters: &[Datum],
    context: &EvalContext,
) -> Option<ScalarExpr> {
    let settled = settle(expr, parameters, context);
    (!has_failed(&settled)).then_some(settled)
}

/// Whether `settle` has left something that needs no row.
fn has_failed(settled: &ScalarExpr) -> bool {
    let is_settled = matches!(settled, ScalarExpr::Literal { .. });
    !is_settled && (!has_column(settled) || children(settled).into_iter().any(has_failed))
}

/// Chooses among the forms of user routines, given as their argument types, and the built-in
/// functions of this name. Returns the position of the form, or `None` for a built-in function.
pub fn choose_overload(
    name: &str,
    forms: &[Vec<ArgType>],
    has_built_ins: bool,
    given: &[SqlType],
) -> Result<Option<usize>, ResolveError> {
    let forms = Vec::from_iter(forms.iter().map(|it| it.clone().into()));
    choose_overload_in_path(name, &forms, has_built_ins.then_some(0), given)
}
