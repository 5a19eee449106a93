//! Removes the columns of shared rows that no reader uses.
//!
//! DataFusion prunes each reader by itself, so it must keep all columns of a shared `Once`. An error
//! in an unread column would then fail a statement that succeeds in PostgreSQL.

use std::collections::{BTreeSet, HashMap};

use cortex_functions::walk::{Walk, WalkPlan};
use datafusion::{
    common::tree_node::{Transformed, TreeNodeRecursion},
    error::Result,
    logical_expr::{Expr, LogicalPlan, Projection},
    optimizer::{OptimizerConfig, OptimizerRule},
};

use super::optimizer::is_subquery;
use crate::operators::once::Once;

/// Begins the names of rows that only the planner reads several times. A WITH query with several
/// readers keeps all its columns, as in PostgreSQL.
pub(super) const REPEATED: &str = "repeated rows";

pub(crate) fn repeated(plan: &LogicalPlan) -> Option<(&Once, &String)> {
    let once = Once::of(plan)?;
    Some((once, once.name.as_ref().filter(|it| it.starts_with(REPEATED))?))
}

/// Returns the positions of the columns that a node needs of an input.
fn needed(node: &LogicalPlan, input: &LogicalPlan) -> Vec<usize> {
    let (schema, exprs) = (input.schema(), node.expressions());
    let names_all = matches!(node, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_))
        && exprs.iter().all(|it| matches!(it.exists(|part| Ok(is_subquery(part))), Ok(false)));
    let named: Option<_> = exprs
        .iter()
        .flat_map(Expr::column_refs)
        .map(|it| schema.maybe_index_of_column(it))
        .collect();
    named.filter(|_| names_all).unwrap_or_else(|| (0..schema.fields().len()).collect())
}

/// Runs after projections are pushed down. The next pass prunes the shared input.
#[derive(Debug)]
pub(super) struct SharedColumns;

impl OptimizerRule for SharedColumns {
    fn name(&self) -> &str {
        "shared_columns"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let mut read = HashMap::<String, BTreeSet<usize>>::new();
        plan.walk_with_subqueries(|node| {
            for input in node.inputs() {
                if let Some((_, name)) = repeated(input) {
                    read.entry(name.clone()).or_default().extend(needed(node, input));
                }
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        if read.is_empty() {
            return Ok(Transformed::no(plan));
        }
        plan.rewrite_up_with_subqueries(|node| {
            let found = repeated(&node).and_then(|(once, name)| Some((once, read.get(name)?)));
            let Some((once, read)) = found.filter(|it| it.1.len() < node.schema().fields().len())
            else {
                return Ok(Transformed::no(node));
            };
            let columns =
                read.iter().map(|at| Expr::Column(node.schema().qualified_field(*at).into()));
            let input = Projection::try_new(columns.collect(), once.input.clone().into())?;
            Ok(Transformed::yes(
                Once { input: LogicalPlan::Projection(input), ..once.clone() }.into_plan(),
            ))
        })
    }
}
