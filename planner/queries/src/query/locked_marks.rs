//! Places the functions of `locked_per_row` in the plan of a subquery.
//!
//! Skipped rows are removed below ORDER BY. Rows are recorded after LIMIT, but before OFFSET and
//! the conditions of outer queries: a row that those remove has still taken the place of another.

use std::sync::Arc;

use cortex_functions::{effects::Calls, walk::Walk};
use datafusion::{
    common::{
        Column,
        tree_node::{Transformed, TransformedResult},
    },
    error::DataFusionError,
    functions::core::expr_fn::coalesce,
    logical_expr::{
        Expr, Limit, LogicalPlan, ScalarUDF, Sort, lit, utils::split_conjunction_owned, when,
    },
};

use super::{engine_error, filtered, project};
use crate::{PlanError, PlanErrorKind, operators::once::Once};

type Planned = Result<LogicalPlan, PlanError>;

#[derive(Clone)]
pub(super) struct Mark {
    /// The key and the version of a locked table.
    pub identity: [Column; 2],
    pub function: ScalarUDF,
    /// Like `function`, but its recorded rows are tested and never locked.
    pub probe: ScalarUDF,
    /// An unused column name.
    pub name: String,
}

/// One mark for each locked table, and at least one.
#[derive(Clone)]
pub(super) struct Marks(pub Vec<Mark>);

impl Marks {
    /// Marks a subquery that locks its rows itself.
    pub fn in_own(&self, plan: LogicalPlan) -> Planned {
        let is_limited = matches!(plan, LogicalPlan::Limit(_));
        match &plan {
            LogicalPlan::Limit(it) if it.skip.is_some() => self.below_counts(plan),
            _ => self.recorded(self.without_skipped(plan)?, is_limited),
        }
    }

    /// Marks a subquery with LIMIT or OFFSET, and keeps the order of its rows.
    pub fn below_counts(&self, plan: LogicalPlan) -> Planned {
        match plan {
            LogicalPlan::Limit(ref it) => match n_counted(it)? {
                Some(n_rows) => self.descend(plan, |marks, input| marks.first(input, &n_rows)),
                // Any row may then be among those before the OFFSET.
                None if it.skip.is_some() => {
                    let probe = |it: &Mark| Mark { function: it.probe.clone(), ..it.clone() };
                    let probes = Marks(self.0.iter().map(probe).collect());
                    let all = |marks: &Marks, input| marks.first(input, &lit(i64::MAX));
                    self.recorded(probes.descend(plan, all)?, true)
                }
                None => self.recorded(self.without_skipped(plan)?, true),
            },
            // The first term of `counted::selecting` applies any OFFSET.
            LogicalPlan::Filter(it) if self.is_numbered(&it.input) => {
                let mut terms = split_conjunction_owned(it.predicate);
                let (offset, rows) = (terms.remove(0), Arc::unwrap_or_clone(it.input));
                terms.push(lit(true));
                let counted = filtered(self.without_skipped(rows)?, terms)?;
                filtered(self.recorded(counted, true)?, vec![offset])
            }
            _ if self.passes_rows(&plan) => self.descend(plan, Marks::below_counts),
            _ => self.without_skipped(plan),
        }
    }

    /// Records the first rows of a plan, and removes the others.
    fn first(&self, plan: LogicalPlan, n_rows: &Expr) -> Planned {
        let sort = match &plan {
            LogicalPlan::Sort(it) => Some(it.clone()),
            _ if is_row_by_row(&plan) => {
                return self.descend(plan, |marks, input| marks.first(input, n_rows));
            }
            _ => None,
        };
        let (fetch, input) = (Some(n_rows.clone().into()), self.without_skipped(plan)?.into());
        let rows = self.recorded(LogicalPlan::Limit(Limit { skip: None, fetch, input }), true)?;
        Ok(match sort {
            Some(sort) => LogicalPlan::Sort(Sort { input: rows.into(), ..sort }),
            None => rows,
        })
    }

