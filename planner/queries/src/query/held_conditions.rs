//! Keeps conditions that can fail from being evaluated on rows that the query excludes.
//!
//! DataFusion pushes a condition down to its table. Below a join, the condition sees rows without a
//! match, so a cast can fail although it succeeds for every joined row. This rule keeps the
//! condition above the join and pushes down a copy that passes the rows on which it fails
//! (`functions::lower::marked`):
//!
//! ```text
//! Filter: a.s::int > 5                       Filter: a.s::int > 5
//!   Join: a.id = b.id                →         Join: a.id = b.id
//!     TableScan: a                               Filter: or_fails(a.s::int > 5)
//!     TableScan: b                                 TableScan: a
//!                                                TableScan: b
//! ```
//!
//! An equality between the two sides becomes a join key. Through projections and unions, and into a
//! scan, all conditions move together. There `functions::condition` prevents errors on rows that
//! another condition excludes.

use std::{collections::HashSet, sync::Arc};

use cortex_functions::{
    lower::{Mark, can_fail, marked, runs_in_shard, unmarked},
    walk::{Walk, WalkPlan},
};
use datafusion::{
    common::{
        DFSchema, JoinType,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        BinaryExpr, Expr, Filter, Join, LogicalPlan, Operator,
        utils::{conjunction, split_conjunction_owned},
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

use crate::operators::barrier::Barrier;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// Wraps the filter pushdown rule so that it moves only the conditions that are safe to move.
#[derive(Debug)]
pub struct HoldConditions(pub Rule);

impl OptimizerRule for HoldConditions {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        match plan {
            LogicalPlan::Filter(filter) => match Barrier::of(&filter.input) {
                Some(barrier) => Ok(barrier.pass(&filter)),
                None => self.below_filter(filter, config),
            },
            LogicalPlan::Join(join) => self.below_join(join, config),
            other => self.0.rewrite(other, config),
        }
    }
}

impl HoldConditions {
    fn below_filter(
        &self,
        mut filter: Filter,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if !can_fail_in(&filter) {
            return self.0.rewrite(LogicalPlan::Filter(filter), config);
        }
        // Merge adjacent filters, lowest first.
        let mut terms = split_conjunction_owned(filter.predicate);
        while let LogicalPlan::Filter(below) = filter.input.as_ref() {
            let mut all = split_conjunction_owned(below.predicate.clone());
            let known: HashSet<Expr> = all.iter().cloned().collect();
            all.extend(terms.into_iter().filter(|term| !known.contains(term)));
            (terms, filter.input) = (all, Arc::clone(&below.input));
        }
        if !drops_rows(&filter.input) {
            let filter = Filter::new(all_of(terms), filter.input);
            return self.0.rewrite(LogicalPlan::Filter(filter), config);
        }
        let (held, mut moving): (Vec<_>, Vec<_>) =
            terms.into_iter().partition(|term| is_held(term, &filter.input));
        let copies = held.iter().filter(|it| is_of_one_side(it, &filter.input) && is_cheap(it));
        moving.extend(copies.cloned().map(|term| marked(Mark::OrFails, term)));
        if moving.is_empty() {
            return Ok(Transformed::no(filtered(held, filter.input)));
        }
        let moving = Filter::new(all_of(moving), filter.input);
        let moved = self.0.rewrite(LogicalPlan::Filter(moving), config)?;
        moved.map_data(|plan| {
            let (mut terms, input) = match plan {
                LogicalPlan::Filter(rest) => (without_copies(rest.predicate), rest.input),
                other => (Vec::new(), Arc::new(other)),
            };
            terms.extend(held);
            Ok(filtered(terms, input))
        })
    }

    /// Handles the terms of a join's ON condition.
    fn below_join(
        &self,
        mut join: Join,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let Some(filter) = join.filter.take_if(|filter| can_fail(filter)) else {
            return self.0.rewrite(LogicalPlan::Join(join), config);
        };
        let (held, mut moving): (Vec<_>, Vec<_>) =
            split_conjunction_owned(filter).into_iter().partition(can_fail);
        let sides = [join.left.schema(), join.right.schema()];
        let is_of_one = |term: &Expr| sides.iter().any(|side| is_of(term, side));
        let copies = held.iter().filter(|term| is_of_one(term) && is_cheap(term));
        moving.extend(copies.cloned().map(|term| marked(Mark::OrFails, term)));
        join.filter = conjunction(moving);
        let moved = self.0.rewrite(LogicalPlan::Join(join), config)?;
        moved.map_data(|plan| {
            let LogicalPlan::Join(mut join) = plan else {
                return Ok(filtered(held, Arc::new(plan)));
            };
            let mut terms = join.filter.take().map(without_copies).unwrap_or_default();
            terms.extend(held);
            join.filter = conjunction(terms);
            Ok(LogicalPlan::Join(join))
        })
    }
}

/// Whether a term of the filter, or of one that stands right below, can fail.
fn can_fail_in(filter: &Filter) -> bool {
    can_fail(&filter.predicate)
        || matches!(filter.input.as_ref(), LogicalPlan::Filter(below) if can_fail_in(below))
}

/// True if the node drops input rows, or if some terms can move below it while others stay above.
fn drops_rows(plan: &LogicalPlan) -> bool {
    matches!(
        plan,
        LogicalPlan::Join(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Unnest(_)
            | LogicalPlan::Extension(_)
    )
}

fn is_held(term: &Expr, input: &LogicalPlan) -> bool {
    can_fail(term) && !matches!(input, LogicalPlan::Join(join) if is_condition_of(term, join))
}

/// True if a copy is worth evaluating on more rows. Session functions such as
/// `pg_table_is_visible(oid)` are too costly.
fn is_cheap(term: &Expr) -> bool {
    let asks_session =
        |expr: &Expr| Ok(matches!(expr, Expr::ScalarFunction(call) if !runs_in_shard(&call.func)));
    !term.exists(asks_session).unwrap_or(true)
}

/// True if the join itself evaluates the term on row pairs. Without join keys, that is any term
/// over both sides, because DataFusion copies a term to one side only if the join has keys.
fn is_condition_of(term: &Expr, join: &Join) -> bool {
    use Operator::{Eq, IsNotDistinctFrom};
    let is_key = matches!(term, Expr::BinaryExpr(BinaryExpr { op: Eq | IsNotDistinctFrom, .. }));
    join.join_type == JoinType::Inner
        && (is_key || join.on.is_empty())
        && !is_of(term, join.left.schema())
        && !is_of(term, join.right.schema())
}

fn is_of_one_side(term: &Expr, input: &LogicalPlan) -> bool {
    match input {
        LogicalPlan::Join(join) => {
            is_of(term, join.left.schema()) || is_of(term, join.right.schema())
        }
        _ => true,
    }
}

pub(super) fn is_of(term: &Expr, side: &DFSchema) -> bool {
    term.column_refs().into_iter().all(|column| side.has_column(column))
}

fn without_copies(predicate: Expr) -> Vec<Expr> {
    let mut terms = split_conjunction_owned(predicate);
    terms.retain(|term| unmarked(Mark::OrFails, term).is_none());
    terms
}

fn all_of(terms: Vec<Expr>) -> Expr {
    conjunction(terms).unwrap_or_else(|| datafusion::logical_expr::lit(true))
}

fn filtered(terms: Vec<Expr>, input: Arc<LogicalPlan>) -> LogicalPlan {
    match conjunction(terms) {
        Some(predicate) => LogicalPlan::Filter(Filter::new(predicate, input)),
        None => Arc::unwrap_or_clone(input),
    }
}

/// Wraps common subexpression elimination so that it skips filters that can fail.
#[derive(Debug)]
pub struct KeepWhole(pub Rule);

impl OptimizerRule for KeepWhole {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let mut is_plain = true;
        plan.walk_with_subqueries(|plan| {
            is_plain &= !matches!(plan, LogicalPlan::Filter(it) if can_fail(&it.predicate));
            Ok(if is_plain { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        })?;
        if is_plain {
            return self.0.rewrite(plan, config);
        }
        let kept = plan.rewrite_down_with_subqueries(|plan| {
            Ok(match plan {
                LogicalPlan::Filter(mut filter) if can_fail(&filter.predicate) => {
                    filter.predicate = marked(Mark::Whole, filter.predicate);
                    Transformed::yes(LogicalPlan::Filter(filter))
                }
                other => Transformed::no(other),
            })
        })?;
        let computed = self.0.rewrite(kept.data, config)?;
        computed.map_data(|plan| {
            let plain = plan.rewrite_down_with_subqueries(|plan| {
                let LogicalPlan::Filter(mut filter) = plan else {
                    return Ok(Transformed::no(plan));
                };
                let Some(predicate) = unmarked(Mark::Whole, &filter.predicate).cloned() else {
                    return Ok(Transformed::no(LogicalPlan::Filter(filter)));
                };
                filter.predicate = predicate;
                Ok(Transformed::yes(LogicalPlan::Filter(filter)))
            })?;
            Ok(plain.data)
        })
    }
}
