//! Runs fragments: the parts of plans that a gateway sends to this shard.
//!
//! This module decodes a fragment, applies its limits, collects its operators' metrics and converts
//! its errors. Rows come from a `ScanSource` over the request's snapshot, which `shard` creates.
//! `planner::rules` builds the fragments. A fragment runs on the caller's runtime, and dropping its
//! stream stops it.

use std::{
    sync::{Arc, OnceLock},
    task::{Poll, ready},
};

use cortex_functions::{
    bounded, codec,
    failure::shard_error,
    fragment::PlanFragment,
    lookup_join::{KeyTapExec, Site, add_lookups},
    shuffle::{ShuffleStepExec, Step},
    table_scan::{COPIED_ROWS, FragmentSource, TableScanExec},
};
use cortex_limits::Monitor;
use cortex_shard_api::{
    ShardError, ShardId,
    client::{BatchStream, Fragment, ScanSource, ScanSpec},
    report::{FragmentReport, OPERATORS_REPORTED_MAX, OperatorCounts},
};
pub use cortex_shuffle::Peers;
use datafusion::{
    execution::{TaskContext, config::SessionConfig},
    physical_plan::{
        ExecutionPlan,
        joins::NestedLoopJoinExec,
        metrics::{MetricValue, MetricsSet},
    },
};
use futures::{FutureExt, StreamExt, stream};

/// Maximum number of rows in a batch of a fragment.
const BATCH_ROWS: usize = 8192;

/// Runs each fragment within the memory budget of its statement.
pub struct FragmentRunner {
    /// The budget of a fragment that runs without a monitor.
    memory_bytes: usize,
    /// The settings of every fragment.
    config: SessionConfig,
    pub(crate) peers: OnceLock<Arc<Peers>>,
}

impl FragmentRunner {
    /// Creates a runner. When the budget is exhausted, operators spill if they can and otherwise
    /// fail with 53200.
    pub fn new(memory_bytes: usize) -> Result<FragmentRunner, ShardError> {
        let config = SessionConfig::new().with_batch_size(BATCH_ROWS).with_target_partitions(1);
        Ok(FragmentRunner { memory_bytes, config, peers: OnceLock::new() })
    }

    /// Like `run`, for a plan that may also start or read a task of a shuffle.
    pub(crate) async fn serve(
        &self,
        shard: ShardId,
        plan: Arc<dyn ExecutionPlan>,
        source: Arc<dyn ScanSource>,
        report: Option<Arc<FragmentReport>>,
    ) -> Result<BatchStream, ShardError> {
        match plan.downcast_ref() {
            Some(
                step @ ShuffleStepExec { step: Step::Produce(output), input: Some(input), .. },
            ) => {
                let rows = self.run(input.clone(), source, report.clone())?;
                cortex_shuffle::produce(shard, (step, *output), rows, report).boxed().await
            }
            Some(step @ ShuffleStepExec { step: Step::Fetch { .. } | Step::Report, .. }) => {
                cortex_shuffle::answer(shard, step, report.as_deref()).boxed().await
            }
            _ => self.run(plan, source, report),
        }
    }

