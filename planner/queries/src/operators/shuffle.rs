//! The shuffled inputs of a fragment, and the tasks that produce them (docs/adr/0028).
//!
//! The gateway starts the stages from the bottom up, each on the statement's snapshots. So a task
//! exists before another shard asks for its rows.

use std::{fmt, sync::Arc};

use cortex_functions::{
    fragment::PlanFragment,
    leaf, operator, session,
    shuffle::{Output, Producer, ShuffleStepExec, StageId, Step, hash_fingerprint},
};
use cortex_shard_api::{
    ShardError,
    client::{BatchStream, Fragment, FragmentRequest},
};
use datafusion::{
    common::{SharedResult, Statistics, internal_err},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::PhysicalExpr,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, statistics::StatisticsArgs,
    },
};
use futures::{
    FutureExt, TryStreamExt,
    future::{BoxFuture, Shared, try_join_all},
};
use parking_lot::Mutex;

use super::{ShardFragmentExec, StatementContext, scatter::external};

type Plan = Arc<dyn ExecutionPlan>;

/// A leaf of a fragment whose rows come from a fragment on other shards.
#[derive(Clone, Debug)]
pub(crate) struct ShuffleExec {
    pub producer: Arc<ShardFragmentExec>,
    /// Empty if every shard gets all rows.
    pub keys: Vec<Arc<dyn PhysicalExpr>>,
    batch_rows: usize,
    properties: Arc<PlanProperties>,
}

impl ShuffleExec {
    pub fn new(
        producer: ShardFragmentExec,
        keys: Vec<Arc<dyn PhysicalExpr>>,
        n_consumers: usize,
        batch_rows: usize,
    ) -> ShuffleExec {
        let properties = Arc::new(leaf::properties(&producer.schema(), n_consumers, None));
        ShuffleExec { producer: Arc::new(producer), keys, batch_rows, properties }
    }

    fn n_partitions(&self) -> usize {
        self.properties.partitioning.partition_count()
    }
}

/// Returns the shuffles that a fragment reads directly.
pub(super) fn shuffles_of(fragment: &Plan) -> Vec<&ShuffleExec> {
    match fragment.downcast_ref() {
        Some(shuffle) => vec![shuffle],
        None => fragment.children().into_iter().flat_map(shuffles_of).collect(),
    }
}

impl DisplayAs for ShuffleExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShuffleExec")
    }
}

impl ExecutionPlan for ShuffleExec {
    operator!("ShuffleExec", no_expressions, leaf);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(
        &self,
        _partition: usize,
        _context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        internal_err!("a shuffle cannot be read in the gateway")
    }

    fn statistics_from_inputs(
        &self,
        inputs: &[Arc<Statistics>],
        _args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        self.producer.statistics_from_inputs(inputs, &StatisticsArgs::new())
    }
}

/// The running stages that one fragment reads. Dropping them ends their tasks.
#[derive(Default)]
pub(super) struct Stages(Vec<Stage>);

struct Stage {
    id: StageId,
    shuffle: ShuffleExec,
    producers: Vec<Producer>,
    _requests: Mutex<Vec<BatchStream>>,
    inputs: Stages,
}

