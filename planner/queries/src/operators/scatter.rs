//! Sends a fragment to each shard and returns the results, one partition per shard.
//!
//! ```text
//!   gateway     ShardFragmentExec          partition 0   partition 1   partition 2
//!                                               │             │             │
//!   shard-api   ShardClient::execute            ▼             ▼             ▼
//!   shards      fragment, cut to one shard   shard 1       shard 2       shard 4
//! ```
//!
//! The optimizer treats this operator as a leaf, because its contents run in the shards. Rules that
//! push more into a fragment (`rules::push_to_shards`) create a new operator. Its only children are
//! the small sides of broadcast joins, which the gateway computes first (`broadcast`).
//! `shard_node::exec` runs the fragment.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Instant,
};

use cortex_functions::{
    broadcast_rows::BroadcastRowsExec, fragment::PlanFragment, leaf, lookup_join::lookups_of,
    operator, session, table_scan::TableScanExec, walk::Walk,
};
use cortex_shard_api::{
    ShardError, ShardId,
    client::{BatchStream, Fragment, FragmentRequest, RequestContext},
    report::FragmentReport,
};
use datafusion::{
    arrow::record_batch::RecordBatch,
    common::{Statistics, internal_datafusion_err, internal_err, tree_node::Transformed},
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::{Distribution, Partitioning},
    physical_plan::{
        DisplayAs, DisplayFormatType, EmptyRecordBatchStream, ExecutionPlan, PlanProperties,
        ReplaceChildrenOptions,
        coop::make_cooperative,
        execution_plan::SchedulingType,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet, Time},
        statistics::{StatisticsArgs, StatisticsContext},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use parking_lot::Mutex;

use super::{
    broadcast::{Gathered, Gathering, gather},
    shuffle::{CurrentRun, ShuffleExec, Stages, shuffles_of},
    statement::StatementContext,
};

/// Per-partition metric: the time from the request to the shard's last row.
pub const SHARD_TIME: &str = "shard_time";

/// Adds its lifetime to a metric when dropped.
struct Elapsed {
    time: Time,
    started: Instant,
}

impl Drop for Elapsed {
    fn drop(&mut self) {
        self.time.add_elapsed(self.started);
    }
}

/// One shard's part of a run.
#[derive(Default)]
struct Part {
    /// The response to a request sent before execution (`ShardFragmentExec::start`).
    started: Mutex<Option<Answer>>,
    /// Operator statistics, if the statement requested them.
    report: OnceLock<Arc<FragmentReport>>,
}

impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Part").field("report", &self.report.get()).finish_non_exhaustive()
    }
}

/// A shard's response and the time of the request.
struct Answer {
    batches: BatchStream,
    elapsed: Elapsed,
}

/// Runs a fragment on each of its shards.
///
/// - Output: partition `i` is the result of shard `i`, in the fragment's output order. The
///   distribution of rows over partitions is unknown.
/// - Errors: a shard's first error ends the partition, as `DataFusionError::External(ShardError)`.
/// - The fragment is first restricted to one shard, so shards share no state.
#[derive(Debug)]
pub struct ShardFragmentExec {
    fragment: Arc<dyn ExecutionPlan>,
    shards: Vec<ShardId>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
    parts: Arc<[Part]>,
    /// What the fragment's `BroadcastRowsExec`s stand for, by number.
    broadcasts: Vec<Arc<dyn ExecutionPlan>>,
    gathered: Arc<Gathering>,
    shuffles: Arc<CurrentRun>,
}

impl ShardFragmentExec {
    /// Creates the operator. Partition `i` belongs to `shards[i]`, and the leaves are
    /// `TableScanExec`s.
    pub fn try_new(
        fragment: Arc<dyn ExecutionPlan>,
        shards: Vec<ShardId>,
    ) -> Result<ShardFragmentExec> {
        ShardFragmentExec::with_broadcasts(fragment, shards, Vec::new())
    }

