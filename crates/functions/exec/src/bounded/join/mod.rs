//! A hash join that spills if its build side does not fit the budget.
//!
//! The build side is read under a reservation. If it fits, DataFusion's join runs on it. Otherwise
//! both sides are split by hash into files (`split`) and joined pair by pair (`pairs`).

mod pairs;
mod split;

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, UInt64Array},
    datatypes::{DataType, Field, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    common::{JoinType, SharedResult},
    error::{DataFusionError, Result},
    execution::{TaskContext, memory_pool::MemoryReservation},
    physical_expr::{LexOrdering, PhysicalSortExpr, expressions::Column},
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties,
        joins::{HashJoinExec, PartitionMode},
        limit::LocalLimitExec,
        metrics::ExecutionPlanMetricsSet,
        sorts::sort::SortExec,
    },
};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, Shared},
    stream,
};
use parking_lot::Mutex;

use self::{pairs::Pairs, split::Splitter};
use super::{
    Spool, batch_bytes, checked,
    operator::execute_for,
    plan::{Demand, Plan},
    runtime::{spillable, unlimited},
    source::{Batches, Source, in_memory},
};
use crate::leaf;

/// Bytes of the hash table for each row.
const TABLE_ROW_BYTES: usize = 32;

/// Building a hash table of so many rows takes milliseconds, and has no checks.
const LONG_BUILD_ROWS: usize = 100_000;

/// The column that numbers the probe rows of a join whose order matters.
const POSITION: &str = "cortex position";

/// Returns the peak memory of a build side, whose batches DataFusion copies into one.
fn build_bytes(bytes: usize, n_rows: usize) -> usize {
    2 * bytes + TABLE_ROW_BYTES * n_rows
}

enum Build {
    InMemory { join: Plan, n_rows: usize, memory: MemoryReservation },
    Spilled(Vec<Arc<Spool>>),
}

type SharedBuild = Shared<BoxFuture<'static, SharedResult<Arc<Build>>>>;

pub(super) struct HashJoin {
    join: Arc<HashJoinExec>,
    demand: Demand,
    metrics: ExecutionPlanMetricsSet,
    /// The build side, and the partitions that have not asked for it yet.
    build: Mutex<Option<(SharedBuild, Vec<usize>)>>,
}

impl HashJoin {
    /// Returns `None` for a join with a build side for each partition, which our plans do not have.
    pub fn new(
        join: &HashJoinExec,
        demand: Demand,
        metrics: &ExecutionPlanMetricsSet,
    ) -> Result<Option<HashJoin>> {
        if join.left().output_partitioning().partition_count() != 1 {
            return Ok(None);
        }
        let join = join.builder().with_filter(join.filter().map(checked::filter)).build()?;
        let (join, metrics) = (Arc::new(join), metrics.clone());
        Ok(Some(HashJoin { join, demand, metrics, build: Mutex::default() }))
    }

    fn n_partitions(&self) -> usize {
        self.join.right().output_partitioning().partition_count()
    }

