//! The physical operator for `ForEachRow`.
//!
//! Rows with the same correlated values have the same subquery result, so results are cached up to
//! a limit. Volatile subqueries are not cached.

use std::{collections::HashMap, fmt, sync::Arc};

use cortex_functions::{leaf, lower::OuterRow, operator};
use datafusion::{
    arrow::{
        array::{Array, ArrayRef, AsArray, UInt32Array, new_null_array},
        compute::{concat, concat_batches, take},
        datatypes::SchemaRef,
        record_batch::{RecordBatch, RecordBatchOptions},
        row::{RowConverter, SortField},
    },
    common::{
        ScalarValue, internal_err,
        tree_node::TreeNodeRecursion,
        utils::memory::{RecordBatchMemoryCounter, get_record_batch_memory_size},
    },
    error::{DataFusionError, Result},
    execution::{
        SendableRecordBatchStream, TaskContext,
        memory_pool::{MemoryConsumer, MemoryReservation},
    },
    physical_expr::{Distribution, PhysicalExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        execution_plan::reset_plan_states,
        metrics::{BaselineMetrics, Count, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::operators::once::for_next_run;

/// The metric of how often the subquery ran.
pub const RUNS: &str = "runs";

/// Memory for cached subquery results. It is far more than catalog queries need, and a small part
/// of `cortex.query_memory`.
const REMEMBERED_BYTES_MAX: usize = 16 << 20;

/// The parts of the operator that do not depend on its inputs.
#[derive(Debug)]
pub struct ForEachRowSpec {
    /// The correlated values, over the input's rows.
    pub asked: Vec<Arc<dyn PhysicalExpr>>,
    /// True if the last of `asked` is a condition: the subquery runs only where it is true.
    pub is_conditional: bool,
    /// The slot from which the subquery reads these values.
    pub row: Arc<OuterRow>,
    /// True if input rows without a subquery row are kept.
    pub is_outer: bool,
    /// True if the subquery runs for every row, and only when that row is read.
    pub is_volatile: bool,
    pub schema: SchemaRef,
}

/// Runs a correlated subquery for each input row.
///
/// - Output: one partition, rows in the order of the input.
/// - Cost: one run of the subquery for each combination of correlated values.
#[derive(Debug)]
pub struct ForEachRowExec {
    each: Arc<ForEachRowSpec>,
    input: Arc<dyn ExecutionPlan>,
    subquery: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl ForEachRowExec {
    pub(super) fn new(
        each: Arc<ForEachRowSpec>,
        input: Arc<dyn ExecutionPlan>,
        subquery: Arc<dyn ExecutionPlan>,
    ) -> ForEachRowExec {
        let properties = Arc::new(leaf::properties(&each.schema, 1, None));
        let metrics = ExecutionPlanMetricsSet::new();
        ForEachRowExec { each, input, subquery, properties, metrics }
    }

    /// Returns the correlated values that the subquery reads from each row.
    pub fn asked(&self) -> &[Arc<dyn PhysicalExpr>] {
        &self.each.asked
    }
}

impl DisplayAs for ForEachRowExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ForEachRowExec")
    }
}

impl ExecutionPlan for ForEachRowExec {
    operator!("ForEachRowExec");

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input, &self.subquery]
    }

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition; 2]
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![false; 2]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false; 2]
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        for expr in &self.each.asked {
            if f(expr)? == TreeNodeRecursion::Stop {
                return Ok(TreeNodeRecursion::Stop);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let [input, subquery] = operator::inputs(&*self, children)?;
        Ok(Arc::new(ForEachRowExec::new(self.each.clone(), input, subquery)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let running = Running {
            each: self.each.clone(),
            input: self.input.execute(partition, context.clone())?,
            asking: None,
            subquery: self.subquery.clone(),
            answers: Answers::new(&self.each, &self.input.schema(), &context)?,
            runs: MetricBuilder::new(&self.metrics).counter(RUNS, partition),
            context,
        };
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let rows = stream::try_unfold(running, |mut running| async move {
            Ok::<_, DataFusionError>(running.next().await?.map(|batch| (batch, running)))
        });
        let counted = rows.inspect(move |batch| {
            if let Ok(batch) = batch {
                baseline.record_output(batch.num_rows());
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), counted)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

/// One execution.
struct Running {
    each: Arc<ForEachRowSpec>,
    input: SendableRecordBatchStream,
    asking: Option<Asking>,
    subquery: Arc<dyn ExecutionPlan>,
    answers: Answers,
    runs: Count,
    context: Arc<TaskContext>,
}

/// Rows of the input for which the subquery runs.
struct Asking {
    batch: RecordBatch,
    /// The correlated values, and their encoding as a key for each row.
    asked: Vec<ArrayRef>,
    keys: Vec<Vec<u8>>,
    next: usize,
}

impl Running {
    /// Returns the next input rows, each joined with its subquery rows.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            let mut asking = match self.asking.take() {
                Some(asking) => asking,
                None => match self.input.try_next().await? {
                    Some(batch) => self.ask(batch)?,
                    None => return Ok(None),
                },
            };
            let rows_max = match self.each.is_volatile {
                true => 1,
                false => self.context.session_config().batch_size(),
            };
            let mut pending = Pending::default();
            while asking.next < asking.keys.len() && pending.places.len() < rows_max {
                let place = asking.next;
                pending.add(place, self.answer(&asking, place).await?)?;
                asking.next += 1;
            }
            let batch = pending.into_batch(&asking.batch, &self.each.schema)?;
            if asking.next < asking.keys.len() {
                self.asking = Some(asking);
            }
            if batch.num_rows() > 0 {
                return Ok(Some(batch));
            }
        }
    }

    fn ask(&self, batch: RecordBatch) -> Result<Asking> {
        let n_rows = batch.num_rows();
        let asked = self.each.asked.iter();
        let asked = asked
            .map(|expr| expr.evaluate(&batch)?.into_array(n_rows))
            .collect::<Result<Vec<ArrayRef>>>()?;
        let keys = self.answers.keys(&asked, n_rows)?;
        Ok(Asking { batch, asked, keys, next: 0 })
    }

    async fn answer(&mut self, asking: &Asking, place: usize) -> Result<RecordBatch> {
        let key = &asking.keys[place];
        if let Some(known) = self.answers.known.get(key) {
            return Ok(known.clone());
        }
        let answer = self.run(&asking.asked, place).await?;
        if !self.each.is_volatile {
            self.answers.remember(key, &answer);
        }
        Ok(answer)
    }

    /// Runs the subquery for the correlated values at index `place`.
    async fn run(&mut self, asked: &[ArrayRef], place: usize) -> Result<RecordBatch> {
        let condition = asked.last().filter(|_| self.each.is_conditional).map(|it| it.as_boolean());
        if condition.is_some_and(|it| it.is_null(place) || !it.value(place)) {
            return self.padded(RecordBatch::new_empty(self.subquery.schema()));
        }
        // A subquery that never waits would otherwise prevent cancellation.
        tokio::task::yield_now().await;
        let values = asked.iter().map(|values| ScalarValue::try_from_array(values, place));
        self.each.row.set(values.collect::<Result<_>>()?);
        self.runs.add(1);
        let subquery = for_next_run(reset_plan_states(self.subquery.clone())?)?;
        let mut batches = subquery.execute(0, self.context.clone())?;
        let (schema, mut rows) = (self.subquery.schema(), Vec::new());
        let memory = self.answers.memory.new_empty();
        let mut counter = RecordBatchMemoryCounter::new();
        while let Some(batch) = batches.try_next().await? {
            memory.try_grow(counter.count_batch(&batch))?;
            rows.push(leaf::rename(&batch, &schema)?);
        }
        self.padded(concat_batches(&schema, &rows)?)
    }

    /// Returns the subquery's rows, or a row of NULLs if an outer join has none.
    fn padded(&self, rows: RecordBatch) -> Result<RecordBatch> {
        match rows.num_rows() {
            0 if self.each.is_outer => nothing(&self.each.schema, rows.num_columns()),
            _ => Ok(rows),
        }
    }
}

/// A row of NULLs for the last columns of a schema.
fn nothing(schema: &SchemaRef, n_columns: usize) -> Result<RecordBatch> {
    let n_own = schema.fields().len() - n_columns;
    let schema = Arc::new(schema.project(&(n_own..schema.fields().len()).collect::<Vec<_>>())?);
    let columns = schema.fields().iter().map(|it| new_null_array(it.data_type(), 1)).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    Ok(RecordBatch::try_new_with_options(schema, columns, &options)?)
}

/// Cache of subquery results.
struct Answers {
    converter: RowConverter,
    known: HashMap<Vec<u8>, RecordBatch>,
    memory: MemoryReservation,
}

impl Answers {
    fn new(each: &ForEachRowSpec, input: &SchemaRef, context: &TaskContext) -> Result<Answers> {
        let fields = each.asked.iter().map(|expr| Ok(SortField::new(expr.data_type(input)?)));
        let consumer = MemoryConsumer::new("answers of a subquery");
        Ok(Answers {
            converter: RowConverter::new(fields.collect::<Result<_>>()?)?,
            known: HashMap::new(),
            memory: consumer.register(context.memory_pool()),
        })
    }

    fn keys(&self, asked: &[ArrayRef], n_rows: usize) -> Result<Vec<Vec<u8>>> {
        if asked.is_empty() {
            return Ok(vec![Vec::new(); n_rows]);
        }
        let rows = self.converter.convert_columns(asked)?;
        Ok(rows.iter().map(|row| row.as_ref().to_vec()).collect())
    }

    /// Caches a result. A full cache is cleared, because new values are as likely to repeat as old
    /// ones.
    fn remember(&mut self, key: &[u8], answer: &RecordBatch) {
        let bytes = get_record_batch_memory_size(answer) + key.len();
        if bytes > REMEMBERED_BYTES_MAX {
            return;
        }
        if self.memory.size() + bytes > REMEMBERED_BYTES_MAX {
            self.known.clear();
            self.memory.free();
        }
        if self.memory.try_grow(bytes).is_ok() {
            self.known.insert(key.to_vec(), answer.clone());
        }
    }
}

/// Rows waiting to be joined.
#[derive(Default)]
struct Pending {
    /// The index in the input batch for each row.
    places: Vec<u32>,
    answers: Vec<RecordBatch>,
}

impl Pending {
    fn add(&mut self, place: usize, answer: RecordBatch) -> Result<()> {
        let Ok(place) = u32::try_from(place) else { return internal_err!("a batch is too large") };
        self.places.extend(std::iter::repeat_n(place, answer.num_rows()));
        self.answers.push(answer);
        Ok(())
    }

    fn into_batch(self, batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(Some(self.places.len()));
        let places = UInt32Array::from(self.places);
        let own = batch.columns().iter().map(|column| Ok(take(column, &places, None)?));
        let mut columns = own.collect::<Result<Vec<ArrayRef>>>()?;
        for place in 0..schema.fields().len() - columns.len() {
            let parts = self.answers.iter().map(|answer| answer.column(place).as_ref());
            columns.push(concat(&parts.collect::<Vec<&dyn Array>>())?);
        }
        Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
    }
}