    /// Like `try_new`, for a fragment whose `BroadcastRowsExec`s return the rows of these plans.
    pub fn with_broadcasts(
        fragment: Arc<dyn ExecutionPlan>,
        shards: Vec<ShardId>,
        broadcasts: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<ShardFragmentExec> {
        if shards.is_empty() {
            return internal_err!("a fragment needs a shard");
        }
        let inner = fragment.properties();
        let properties = PlanProperties::new(
            inner.equivalence_properties().clone(),
            Partitioning::UnknownPartitioning(shards.len()),
            inner.emission_type,
            inner.boundedness,
        )
        .with_scheduling_type(SchedulingType::Cooperative);
        let parts = shards.iter().map(|_| Part::default()).collect();
        Ok(ShardFragmentExec {
            fragment,
            shards,
            properties: Arc::new(properties),
            metrics: ExecutionPlanMetricsSet::new(),
            parts,
            broadcasts,
            gathered: Arc::default(),
            shuffles: Arc::default(),
        })
    }

    /// Returns an operator with the same shards and broadcasts, for a fragment that wraps this one.
    pub fn around(&self, fragment: Arc<dyn ExecutionPlan>) -> Result<ShardFragmentExec> {
        let (shards, broadcasts) = (self.shards.clone(), self.broadcasts.clone());
        ShardFragmentExec::with_broadcasts(fragment, shards, broadcasts)
    }

    /// The small sides of joins, computed here and sent to every shard.
    pub fn broadcasts(&self) -> &[Arc<dyn ExecutionPlan>] {
        &self.broadcasts
    }

    /// Whether the broadcasts were too large to be sent, once that is known.
    pub fn joined_here(&self) -> Option<bool> {
        self.gathered.get().map(|gathered| matches!(gathered, Gathered::Here(_)))
    }

    /// Creates the operator for a table scan, on the shards that the scan lists.
    pub fn of_scan(scan: TableScanExec) -> Result<ShardFragmentExec> {
        let shards = scan.partitions().iter().map(|partition| partition.shard).collect();
        ShardFragmentExec::try_new(Arc::new(scan), shards)
    }

    /// Returns the fragment before it is restricted to each shard.
    pub fn fragment(&self) -> &Arc<dyn ExecutionPlan> {
        &self.fragment
    }

    pub fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// Returns the operator statistics of each queried shard. They are empty for a part that did
    /// not finish.
    pub fn reports(&self) -> impl Iterator<Item = (ShardId, &FragmentReport)> {
        let parts = self.shards.iter().copied().zip(self.parts.iter());
        parts.filter_map(|(shard, part)| Some((shard, &**part.report.get()?)))
    }

    /// Sends every shard its part concurrently; executing the plan reads the responses. Used for
    /// the only fragment of a statement, if it has no broadcasts.
    pub(super) async fn start(
        &self,
        context: &Arc<TaskContext>,
        statement: &Arc<StatementContext>,
    ) -> Vec<Result<()>> {
        let parts = self.shards.iter().zip(self.parts.iter()).enumerate();
        join_all(parts.map(|(partition, (shard, part))| async move {
            if statement.is_left_out(*shard) {
                return Ok(());
            }
            let request = self.request(partition, &[], &Stages::default(), context, statement)?;
            let alone = statement.alone(*shard).await.map_err(external)?;
            let answer = request.send(statement, alone).await?;
            *part.started.lock() = Some(answer);
            Ok(())
        }))
        .await
    }

    /// Returns a fresh copy of the fragment for one shard, over that shard's scans, the
    /// broadcast rows and its part of each shuffle.
    pub(super) fn cut(
        &self,
        partition: usize,
        rows: &[Vec<RecordBatch>],
        stages: &Stages,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let shard = self.shards[partition];
        let cut = self.fragment.clone().transform_up(|node| {
            if let Some(shuffle) = node.downcast_ref::<ShuffleExec>() {
                return stages.consumer(shuffle, partition).map(Transformed::yes);
            }
            if let Some(awaited) = node.downcast_ref::<BroadcastRowsExec>() {
                let sent =
                    awaited.with_rows(rows.get(awaited.number()).map_or(&[][..], |it| it))?;
                return Ok(Transformed::yes(Arc::new(sent) as Arc<dyn ExecutionPlan>));
            }
            let Some(scan) = node.downcast_ref::<TableScanExec>() else {
                // Without a reset, operators share collected state (a join's build side) with
                // their copies.
                return Ok(Transformed::yes(node.reset_state()?));
            };
            let slice = scan.slice(shard).ok_or_else(|| {
                internal_datafusion_err!(
                    "a fragment reads a table that shard {shard} does not hold"
                )
            })?;
            Ok(Transformed::yes(Arc::new(slice) as Arc<dyn ExecutionPlan>))
        })?;
        Ok(cut.data)
    }

    /// Returns the place for a shard's operator statistics, if the statement wants them.
    pub(super) fn report(
        &self,
        partition: usize,
        statement: &StatementContext,
    ) -> Option<Arc<FragmentReport>> {
        statement
            .wants_reports()
            .then(|| self.parts[partition].report.get_or_init(Arc::default).clone())
    }

    /// Builds the request for the shard of `partition`.
    fn request(
        &self,
        partition: usize,
        rows: &[Vec<RecordBatch>],
        stages: &Stages,
        context: &TaskContext,
        statement: &StatementContext,
    ) -> Result<PartRequest> {
        let Some(shard) = self.shards.get(partition) else {
            return internal_err!("a fragment has no partition {partition}");
        };
        let seen = session::installed(context.session_config().options());
        let plan = PlanFragment::new(self.cut(partition, rows, stages)?, seen);
        Ok(PartRequest {
            shard: *shard,
            fragment: Fragment::Plan(Arc::new(plan)),
            report: self.report(partition, statement),
            time: MetricBuilder::new(&self.metrics).subset_time(SHARD_TIME, partition),
        })
    }
}

/// A request to be sent.
struct PartRequest {
    shard: ShardId,
    fragment: Fragment,
    report: Option<Arc<FragmentReport>>,
    time: Time,
}

impl PartRequest {
    async fn send(self, statement: &StatementContext, context: RequestContext) -> Result<Answer> {
        let elapsed = Elapsed { time: self.time, started: Instant::now() };
        let client = statement.client(self.shard).map_err(external)?;
        let (fragment, report) = (self.fragment, self.report);
        let column_memory = statement.column_memory();
        let request = FragmentRequest { context, fragment, report, column_memory };
        let batches = client.execute(request).await.map_err(external)?;
        Ok(Answer { batches, elapsed })
    }
}

impl DisplayAs for ShardFragmentExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ShardFragmentExec: shards={:?}",
            self.shards.iter().map(|s| s.0).collect::<Vec<_>>()
        )
    }
}

