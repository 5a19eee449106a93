//! Calls that share a sequence or a setting run in the order of the rows.
//!
//! DataFusion computes one expression for a whole batch before the next one. In
//! `SELECT nextval('s'), currval('s') FROM t`, every `currval` would then return the last value
//! of the batch. Such a projection becomes a `RowWiseExec`. A single call, and calls of `nextval`
//! for different sequences, keep the faster path.

use std::{collections::HashSet, sync::Arc};

use datafusion::{
    common::{
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult, TreeNode},
    },
    error::Result,
    physical_expr::{PhysicalExpr, ScalarFunctionExpr, utils::collect_columns},
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{ExecutionPlan, projection::ProjectionExec},
};

use crate::operators::RowWiseExec;

/// Functions that change the state of the session. `row_by_row` may contain any of them.
const WRITERS: [&str; 4] = ["nextval", "setval", "set_config", "row_by_row"];

/// Functions that only read this state.
const READERS: [&str; 3] = ["currval", "lastval", "current_setting"];

/// Replaces the projections whose calls depend on each other.
#[derive(Debug)]
pub struct KeepCallOrder;

impl PhysicalOptimizerRule for KeepCallOrder {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            Ok(match node.downcast_ref::<ProjectionExec>().filter(|it| order_matters(it)) {
                Some(projection) => {
                    Transformed::yes(Arc::new(RowWiseExec::new(projection.clone())) as _)
                }
                None => Transformed::no(node),
            })
        })
        .data()
    }

    fn name(&self) -> &'static str {
        "KeepCallOrder"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn order_matters(projection: &ProjectionExec) -> bool {
    let mut pending: Vec<&Arc<dyn PhysicalExpr>> =
        projection.expr().iter().map(|it| &it.expr).collect();
    let mut calls = Vec::new();
    while let Some(expr) = pending.pop() {
        let call = expr.downcast_ref::<ScalarFunctionExpr>();
        calls
            .extend(call.filter(|it| WRITERS.contains(&it.name()) || READERS.contains(&it.name())));
        pending.extend(expr.children());
    }
    let mut sequences = HashSet::new();
    let mut has_own_sequence = |call: &&ScalarFunctionExpr| match (call.name(), call.args()) {
        ("nextval", [name]) => {
            collect_columns(name).is_empty() && sequences.insert(name.to_string())
        }
        _ => false,
    };
    calls.len() > 1
        && calls.iter().any(|call| WRITERS.contains(&call.name()))
        && !calls.iter().all(&mut has_own_sequence)
}
