//! Finds the partition of a row, and the members of a family that can hold matching rows.

use std::collections::BTreeSet;

use cortex_functions::{
    partitions::{point_of_row, point_of_values},
    session::EvalContext,
};
use cortex_shard_api::{
    Datum, ScalarExpr, TableDescriptor, ValueError,
    key::KeyOrder,
    partition::{self, Interval, KeyPart, Point, Strategy},
};
use datafusion::logical_expr::Expr;

use super::{
    access::{span_end, span_start},
    domain::{Constraint, Domain},
    indexed,
    predicate::Filters,
    scalar,
};
use crate::catalog::{
    Table,
    family::{Family, Router},
};

/// Maximum number of combinations of listed values that are looked up one by one.
const COMBINATIONS_MAX: usize = 1000;

/// Returns the member that must store a row of the root. It is a partitioned table if that table
/// has no partition for the row.
pub fn member_of_row(
    family: &Family,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<usize, ValueError> {
    let mut at = 0;
    while let Some(router) = &family.members[at].router
        && let Some(next) = router.partition_of(&point_of_row(&router.key, row, eval)?)
    {
        at = next;
    }
    Ok(at)
}

/// Returns the members below the root that can store a row for which the predicate holds.
pub fn members_for_scalar(
    table: &Table,
    predicate: Option<&ScalarExpr>,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Vec<usize> {
    members(table, &scalar::constraint(&table.descriptor, predicate, parameters, eval))
}

/// Like `members_for_scalar`, for the filters of a scan.
pub(crate) fn members_for_filters(table: &Table, filters: &[Expr]) -> Vec<usize> {
    members(table, &Filters::new(&table.descriptor, filters).constraint())
}

fn members(table: &Table, constraint: &Constraint) -> Vec<usize> {
    let Some(family) = table.family.as_ref().filter(|_| !constraint.is_nothing()) else {
        return Vec::new();
    };
    if !table.is_partitioned() {
        return (1..family.members.len()).collect();
    }
    let (mut found, mut unvisited) = (Vec::new(), vec![0]);
    while let Some(at) = unvisited.pop() {
        match &family.members[at].router {
            Some(router) => match partitions(router, &table.descriptor, constraint) {
                Some(some) => unvisited.extend(some),
                None => unvisited.extend(&router.partitions),
            },
            None => found.push(at),
        }
    }
    found.sort_unstable();
    found
}

fn domain_of<'c>(
    part: &KeyPart,
    table: &TableDescriptor,
    constraint: &'c Constraint,
) -> Option<&'c Domain> {
    constraint.domain(match part.expr {
        ScalarExpr::Column { position, .. } => position,
        _ => indexed::position_of(table, &part.expr)?,
    })
}

/// Returns `None` if any partition can have matching rows.
fn partitions(
    router: &Router,
    table: &TableDescriptor,
    constraint: &Constraint,
) -> Option<BTreeSet<usize>> {
    let key = &router.key;
    let domains = Vec::from_iter(key.parts.iter().map(|it| domain_of(it, table, constraint)));
    let (mut prefixes, mut n_listed) = (vec![Vec::new()], 0);
    while let Some(values) = domains.get(n_listed).and_then(|it| (*it)?.points())
        && values.len() * prefixes.len() <= COMBINATIONS_MAX
    {
        let pairs = prefixes.iter().flat_map(|prefix| values.iter().map(move |it| (prefix, it)));
        let longer =
            |(prefix, it): (&Vec<Datum>, &Datum)| prefix.iter().chain([it]).cloned().collect();
        (prefixes, n_listed) = (pairs.map(longer).collect(), n_listed + 1);
    }
    let mut found = BTreeSet::new();
    let Some(next) = key.parts.get(n_listed) else {
        for values in &prefixes {
            found.extend(router.partition_of(&point_of_values(key, values).ok()?));
        }
        return Some(found);
    };
    // The spans of a domain are ordered by code point.
    let domain = domains[n_listed].filter(|_| next.collation.is_none());
    if key.strategy == Strategy::Hash || n_listed == 0 && domain.is_none() {
        return None;
    }
    let everything = Domain::everything();
    for values in &prefixes {
        let Point::Key(prefix) = point_of_values(key, values).ok()? else { continue };
        let [start, end] =
            [partition::VALUE, partition::MAX].map(|it| [&prefix[..], &[it]].concat());
        for span in domain.unwrap_or(&everything).spans() {
            let (ty, order) = (next.expr.ty().ty, KeyOrder::default());
            let end = span_end(&start, span, ty, order).unwrap_or_else(|| end.clone());
            let wanted = Interval { start: span_start(&start, span, ty, order), end };
            router.add_partitions_in(&wanted, &mut found);
        }
    }
    if domains.iter().any(|it| it.is_none_or(Domain::has_nulls)) {
        found.extend(router.partition_of(&point_of_values(key, &[Datum::Null]).ok()?));
    }
    Some(found)
}
