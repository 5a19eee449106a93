//! A leaf that feeds given streams to one of DataFusion's operators.

use std::{fmt, sync::Arc};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{
    common::internal_datafusion_err,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;

use super::plan::Plan;
use crate::{leaf, operator};

pub(super) type Batches = BoxStream<'static, Result<RecordBatch>>;

type Open = dyn Fn(usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync;

pub(super) struct Source {
    properties: Arc<PlanProperties>,
    open: Box<Open>,
}

impl Source {
    /// Returns a leaf whose partitions `open` provides.
    pub fn opened_by(
        properties: Arc<PlanProperties>,
        open: impl Fn(usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync + 'static,
    ) -> Plan {
        Arc::new(Source { properties, open: Box::new(open) })
    }

    /// Returns a leaf with the properties of `plan`. One of its partitions can be run, once.
    pub fn like(plan: &Plan, batches: Batches) -> Plan {
        Source::once(plan.properties().clone(), batches)
    }

    /// Returns a leaf with one partition and no known order.
    pub fn of(schema: &SchemaRef, batches: Batches) -> Plan {
        Source::once(Arc::new(leaf::properties(schema, 1, None)), batches)
    }

    fn once(properties: Arc<PlanProperties>, batches: Batches) -> Plan {
        let batches = Mutex::new(Some(batches));
        Source::opened_by(properties, move |_, _| {
            batches.lock().take().ok_or_else(|| internal_datafusion_err!("a stream was read twice"))
        })
    }
}

pub(super) fn in_memory(batches: Vec<RecordBatch>) -> Batches {
    futures::stream::iter(batches).map(Ok).boxed()
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for Source {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for Source {
    operator!("SourceExec", no_expressions, leaf);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), (self.open)(partition, context)?)))
    }
}
