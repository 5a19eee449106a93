//! Joins the parts of a spilled hash join, one pair at a time.
//!
//! A pair whose build part does not fit is split again. If that does not help, as with one very
//! common key, one side is loaded in chunks and the other side is read once for each chunk. The
//! chunked side must be the one whose unmatched rows the join reports.

use std::sync::Arc;

use arrow::{
    array::new_null_array,
    compute::{filter_record_batch, is_not_null},
    record_batch::RecordBatch,
};
use datafusion::{
    common::JoinType,
    error::Result,
    execution::TaskContext,
    physical_expr::PhysicalExpr,
    physical_plan::{
        ExecutionPlan,
        joins::{HashJoinExec, PartitionMode},
    },
};
use futures::{StreamExt, TryStreamExt, stream};

use super::{LONG_BUILD_ROWS, build_bytes, holding, split::Splitter};
use crate::bounded::{
    Spool, batch_bytes,
    plan::Plan,
    runtime::{spillable, unlimited},
    source::{Batches, Source, in_memory},
};

/// With 32 parts at each level, this splits inputs of a million times the budget.
const DEPTH_MAX: u64 = 3;

/// Returns true if the result for a build row depends on all probe rows.
pub(super) fn reports_build(kind: JoinType) -> bool {
    use JoinType::{Full, Left, LeftAnti, LeftMark, LeftSemi};
    matches!(kind, Left | Full | LeftSemi | LeftAnti | LeftMark)
}

/// Returns the same join with another type. Unlike a builder, it computes the output schema again.
pub(super) fn rebuilt(join: &HashJoinExec, kind: JoinType) -> Result<HashJoinExec> {
    HashJoinExec::try_new(
        join.left().clone(),
        join.right().clone(),
        join.on().to_vec(),
        join.filter().cloned(),
        &kind,
        None,
        PartitionMode::CollectLeft,
        join.null_equality(),
        false,
    )
}

#[derive(Clone)]
struct Pair {
    build: Arc<Spool>,
    probe: Arc<Spool>,
}

enum Step {
    Whole {
        pair: Pair,
        depth: u64,
    },
    /// Joins the chunked side from the batch `from` on.
    Chunk {
        pair: Pair,
        kind: JoinType,
        from: usize,
    },
}

pub(super) struct Pairs {
    /// The join without projection. Its inputs only give the schemas.
    join: HashJoinExec,
    steps: Vec<Step>,
    /// True for NOT IN with a non-empty subquery, which is never true for NULL.
    drops_null_keys: bool,
    context: Arc<TaskContext>,
}

impl Pairs {
    pub fn new(
        join: HashJoinExec,
        build: &[Arc<Spool>],
        probe: Vec<Arc<Spool>>,
        drops_null_keys: bool,
        context: Arc<TaskContext>,
    ) -> Pairs {
        let pairs = build.iter().cloned().zip(probe).map(|(build, probe)| Pair { build, probe });
        let steps = pairs.map(|pair| Step::Whole { pair, depth: 0 }).collect();
        Pairs { join, steps, drops_null_keys, context }
    }

    pub fn into_stream(mut self) -> Batches {
        let results = std::iter::from_fn(move || {
            let step = self.steps.pop()?;
            Some(match step {
                Step::Whole { pair, depth } => self.join_whole(pair, depth),
                Step::Chunk { pair, kind, from } => self.join_chunk(pair, kind, from),
            })
        });
        stream::iter(results).try_flatten().boxed()
    }

    fn join_whole(&mut self, pair: Pair, depth: u64) -> Result<Batches> {
        let kind = *self.join.join_type();
        let is_empty = match kind {
            JoinType::Full => pair.build.n_rows() + pair.probe.n_rows() == 0,
            JoinType::Inner => pair.build.n_rows() == 0 || pair.probe.n_rows() == 0,
            _ if reports_build(kind) => pair.build.n_rows() == 0,
            _ => pair.probe.n_rows() == 0,
        };
        if is_empty {
            return Ok(stream::empty().boxed());
        }
        let memory = spillable("hash join", &self.context);
        if memory.try_grow(build_bytes(pair.build.bytes(), pair.build.n_rows())).is_ok() {
            if pair.build.n_rows() >= LONG_BUILD_ROWS {
                cortex_limits::threads::hand_over();
            }
            let join = self.over(&self.join, pair.build.stream(), pair.probe.stream())?;
            return Ok(holding(self.run(&join, &pair)?, memory));
        }
        drop(memory);
        if depth < DEPTH_MAX {
            self.split(&pair, depth + 1)?;
        } else if kind == JoinType::Full {
            self.steps.extend([JoinType::Left, JoinType::RightAnti].map(|kind| Step::Chunk {
                pair: pair.clone(),
                kind,
                from: 0,
            }));
        } else {
            self.steps.push(Step::Chunk { pair, kind, from: 0 });
        }
        Ok(stream::empty().boxed())
    }

