//! Turns conditions into searches in inverted indexes.

use bytes::Bytes;
use cortex_functions::{
    scalar::{columns_of, evaluate, is_volatile, replace_columns},
    session::EvalContext,
    terms::{Search, is_searchable},
};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor,
    client::Access,
    descriptor::{IndexDescriptor, IndexMethod},
    key::{
        prefix_end, storage_prefix,
        terms::{Clause, Term},
    },
};

use super::{Path, Route};

fn indexes(table: &TableDescriptor) -> impl Iterator<Item = (usize, &IndexDescriptor)> {
    table
        .indexes
        .iter()
        .enumerate()
        .filter(|(_, it)| matches!(it.method, IndexMethod::Inverted) && !it.is_internal())
}

/// Returns true if the table has an inverted index that queries may use.
pub fn is_indexed(table: &TableDescriptor) -> bool {
    indexes(table).next().is_some()
}

fn keys_of(table: &TableDescriptor, index: &IndexDescriptor) -> Vec<ScalarExpr> {
    index.keys().map(|(key, _)| key.expr(table)).collect()
}

/// Returns the keys of all inverted indexes.
pub(super) fn keys(table: &TableDescriptor) -> impl Iterator<Item = ScalarExpr> {
    indexes(table).flat_map(|(_, index)| keys_of(table, index))
}

/// Removes a cast between `varchar` and `text`, or between their arrays.
pub(crate) fn uncast(expr: &ScalarExpr) -> &ScalarExpr {
    let is_text =
        |ty: SqlType| matches!(ty.element().unwrap_or(ty), SqlType::Text | SqlType::Varchar);
    match expr {
        ScalarExpr::Cast { arg, to, .. }
            if to.typmod < 0
                && is_text(to.ty)
                && is_text(arg.ty().ty)
                && to.ty.element().is_some() == arg.ty().ty.element().is_some() =>
        {
            uncast(arg)
        }
        _ => expr,
    }
}

/// A call that compares a key of an index with values.
struct KeyCall<'e> {
    function: &'e str,
    place: usize,
    others: Vec<&'e ScalarExpr>,
}

fn key_call<'e>(keys: &[ScalarExpr], condition: &'e ScalarExpr) -> Option<KeyCall<'e>> {
    let ScalarExpr::Call { function, args, .. } = condition else { return None };
    let function = function.split(['(', '@']).next()?;
    (0..args.len()).filter(|at| is_searchable(function, *at)).find_map(|at| {
        let place = keys.iter().position(|key| uncast(key).is_same(uncast(&args[at])))?;
        let others: Vec<&ScalarExpr> = args[..at].iter().chain(&args[at + 1..]).collect();
        others.iter().all(|it| columns_of(it).is_empty() && !is_volatile(it)).then_some(KeyCall {
            function,
            place,
            others,
        })
    })
}

/// Returns true if an inverted index can serve the condition, whatever its parameters are. The
/// condition reads the table's columns from position `first` on.
pub fn can_search(table: &TableDescriptor, condition: &ScalarExpr, first: usize) -> bool {
    fn is_served(keys: &[ScalarExpr], condition: &ScalarExpr) -> bool {
        match condition {
            ScalarExpr::And(parts) => parts.iter().any(|it| is_served(keys, it)),
            ScalarExpr::Or(parts) => parts.iter().all(|it| is_served(keys, it)),
            _ => key_call(keys, condition).is_some(),
        }
    }
    let column = |position: usize| ScalarExpr::Column {
        position: first + position,
        ty: table.columns[position].ty,
    };
    indexes(table).any(|(_, index)| {
        is_served(
            &Vec::from_iter(keys_of(table, index).iter().map(|it| replace_columns(it, &column))),
            condition,
        )
    })
}

fn search(
    keys: &[ScalarExpr],
    condition: &ScalarExpr,
    values: (&[Datum], &EvalContext),
) -> Option<Search> {
    let of = |part| search(keys, part, values).unwrap_or_default();
    match condition {
        ScalarExpr::And(parts) => parts.iter().map(of).reduce(Search::and),
        ScalarExpr::Or(parts) => parts.iter().map(of).reduce(Search::or),
        _ => {
            // A value that fails here fails again when the condition is evaluated.
            let KeyCall { function, place, others } = key_call(keys, condition)?;
            let others = others
                .into_iter()
                .map(|it| evaluate(it, &[], values.0, values.1).ok())
                .collect::<Option<Vec<_>>>()?;
            Search::of_call(function, (place, keys[place].ty().ty), &others).ok()
        }
    }
}

/// Replaces the accesses of a route with a search, unless they already read single rows.
pub(super) fn refine(
    table: &TableDescriptor,
    mut route: Route,
    condition: Option<&ScalarExpr>,
    values: (&[Datum], &EvalContext),
    has_all: &dyn Fn(&IndexDescriptor) -> bool,
) -> Route {
    let is_narrow = match route.path {
        Path::Empty | Path::KeyPoints(_) => true,
        Path::Index { index, .. } => table.indexes[index].unique,
        Path::Full | Path::Slots(_) | Path::KeyRanges | Path::KeySkips => false,
    };
    let Some(condition) = condition.filter(|_| !is_narrow) else { return route };
    let usable = indexes(table).filter(|(_, index)| index.predicate.is_none() || has_all(index));
    let searches = usable.filter_map(|(number, index)| {
        Some((number, index, search(&keys_of(table, index), condition, values)?.0))
    });
    let Some((number, index, needs)) =
        searches.filter(|it| !it.2.is_empty()).max_by_key(|it| it.2.len())
    else {
        return route;
    };
    let clauses = needs.iter().map(|it| Clause {
        terms: it
            .terms
            .iter()
            .map(|(place, term, is_prefix)| Term::new(index, *place, term, *is_prefix))
            .collect(),
        n_needed: it.n_needed,
    });
    let (clauses, storage) = (Vec::from_iter(clauses), storage_prefix(table.storage));
    for scan in &mut route.scans {
        let ranges = match std::mem::replace(&mut scan.access, Access::Empty) {
            Access::KeyRanges(ranges) => ranges,
            _ => Vec::from_iter(
                prefix_end(&storage).map(|end| (Bytes::copy_from_slice(&storage), end)),
            ),
        };
        scan.access = Access::Terms { index: number, clauses: clauses.clone(), ranges };
    }
    Route { path: Path::Index { index: number, name: index.name.clone() }, ..route }
}
