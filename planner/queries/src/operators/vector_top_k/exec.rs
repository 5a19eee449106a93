//! The physical operator for `VectorTopK`: reads query vectors and returns the nearest rows to
//! each.
//!
//! Queries run in batches, with one request per shard for each batch. Queries that the index cannot
//! answer are deferred. The exact plan then runs once at the end and returns their rows.
//! `operators::nearest` decides how many rows to request from a shard, and `answer` builds the
//! output columns.

use std::{collections::HashSet, fmt, sync::Arc};

use cortex_functions::{leaf, operator, session, walk::Walk};
use cortex_shard_api::vector::SearchEffort;
use datafusion::{
    arrow::{
        array::{ArrayRef, BooleanArray},
        compute::filter_record_batch,
        datatypes::SchemaRef,
        record_batch::RecordBatch,
        row::{OwnedRow, RowConverter, SortField},
    },
    catalog::memory::MemorySourceConfig,
    common::{
        internal_datafusion_err,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::{Distribution, PhysicalExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        coop::make_cooperative,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::{Output, SearchShape, answer::SearchExecution};
use crate::{
    operators::{StatementContext, nearest, once::OnceExec},
    route::Route,
};

/// Query vectors per batch. With 10 rows of a few kilobytes for each, the result fits in memory.
const QUERIES_AT_ONCE: usize = 256;

/// The physical form of `Asking`, over the rows of the queries' plan.
#[derive(Clone, Debug)]
pub struct Asked {
    pub limit: Arc<dyn PhysicalExpr>,
    pub offset: Arc<dyn PhysicalExpr>,
    pub vector: Arc<dyn PhysicalExpr>,
    pub parameters: Vec<Arc<dyn PhysicalExpr>>,
    pub carried: Vec<Arc<dyn PhysicalExpr>>,
}

/// Execution statistics for EXPLAIN ANALYZE.
#[derive(Debug, Default)]
pub struct SearchMetrics {
    pub asked: Vec<nearest::Asked>,
    /// Queries that the exact plan answered.
    pub exact: usize,
    /// The exact plan as it ran, with its metrics.
    executed: Option<Arc<dyn ExecutionPlan>>,
}

/// Returns the nearest rows to each query vector.
///
/// - Output: one partition, grouped by query, nearest first. Rows of the exact plan come last.
/// - Errors: shard errors, as `DataFusionError::External(ShardError)`.
#[derive(Debug)]
pub struct VectorTopKExec {
    pub planned: Arc<Planned>,
    queries: Arc<dyn ExecutionPlan>,
    exact: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
    search_metrics: Arc<Mutex<SearchMetrics>>,
}

/// The parts of the operator that do not depend on its inputs.
#[derive(Debug)]
pub struct Planned {
    pub shape: Arc<SearchShape>,
    pub asked: Asked,
    pub outputs: Vec<Output>,
    /// The route of a plain query, for EXPLAIN. `None` if each query has its own route.
    pub route: Option<Route>,
    pub effort: SearchEffort,
}

impl VectorTopKExec {
    pub fn new(
        planned: Arc<Planned>,
        queries: Arc<dyn ExecutionPlan>,
        exact: Arc<dyn ExecutionPlan>,
    ) -> VectorTopKExec {
        let properties = Arc::new(leaf::properties(&exact.schema(), 1, None));
        VectorTopKExec {
            planned,
            queries,
            exact,
            properties,
            metrics: ExecutionPlanMetricsSet::new(),
            search_metrics: Arc::default(),
        }
    }

    /// The plan that gives the query vectors; one row without columns for a plain query.
    pub fn queries(&self) -> &Arc<dyn ExecutionPlan> {
        &self.queries
    }

    /// Returns the fallback plan for queries that the index cannot answer.
    pub fn exact(&self) -> Arc<dyn ExecutionPlan> {
        self.search_metrics.lock().executed.as_ref().unwrap_or(&self.exact).clone()
    }

    /// Returns the execution statistics so far.
    pub fn search_metrics(&self) -> parking_lot::MutexGuard<'_, SearchMetrics> {
        self.search_metrics.lock()
    }
}

impl DisplayAs for VectorTopKExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VectorTopKExec: {}", self.planned.shape.table.descriptor.name)
    }
}

