//! Finds the parts of a condition that a GIN index serves. Both executors and the filters of vector
//! searches share this.

use std::ops::Range;

use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor,
    descriptor::{IndexDescriptor, IndexMethod},
    key::terms::{Clause, Term},
};
use serde::{Deserialize, Serialize};

use super::{
    is_one_term,
    relation::Relation,
    search::{EQUALITY, Search, is_searchable},
};
use crate::{
    kernels::call::{Comparison, Implementation},
    registry::bound_call,
    scalar::{columns_of, evaluate, is_volatile},
    session::EvalContext,
};

/// Deeper levels of AND and OR do not narrow the search.
const DEPTH_MAX: usize = 16;

/// A search in one index, without its values.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TermPlan {
    /// Position in the table's indexes.
    pub index: usize,
    /// In postfix order.
    steps: Vec<Step>,
    /// Positions of the condition's conjuncts that hold for all rows of an exact search.
    #[serde(skip)]
    pub covered: Vec<usize>,
}

/// A search with its values.
#[derive(Clone, Debug, Default)]
pub struct TermSearch {
    /// Every matching row satisfies these.
    pub clauses: Vec<Clause>,
    /// See `TermPlan::covered`.
    pub is_exact: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    /// Compares the key at `place` in the index with some of the values.
    Call {
        function: String,
        place: usize,
        ty: SqlType,
        values: Range<usize>,
    },
    And,
    Or,
}

struct Builder<'a> {
    keys: &'a [ScalarExpr],
    is_value: &'a dyn Fn(&ScalarExpr) -> bool,
    steps: Vec<Step>,
    values: Vec<ScalarExpr>,
    /// Parts of the condition that the steps leave out.
    n_omitted: usize,
    covered: Vec<usize>,
}

impl Builder<'_> {
    /// Returns false, and adds nothing, if the index cannot serve the condition.
    fn add(&mut self, condition: &ScalarExpr, depth: usize) -> bool {
        let (n_steps, n_values) = (self.steps.len(), self.values.len());
        let (parts, step) = match condition {
            ScalarExpr::And(parts) if depth < DEPTH_MAX => (parts, Step::And),
            ScalarExpr::Or(parts) if depth < DEPTH_MAX => (parts, Step::Or),
            ScalarExpr::Call { function, args, .. } => {
                return (0..args.len()).any(|at| self.add_call(function, args, at).is_some());
            }
            _ => return false,
        };
        for (position, part) in parts.iter().enumerate() {
            let (is_first, n_omitted) = (self.steps.len() == n_steps, self.n_omitted);
            if self.add(part, depth + 1) {
                self.steps.extend((!is_first).then(|| step.clone()));
                if depth == 0 && matches!(step, Step::And) && self.n_omitted == n_omitted {
                    self.covered.push(position);
                }
                continue;
            }
            self.n_omitted += 1;
            if matches!(step, Step::Or) {
                self.steps.truncate(n_steps);
                self.values.truncate(n_values);
                break;
            }
        }
        self.steps.len() > n_steps
    }

    /// Adds a call whose argument at this position is a key.
    fn add_call(&mut self, signature: &str, args: &[ScalarExpr], at: usize) -> Option<()> {
        let place = self.keys.iter().position(|key| uncast(key).is_same(uncast(&args[at])))?;
        let ty = self.keys[place].ty().ty;
        let function = match is_one_term(ty) {
            true => is_equality(signature, ty).then_some(EQUALITY)?,
            false if ty.is_range() || ty == SqlType::Ltree => {
                let name = signature.split('(').next()?;
                Relation::of(name, at)?.name()
            }
            false => signature.split(['(', '@']).next().filter(|it| is_searchable(it, at))?,
        };
        let (others, first) = (args[..at].iter().chain(&args[at + 1..]), self.values.len());
        others.clone().all(|it| (self.is_value)(it) && !is_volatile(it)).then(|| {
            self.values.extend(others.cloned());
            let values = first..self.values.len();
            self.steps.push(Step::Call { function: function.to_owned(), place, ty, values });
        })
    }
}

/// True if the call tests two values for equality, and both have a term of this type.
fn is_equality(signature: &str, ty: SqlType) -> bool {
    bound_call(signature).is_some_and(|call| {
        matches!(call.implementation, Implementation::Compare(Comparison::Eq))
            && call.args.iter().all(|it| *it == ty || it.is_integer() && ty.is_integer())
    })
}

