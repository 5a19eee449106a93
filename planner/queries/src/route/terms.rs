//! Turns conditions into searches in inverted indexes.

use cortex_functions::{
    session::EvalContext,
    terms::{TermPlan, gin_indexes, search_clauses},
};
use cortex_shard_api::{
    Datum, ScalarExpr, TableDescriptor, client::Access, descriptor::IndexDescriptor,
    key::storage_ranges,
};

use super::{Path, Route};

/// Returns true if the table has a GIN index that queries may use.
pub fn is_indexed(table: &TableDescriptor) -> bool {
    gin_indexes(table).next().is_some()
}

/// Returns the keys of all GIN indexes.
pub(super) fn keys(table: &TableDescriptor) -> impl Iterator<Item = ScalarExpr> {
    gin_indexes(table).flat_map(|(_, index)| index.keys()).map(|(key, _)| key.expr(table))
}

/// Returns true if a GIN index can serve the condition, whatever its parameters are.
pub(super) fn can_search(table: &TableDescriptor, condition: &ScalarExpr) -> bool {
    gin_indexes(table).any(|(index, _)| TermPlan::over_row(table, index, condition).is_some())
}

/// Replaces the accesses of a route with a search, unless they already read single rows. Also
/// returns the positions of the conjuncts that the search answers exactly.
pub(super) fn refine(
    table: &TableDescriptor,
    mut route: Route,
    condition: Option<&ScalarExpr>,
    values: (&[Datum], &EvalContext),
    has_all: &dyn Fn(&IndexDescriptor) -> bool,
) -> (Route, Vec<usize>) {
    let is_narrow = match route.path {
        Path::Empty | Path::KeyPoints(_) => true,
        Path::Index { index, .. } => table.indexes[index].unique,
        Path::Full | Path::Slots(_) | Path::KeyRanges | Path::KeySkips => false,
    };
    let Some(condition) = condition.filter(|_| !is_narrow) else { return (route, Vec::new()) };
    let Some((TermPlan { index, covered, .. }, search)) =
        search_clauses(table, condition, values, has_all)
    else {
        return (route, Vec::new());
    };
    for scan in &mut route.scans {
        let ranges = match std::mem::replace(&mut scan.access, Access::Empty) {
            Access::KeyRanges(ranges) => ranges,
            _ => storage_ranges(table.storage),
        };
        scan.access =
            Access::Terms { index, clauses: search.clauses.clone(), ranges, is_exact: false };
    }
    route.path = Path::Index { index, name: table.indexes[index].name.clone() };
    (route, if search.is_exact { covered } else { Vec::new() })
}
