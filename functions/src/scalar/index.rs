//! The entries of rows in indexes over expressions, and over some rows alone.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ScalarExpr, TableDescriptor, ValueError, descriptor::IndexDescriptor, key,
};

use super::{evaluate, holds};
use crate::{kernels::json, session::EvalContext};

/// The row's entry in an ordered index: key and value. `None` if the index does not have the row.
///
/// Errors: what the index's predicate or one of its expressions refuses.
pub fn index_entry(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    row_key: &Bytes,
    context: &EvalContext,
) -> Result<Option<(Bytes, Bytes)>, ValueError> {
    let over_row = |expr: &ScalarExpr| leniently(expr, |expr| evaluate(expr, row, &[], context));
    if let Some(predicate) = &index.predicate
        && !leniently(predicate, |expr| holds(expr, row, &[], context))?
    {
        return Ok(None);
    }
    let computed = index.expressions.iter().map(|it| over_row(&it.expr));
    let computed = computed.collect::<Result<Vec<_>, _>>()?;
    Ok(Some(key::index_entry(table, index, row, &computed, row_key)))
}

/// Retries a failed expression with the first revision of the json operators. Earlier releases
/// indexed documents that these operators now reject, and those rows must stay deletable.
fn leniently<T>(
    expr: &ScalarExpr,
    run: impl Fn(&ScalarExpr) -> Result<T, ValueError>,
) -> Result<T, ValueError> {
    run(expr).or_else(|_| run(&expr.with_first_revisions(|it| json::first_meaning(it).is_some())))
}