impl TermPlan {
    /// Returns the search in the index with these keys, and the expressions of its values.
    /// `is_value` accepts the expressions that are known before the scan.
    pub fn new(
        (index, keys): (usize, &[ScalarExpr]),
        condition: &ScalarExpr,
        is_value: &dyn Fn(&ScalarExpr) -> bool,
    ) -> Option<(TermPlan, Vec<ScalarExpr>)> {
        let mut builder = Builder {
            keys,
            is_value,
            steps: Vec::new(),
            values: Vec::new(),
            n_omitted: 0,
            covered: Vec::new(),
        };
        builder.add(condition, 0);
        // A search replaces the scan of a btree, which serves equalities alone better.
        let needs_terms =
            |it: &Step| matches!(it, Step::Call { function, .. } if function != EQUALITY);
        builder.steps.iter().any(needs_terms).then_some((
            TermPlan { index, steps: builder.steps, covered: builder.covered },
            builder.values,
        ))
    }

    /// Like `new`, for a condition over the table's row.
    pub fn over_row(
        table: &TableDescriptor,
        index: usize,
        condition: &ScalarExpr,
    ) -> Option<(TermPlan, Vec<ScalarExpr>)> {
        let keys = Vec::from_iter(table.indexes[index].keys().map(|it| it.0.expr(table)));
        TermPlan::new((index, &keys), condition, &|it| columns_of(it).is_empty())
    }

    /// Returns the search for these values.
    pub fn search(&self, table: &TableDescriptor, given: &[Datum]) -> TermSearch {
        let mut stack: Vec<Search> = Vec::new();
        for step in &self.steps {
            let mut operands = || stack.pop().zip(stack.pop());
            let search = match step {
                // An invalid value fails again when the condition is evaluated.
                Step::Call { function, place, ty, values } => given
                    .get(values.clone())
                    .and_then(|it| Search::of_call(function, (*place, *ty), it).ok()),
                Step::And => operands().map(|(right, left)| left.and(right)),
                Step::Or => operands().map(|(right, left)| left.or(right)),
            };
            stack.push(search.unwrap_or_default());
        }
        let Some((index, search)) = table.indexes.get(self.index).zip(stack.pop()) else {
            return TermSearch::default();
        };
        let clauses = search.clauses.into_iter().map(|needs| {
            let terms = needs
                .terms
                .iter()
                .map(|(place, term, is_prefix)| Term::new(index, *place, term, *is_prefix));
            Clause { terms: terms.collect(), n_needed: needs.n_needed }
        });
        TermSearch { clauses: clauses.collect(), is_exact: search.is_exact }
    }
}

/// Returns the GIN indexes that queries may use, with their positions.
pub fn gin_indexes(table: &TableDescriptor) -> impl Iterator<Item = (usize, &IndexDescriptor)> {
    let all = table.indexes.iter().enumerate();
    all.filter(|(_, it)| matches!(it.method, IndexMethod::Inverted) && !it.is_internal())
}

/// Returns the search with the most clauses for a condition over the row.
/// `has_all` accepts the partial indexes that contain all matching rows.
pub fn search_clauses(
    table: &TableDescriptor,
    condition: &ScalarExpr,
    (parameters, context): (&[Datum], &EvalContext),
    has_all: &dyn Fn(&IndexDescriptor) -> bool,
) -> Option<(TermPlan, TermSearch)> {
    let usable =
        gin_indexes(table).filter(|(_, index)| index.predicate.is_none() || has_all(index));
    let searches = usable.filter_map(|(index, _)| {
        let (plan, values) = TermPlan::over_row(table, index, condition)?;
        let values = values.iter().map(|it| evaluate(it, &[], parameters, context).ok());
        let search = plan.search(table, &values.collect::<Option<Vec<_>>>()?);
        Some((plan, search))
    });
    searches.filter(|it| !it.1.clauses.is_empty()).max_by_key(|it| it.1.clauses.len())
}

/// True if both types are `varchar` or `text`, or both are arrays of these. They compare alike.
pub fn are_both_text(left: SqlType, right: SqlType) -> bool {
    let is_text =
        |ty: SqlType| matches!(ty.element().unwrap_or(ty), SqlType::Text | SqlType::Varchar);
    is_text(left) && is_text(right) && left.element().is_some() == right.element().is_some()
}

/// Removes a cast between `varchar` and `text`, or between their arrays.
pub fn uncast(expr: &ScalarExpr) -> &ScalarExpr {
    match expr {
        ScalarExpr::Cast { arg, to, .. } if to.typmod < 0 && are_both_text(arg.ty().ty, to.ty) => {
            uncast(arg)
        }
        _ => expr,
    }
}
