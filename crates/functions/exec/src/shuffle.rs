//! The steps of a shuffle, as fragments carry them (docs/adr/0028).
//!
//! The gateway plans the steps, and `cortex_shuffle` runs them in the shards.

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use arrow::{
    array::{ArrayRef, Int32Array, Int64Array, StringArray},
    datatypes::{Schema, SchemaRef},
};
use cortex_shard_api::{ShardId, client::Fragment};
use datafusion::{
    common::{hash_utils::create_hashes, internal_err},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::PhysicalExpr,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        repartition::REPARTITION_RANDOM_STATE,
    },
};
use serde::{Deserialize, Serialize};

use crate::{fragment::PlanFragment, leaf, operator};

/// First protocol version whose shards run shuffles.
pub const SINCE: u32 = 13;

/// Maximum shards of a shuffle. Each pair of them has a stream with its own buffers.
pub const SHARDS_MAX: usize = 256;

/// Identifies one run of a stage. A stage has one task on each of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StageId(pub u128);

impl StageId {
    pub fn random() -> StageId {
        StageId(rand::random())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Starts a task that divides the rows of the input. The task ends with the request.
    Produce(Output),
    /// Returns one partition of all tasks of the stage.
    Consume { producers: Vec<Producer>, partition: usize, n_partitions: usize },
    /// Returns one partition of this shard's task.
    Fetch { partition: usize },
    /// Returns no rows, but the report of this shard's task.
    Report,
}

/// How a task divides its rows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Output {
    pub n_partitions: usize,
    pub batch_rows: usize,
    /// The gateway's `hash_fingerprint`.
    pub fingerprint: u64,
}

/// The replica that runs a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Producer {
    pub shard: ShardId,
    /// `None` for a shard inside the gateway's process.
    pub address: Option<String>,
}

/// Returns the hash of a fixed row. DataFusion's hashes can differ between its versions and between
/// platforms, and a join would then miss matches.
pub fn hash_fingerprint() -> u64 {
    static FINGERPRINT: LazyLock<u64> = LazyLock::new(|| {
        let numbers: [ArrayRef; 3] = [
            Arc::new(Int64Array::from(vec![-7])),
            Arc::new(Int32Array::from(vec![None])),
            Arc::new(Int32Array::from(vec![7])),
        ];
        let texts = [1, 5, 20, 200].map(|n| Arc::new(StringArray::from(vec!["ab".repeat(n)])) as _);
        let row = [&numbers[..], &texts].concat();
        create_hashes(&row, REPARTITION_RANDOM_STATE.random_state(), &mut [0])
            .expect("integers and texts have hashes")[0]
    });
    *FINGERPRINT
}

/// A step in a plan. The shard replaces it before the plan runs.
#[derive(Clone, Debug)]
pub struct ShuffleStepExec {
    pub stage: StageId,
    pub step: Step,
    /// The rows of `Step::Produce`.
    pub input: Option<Arc<dyn ExecutionPlan>>,
    /// Their hash selects the partition of a row. Without keys, every partition gets all rows.
    pub keys: Vec<Arc<dyn PhysicalExpr>>,
    properties: Arc<PlanProperties>,
}

impl ShuffleStepExec {
    pub fn new(stage: StageId, step: Step, schema: &SchemaRef) -> ShuffleStepExec {
        let properties = Arc::new(leaf::properties(schema, 1, None));
        ShuffleStepExec { stage, step, input: None, keys: Vec::new(), properties }
    }

    pub fn over(
        self,
        input: Arc<dyn ExecutionPlan>,
        keys: Vec<Arc<dyn PhysicalExpr>>,
    ) -> ShuffleStepExec {
        ShuffleStepExec { input: Some(input), keys, ..self }
    }

    /// Returns the fragment of a step that addresses a running task.
    pub fn request(stage: StageId, step: Step) -> Fragment {
        let plan = ShuffleStepExec::new(stage, step, &Arc::new(Schema::empty()));
        Fragment::Plan(Arc::new(PlanFragment::new(Arc::new(plan), Arc::default())))
    }
}

impl DisplayAs for ShuffleStepExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShuffleStepExec: {:?}", self.step)
    }
}

impl ExecutionPlan for ShuffleStepExec {
    operator!("ShuffleStepExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.input.iter().collect()
    }

    fn replace_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(ShuffleStepExec { input: children.pop(), ..Self::clone(&self) }))
    }

    fn execute(
        &self,
        _partition: usize,
        _context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        internal_err!("a step of a shuffle is in the wrong place of its plan")
    }
}
