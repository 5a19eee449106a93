//! Runs the engine's worker over the rows of one task.
//!
//! Each task has its own worker. A shared one would free the buffers of a task only at the next
//! maintenance of its cache.

use std::{fmt, sync::Arc};

use cortex_functions::{
    bounded::{self, batch_bytes},
    shuffle::{Output, ShuffleStepExec},
};
use cortex_limits::Monitor;
use cortex_shard_api::client::BatchStream;
use datafusion::{
    arrow::datatypes::SchemaRef,
    common::{internal_datafusion_err, resources_err},
    error::Result,
    execution::{
        SendableRecordBatchStream, SessionStateBuilder, TaskContext, config::SessionConfig,
    },
    physical_expr::Partitioning,
    physical_plan::{
        ExecutionPlan,
        stream::RecordBatchStreamAdapter,
        streaming::{PartitionStream, StreamingTableExec},
    },
};
use datafusion_distributed::{
    ExecuteTaskRequest, MaybeEncoded, ProducerHead, SetPlanRequest, TaskKey, Worker,
    WorkerQueryContext,
};
use futures::{StreamExt, future::ready, stream};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::channel::{external, worker_url};

/// Rows that wait for slow consumers spill beyond this, or beyond a quarter of the budget.
const BUFFER_BYTES_MAX: usize = 64 << 20;

/// A batch of this size is allocated for each partition in advance.
const BATCH_ROWS_MAX: usize = 8192;

const ONLY_TASK: TaskKey = TaskKey { query_id: Uuid::nil(), stage_id: 0, task_number: 0 };

pub(crate) struct TaskWorker {
    worker: Worker,
    head: ProducerHead,
}

impl TaskWorker {
    /// Nothing is read before the first partition is. The worker drops its plan at `ended`.
    pub async fn start(
        (step, output): (&ShuffleStepExec, Output),
        rows: BatchStream,
        budget: usize,
        ended: CancellationToken,
    ) -> Result<TaskWorker> {
        let (head, bytes_max) = match step.keys.clone() {
            // A broadcast cannot spill, so the planner chooses it only for small tables.
            keys if keys.is_empty() => {
                (ProducerHead::BroadcastExec { output_partitions: output.n_partitions }, budget)
            }
            keys => {
                let partitioning =
                    MaybeEncoded::Decoded(Partitioning::Hash(keys, output.n_partitions));
                (ProducerHead::RepartitionExec { partitioning }, usize::MAX)
            }
        };
        let input = Input { schema: step.schema(), rows: Mutex::new(Some(rows)), bytes_max };
        let plan = StreamingTableExec::try_new(
            step.schema(),
            vec![Arc::new(input)],
            None,
            [],
            false,
            None,
        )?;
        let runtime = bounded::runtime(Monitor::for_query(BUFFER_BYTES_MAX.min(budget / 4)))?;
        let worker = Worker::from_session_builder(move |_: WorkerQueryContext| {
            let config =
                SessionConfig::new().with_batch_size(output.batch_rows.min(BATCH_ROWS_MAX));
            let state =
                SessionStateBuilder::new().with_config(config).with_runtime_env(runtime.clone());
            ready(Ok(state.build()))
        });
        let request = SetPlanRequest {
            task_key: ONLY_TASK,
            task_count: 1,
            plan: MaybeEncoded::Decoded(Arc::new(plan)),
            work_unit_feed_declarations: Vec::new(),
            target_worker_url: worker_url(),
            query_start_time_ns: 0,
        };
        let messages = stream::pending().take_until(ended.cancelled_owned()).boxed();
        drop(worker.coordinator_channel(Default::default(), request, messages).await?);
        Ok(TaskWorker { worker, head })
    }

    /// Returns the rows of a partition, which must not have been requested before.
    pub async fn partition(&self, partition: usize) -> Result<SendableRecordBatchStream> {
        let request = ExecuteTaskRequest {
            task_key: ONLY_TASK,
            target_partition_start: partition,
            target_partition_end: partition + 1,
            producer_head: self.head.clone(),
        };
        let (mut streams, _) = self.worker.execute_task(request).await?;
        streams.pop().ok_or_else(|| internal_datafusion_err!("a worker has returned no stream"))
    }
}

struct Input {
    schema: SchemaRef,
    rows: Mutex<Option<BatchStream>>,
    bytes_max: usize,
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Input")
    }
}

impl PartitionStream for Input {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let (bytes_max, mut n_bytes) = (self.bytes_max, 0);
        let rows = stream::iter(self.rows.lock().take()).flatten().map(move |batch| {
            let batch = batch.map_err(external)?;
            n_bytes += batch_bytes(&batch);
            if n_bytes > bytes_max {
                return resources_err!("A broadcast needs more than {bytes_max} bytes.");
            }
            Ok(batch)
        });
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), rows))
    }
}
