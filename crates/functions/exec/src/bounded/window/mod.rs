//! Window functions with bounded memory.
//!
//! `WindowAggExec` serves the functions that need a whole partition, and holds its entire input.
//! Here it gets one partition at a time, and a large partition is computed in passes (`passes`).

mod passes;
mod peers;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use arrow::{
    array::{Array, ArrayRef},
    compute::{concat, concat_batches},
    datatypes::SchemaRef,
    record_batch::RecordBatch,
};
use datafusion::{
    common::internal_err,
    error::Result,
    execution::{TaskContext, memory_pool::MemoryConsumer},
    physical_plan::{
        metrics::{ExecutionPlanMetricsSet, MetricBuilder, Time},
        windows::{PlainAggregateWindowExpr, WindowAggExec, WindowExpr},
    },
};
use futures::{StreamExt, TryStreamExt, stream};

use self::peers::Peers;
use super::{
    Spool, guard,
    operator::execute_for,
    plan::{Plan, with_children},
    row_bytes,
    runtime::spillable,
    slices,
    source::{Batches, Source, in_memory},
};

/// A partition with more rows is computed in passes even if it fits the budget, because one call
/// for all of its rows cannot be interrupted.
const SMALL_PARTITION_ROWS: usize = 1 << 16;

/// DataFusion holds each result as a `ScalarValue` before it builds the column.
const RESULT_ROW_BYTES: usize = 80;

/// The size of a result is estimated only if its copies might need more memory than this.
const UNCHECKED_COPIES_BYTES: usize = 16 << 20;
const SAMPLE_ROWS: usize = 16;

pub(super) fn execute(
    plan: &Plan,
    partition: usize,
    context: Arc<TaskContext>,
    metrics: &ExecutionPlanMetricsSet,
) -> Result<Batches> {
    let [input] = plan.children()[..] else { return internal_err!("a window must have one input") };
    let batches = input.execute(partition, context.clone())?.boxed();
    let Some(window) = plan.downcast_ref::<WindowAggExec>() else {
        return streaming(plan, input, batches, partition, context, metrics);
    };
    let exprs = window.window_expr().to_vec();
    let partitions = Partitions {
        keys: Peers::new(exprs[0].partition_by().to_vec()),
        open: None,
        time: MetricBuilder::new(metrics).elapsed_compute(partition),
        window: Window { exprs, input: input.clone(), schema: plan.schema(), context },
    };
    let next = |state: Option<(Batches, Partitions)>| async move {
        let Some((mut batches, mut partitions)) = state else { return Ok(None) };
        Ok(Some(match batches.try_next().await? {
            Some(batch) => (partitions.push(&batch)?, Some((batches, partitions))),
            None => (partitions.close()?, None),
        })) as Result<_>
    };
    Ok(stream::try_unfold(Some((batches, partitions)), next).try_flatten().boxed())
}

/// Runs a `BoundedWindowAggExec`, and reserves memory for the rows whose frames are incomplete.
fn streaming(
    plan: &Plan,
    input: &Plan,
    batches: Batches,
    partition: usize,
    context: Arc<TaskContext>,
    metrics: &ExecutionPlanMetricsSet,
) -> Result<Batches> {
    let memory = MemoryConsumer::new("window frame").register(context.memory_pool());
    let n_pending = Arc::new(AtomicUsize::new(0));
    let (n_read, batch_rows) = (n_pending.clone(), context.session_config().batch_size());
    let batches = batches.map(move |batch| {
        let batch = batch?;
        let row_bytes = row_bytes(&batch);
        let n_held = n_read.fetch_add(batch.num_rows(), Ordering::Relaxed);
        memory
            .try_resize(n_held.saturating_sub(batch_rows) * (2 * row_bytes + RESULT_ROW_BYTES))?;
        Ok(batch)
    });
    let batches = match plan.downcast_ref() {
        Some(window) => slices::for_window_results(window, batches.boxed()),
        None => batches.boxed(),
    };
    let plan = with_children(plan, vec![Source::like(input, batches)])?;
    let batches = execute_for(metrics, &*plan, partition, context)?.inspect_ok(move |batch| {
        n_pending.fetch_sub(batch.num_rows(), Ordering::Relaxed);
    });
    Ok(batches.boxed())
}

/// The functions of a `WindowAggExec`.
struct Window {
    exprs: Vec<Arc<dyn WindowExpr>>,
    input: Plan,
    schema: SchemaRef,
    context: Arc<TaskContext>,
}

impl Window {
    /// Computes the functions for a batch of whole partitions, which begin at `starts`.
    fn compute(&self, batch: &RecordBatch, starts: &[usize]) -> Result<RecordBatch> {
        let ends = starts.iter().skip(1).copied().chain([batch.num_rows()]);
        let partitions =
            starts.iter().zip(ends).map(|(start, end)| batch.slice(*start, end - start));
        let partitions: Vec<RecordBatch> = partitions.collect();
        let mut columns = batch.columns().to_vec();
        for expr in &self.exprs {
            let results = partitions.iter().map(|rows| evaluate(&**expr, rows));
            let results = guard(|| results.collect::<Result<Vec<ArrayRef>>>())?;
            columns.push(concat(&results.iter().map(|it| &**it).collect::<Vec<&dyn Array>>())?);
        }
        Ok(RecordBatch::try_new(self.schema.clone(), columns)?)
    }