    /// Records all rows of a plan. Unless `is_limited`, outer conditions may apply first.
    fn recorded(&self, plan: LogicalPlan, is_limited: bool) -> Planned {
        let columns = plan.schema().columns();
        let mut kept = Vec::from_iter(self.0.iter().map(|it| it.name.clone()));
        kept.extend(columns.iter().filter(|_| is_limited).map(|it| it.name.clone()));
        let own = columns.into_iter().map(Expr::Column);
        let call = |it: &Mark| {
            it.function.call(it.identity.clone().map(Expr::Column).into()).alias(&it.name)
        };
        let input = project(plan, own.clone().chain(self.0.iter().map(call)))?;
        project(Once { kept, name: None, input }.into_plan(), own)
    }

    /// Without SKIP LOCKED, the skipped rows are those that a later statement has written.
    fn without_skipped(&self, plan: LogicalPlan) -> Planned {
        if self.passes_rows(&plan) {
            return self.descend(plan, Marks::without_skipped);
        }
        let is_kept = |it: &Mark| it.function.call(vec![Expr::Column(it.identity[0].clone())]);
        filtered(plan, self.0.iter().map(is_kept).collect())
    }

    /// True for the nodes above the subquery's FROM and WHERE.
    fn passes_rows(&self, plan: &LogicalPlan) -> bool {
        matches!(plan, LogicalPlan::Limit(_) | LogicalPlan::Sort(_))
            || is_row_by_row(plan)
            || self.is_numbered(plan)
    }

    /// True if the rows are numbered, as WITH TIES and a subquery in LIMIT do it.
    fn is_numbered(&self, plan: &LogicalPlan) -> bool {
        matches!(plan, LogicalPlan::Window(_))
            || plan.inputs().into_iter().any(|it| self.are_in(it) && self.is_numbered(it))
    }

    fn are_in(&self, plan: &LogicalPlan) -> bool {
        self.0.iter().all(|it| plan.schema().has_column(&it.identity[0]))
    }

    /// Changes the input that has the locked rows.
    fn descend(
        &self,
        plan: LogicalPlan,
        change: impl Fn(&Marks, LogicalPlan) -> Planned,
    ) -> Planned {
        let mut below = self.clone();
        if let LogicalPlan::Projection(it) = &plan {
            for column in below.0.iter_mut().flat_map(|it| &mut it.identity) {
                let at = it.schema.index_of_column(column).map_err(engine_error)?;
                let Expr::Column(source) = it.expr[at].clone().unalias() else {
                    let message = "the key of a locked row is not a column";
                    return Err(PlanError::new(PlanErrorKind::Internal, message));
                };
                *column = source;
            }
        }
        let failed = |error| DataFusionError::External(Box::new(error));
        let changed = plan.map_children(|input| match below.are_in(&input) {
            true => change(&below, input).map(Transformed::yes).map_err(failed),
            false => Ok(Transformed::no(input)),
        });
        changed.data().map_err(engine_error)
    }
}

fn is_row_by_row(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Projection(_)) || Once::of(plan).is_some_and(|it| it.name.is_none())
}

/// Returns the sum of LIMIT and OFFSET, unless they must not be computed twice.
fn n_counted(Limit { skip, fetch, .. }: &Limit) -> Result<Option<Expr>, PlanError> {
    if skip.iter().chain(fetch).any(|it| it.is_volatile() || Calls::WithEffects.in_logical(it)) {
        return Ok(None);
    }
    let [skip, fetch] = [(skip, 0), (fetch, i64::MAX)].map(|(count, default)| {
        count.as_deref().map_or(lit(default), |it| coalesce(vec![it.clone(), lit(default)]))
    });
    // A sum that would overflow becomes NULL, which means all rows.
    let sum = when(fetch.clone().lt_eq(lit(0_i64)).or(skip.clone().lt(lit(0_i64))), fetch.clone())
        .when(skip.clone().lt(lit(i64::MAX) - fetch.clone()), fetch + skip)
        .end();
    sum.map(Some).map_err(engine_error)
}
