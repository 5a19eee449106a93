//! Computes the entries of expression indexes and partial indexes.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ScalarExpr, TableDescriptor, ValueError,
    descriptor::{IndexDescriptor, IndexKey},
    key,
};

use super::{evaluate, holds};
use crate::{
    kernels::json,
    session::EvalContext,
    terms::{
        self,
        exclusion::{self, ExclusiveKeys},
    },
};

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

/// Returns the keys and values of a row's entries in an inverted index, in order.
pub fn term_entries(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    row_key: &Bytes,
    context: &EvalContext,
) -> Result<Vec<(Bytes, Bytes)>, ValueError> {
    let mut entries = Vec::new();
    each_term_entry(table, index, (row, row_key), context, &mut |key, value| {
        entries.push((Bytes::copy_from_slice(key), value))
    })?;
    entries.sort_unstable();
    entries.dedup();
    Ok(entries)
}

/// Passes a row's entries in an inverted index to `found`, in any order and possibly repeated.
pub fn each_term_entry(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    (row, row_key): (&[Datum], &[u8]),
    context: &EvalContext,
    found: &mut dyn FnMut(&[u8], Bytes),
) -> Result<(), ValueError> {
    if !index.predicate.as_ref().map_or(Ok(true), |it| holds(it, row, &[], context))? {
        return Ok(());
    }
    let mut entry = Vec::new();
    if index.is_exclusion() {
        for term in
            ExclusiveKeys::of_row(table, index, row, context)?.iter().flat_map(|it| it.terms())
        {
            key::terms::write_entry(&mut entry, index, exclusion::PLACE, &term, row_key);
            found(&entry, Bytes::new());
        }
    }
    for (place, (key, _)) in index.keys().enumerate() {
        let computed;
        let value = match key {
            IndexKey::Column(position) => row.get(position).unwrap_or(&Datum::Null),
            IndexKey::Expression(it) => {
                computed = evaluate(&it.expr, row, &[], context)?;
                &computed
            }
        };
        let mut add = |term: &[u8], value| {
            key::terms::write_entry(&mut entry, index, place, term, row_key);
            found(&entry, value);
        };
        cortex_limits::guard(|| match (index.bm25(), key.ty(table)) {
            (Some(spec), _) => terms::bm25::each_entry(spec, value, add),
            (None, Some(ty)) => terms::each_term(value, ty, |term| add(term, Bytes::new())),
            (None, None) => Ok(()),
        })??;
    }
    Ok(())
}
