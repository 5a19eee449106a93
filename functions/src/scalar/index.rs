//! Computes the entries of expression indexes and partial indexes.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ScalarExpr, TableDescriptor, ValueError, descriptor::IndexDescriptor, key,
};

use super::{evaluate, holds};
use crate::{kernels::json, session::EvalContext};

/// Returns the key and value of the row's entry in an ordered index, or `None` if the index
/// excludes the row.
///
/// Fails if the index predicate or an index expression fails.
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
    let is_accessor = |name: &str| json::FIRST_REVISIONS.iter().any(|it| it.names.contains(&name));
    run(expr).or_else(|_| run(&expr.with_first_revisions(is_accessor)))
}
