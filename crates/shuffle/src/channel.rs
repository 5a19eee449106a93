//! The engine's transport: requests of the shard protocol.

use std::{collections::BTreeMap, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_functions::{
    leaf,
    shuffle::{Producer, ShuffleStepExec, StageId, Step},
};
use cortex_shard_api::{
    ShardError, ShardId,
    client::{BatchStream, FragmentRequest, RequestContext, ShardClient},
};
use datafusion::{
    arrow::{datatypes::SchemaRef, record_batch::RecordBatch},
    common::internal_err,
    error::{DataFusionError, Result},
    execution::TaskContext,
    physical_plan::metrics::ExecutionPlanMetricsSet,
};
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest,
    GetWorkerInfoResponse, SetPlanRequest, WorkerChannel, WorkerToCoordinatorMsg,
};
use futures::{StreamExt, stream::BoxStream};
use http::HeaderMap;
use url::Url;

use crate::task::{self, Task};

/// Returns the client of a shard's replica at an address.
pub type Peers = dyn Fn(ShardId, &str) -> Result<Arc<dyn ShardClient>, ShardError> + Send + Sync;

/// Returns the URL of every worker. The channel finds a worker by the key of its task.
pub(crate) fn worker_url() -> Url {
    Url::parse("cortexdb:shard").expect("the URL is valid")
}

pub(crate) fn external(error: ShardError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Reaches the tasks that one fragment reads.
#[derive(Clone)]
pub(crate) struct Channel {
    pub stages: Arc<BTreeMap<StageId, (Vec<Producer>, SchemaRef)>>,
    pub peers: Option<Arc<Peers>>,
}

impl Channel {
    async fn fetch(
        &self,
        stage: StageId,
        from: &Producer,
        partition: usize,
    ) -> Result<BatchStream, ShardError> {
        if let Some(task) = Task::find(stage, from.shard) {
            return task.fetch(partition).await;
        }
        let (Some(peers), Some(address)) = (&self.peers, &from.address) else {
            return Err(task::ended(from.shard));
        };
        let request = FragmentRequest {
            // The replica's lease was checked when the task began.
            context: RequestContext { any_replica: true, ..RequestContext::default() },
            fragment: ShuffleStepExec::request(stage, Step::Fetch { partition }),
            report: None,
            column_memory: None,
        };
        peers(from.shard, address)?.execute(request).await
    }
}

#[async_impl]
impl ChannelResolver for Channel {
    async fn get_worker_client_for_url(&self, _url: &Url) -> Result<Box<dyn WorkerChannel>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_impl]
impl WorkerChannel for Channel {
    async fn execute_task(
        &mut self,
        _headers: HeaderMap,
        request: ExecuteTaskRequest,
        _metrics: ExecutionPlanMetricsSet,
        _context: &Arc<TaskContext>,
    ) -> Result<Vec<BoxStream<'static, Result<RecordBatch>>>> {
        let stage = StageId(request.task_key.query_id.as_u128());
        let (producers, schema) = &self.stages[&stage];
        let (from, mut streams) = (&producers[request.task_key.task_number], Vec::new());
        for partition in request.target_partition_start..request.target_partition_end {
            let batches = self.fetch(stage, from, partition).await.map_err(external)?;
            let schema = schema.clone();
            streams
                .push(batches.map(move |it| leaf::rename(&it.map_err(external)?, &schema)).boxed());
        }
        Ok(streams)
    }

    async fn coordinator_channel(
        &mut self,
        _headers: HeaderMap,
        _request: SetPlanRequest,
        _messages: BoxStream<'static, CoordinatorToWorkerMsg>,
        _metrics: ExecutionPlanMetricsSet,
        _context: &Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>> {
        internal_err!("only a gateway can start a task")
    }

    async fn get_worker_info(
        &mut self,
        _request: GetWorkerInfoRequest,
    ) -> Result<GetWorkerInfoResponse> {
        internal_err!("the versions of shards are negotiated by their connections")
    }
}
