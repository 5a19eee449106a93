//! `Barrier`, which keeps the expressions of a statement away from rows that a policy or a
//! security-barrier view hides.
//!
//! A function that fails or has a side effect can reveal its argument. Only leakproof conditions
//! move below a barrier. If a statement has no other conditions, its barriers are removed, and it
//! runs like a statement that had the hiding conditions in its WHERE clause.

use std::{fmt, sync::Arc};

use cortex_functions::{lower::is_leakproof, walk::WalkPlan};
use datafusion::{
    common::{
        DFSchemaRef, internal_err,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        Expr, Extension, Filter, LogicalPlan, UserDefinedLogicalNodeCore,
        utils::{conjunction, split_conjunction},
    },
};

use super::{once::Once, vector_top_k::VectorTopK};

/// Logical node above the conditions that hide rows. It runs as a `OnceExec`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub struct Barrier {
    pub input: LogicalPlan,
}

fn node_of<T: 'static>(plan: &LogicalPlan) -> Option<&T> {
    match plan {
        LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
        _ => None,
    }
}

impl Barrier {
    pub fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    pub fn of(plan: &LogicalPlan) -> Option<&Barrier> {
        node_of(plan)
    }

    /// Returns the filter above this barrier with its leakproof terms moved below.
    pub(crate) fn pass(&self, filter: &Filter) -> Transformed<LogicalPlan> {
        let (passing, held): (Vec<_>, Vec<_>) =
            split_conjunction(&filter.predicate).into_iter().cloned().partition(is_leakproof);
        let filtered = |terms: Vec<Expr>, input: LogicalPlan| match conjunction(terms) {
            Some(predicate) => LogicalPlan::Filter(Filter::new(predicate, Arc::new(input))),
            None => input,
        };
        match passing.is_empty() {
            true => Transformed::no(LogicalPlan::Filter(filter.clone())),
            false => Transformed::yes(filtered(
                held,
                Barrier { input: filtered(passing, self.input.clone()) }.into_plan(),
            )),
        }
    }
}

impl UserDefinedLogicalNodeCore for Barrier {
    fn name(&self) -> &str {
        "Barrier"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Barrier")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([input]) = <[LogicalPlan; 1]>::try_from(inputs) else {
            return internal_err!("Barrier requires one input");
        };
        Ok(Barrier { input })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![output_columns.to_vec()])
    }

    fn supports_limit_pushdown(&self) -> bool {
        true
    }
}

/// Returns the plan without its barriers, or `None` if it needs them.
pub(crate) fn without_barriers(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    if may_leak(plan, false)? {
        return Ok(None);
    }
    let opened = plan.clone().rewrite_up_with_subqueries(|plan| {
        Ok(match Barrier::of(&plan) {
            Some(barrier) => Transformed::yes(barrier.input.clone()),
            None => Transformed::no(plan),
        })
    });
    Ok(Some(opened?.data))
}

/// Returns true if the optimizer could move an expression that is not leakproof towards a scan.
/// Conditions move, and take along the expressions below them that compute their inputs.
fn may_leak(plan: &LogicalPlan, is_below_condition: bool) -> Result<bool> {
    stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || {
        if let Some(barrier) = Barrier::of(plan) {
            // The owner's expressions matter only if they read other hidden rows.
            let mut is_nested = false;
            barrier.input.walk_with_subqueries(|plan| {
                is_nested |= Barrier::of(plan).is_some();
                Ok(TreeNodeRecursion::Continue)
            })?;
            return Ok(is_nested && may_leak(&barrier.input, false)?);
        }
        // Other nodes may hold plans that this walk does not see.
        let is_transparent = Once::of(plan).is_some() || node_of::<VectorTopK>(plan).is_some();
        let mut leaks = matches!(plan, LogicalPlan::Extension(_)) && !is_transparent;
        let moves =
            is_below_condition || matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
        leaks |= moves && !plan.expressions().iter().all(is_leakproof);
        let mut has_subquery = false;
        // The subqueries of a search are copies of those in its input, and are judged there.
        if node_of::<VectorTopK>(plan).is_none() {
            plan.walk_subqueries(|subquery| {
                has_subquery = true;
                leaks = leaks || may_leak(subquery, true)?;
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        for input in plan.inputs() {
            leaks = leaks || may_leak(input, moves || has_subquery)?;
        }
        Ok(leaks)
    })
}

const STACK_RED_ZONE: usize = 256 * 1024;
const STACK_SEGMENT: usize = 4 * 1024 * 1024;
