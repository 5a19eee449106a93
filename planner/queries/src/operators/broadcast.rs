//! Computes the small side of a broadcast join in the gateway and sends it with the fragment.
//!
//! ```text
//!   gateway   small side ──► rows, up to a bound ──► one copy with the fragment of each shard
//!   shards                                           HashJoin(rows, scan), and what was pushed above it
//! ```
//!
//! The size of the small side is known only once it is computed. If it exceeds
//! `BROADCAST_BYTES_MAX`, nothing is sent. The join and the operators above it then run in the
//! gateway (`here`), over the shards' output from below the join. A wrong estimate therefore costs
//! the same as a plan without the rule. `rules::broadcast_join` selects the joins.

use std::{fmt, sync::Arc};

use cortex_functions::{
    bounded::bound_partitions,
    broadcast_rows::{BROADCAST_BYTES_MAX, BroadcastRowsExec},
    leaf, operator,
    table_scan::TableScanExec,
};
use cortex_shard_api::ShardId;
use datafusion::{
    arrow::{datatypes::SchemaRef, record_batch::RecordBatch},
    common::{internal_err, utils::memory::RecordBatchMemoryCounter},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext, memory_pool::MemoryConsumer},
    physical_plan::{
        ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        ReplaceChildrenOptions, stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::ShardFragmentExec;

/// The outcome of a fragment's broadcasts, computed once for all partitions.
pub(super) type Gathering = OnceCell<Gathered>;

#[derive(Debug)]
pub(super) enum Gathered {
    /// The rows of each small side, ready to send.
    Sent(Vec<Vec<RecordBatch>>),
    /// A side was too large. This plan runs in the gateway instead, with one partition per shard.
    Here(Arc<dyn ExecutionPlan>),
}

/// Computes the small sides of a fragment, one after the other.
pub(super) async fn gather(
    fragment: &Arc<dyn ExecutionPlan>,
    shards: &[ShardId],
    broadcasts: &[Arc<dyn ExecutionPlan>],
    context: &Arc<TaskContext>,
) -> Result<Gathered> {
    let mut sides = Vec::with_capacity(broadcasts.len());
    let mut all_fit = true;
    for small in broadcasts {
        let side = collect(small.execute(0, context.clone())?, context).await?;
        all_fit &= side.rest.is_none();
        sides.push(side);
    }
    if all_fit {
        return Ok(Gathered::Sent(sides.into_iter().map(|side| side.rows).collect()));
    }
    let mut sides: Vec<Option<Side>> = sides.into_iter().map(Some).collect();
    Ok(Gathered::Here(bound_partitions(here(fragment, shards, &mut sides)?)?))
}

/// The rows of a small side: all of them, or the first rows and a stream of the rest.
struct Side {
    rows: Vec<RecordBatch>,
    rest: Option<SendableRecordBatchStream>,
}

async fn collect(mut input: SendableRecordBatchStream, context: &TaskContext) -> Result<Side> {
    let held = MemoryConsumer::new("Broadcast").register(context.memory_pool());
    let (mut rows, mut counter) = (Vec::new(), RecordBatchMemoryCounter::new());
    while let Some(batch) = input.next().await {
        let batch = batch?;
        let fits = held.try_grow(counter.count_batch(&batch)).is_ok();
        rows.push(batch);
        if !fits || held.size() > BROADCAST_BYTES_MAX {
            return Ok(Side { rows, rest: Some(input) });
        }
    }
    Ok(Side { rows, rest: None })
}

/// The fragment's operators above its broadcasts, to be run in the gateway over fragments of what is below.
fn here(
    node: &Arc<dyn ExecutionPlan>,
    shards: &[ShardId],
    sides: &mut [Option<Side>],
) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(awaited) = node.downcast_ref::<BroadcastRowsExec>() {
        let Some(side) = sides.get_mut(awaited.number()).and_then(Option::take) else {
            return internal_err!("the rows of a broadcast are missing");
        };
        return Ok(Arc::new(GatheredExec::new(awaited.schema_ref().clone(), side)));
    }
    if !has_broadcast(node) {
        return Ok(Arc::new(ShardFragmentExec::try_new(node.clone(), shards.to_vec())?));
    }
    let children = node.children().into_iter();
    let children = children.map(|child| here(child, shards, sides)).collect::<Result<Vec<_>>>()?;
    node.clone()
        .replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

/// Whether rows of a broadcast are read in the plan.
pub fn has_broadcast(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<BroadcastRowsExec>()
        || (!plan.is::<TableScanExec>() && plan.children().into_iter().any(has_broadcast))
}

/// Returns the collected rows and then the rest. The join reads them once, as its build side.
struct GatheredExec {
    schema: SchemaRef,
    side: Mutex<Option<Side>>,
    properties: Arc<PlanProperties>,
}

impl GatheredExec {
    fn new(schema: SchemaRef, side: Side) -> GatheredExec {
        let properties = Arc::new(leaf::properties(&schema, 1, None));
        GatheredExec { schema, side: Mutex::new(Some(side)), properties }
    }
}

impl fmt::Debug for GatheredExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GatheredExec")
    }
}

impl DisplayAs for GatheredExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GatheredExec")
    }
}

impl ExecutionPlan for GatheredExec {
    operator!("GatheredExec", no_expressions, leaf);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(
        &self,
        _partition: usize,
        _context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let side = self.side.lock().take();
        let Some(side) = side else {
            return internal_err!("the rows of a broadcast were read twice");
        };
        let schema = self.schema.clone();
        let first = stream::iter(side.rows.into_iter().map(Ok));
        let rest = stream::iter(side.rest).flatten();
        let named = first.chain(rest).map(move |batch| leaf::rename(&batch?, &schema));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), named)))
    }
}