impl ExecutionPlan for ShardFragmentExec {
    operator!("ShardFragmentExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.broadcasts.iter().collect()
    }

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition; self.broadcasts.len()]
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![false; self.broadcasts.len()]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false; self.broadcasts.len()]
    }

    /// Always returns a fresh operator, so that a rerun (in a recursive query) starts from the
    /// beginning.
    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if children.len() != self.broadcasts.len() {
            return internal_err!("wrong number of broadcasts for a fragment");
        }
        let (fragment, shards) = (self.fragment.clone(), self.shards.clone());
        Ok(Arc::new(ShardFragmentExec::with_broadcasts(fragment, shards, children)?))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let statement = context
            .session_config()
            .get_extension::<StatementContext>()
            .ok_or_else(|| internal_datafusion_err!("the statement has no shards"))?;
        if !self.broadcasts.is_empty()
            || !lookups_of(&self.fragment).is_empty()
            || !shuffles_of(&self.fragment).is_empty()
        {
            return self.execute_around(partition, context);
        }
        self.execute_slice(partition, &[], Arc::default(), context, statement)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _inputs: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        StatisticsContext::new().compute(self.fragment.as_ref(), args)
    }

    fn supports_limit_pushdown(&self) -> bool {
        false
    }

    fn fetch(&self) -> Option<usize> {
        self.fragment.fetch()
    }

    /// Each shard stops after so many rows.
    fn with_fetch(&self, limit: Option<usize>) -> Option<Arc<dyn ExecutionPlan>> {
        let fragment = super::limit::limited(&self.fragment, limit?)?;
        Some(Arc::new(self.around(fragment).ok()?))
    }
}