    fn split(&mut self, pair: &Pair, depth: u64) -> Result<()> {
        let split = |side: &Arc<Spool>, keys: Vec<Arc<dyn PhysicalExpr>>| {
            let mut splitter = Splitter::new(keys, depth, &self.context);
            side.iter().try_for_each(|batch| splitter.push(batch?))?;
            splitter.finish()
        };
        let (build_keys, probe_keys) = self.join.on().iter().cloned().unzip();
        let (builds, probes) = (split(&pair.build, build_keys)?, split(&pair.probe, probe_keys)?);
        for (build, probe) in builds.into_iter().zip(probes) {
            let is_skewed = build.n_rows() > pair.build.n_rows() / 2;
            let depth = if is_skewed { DEPTH_MAX } else { depth };
            self.steps.push(Step::Whole { pair: Pair { build, probe }, depth });
        }
        Ok(())
    }

    fn join_chunk(&mut self, pair: Pair, kind: JoinType, from: usize) -> Result<Batches> {
        let is_swapped = kind != JoinType::Inner && !reports_build(kind);
        let side = if is_swapped { &pair.probe } else { &pair.build };
        let (memory, mut chunk) = (spillable("hash join", &self.context), Vec::new());
        for position in from..side.n_batches() {
            let batch = side.get(position)?;
            let fits = memory.try_grow(build_bytes(batch_bytes(&batch), batch.num_rows())).is_ok();
            if !fits && position > from {
                self.steps.push(Step::Chunk { pair: pair.clone(), kind, from: position });
                break;
            }
            chunk.push(batch);
        }
        let join = rebuilt(&self.join, kind)?;
        let batches = if is_swapped {
            let join = self.over(&join, pair.build.stream(), in_memory(chunk))?;
            self.run(&*join.swap_inputs(PartitionMode::CollectLeft)?, &pair)?
        } else {
            self.run(&self.over(&join, in_memory(chunk), pair.probe.stream())?, &pair)?
        };
        // The halves of a full join have their own schemas, and one lacks the build columns.
        let schema = self.join.schema();
        let batches = batches.map(move |batch| {
            let (_, columns, n_rows) = batch?.into_parts();
            let missing = &schema.fields()[..schema.fields().len() - columns.len()];
            let nulls = missing.iter().map(|field| new_null_array(field.data_type(), n_rows));
            let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(n_rows));
            let columns = nulls.chain(columns).collect();
            Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
        });
        Ok(holding(batches.boxed(), memory))
    }

    /// Returns a join of two streams.
    fn over(
        &self,
        join: &HashJoinExec,
        mut build: Batches,
        probe: Batches,
    ) -> Result<HashJoinExec> {
        if self.drops_null_keys {
            let key = join.on()[0].0.clone();
            let without_nulls = move |batch: RecordBatch| {
                let keys = key.evaluate(&batch)?.into_array(batch.num_rows())?;
                Ok(filter_record_batch(&batch, &is_not_null(&keys)?)?)
            };
            build = build.map(move |batch| without_nulls(batch?)).boxed();
        }
        let inputs: Vec<Plan> =
            vec![Source::like(join.left(), build), Source::like(join.right(), probe)];
        join.builder().reset_state().with_new_children(inputs)?.build()
    }

    fn run(&self, join: &dyn ExecutionPlan, pair: &Pair) -> Result<Batches> {
        let row_bytes = [&pair.build, &pair.probe].map(|side| side.bytes() / side.n_rows().max(1));
        Ok(join.execute(0, unlimited(&self.context, row_bytes.iter().sum()))?.boxed())
    }
}
