use std::{sync::Arc, time::Duration};

use cortex_functions::shuffle::{Output, ShuffleStepExec, StageId, Step, hash_fingerprint};
use cortex_limits::Monitor;
use cortex_shard_api::{ShardError, ShardId, client::BatchStream};
use datafusion::{
    arrow::{
        array::{AsArray, Int64Array, RecordBatch},
        datatypes::Int64Type,
    },
    physical_expr::expressions::Column,
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::{answer, produce};

const SHARD: ShardId = ShardId(1);
const N_ROWS: i64 = 300_000;

struct Running {
    step: ShuffleStepExec,
    request: Option<BatchStream>,
    /// The input holds a clone, as it would hold a snapshot.
    snapshot: Arc<()>,
}

async fn start(has_keys: bool, budget: usize, fingerprint: u64) -> Result<Running, ShardError> {
    let batch = |first: i64| {
        let values = Arc::new(Int64Array::from_iter_values(first..first + 1000));
        RecordBatch::try_from_iter([("k", values as _)]).expect("a batch")
    };
    let output = Output { n_partitions: 3, batch_rows: 1000, fingerprint };
    let mut step =
        ShuffleStepExec::new(StageId::random(), Step::Produce(output), &batch(0).schema());
    step.keys.extend(has_keys.then(|| Arc::new(Column::new("k", 0)) as _));
    let snapshot = Arc::new(());
    let rows = (0..N_ROWS).step_by(1000).zip(std::iter::repeat(snapshot.clone()));
    let rows = stream::iter(rows).map(move |(first, _)| Ok(batch(first))).boxed();
    let request = Monitor::new(budget).over(produce(SHARD, (&step, output), rows, None)).await?;
    Ok(Running { step, request: Some(request), snapshot })
}

impl Running {
    async fn fetch(&mut self, partition: usize) -> Result<BatchStream, ShardError> {
        self.step.step = Step::Fetch { partition };
        answer(SHARD, &self.step, None).await
    }
}

async fn values(rows: BatchStream) -> Result<Vec<i64>, ShardError> {
    let values = rows.map_ok(|it| it.column(0).as_primitive::<Int64Type>().values().to_vec());
    tokio::time::timeout(Duration::from_secs(60), values.try_concat()).await.expect("no deadlock")
}

#[tokio::test]
async fn late_readers_get_their_rows_beyond_the_budget() -> Result<(), ShardError> {
    let (mut task, mut all) = (start(true, 1 << 10, hash_fingerprint()).await?, Vec::new());
    for partition in 0..3 {
        all.extend(values(task.fetch(partition).await?).await?);
    }
    all.sort_unstable();
    assert!(all.into_iter().eq(0..N_ROWS));
    for partition in [0, 3] {
        assert!(matches!(task.fetch(partition).await, Err(ShardError::Internal { .. })));
    }
    Ok(())
}

#[tokio::test]
async fn a_broadcast_copies_all_rows_within_its_budget() -> Result<(), ShardError> {
    let mut task = start(false, 4 << 20, hash_fingerprint()).await?;
    for partition in 0..3 {
        assert!(values(task.fetch(partition).await?).await?.into_iter().eq(0..N_ROWS));
    }
    let mut task = start(false, 1 << 20, hash_fingerprint()).await?;
    assert!(matches!(values(task.fetch(0).await?).await, Err(ShardError::Value(_))));
    Ok(())
}

#[tokio::test]
async fn the_end_of_the_request_frees_the_input_and_fails_the_readers() -> Result<(), ShardError> {
    let mut task = start(true, 1 << 30, hash_fingerprint()).await?;
    let mut rows = task.fetch(0).await?;
    assert!(rows.try_next().await?.is_some());
    assert!(Arc::strong_count(&task.snapshot) > 1);
    task.request = None;
    assert_eq!(Arc::strong_count(&task.snapshot), 1);
    assert!(matches!(values(rows).await, Err(ShardError::Unavailable { .. })));
    assert!(matches!(task.fetch(1).await, Err(ShardError::Unavailable { .. })));
    Ok(())
}

#[tokio::test]
async fn another_hash_function_is_refused() {
    let refused = start(true, 1 << 30, !hash_fingerprint()).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("hashes values differently")));
}