impl ExecutionPlan for VectorTopKExec {
    operator!("VectorTopKExec");

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.queries, &self.exact]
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
        let Asked { limit, offset, vector, parameters, carried } = &self.planned.asked;
        for expr in [limit, offset, vector].into_iter().chain(parameters).chain(carried) {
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
        let [queries, exact] = operator::inputs(&*self, children)?;
        Ok(Arc::new(VectorTopKExec::new(self.planned.clone(), queries, exact)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let config = context.session_config();
        let statement = config
            .get_extension::<StatementContext>()
            .ok_or_else(|| internal_datafusion_err!("the statement has no shards"))?;
        let answering = Arc::new(SearchExecution {
            planned: self.planned.clone(),
            schema: self.schema(),
            statement,
            eval: session::installed(config.options()),
        });
        let queries = self.queries.execute(partition, context.clone())?;
        let open = Arc::new(Mutex::new(OpenQueries::new(&self.planned.outputs, &self.schema())?));
        let search_metrics = self.search_metrics.clone();
        let (still_open, log) = (open.clone(), search_metrics.clone());
        let found = queries
            .map_ok(|batch| crate::operators::slices(batch, QUERIES_AT_ONCE))
            .try_flatten()
            .and_then(move |batch| {
                let (answering, open, log) = (answering.clone(), still_open.clone(), log.clone());
                async move {
                    let mut asked = Vec::new();
                    let answer = answering.answer(&batch, &mut asked).await?;
                    log.lock().asked.extend(asked);
                    open.lock().add(answer.carried, &answer.unknown)?;
                    Ok(answer.rows)
                }
            });
        let (exact, columns) = (self.exact.clone(), self.queries.schema());
        let rest = stream::once(async move {
            if open.lock().is_empty() {
                return Ok::<_, DataFusionError>(stream::empty().boxed());
            }
            search_metrics.lock().exact += open.lock().count;
            let exact = open.lock().in_place_of_all(exact, &columns)?;
            search_metrics.lock().executed = Some(exact.clone());
            let rows = exact.execute(0, context)?;
            Ok(rows.and_then(move |batch| std::future::ready(open.lock().only(&batch))).boxed())
        })
        .try_flatten();
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let rows = found.chain(rest).inspect_ok(move |batch| {
            baseline.record_output(batch.num_rows());
        });
        let schema = self.schema();
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(schema, rows))))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

/// The queries that the index could not answer, by the columns that they share with their rows.
struct OpenQueries {
    converter: RowConverter,
    /// Where these columns are among the rows'.
    places: Vec<usize>,
    keys: HashSet<OwnedRow>,
    count: usize,
}

impl OpenQueries {
    fn new(outputs: &[Output], schema: &SchemaRef) -> Result<OpenQueries> {
        let mut places: Vec<(usize, usize)> = outputs
            .iter()
            .enumerate()
            .filter_map(|(place, output)| match output {
                Output::Query(carried) => Some((*carried, place)),
                Output::Row(..) | Output::Key | Output::Version => None,
            })
            .collect();
        places.sort_unstable();
        let places: Vec<usize> = places.into_iter().map(|(_, place)| place).collect();
        let fields =
            places.iter().map(|place| SortField::new(schema.field(*place).data_type().clone()));
        let converter = RowConverter::new(fields.collect())?;
        Ok(OpenQueries { converter, places, keys: HashSet::new(), count: 0 })
    }

    fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn add(&mut self, carried: Vec<ArrayRef>, queries: &[usize]) -> Result<()> {
        self.count += queries.len();
        if queries.is_empty() || carried.is_empty() {
            return Ok(());
        }
        let rows = self.converter.convert_columns(&carried)?;
        self.keys.extend(queries.iter().map(|query| rows.row(*query).owned()));
        Ok(())
    }

    /// Makes the exact plan read the open queries. Each further query would cost a scan.
    fn in_place_of_all(
        &self,
        exact: Arc<dyn ExecutionPlan>,
        queries: &SchemaRef,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if self.places.is_empty() {
            return Ok(exact);
        }
        let replace = |node: Arc<dyn ExecutionPlan>| {
            if !node.is::<OnceExec>() || node.schema() != *queries {
                return Ok(Transformed::no(node));
            }
            let columns = self.converter.convert_rows(self.keys.iter().map(OwnedRow::row))?;
            let mut partitions = vec![vec![RecordBatch::try_new(node.schema(), columns)?]];
            partitions.resize(node.properties().partitioning.partition_count(), Vec::new());
            Ok(Transformed::yes(
                MemorySourceConfig::try_new_exec(&partitions, node.schema(), None)? as _,
            ))
        };
        Ok(exact.transform_down(replace)?.data)
    }

    /// Keeps only the exact plan's rows that belong to the open queries.
    fn only(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        if self.places.is_empty() {
            return Ok(batch.clone());
        }
        let columns: Vec<ArrayRef> =
            self.places.iter().map(|place| batch.column(*place).clone()).collect();
        let rows = self.converter.convert_columns(&columns)?;
        let is_open: BooleanArray =
            rows.iter().map(|row| Some(self.keys.contains(&row.owned()))).collect();
        Ok(filter_record_batch(batch, &is_open)?)
    }
}
