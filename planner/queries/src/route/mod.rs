//! Computes a `Route`: the shards that can hold matching rows, and the access path on each.
//!
//! `condition` derives column constraints from a predicate in either form, `predicate` or `scalar`.
//! Hash and range lookup select the shards, and `access` chooses among the `keys`. All functions
//! are pure; `operators::scatter` sends the requests and `rules` rewrites plans.
//!
//! Invariant: a route may include too many shards and rows, never too few. The caller applies the
//! whole predicate to the rows that it reads, except for the terms of `with_searched`.

use std::fmt;

use cortex_functions::session::EvalContext;
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, TableDescriptor, client::Access, descriptor::IndexDescriptor,
};
use datafusion::logical_expr::Expr;

/// How the rows are found: by row key or by an index.
mod access;

/// Conditions as constraints.
pub(crate) mod condition;

/// Value sets of columns and rows.
pub mod domain;

/// The shard to which a statement is delegated.
mod guess;

/// Slots of hash tables.
mod hash;

/// Expressions and predicates of indexes.
mod indexed;

/// The usable keys of a table, and their ranking.
pub(crate) mod keys;

/// The partitions of a table.
#[doc(hidden)]
pub mod partitions;
/// DataFusion's expressions as conditions.
pub(crate) mod predicate;

/// Constraint and placement to a route.
mod prune;

/// Ranges of range tables.
mod range;

mod row_keys;

/// Scalar expressions as conditions.
mod scalar;
// Searches in inverted indexes.
pub(crate) mod terms;

use predicate::Filters;

pub use access::Path;
pub use domain::Constraint;
pub use guess::named_shard;
pub(crate) use scalar::{comparison, term};

/// The shards and the access path for reading a table.
#[derive(Clone, Debug)]
pub struct Route {
    /// The shards that can hold matching rows, ascending, each with what it must visit. Empty: no row can match.
    pub scans: Vec<ShardScan>,
    /// Number of shards that hold the table. 1 for a reference table, because any copy suffices.
    pub n_shards: usize,
    /// Shards with a whole copy of a reference table; empty for others.
    pub replicas: Vec<ShardId>,
    /// The access path, which is the same on every shard.
    pub path: Path,
}

/// The part of a table that one shard scans.
#[derive(Clone, Debug)]
pub struct ShardScan {
    pub shard: ShardId,
    pub access: Access,
}

pub use crate::deprecated::for_filters;

/// Routes a read by the filters of a scan, all of which must hold. Columns are found by name.
/// Also returns the terms that need no check once the route's search in a GIN index is
/// marked as exact.
pub(crate) fn with_searched(table: &TableDescriptor, filters: &[Expr]) -> (Route, Vec<Expr>) {
    let filters = Filters::new(table, filters);
    let constraint = filters.constraint();
    let has_all = |index: &IndexDescriptor| {
        indexed::has_all(table, index, &constraint, &|term| filters.demand(term))
    };
    if let Some(keys) = filters.terms.iter().find_map(|it| row_keys::listed(table, it)) {
        return (
            row_keys::narrowed(table, prune::route(table, &constraint, &has_all), keys),
            Vec::new(),
        );
    }
    let condition = terms::is_indexed(table).then(|| filters.term_condition());
    let (route, searched) = terms::refine(
        table,
        prune::route(table, &constraint, &has_all),
        condition.as_ref(),
        (&[], &EvalContext::default()),
        &has_all,
    );
    (route, searched.into_iter().map(|at| filters.terms[at].clone()).collect())
}

/// Routes a statement that runs without DataFusion by its predicate over whole rows. `None` matches
/// every row. Constant parts are evaluated with the parameters. A part that fails narrows nothing,
/// and its error is raised when the predicate is applied.
pub fn for_scalar(
    table: &TableDescriptor,
    predicate: Option<&ScalarExpr>,
    parameters: &[Datum],
    context: &EvalContext,
) -> Route {
    let constraint = scalar::constraint(table, predicate, parameters, context);
    let has_all =
        |index: &IndexDescriptor| indexed::has_all(table, index, &constraint, &demands(predicate));
    terms::refine(
        table,
        prune::route(table, &constraint, &has_all),
        predicate,
        (parameters, context),
        &has_all,
    )
    .0
}

/// Returns the shards that can hold matching rows, without access paths. For a reference table,
/// returns the shard with the primary copy.
pub fn shards_for_scalar(
    table: &TableDescriptor,
    predicate: Option<&ScalarExpr>,
    parameters: &[Datum],
    context: &EvalContext,
) -> Vec<ShardId> {
    let constraint = scalar::constraint(table, predicate, parameters, context);
    prune::owners(table, &constraint)
}

/// Whether an index has all rows for which a predicate over the row is true.
pub fn has_all_rows(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    predicate: Option<&ScalarExpr>,
) -> bool {
    let constraint = scalar::constraint(table, predicate, &[], &EvalContext::default());
    indexed::has_all(table, index, &constraint, &demands(predicate))
}

/// Returns a test for whether a term is one of the predicate's AND terms.
fn demands(predicate: Option<&ScalarExpr>) -> impl Fn(&ScalarExpr) -> bool {
    move |term| indexed::terms(predicate).iter().any(|demand| demand.is_same(term))
}

/// Whether a filter can narrow a scan of this table.
pub fn understands(table: &TableDescriptor, filter: &Expr) -> bool {
    let filters = Filters::new(table, std::slice::from_ref(filter));
    let mut predicates = table.indexes.iter().flat_map(|it| indexed::terms(it.predicate.as_ref()));
    !filters.constraint().is_everything()
        || row_keys::listed(table, filter).is_some()
        || predicates.any(|term| filters.demand(term))
        || terms::is_indexed(table) && terms::can_search(table, &filters.term_condition())
}

impl Route {
    /// Switches to another copy of a reference table if the chosen copy is on a skipped shard.
    pub fn use_other_copy(&mut self, is_left_out: impl Fn(ShardId) -> bool) {
        let there = self.replicas.iter().find(|copy| !is_left_out(**copy));
        if let (Some(there), [scan]) = (there, &mut self.scans[..])
            && is_left_out(scan.shard)
        {
            scan.shard = *there;
        }
    }

    /// The one shard, if there is just one.
    pub fn single(&self) -> Option<&ShardScan> {
        match self.scans.as_slice() {
            [scan] => Some(scan),
            _ => None,
        }
    }
}

/// `One(shard 2)`, `Some(2 of 4, pruned 2)`, `All(4)`, `AnyCopy(4)` of a reference table, `None`.
impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scans.as_slice() {
            [] => write!(f, "None"),
            [_] if !self.replicas.is_empty() => write!(f, "AnyCopy({})", self.replicas.len()),
            [one] if self.n_shards > 1 => {
                write!(f, "One(shard {}, pruned {})", one.shard, self.n_shards - 1)
            }
            [one] => write!(f, "One(shard {})", one.shard),
            some if some.len() < self.n_shards => {
                let (hit, all) = (some.len(), self.n_shards);
                write!(f, "Some({hit} of {all}, pruned {})", all - hit)
            }
            all => write!(f, "All({})", all.len()),
        }
    }
}