    /// Starts a plan over the rows of `source`. Nothing is read before the stream is polled. The report is filled before the
    /// stream ends.
    pub fn run(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        source: Arc<dyn ScanSource>,
        report: Option<Arc<FragmentReport>>,
    ) -> Result<BatchStream, ShardError> {
        let mut config = self.config.clone();
        let plan = cortex_shuffle::connect_inputs(plan, &mut config, self.peers.get())
            .and_then(|plan| add_lookups(plan, &InShard(&*source)))
            .and_then(bounded::bound);
        let plan = plan.map_err(|error| shard_error(&error))?;
        // The gateway chooses the batch size of the scans by its memory; sorts must not exceed it.
        let mut batch_rows = BATCH_ROWS;
        each_scan(&plan, &mut |scan| {
            if scan.batch_rows > 0 {
                batch_rows = batch_rows.min(scan.batch_rows);
            }
            Ok(())
        })?;
        let monitor = Monitor::current().unwrap_or_else(|| Monitor::new(self.memory_bytes));
        let mut config =
            config.with_batch_size(batch_rows.min(bounded::batch_rows_max(monitor.budget())));
        bounded::limit_merge_reserve(&mut config, monitor.budget());
        let config = config.with_extension(Arc::new(FragmentSource(source)));
        let context = TaskContext::new(
            None,
            String::new(),
            config,
            Default::default(),
            Default::default(),
            Default::default(),
            Default::default(),
            bounded::runtime(monitor).map_err(|error| shard_error(&error))?,
        );
        let mut batches =
            plan.execute(0, Arc::new(context)).map_err(|error| shard_error(&error))?;
        let Some(report) = report else {
            return Ok(Box::pin(batches.map(|batch| batch.map_err(|error| shard_error(&error)))));
        };
        let mut is_whole = true;
        Ok(Box::pin(stream::poll_fn(move |context| {
            let next = ready!(batches.poll_next_unpin(context));
            match &next {
                Some(Ok(_)) => {}
                Some(Err(_)) => is_whole = false,
                None if is_whole => report.fill(counts(&plan)),
                None => {}
            }
            Poll::Ready(next.map(|batch| batch.map_err(|error| shard_error(&error))))
        })))
    }
}

struct InShard<'a>(&'a dyn ScanSource);

impl Site for InShard<'_> {
    fn table_rows(&self, scan: &TableScanExec) -> Option<usize> {
        let counts = scan.specs().map(|spec| self.0.count_rows(&spec.table));
        usize::try_from(counts.sum::<Option<u64>>()?).ok()
    }

    /// A nested loop join starts again when it runs out of memory.
    fn runs_inputs_once(&self, node: &dyn ExecutionPlan) -> bool {
        !node.is::<NestedLoopJoinExec>()
    }
}

/// Returns the plan of a fragment, whether it was passed in process or serialized.
pub fn plan_of(fragment: &Fragment) -> Result<Arc<dyn ExecutionPlan>, ShardError> {
    match fragment {
        Fragment::Plan(plan) => match plan.as_any().downcast_ref::<PlanFragment>() {
            Some(plan) => Ok(plan.plan().clone()),
            None => {
                let what = "the fragment is not a plan of this version".to_owned();
                Err(ShardError::Execution(what))
            }
        },
        Fragment::Bytes { version, bytes } => Ok(codec::decode(*version, bytes)?.plan),
    }
}

/// Invokes the callback for every scan of a plan. Stops at the callback's first error.
pub fn each_scan(
    plan: &Arc<dyn ExecutionPlan>,
    found: &mut impl FnMut(&ScanSpec) -> Result<(), ShardError>,
) -> Result<(), ShardError> {
    if let Some(scan) = plan.downcast_ref::<TableScanExec>() {
        scan.specs().try_for_each(&mut *found)?;
    }
    plan.children().into_iter().try_for_each(|child| each_scan(child, found))
}

/// Returns the counters of a plan's operators in pre-order, as `FragmentReport` expects.
fn counts(plan: &Arc<dyn ExecutionPlan>) -> Vec<OperatorCounts> {
    let (mut counts, mut left) = (Vec::new(), vec![plan]);
    while let Some(operator) = left.pop()
        && counts.len() < OPERATORS_REPORTED_MAX
    {
        left.extend(operator.children().into_iter().rev());
        // The gateway's plan does not have this operator.
        if operator.is::<KeyTapExec>() {
            continue;
        }
        let metrics: MetricsSet = operator.metrics().unwrap_or_default();
        let of = |count: Option<usize>| count.and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
        counts.push(OperatorCounts {
            rows: of(metrics.output_rows()),
            nanos: of(metrics.elapsed_compute()),
            copied: of(metrics.sum_by_name(COPIED_ROWS).map(|sum| sum.as_usize())),
            bytes: of(metrics
                .sum(|it| matches!(it.value(), MetricValue::OutputBytes(_)))
                .map(|sum| sum.as_usize())),
        });
    }
    counts
}
