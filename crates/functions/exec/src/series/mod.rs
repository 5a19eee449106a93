//! `generate_series` as a stream of batches.
//!
//! Other set-returning functions return a list, which DataFusion's `Unnest` turns into rows. A
//! series can be far larger than memory, so its list holds only its arguments (`bounds`). The name
//! of the column marks it, and `StreamSeries` replaces that `Unnest` with an operator that computes
//! the rows as they are read (`exec`). This leaves one kind of node to the logical optimizer.

mod bounds;
mod exec;
mod rows;

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::{NullHandling, config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        unnest::{ListUnnest, UnnestExec},
    },
};

pub(crate) use self::bounds::Bounds;
pub use self::bounds::{bounds, limited};
use self::exec::SeriesExec;
use crate::walk::Walk;

/// The beginning of the name of a column that holds the arguments of a series.
pub const SERIES_COLUMN: &str = "series bounds";

/// The beginning of the name of a column that numbers the rows beside a series. Its list is ignored.
pub const ORDINALITY_COLUMN: &str = "series ordinality";

/// Returns an operator that gives the rows of an `UnnestExec` in batches of bounded size, or `None`
/// if it does not support the options. DataFusion copies the other columns for all rows at once.
pub(crate) fn in_batches(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let unnest = node.downcast_ref::<UnnestExec>()?;
    let (input, lists) = (unnest.input().schema(), unnest.list_column_indices());
    let is_plain = |list: &ListUnnest| {
        let ty = input.field(list.index_in_input_schema).data_type();
        list.depth == 1 && matches!(ty, DataType::List(_))
    };
    let is_supported = unnest.options().null_handling != NullHandling::Preserve
        && unnest.struct_column_indices().is_empty()
        && input.fields().len() == node.schema().fields().len()
        && lists.iter().all(is_plain);
    is_supported.then(|| Arc::new(SeriesExec::new(node.clone())) as _)
}

/// Replaces each `UnnestExec` that has a series. No plan with a series may run without this rule.
#[derive(Debug)]
pub struct StreamSeries;

impl PhysicalOptimizerRule for StreamSeries {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let has_series = node.downcast_ref::<UnnestExec>().is_some_and(|unnest| {
                let (schema, mut lists) = (unnest.schema(), unnest.list_column_indices().iter());
                lists.any(|it| {
                    schema.field(it.index_in_input_schema).name().starts_with(SERIES_COLUMN)
                })
            });
            Ok(match has_series {
                true => Transformed::yes(Arc::new(SeriesExec::new(node)) as _),
                false => Transformed::no(node),
            })
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "StreamSeries"
    }

    fn schema_check(&self) -> bool {
        true
    }
}