impl Stages {
    fn start<'a>(
        fragment: &'a Plan,
        context: &'a TaskContext,
        statement: &'a StatementContext,
    ) -> BoxFuture<'a, Result<Stages>> {
        let stages =
            shuffles_of(fragment).into_iter().map(|it| Stage::start(it, context, statement));
        try_join_all(stages).map(|stages| stages.map(Stages)).boxed()
    }

    /// Returns the leaf with which one shard reads its part of a shuffle.
    pub fn consumer(&self, shuffle: &ShuffleExec, partition: usize) -> Result<Plan> {
        let is_it = |it: &&Stage| Arc::ptr_eq(&it.shuffle.producer, &shuffle.producer);
        let Some(stage) = self.0.iter().find(is_it) else {
            return internal_err!("a shuffle was read before it was started");
        };
        let step = Step::Consume {
            producers: stage.producers.clone(),
            partition,
            n_partitions: shuffle.n_partitions(),
        };
        Ok(Arc::new(ShuffleStepExec::new(stage.id, step, &shuffle.schema())))
    }

    /// Fetches the missing reports of the tasks that have read all their rows.
    pub async fn collect_reports(&self, statement: &StatementContext) -> Result<(), ShardError> {
        let mut pending = Vec::from_iter(&self.0);
        while let Some(stage) = pending.pop() {
            pending.extend(&stage.inputs.0);
            for (task, Producer { shard, .. }) in stage.producers.iter().enumerate() {
                let report = stage.shuffle.producer.report(task, statement);
                if report.as_ref().is_some_and(|it| it.operators().is_none()) {
                    let fragment = ShuffleStepExec::request(stage.id, Step::Report);
                    let context = statement.context(*shard).await?;
                    let request =
                        FragmentRequest { context, fragment, report, column_memory: None };
                    statement.client(*shard)?.execute(request).await?.try_next().await?;
                }
            }
        }
        Ok(())
    }
}

impl Stage {
    async fn start(
        shuffle: &ShuffleExec,
        context: &TaskContext,
        statement: &StatementContext,
    ) -> Result<Stage> {
        let (id, producer) = (StageId::random(), &shuffle.producer);
        let inputs = Stages::start(producer.fragment(), context, statement).await?;
        let output = Output {
            n_partitions: shuffle.n_partitions(),
            batch_rows: shuffle.batch_rows,
            fingerprint: hash_fingerprint(),
        };
        let mut tasks = Vec::new();
        for (task, &shard) in producer.shards().iter().enumerate() {
            let step = ShuffleStepExec::new(id, Step::Produce(output), &shuffle.schema())
                .over(producer.cut(task, &[], &inputs)?, shuffle.keys.clone());
            let plan = PlanFragment::new(
                Arc::new(step),
                session::installed(context.session_config().options()),
            );
            tasks.push(async move {
                let client = statement.client(shard)?;
                let request = FragmentRequest {
                    context: statement.context(shard).await?,
                    fragment: Fragment::Plan(Arc::new(plan)),
                    report: producer.report(task, statement),
                    column_memory: statement.column_memory(),
                };
                Ok((
                    Producer { shard, address: client.remote_address() },
                    client.execute(request).await?,
                ))
            });
        }
        let (producers, requests) =
            try_join_all(tasks).await.map_err(external)?.into_iter().unzip();
        Ok(Stage {
            id,
            shuffle: shuffle.clone(),
            producers,
            _requests: Mutex::new(requests),
            inputs,
        })
    }
}

type Starting = Shared<BoxFuture<'static, SharedResult<Arc<Stages>>>>;

/// The stages of a fragment's current run, with the partitions that have not joined the run yet.
#[derive(Default)]
pub(super) struct CurrentRun(Mutex<Option<(Starting, Vec<usize>)>>);

impl CurrentRun {
    /// Returns the stages for a partition. Rows can be fetched only once, so a partition that runs
    /// again begins a new run.
    pub fn join(
        &self,
        consumer: &ShardFragmentExec,
        partition: usize,
        context: Arc<TaskContext>,
        statement: Arc<StatementContext>,
    ) -> Starting {
        let mut current = self.0.lock();
        let (stages, mut absent) =
            current.take().filter(|it| it.1.contains(&partition)).unwrap_or_else(|| {
                let fragment = consumer.fragment().clone();
                let stages = async move {
                    Ok(Arc::new(Stages::start(&fragment, &context, &statement).await?))
                };
                (stages.boxed().shared(), (0..consumer.shards().len()).collect())
            });
        absent.retain(|other| *other != partition);
        *current = (!absent.is_empty()).then(|| (stages.clone(), absent));
        stages
    }
}

impl fmt::Debug for CurrentRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CurrentRun")
    }
}