    pub fn execute(
        self: &Arc<Self>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<Batches> {
        let (this, build) = (self.clone(), self.shared_build(partition, &context)?);
        let open = async move {
            let build = build.await.map_err(DataFusionError::Shared)?;
            let batches = match &*build {
                Build::InMemory { join, n_rows, memory } => {
                    if *n_rows >= LONG_BUILD_ROWS {
                        cortex_limits::threads::hand_over();
                    }
                    let context = unlimited(&context, memory.size() / 2 / (*n_rows).max(1));
                    execute_for(&this.metrics, &**join, partition, context)?
                }
                Build::Spilled(parts) => this.spilled(parts, partition, context).await?,
            };
            Ok::<_, DataFusionError>(holding(batches, build))
        };
        Ok(stream::once(open).try_flatten().boxed())
    }

    /// Returns the build side. It is freed when the streams of all partitions have ended.
    fn shared_build(&self, partition: usize, context: &Arc<TaskContext>) -> Result<SharedBuild> {
        let mut slot = self.build.lock();
        let (build, mut waiting) = match slot.take().filter(|it| it.1.contains(&partition)) {
            Some(found) => found,
            None => {
                let left = self.join.left().execute(0, context.clone())?.boxed();
                let build = read_build(self.join.clone(), left, context.clone());
                let build = build.map(|build| build.map(Arc::new).map_err(Arc::new));
                (build.boxed().shared(), (0..self.n_partitions()).collect())
            }
        };
        waiting.retain(|other| *other != partition);
        *slot = (!waiting.is_empty()).then(|| (build.clone(), waiting));
        Ok(build)
    }

    async fn spilled(
        &self,
        build: &[Arc<Spool>],
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<Batches> {
        let join = &self.join;
        // One partition joins all rows where it may, so that each hash table is built once.
        let is_merged = self.demand == Demand::Rows || pairs::reports_build(*join.join_type());
        let inputs = match (is_merged, partition) {
            (true, 0) => 0..self.n_partitions(),
            (true, _) => return Ok(stream::empty().boxed()),
            (false, _) => partition..partition + 1,
        };
        let is_ordered = !is_merged
            && self.demand == Demand::Order
            && join.properties().output_ordering().is_some();
        let inputs = inputs.map(|input| join.right().execute(input, context.clone()));
        let mut probe = stream::select_all(inputs.collect::<Result<Vec<_>>>()?).boxed();
        let mut probe_schema = join.right().schema();
        if is_ordered {
            (probe_schema, probe) = numbered(&probe_schema, probe);
        }
        let keys = join.on().iter().map(|(_, right)| right.clone()).collect();
        let mut splitter = Splitter::new(keys, 0, &context);
        while let Some(batch) = probe.try_next().await? {
            splitter.push(batch)?;
        }
        // `x NOT IN (..., NULL)` is never true.
        if join.null_aware && splitter.has_null() {
            return Ok(stream::empty().boxed());
        }
        let probe = splitter.finish()?;
        let template = join
            .builder()
            .with_new_children(vec![
                Source::of(&join.left().schema(), stream::empty().boxed()),
                Source::of(&probe_schema, stream::empty().boxed()),
            ])?
            .with_partition_mode(PartitionMode::CollectLeft)
            .with_projection(None)
            .with_fetch(None)
            .with_null_aware(false);
        let template = pairs::rebuilt(&template.build()?, *join.join_type())?;
        let drops_null_keys = join.null_aware && probe.iter().any(|part| part.n_rows() > 0);
        let schema = template.schema();
        let pairs = Pairs::new(template, build, probe, drops_null_keys, context.clone());
        let mut plan = Source::of(&schema, pairs.into_stream());
        let mut columns: Vec<usize> = (0..schema.fields().len()).collect();
        if is_ordered {
            // A mark follows the columns of the probe side.
            let position =
                columns.len() - 1 - usize::from(*join.join_type() == JoinType::RightMark);
            columns.remove(position);
            let key = PhysicalSortExpr::new_default(Arc::new(Column::new(POSITION, position)));
            plan = Arc::new(SortExec::new(LexOrdering::from([key]), plan));
        }
        if let Some(n_rows) = join.fetch() {
            plan = Arc::new(LocalLimitExec::new(plan, n_rows));
        }
        if let Some(projection) = &join.projection {
            columns = projection.iter().map(|column| columns[*column]).collect();
        }
        let (batches, schema) = (plan.execute(0, context)?, join.schema());
        Ok(batches.map(move |batch| leaf::rename(&batch?.project(&columns)?, &schema)).boxed())
    }
}

async fn read_build(
    join: Arc<HashJoinExec>,
    mut left: Batches,
    context: Arc<TaskContext>,
) -> Result<Build> {
    let memory = spillable("hash join", &context);
    let (mut batches, mut n_rows) = (Vec::new(), 0);
    while let Some(batch) = left.try_next().await? {
        let fits = memory.try_grow(build_bytes(batch_bytes(&batch), batch.num_rows())).is_ok();
        n_rows += batch.num_rows();
        batches.push(batch);
        if !fits {
            let keys = join.on().iter().map(|(left, _)| left.clone()).collect();
            let mut splitter = Splitter::new(keys, 0, &context);
            batches.into_iter().try_for_each(|batch| splitter.push(batch))?;
            drop(memory);
            while let Some(batch) = left.try_next().await? {
                splitter.push(batch)?;
            }
            return splitter.finish().map(Build::Spilled);
        }
    }
    // The probe side keeps the statement's own context, and so its budget.
    let right = join.right().clone();
    let probe = Source::opened_by(right.properties().clone(), move |partition, _| {
        Ok(right.execute(partition, context.clone())?.boxed())
    });
    let inputs = vec![Source::like(join.left(), in_memory(batches)), probe];
    let join = join.builder().reset_state().with_new_children(inputs)?.build_exec()?;
    Ok(Build::InMemory { join, n_rows, memory })
}

/// Returns a stream that owns `held` until its last batch has been read.
fn holding(batches: Batches, held: impl Send + 'static) -> Batches {
    let next = |(mut batches, held): (Batches, _)| async move {
        batches.next().await.map(|batch| (batch, (batches, held)))
    };
    stream::unfold((batches, held), next).fuse().boxed()
}

/// Appends the position of each row as a column.
fn numbered(schema: &Schema, batches: Batches) -> (SchemaRef, Batches) {
    let position = Arc::new(Field::new(POSITION, DataType::UInt64, false));
    let fields: Vec<_> = schema.fields().iter().cloned().chain([position]).collect();
    let schema = Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()));
    let (numbered, mut end) = (schema.clone(), 0);
    let batches = batches.map(move |batch| {
        let (_, mut columns, n_rows) = batch?.into_parts();
        end += n_rows as u64;
        columns.push(Arc::new(UInt64Array::from_iter_values(end - n_rows as u64..end)) as ArrayRef);
        Ok(RecordBatch::try_new(numbered.clone(), columns)?)
    });
    (schema, batches.boxed())
}