    fn compute_partition(&self, rows: Arc<Spool>) -> Result<Batches> {
        let n_rows = rows.n_rows();
        let bytes = rows.bytes() + RESULT_ROW_BYTES * n_rows;
        let fits = || spillable("window", &self.context).try_grow(bytes).is_ok();
        let is_small = rows.n_batches() == 1 || (n_rows <= SMALL_PARTITION_ROWS && fits());
        if !is_small {
            if let Some(batches) = passes::compute(self, &rows) {
                return Ok(batches);
            }
            MemoryConsumer::new("window frame")
                .register(self.context.memory_pool())
                .try_grow(bytes)?;
            cortex_limits::threads::hand_over();
        }
        let batch =
            concat_batches(&self.input.schema(), &rows.iter().collect::<Result<Vec<_>>>()?)?;
        let (batch, step) =
            (self.compute(&batch, &[0])?, self.context.session_config().batch_size());
        let slices = (0..n_rows).step_by(step).map(|at| batch.slice(at, step.min(n_rows - at)));
        Ok(in_memory(slices.collect()))
    }
}

/// Computes one function for one partition.
fn evaluate(expr: &dyn WindowExpr, rows: &RecordBatch) -> Result<ArrayRef> {
    cortex_limits::poll();
    // DataFusion computes an aggregate of all rows once, and then copies it without a check.
    if rows.num_rows() > SAMPLE_ROWS
        && let Some(aggregate) = expr.as_any().downcast_ref::<PlainAggregateWindowExpr>()
        && !expr.field()?.data_type().is_primitive()
        && may_be_large(aggregate, rows)?
    {
        cortex_limits::reserve(result_bytes(aggregate, rows)?.saturating_mul(rows.num_rows()));
    }
    expr.evaluate(rows)
}

fn may_be_large(aggregate: &PlainAggregateWindowExpr, rows: &RecordBatch) -> Result<bool> {
    let name = aggregate.get_aggregate_expr().fun().name();
    if !slices::is_collecting(aggregate) && !name.ends_with("max") && !name.ends_with("min") {
        return Ok(false);
    }
    let bytes = bytes_of(&aggregate.evaluate_args(rows)?)?;
    Ok(bytes.saturating_mul(rows.num_rows()) > UNCHECKED_COPIES_BYTES)
}

fn bytes_of(arrays: &[ArrayRef]) -> Result<usize> {
    Ok(arrays.iter().map(|it| it.to_data().get_slice_memory_size()).sum::<Result<usize, _>>()?)
}

/// Estimates the size of an aggregate of all rows from its results for a few rows at a time, which
/// takes NULLs and FILTER into account.
fn result_bytes(aggregate: &PlainAggregateWindowExpr, rows: &RecordBatch) -> Result<usize> {
    let collects = slices::is_collecting(aggregate);
    (0..rows.num_rows()).step_by(SAMPLE_ROWS).try_fold(0, |total: usize, at| {
        cortex_limits::poll();
        let n_rows = SAMPLE_ROWS.min(rows.num_rows() - at);
        let results = aggregate.evaluate(&rows.slice(at, n_rows))?;
        let bytes = if results.null_count() == n_rows { 0 } else { bytes_of(&[results])? / n_rows };
        Ok(if collects { total + bytes } else { total.max(bytes) })
    })
}

/// Cuts the input into partitions.
struct Partitions {
    window: Window,
    keys: Peers,
    /// The rows so far of the partition that the last batch ended in.
    open: Option<Spool>,
    time: Time,
}

impl Partitions {
    /// Returns the results of the partitions that end in a batch.
    fn push(&mut self, batch: &RecordBatch) -> Result<Batches> {
        let starts = self.keys.starts(batch)?;
        let (Some(&first), Some(&last)) = (starts.first(), starts.last()) else {
            self.keep(batch.clone())?;
            return Ok(stream::empty().boxed());
        };
        self.keep(batch.slice(0, first))?;
        let mut results = self.close()?;
        if last > first {
            let _timer = self.time.timer();
            let inner: Vec<usize> =
                starts[..starts.len() - 1].iter().map(|at| at - first).collect();
            let whole = self.window.compute(&batch.slice(first, last - first), &inner)?;
            results = results.chain(in_memory(vec![whole])).boxed();
        }
        self.keep(batch.slice(last, batch.num_rows() - last))?;
        Ok(results)
    }

    fn keep(&mut self, rows: RecordBatch) -> Result<()> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let context = &self.window.context;
        let new = || Spool::within_budget("window", context);
        self.open.get_or_insert_with(new).push(rows)
    }

    fn close(&mut self) -> Result<Batches> {
        let _timer = self.time.timer();
        match self.open.take() {
            Some(rows) => self.window.compute_partition(Arc::new(rows)),
            None => Ok(stream::empty().boxed()),
        }
    }
}