impl ShardFragmentExec {
    /// Waits for the keys of lookups, and prepares broadcasts and shuffles once for all partitions.
    fn execute_around(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let run = Arc::new(self.shared());
        let output = self.schema();
        let answers = stream::once(async move {
            for lookup in lookups_of(&run.fragment) {
                lookup.wait().await;
            }
            let gathered = run
                .gathered
                .get_or_try_init(|| gather(&run.fragment, &run.shards, &run.broadcasts, &context))
                .await?;
            match gathered {
                Gathered::Sent(rows) => {
                    let statement = context
                        .session_config()
                        .get_extension::<StatementContext>()
                        .ok_or_else(|| internal_datafusion_err!("the statement has no shards"))?;
                    let stages =
                        run.shuffles.join(&run, partition, context.clone(), statement.clone());
                    let stages = stages.await.map_err(DataFusionError::Shared)?;
                    run.execute_slice(partition, rows, stages, context.clone(), statement)
                }
                Gathered::Here(plan) => {
                    let baseline = BaselineMetrics::new(&run.metrics, partition);
                    let rows = plan.execute(partition, context.clone())?;
                    let schema = rows.schema();
                    let rows = rows.inspect_ok(move |batch| {
                        baseline.record_output(batch.num_rows());
                    });
                    Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows)) as _)
                }
            }
        })
        .try_flatten();
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(output, answers))))
    }

    /// Returns a copy that shares this operator's metrics, parts and broadcasts.
    fn shared(&self) -> ShardFragmentExec {
        ShardFragmentExec {
            fragment: self.fragment.clone(),
            shards: self.shards.clone(),
            properties: self.properties.clone(),
            metrics: self.metrics.clone(),
            parts: self.parts.clone(),
            broadcasts: self.broadcasts.clone(),
            gathered: self.gathered.clone(),
            shuffles: self.shuffles.clone(),
        }
    }

    fn execute_slice(
        &self,
        partition: usize,
        rows: &[Vec<RecordBatch>],
        stages: Arc<Stages>,
        context: Arc<TaskContext>,
        statement: Arc<StatementContext>,
    ) -> Result<SendableRecordBatchStream> {
        let Some((shard, part)) = self.shards.get(partition).zip(self.parts.get(partition)) else {
            return internal_err!("a fragment has no partition {partition}");
        };
        let shard = *shard;
        if statement.is_left_out(shard) {
            return Ok(Box::pin(EmptyRecordBatchStream::new(self.schema())));
        }
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let started = part.started.lock().take();
        let request = match started {
            Some(_) => None,
            None => Some(self.request(partition, rows, &stages, &context, &statement)?),
        };
        let schema = self.schema();
        let output = schema.clone();
        let answers = stream::once(async move {
            let answer = match (started, request) {
                (Some(answer), _) => answer,
                (None, Some(request)) => {
                    let context = statement.context(shard).await.map_err(external)?;
                    request.send(&statement, context).await?
                }
                (None, None) => return internal_err!("a fragment has no request"),
            };
            let Answer { batches, elapsed } = answer;
            let batches = if statement.wants_reports() {
                one_ahead(with_reports(batches, stages.clone(), statement.clone()))
            } else {
                batches
            };
            // The snapshot stays open as long as the stream is read.
            Ok::<_, DataFusionError>(batches.map(move |batch| {
                let _held = (&statement, &stages, &elapsed);
                let batch = leaf::rename(&batch.map_err(external)?, &schema)?;
                baseline.record_output(batch.num_rows());
                Ok(batch)
            }))
        })
        .try_flatten();
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(output, answers))))
    }
}

/// Collects the reports of the stages after the last batch.
fn with_reports(
    batches: BatchStream,
    stages: Arc<Stages>,
    statement: Arc<StatementContext>,
) -> BatchStream {
    let end = async move { stages.collect_reports(&statement).await.map(|()| stream::empty()) };
    Box::pin(batches.chain(stream::once(end).try_flatten()))
}

/// Holds each batch until the next one, or the end, arrives. The report comes with the end, and a
/// reader that has enough rows stops before it.
fn one_ahead(batches: BatchStream) -> BatchStream {
    let ahead = stream::unfold((Some(batches), None), |(mut batches, held)| async move {
        let current = match held {
            Some(held) => held,
            None => batches.as_mut()?.next().await?,
        };
        let next = match &mut batches {
            Some(batches) => batches.next().await,
            None => None,
        };
        Some((current, (batches.filter(|_| next.is_some()), next)))
    });
    Box::pin(ahead)
}

pub(super) fn external(error: ShardError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}
