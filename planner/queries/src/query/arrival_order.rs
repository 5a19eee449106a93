//! Finds the results that depend on the order in which rows arrive.
//!
//! Shards answer in any order. So two runs of a plan can differ in the rows of a LIMIT, in row
//! numbers, in the order within `string_agg`, and in the last digits of a sum of floats. The
//! readers of such a plan must share one run.

use std::collections::HashSet;

use cortex_functions::walk::Walk;
use datafusion::{
    arrow::datatypes::DataType,
    common::{Column, JoinType, tree_node::TreeNodeRecursion},
    logical_expr::{
        Expr, LogicalPlan, WindowFrameUnits,
        expr::{Exists, InSubquery},
    },
};

use super::{dependent::outer_columns, engine_error};
use crate::{PlanError, operators::once::Once};

/// The part of a plan's result that matters to its reader.
struct Read {
    plan: LogicalPlan,
    columns: HashSet<Column>,
    counts_duplicates: bool,
}

impl Read {
    fn whole(plan: &LogicalPlan) -> Read {
        let columns = plan.schema().columns().into_iter().collect();
        Read { plan: plan.clone(), columns, counts_duplicates: true }
    }
}

/// True if two runs can return different rows.
pub(super) fn rows_vary(plan: &LogicalPlan) -> Result<bool, PlanError> {
    varies(Read::whole(plan))
}

/// True if two runs can return different sets of values in these columns.
pub(super) fn values_vary(plan: &LogicalPlan, columns: &[Column]) -> Result<bool, PlanError> {
    let columns = columns.iter().cloned().collect();
    varies(Read { plan: plan.clone(), columns, counts_duplicates: false })
}

fn varies(read: Read) -> Result<bool, PlanError> {
    let mut pending = vec![read];
    while let Some(Read { plan, mut columns, mut counts_duplicates }) = pending.pop() {
        cortex_limits::poll();
        let schema = plan.schema();
        let is_read = Vec::from_iter(schema.columns().iter().map(|it| columns.contains(it)));
        let mut inputs = plan.inputs();
        // Keys and conditions decide the rows. Each of `computed` yields one of the last columns.
        let (mut exprs, computed) = match &plan {
            LogicalPlan::Limit(_) => return Ok(true),
            _ if Once::of(&plan).is_some_and(|it| it.name.is_some()) => continue,
            LogicalPlan::Projection(it) => (Vec::new(), &it.expr[..]),
            LogicalPlan::Window(it) => (Vec::new(), &it.window_expr[..]),
            LogicalPlan::Aggregate(it) => (it.group_expr.clone(), &it.aggr_expr[..]),
            LogicalPlan::Sort(_) => (Vec::new(), &[][..]),
            LogicalPlan::Join(it)
                if matches!(it.join_type, JoinType::Left | JoinType::LeftMark)
                    && !counts_duplicates
                    && !is_read[it.left.schema().fields().len()..].contains(&true) =>
            {
                inputs.truncate(1);
                (Vec::new(), &[][..])
            }
            _ => (plan.expressions(), &[][..]),
        };
        for (expr, at) in
            computed.iter().rev().zip((0..is_read.len()).rev()).filter(|it| is_read[it.1])
        {
            if depends_on_order(expr, schema.field(at).data_type()) {
                return Ok(true);
            }
            counts_duplicates |= !matches!(plan, LogicalPlan::Projection(_));
            exprs.push(expr.clone());
        }
        for expr in &exprs {
            add_inputs(expr, &mut columns, &mut pending)?;
        }
        for input in inputs {
            let own = input.schema().columns().into_iter();
            let columns = match &plan {
                LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
                    own.zip(&is_read).filter(|it| *it.1).map(|it| it.0).collect()
                }
                LogicalPlan::Distinct(_)
                | LogicalPlan::RecursiveQuery(_)
                | LogicalPlan::Extension(_) => own.collect(),
                _ => own.filter(|it| columns.contains(it)).collect(),
            };
            pending.push(Read { plan: input.clone(), columns, counts_duplicates });
        }
    }
    Ok(false)
}

/// Adds the columns and the subqueries that an expression reads.
fn add_inputs(
    expr: &Expr,
    columns: &mut HashSet<Column>,
    subqueries: &mut Vec<Read>,
) -> Result<(), PlanError> {
    let walked = expr.apply(|part| {
        match part {
            Expr::Column(column) => columns.extend([column.clone()]),
            Expr::ScalarSubquery(subquery)
            | Expr::Exists(Exists { subquery, .. })
            | Expr::InSubquery(InSubquery { subquery, .. }) => {
                columns.extend(outer_columns(&subquery.subquery));
                subqueries.push(Read::whole(&subquery.subquery));
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    });
    walked.map(drop).map_err(engine_error)
}

/// An ORDER BY does not help, because its keys can have ties.
pub(super) fn depends_on_order(expr: &Expr, ty: &DataType) -> bool {
    let is_commutative = |name: &str| {
        matches!(name, "count" | "min" | "max" | "bool_and" | "bool_or" | "single_value")
            || name == "sum" && !ty.is_floating()
    };
    match expr {
        Expr::Alias(it) => depends_on_order(&it.expr, ty),
        Expr::AggregateFunction(it) => !is_commutative(it.func.name()),
        Expr::WindowFunction(it) => {
            let (name, frame) = (it.fun.name(), &it.params.window_frame);
            let has_all_peers = frame.units != WindowFrameUnits::Rows
                || frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
            !(matches!(name, "rank" | "dense_rank" | "percent_rank" | "cume_dist")
                || has_all_peers && is_commutative(name))
        }
        _ => false,
    }
}
