//! Records the join keys of a build side while the join reads it.

use std::{fmt, sync::Arc, task::Poll};

use arrow::array::ArrayRef;
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, ready, stream};
use tokio::sync::SetOnce;

use crate::operator;

/// A build side with more rows never drives lookups.
const ROWS_MAX: usize = 32_768;

/// The key columns of each batch.
pub(super) type KeyBatches = Vec<Vec<ArrayRef>>;

/// The keys of a complete build side; `None` if it has too many rows or was not read to its end.
pub(super) type JoinKeys = SetOnce<Option<KeyBatches>>;

/// Passes its input on unchanged. EXPLAIN does not show it.
#[derive(Debug)]
pub struct KeyTapExec {
    input: Arc<dyn ExecutionPlan>,
    columns: Vec<usize>,
    keys: Arc<JoinKeys>,
}

/// Releases the waiting scans at the latest when it is dropped.
struct Recorder {
    keys: Arc<JoinKeys>,
    batches: KeyBatches,
    n_rows: usize,
}

impl Recorder {
    /// Only the first call counts.
    fn finish(&mut self, is_complete: bool) {
        let batches = std::mem::take(&mut self.batches);
        drop(self.keys.set(is_complete.then_some(batches)));
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.finish(false);
    }
}

impl KeyTapExec {
    pub(super) fn new(
        input: Arc<dyn ExecutionPlan>,
        columns: Vec<usize>,
        keys: Arc<JoinKeys>,
    ) -> KeyTapExec {
        KeyTapExec { input, columns, keys }
    }
}

impl DisplayAs for KeyTapExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyTapExec")
    }
}

impl ExecutionPlan for KeyTapExec {
    operator!("KeyTapExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = operator::inputs(&*self, children)?;
        Ok(Arc::new(KeyTapExec::new(input, self.columns.clone(), self.keys.clone())))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let mut recorder = Recorder { keys: self.keys.clone(), batches: Vec::new(), n_rows: 0 };
        let (mut input, columns) = (self.input.execute(partition, context)?, self.columns.clone());
        let batches = stream::poll_fn(move |context| {
            let next = ready!(input.poll_next_unpin(context));
            match &next {
                Some(Ok(batch)) if recorder.n_rows + batch.num_rows() <= ROWS_MAX => {
                    recorder.n_rows += batch.num_rows();
                    recorder
                        .batches
                        .push(columns.iter().map(|at| batch.column(*at).clone()).collect());
                }
                other => recorder.finish(other.is_none()),
            }
            Poll::Ready(next)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
