//! Evaluates LIMIT and OFFSET expressions to literals.
//!
//! DataFusion's optimizer would reject `LIMIT $1 + 1` with its own message, or fail to run it. A
//! negative value fails with 2201W or 2201X.

use std::sync::Arc;

use cortex_functions::{
    lower::row_count_of,
    walk::{Walk, WalkPlan},
};
use cortex_shard_api::Datum;
use datafusion::{
    arrow::{
        array::{RecordBatch, RecordBatchOptions},
        datatypes::Schema,
    },
    common::{
        DFSchema, ScalarValue,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    error::DataFusionError,
    execution::context::SessionState,
    logical_expr::{Case, Expr, LogicalPlan, physical_planning_context::PhysicalPlanningContext},
    physical_expr::create_physical_expr,
};

use super::{engine_error, expr::check_count};
use crate::PlanError;

/// Selects the counts to evaluate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowCounts {
    /// At prepare time: only counts that are the same for all parameters and executions.
    Constant,
    /// At execution time, with the parameters bound.
    All,
}

/// The plan with its row counts computed.
pub fn compute_row_counts(
    plan: LogicalPlan,
    which: RowCounts,
    state: &SessionState,
) -> Result<LogicalPlan, PlanError> {
    if !has_open_count(&plan)? {
        return Ok(plan);
    }
    plan.rewrite_down_with_subqueries(|plan| {
        let mut limit = match plan {
            LogicalPlan::Limit(limit) => limit,
            _ if may_have_marks(&plan) => return with_counts(plan, which, state),
            other => return Ok(Transformed::no(other)),
        };
        for (count, clause) in [(&mut limit.skip, "OFFSET"), (&mut limit.fetch, "LIMIT")] {
            let Some(expr) = count else { continue };
            if is_open(expr) && (which == RowCounts::All || is_constant(expr)?) {
                let value = evaluate(expr, clause, state)?;
                **expr = Expr::Literal(value, None);
            }
        }
        Ok(Transformed::yes(LogicalPlan::Limit(limit)))
    })
    .data()
    .map_err(engine_error)
}

/// Marked counts begin in a filter. The optimizer moves a repeated one to a projection.
fn may_have_marks(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Projection(_))
}

/// A node whose marked counts have their values.
fn with_counts(
    plan: LogicalPlan,
    which: RowCounts,
    state: &SessionState,
) -> Result<Transformed<LogicalPlan>, DataFusionError> {
    plan.rewrite_expressions(|expr| {
        expr.transform_up(|expr| {
            let value = match row_count_of(&expr) {
                Some((count, clause)) if which == RowCounts::All || is_constant(count)? => {
                    evaluate(count, clause, state)?
                }
                _ => return Ok(Transformed::no(expr)),
            };
            Ok(Transformed::yes(Expr::Literal(value, None)))
        })
    })
}

/// True if the count is not a number yet, or is invalid.
fn is_open(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(ScalarValue::Int64(Some(count)), _) => *count < 0,
        Expr::Literal(..) => false,
        _ => true,
    }
}

fn has_open_count(plan: &LogicalPlan) -> Result<bool, PlanError> {
    let mut found = false;
    plan.walk_with_subqueries(|plan| {
        if let LogicalPlan::Limit(limit) = plan {
            found |= [&limit.fetch, &limit.skip].into_iter().flatten().any(|expr| is_open(expr));
        }
        if may_have_marks(plan) {
            plan.walk_expressions(|it| {
                found |= it.exists(|expr| Ok(row_count_of(expr).is_some()))?;
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })
    .map_err(engine_error)?;
    Ok(found)
}

fn is_constant(expr: &Expr) -> Result<bool, DataFusionError> {
    let open = expr.exists(|inner| Ok(matches!(inner, Expr::Placeholder(_))))?;
    Ok(!open && !expr.is_volatile())
}

/// The value of an expression without columns and placeholders.
pub(super) fn constant(expr: &Expr, state: &SessionState) -> Result<ScalarValue, DataFusionError> {
    let context = PhysicalPlanningContext::default();
    let physical = create_physical_expr(
        &without_coalesce(expr.clone())?,
        &DFSchema::empty(),
        state.execution_props(),
        &context,
    )?;
    let row = RecordBatch::try_new_with_options(
        Arc::new(Schema::empty()),
        Vec::new(),
        &RecordBatchOptions::new().with_row_count(Some(1)),
    )?;
    let value = physical.evaluate(&row)?.into_array(1)?;
    ScalarValue::try_from_array(&value, 0)
}

/// Writes COALESCE as CASE. DataFusion cannot evaluate it, and relies on the optimizer for this.
fn without_coalesce(expr: Expr) -> Result<Expr, DataFusionError> {
    let branch = |arg: Expr| (Box::new(arg.clone().is_not_null()), Box::new(arg));
    expr.transform_up(|expr| {
        Ok(match expr {
            Expr::ScalarFunction(mut call) if call.name() == "coalesce" => {
                let last = call.args.pop().map(Box::new);
                Transformed::yes(Expr::Case(Case::new(
                    None,
                    call.args.into_iter().map(branch).collect(),
                    last,
                )))
            }
            other => Transformed::no(other),
        })
    })
    .data()
}

/// Evaluates a count. NULL means no limit or no offset.
fn evaluate(
    expr: &Expr,
    clause: &str,
    state: &SessionState,
) -> Result<ScalarValue, DataFusionError> {
    let value = constant(expr, state)?;
    match value {
        ScalarValue::Int64(Some(count)) => {
            check_count(&Datum::Int8(count), clause)
                .map_err(|error| DataFusionError::External(Box::new(error)))?;
            Ok(value)
        }
        _ if clause == "OFFSET" => Ok(ScalarValue::Int64(Some(0))),
        _ => Ok(ScalarValue::Int64(None)),
    }
}
