//! The plan node that stands in for one of DataFusion's operators.

use std::{fmt, sync::Arc};

use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::PhysicalExpr,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        aggregates::AggregateExec,
        filter::FilterExec,
        joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec},
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricValue, MetricsSet},
        projection::ProjectionExec,
        stream::RecordBatchStreamAdapter,
        unnest::UnnestExec,
        windows::{BoundedWindowAggExec, WindowAggExec},
    },
};
use futures::StreamExt;

use super::{
    check, checked, filter,
    join::HashJoin,
    plan::{Demand, Plan, with_children},
    slices, sort,
    source::Batches,
    window,
};
use crate::series;

/// Returns the operator in a wrapper, or unchanged if it needs none.
pub(super) fn wrap(inner: Plan, demand: Demand) -> Result<Plan> {
    let metrics = ExecutionPlanMetricsSet::new();
    let kind = if let Some(join) = inner.downcast_ref::<HashJoinExec>() {
        match HashJoin::new(join, demand, &metrics)? {
            Some(join) => Kind::HashJoin(Arc::new(join)),
            None => Kind::Checked(inner.clone()),
        }
    } else if let Some(join) = inner.downcast_ref::<NestedLoopJoinExec>() {
        let checked = checked::nested_loop(join)?;
        Kind::Checked(slices::for_left_rows(checked.as_ref().unwrap_or(&inner))?)
    } else if inner.is::<CrossJoinExec>() {
        Kind::Checked(slices::for_left_rows(&inner)?)
    } else if inner.is::<UnnestExec>() {
        Kind::Checked(series::in_batches(&inner).unwrap_or_else(|| inner.clone()))
    } else if inner.is::<WindowAggExec>() || inner.is::<BoundedWindowAggExec>() {
        Kind::Window
    } else if sort::is_sized(&inner) {
        Kind::Sort
    } else if (inner.is::<ProjectionExec>() || inner.is::<AggregateExec>())
        && let Some(sliced) = slices::for_constants(&inner)?
    {
        Kind::Checked(sliced)
    } else if let Some(original) = inner.downcast_ref::<FilterExec>()
        && let Some(plan) = filter::without_gathering(original)?
    {
        Kind::Filter { plan, rows_max: original.batch_size() }
    } else {
        return Ok(inner);
    };
    Ok(Arc::new(Wrapper { inner, demand, kind, metrics }))
}

struct Wrapper {
    inner: Plan,
    demand: Demand,
    kind: Kind,
    metrics: ExecutionPlanMetricsSet,
}

enum Kind {
    /// This plan runs in place of the operator, with a check for each batch.
    Checked(Plan),
    /// A filter whose rows can be wide.
    Filter {
        plan: Plan,
        rows_max: usize,
    },
    HashJoin(Arc<HashJoin>),
    Window,
    Sort,
}

/// Runs a partition of a plan that was made for a wrapper, and counts its time as the wrapper's.
pub(super) fn execute_for(
    metrics: &ExecutionPlanMetricsSet,
    plan: &dyn ExecutionPlan,
    partition: usize,
    context: Arc<TaskContext>,
) -> Result<Batches> {
    let batches = plan.execute(partition, context)?;
    for metric in plan.metrics().unwrap_or_default().iter() {
        if matches!(metric.value(), MetricValue::ElapsedCompute(_))
            && metric.partition() == Some(partition)
        {
            metrics.register(metric.clone());
        }
    }
    Ok(batches.boxed())
}

impl fmt::Debug for Wrapper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl DisplayAs for Wrapper {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_as(format, f)
    }
}

impl ExecutionPlan for Wrapper {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(&*self.inner)
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.inner.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.inner.children()
    }

    fn fetch(&self) -> Option<usize> {
        self.inner.fetch()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.inner.apply_expressions(visit)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        wrap(self.inner.clone().replace_children(children, options)?, self.demand)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        wrap(with_children(&self.inner, children)?, self.demand)
    }

    fn reset_state(self: Arc<Self>) -> Result<Plan> {
        wrap(self.inner.clone().reset_state()?, self.demand)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let batches = match &self.kind {
            Kind::Checked(plan) => plan.execute(partition, context)?.boxed(),
            Kind::Filter { plan, rows_max } => {
                filter::gather(plan.execute(partition, context)?.boxed(), *rows_max)
            }
            Kind::HashJoin(join) => join.execute(partition, context)?,
            Kind::Sort => sort::execute(&self.inner, partition, context, &self.metrics)?,
            Kind::Window => window::execute(&self.inner, partition, context, &self.metrics)?,
        };
        let batches = batches.map(move |batch| {
            let batch = batch?;
            check()?;
            baseline.record_output(batch.num_rows());
            Ok(batch)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        match &self.kind {
            Kind::Checked(plan) | Kind::Filter { plan, .. } => plan.metrics(),
            Kind::HashJoin(_) | Kind::Window | Kind::Sort => Some(self.metrics.clone_inner()),
        }
    }
}
