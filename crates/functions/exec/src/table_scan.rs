//! The leaf of a fragment, which reads a table inside a shard.
//!
//! `TableScanExec` has one partition, with its own `ScanSpec`, for each shard of the route.
//! `planner::route` selects the shards, and `planner::operators::scatter` sends them the fragment.
//! The node gets the shard's rows from the `FragmentSource` extension of the task's
//! `SessionConfig`, so the same node works on every shard. The gateway has no such extension, so
//! running the node there is an internal error.

use std::{
    any::Any,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Poll, ready},
};

use arrow::{
    array::{ArrayRef, UInt32Array},
    datatypes::SchemaRef,
    record_batch::RecordBatch,
};
use cortex_shard_api::{
    Oid, ShardError, ShardId,
    client::{Access, BatchStream, ScanSource, ScanSpec},
};
use datafusion::{
    common::{Statistics, internal_datafusion_err, internal_err, stats::Precision},
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::{LexOrdering, PhysicalExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        coop::make_cooperative,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet},
        statistics::StatisticsArgs,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::{leaf, lookup_join::Lookup, operator};

/// The `SessionConfig` extension under which a shard offers its rows to the fragment it runs.
#[derive(Clone)]
pub struct FragmentSource(pub Arc<dyn ScanSource>);

/// Name of the metric for rows served from the column cache.
pub const COPIED_ROWS: &str = "copied_rows";

/// The part of a scan that one shard executes.
#[derive(Clone, Debug)]
pub struct ScanPartition {
    pub shard: ShardId,
    pub spec: ScanSpec,
}

/// Reads a table, one partition for each shard.
///
/// - Output: the columns of the `ScanSpec`s, in key order within a partition where `ordering` says so.
/// - A reference table has one partition, which any shard in `replicas` can serve: joins with other tables read the
///   copy that is beside them.
#[derive(Clone, Debug)]
pub struct TableScanExec {
    schema: SchemaRef,
    partitions: Vec<ScanPartition>,
    /// For each partition, the child tables that it reads after its own. Empty for a plain table.
    members: Vec<Arc<[ScanSpec]>>,
    /// True if the last column is the OID of the table that stores the row.
    has_table_oid: bool,
    replicas: Arc<[ShardId]>,
    ordering: Option<LexOrdering>,
    /// Estimated total rows of all partitions.
    rows: Option<usize>,
    /// Estimated distinct values of the first columns in the whole table.
    distinct_counts: Vec<Option<usize>>,
    /// Joins above the scan that may narrow it, the outermost first.
    lookups: Vec<Arc<Lookup>>,
    /// Conditions that all rows would satisfy after `to_exact_search`.
    searched: Vec<Arc<dyn PhysicalExpr>>,
    /// The planner's opaque annotation for EXPLAIN.
    note: Arc<dyn Any + Send + Sync>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl TableScanExec {
    /// `schema` are the fields of each partition's columns; at least one partition.
    pub fn new(
        schema: SchemaRef,
        partitions: Vec<ScanPartition>,
        ordering: Option<LexOrdering>,
        note: Arc<dyn Any + Send + Sync>,
    ) -> TableScanExec {
        let properties = Arc::new(leaf::properties(&schema, partitions.len(), ordering.as_ref()));
        TableScanExec {
            schema,
            partitions,
            members: Vec::new(),
            has_table_oid: false,
            replicas: Arc::from([]),
            ordering,
            rows: None,
            distinct_counts: Vec::new(),
            lookups: Vec::new(),
            searched: Vec::new(),
            note,
            properties,
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// Sets the shards that each hold a full copy of the table.
    pub fn with_replicas(mut self, replicas: Vec<ShardId>) -> TableScanExec {
        self.replicas = replicas.into();
        self
    }

    /// Sets the scans of child tables, for each partition. Their columns must have the same types.
    #[doc(hidden)]
    pub fn with_members(self, members: Vec<Arc<[ScanSpec]>>, has_table_oid: bool) -> TableScanExec {
        TableScanExec { members, has_table_oid, ..self }
    }

    /// Returns the scans of child tables on all shards, or `None` for a plain table.
    #[doc(hidden)]
    pub fn members(&self) -> Option<impl Iterator<Item = &ScanSpec>> {
        (!self.members.is_empty()).then(|| self.members.iter().flat_map(|it| it.iter()))
    }

    /// Returns the scans of all tables on all shards.
    #[doc(hidden)]
    pub fn specs(&self) -> impl Iterator<Item = &ScanSpec> {
        self.partitions.iter().map(|it| &it.spec).chain(self.members().into_iter().flatten())
    }

    /// Returns the scans of child tables on one shard.
    #[doc(hidden)]
    pub fn members_on(&self, shard: ShardId) -> Option<&Arc<[ScanSpec]>> {
        self.members.get(self.partitions.iter().position(|it| it.shard == shard)?)
    }

    pub(crate) fn has_table_oid(&self) -> bool {
        self.has_table_oid
    }

    /// Sets the estimated row count, which determines the join order.
    pub fn with_rows(mut self, rows: Option<usize>) -> TableScanExec {
        self.rows = rows;
        self
    }

    /// Sets the distinct counts of the columns, from which DataFusion estimates joins and groups.
    pub fn with_distinct_counts(mut self, counts: Vec<Option<usize>>) -> TableScanExec {
        self.distinct_counts = counts;
        self
    }

    /// Sets the conditions that the scan's search in a GIN index can answer exactly.
    pub fn with_searched(self, searched: Vec<Arc<dyn PhysicalExpr>>) -> TableScanExec {
        TableScanExec { searched, ..self }
    }

    /// Returns the conditions of `with_searched`.
    pub fn searched(&self) -> &[Arc<dyn PhysicalExpr>] {
        &self.searched
    }

    /// Returns a scan of only the rows that its search finds. `fields` are the positions in the schema
    /// to keep, ascending and with both identity columns or neither.
    pub fn to_exact_search(&self, fields: &[usize]) -> Result<TableScanExec> {
        let mut partitions = self.partitions.clone();
        for ScanPartition { spec, .. } in &mut partitions {
            let Access::Terms { is_exact, .. } = &mut spec.access else {
                return internal_err!("a scan without a search cannot be exact");
            };
            *is_exact = true;
            spec.columns = fields.iter().filter_map(|at| spec.columns.get(*at).copied()).collect();
            spec.with_identity = fields.len() > spec.columns.len();
        }
        let schema = Arc::new(self.schema.project(fields)?);
        Ok(TableScanExec {
            replicas: self.replicas.clone(),
            rows: self.rows,
            distinct_counts: fields
                .iter()
                .filter_map(|at| self.distinct_counts.get(*at).copied())
                .collect(),
            ..TableScanExec::new(schema, partitions, None, self.note.clone())
        })
    }

    /// Returns the expected number of rows.
    pub fn rows(&self) -> Option<usize> {
        self.rows
    }

    pub(crate) fn with_lookup(&self, lookup: Lookup) -> TableScanExec {
        let mut scan = self.clone();
        scan.lookups.push(Arc::new(lookup));
        scan
    }

    pub(crate) fn lookups(&self) -> &[Arc<Lookup>] {
        &self.lookups
    }

    pub fn partitions(&self) -> &[ScanPartition] {
        &self.partitions
    }

    pub fn schema_ref(&self) -> &SchemaRef {
        &self.schema
    }

    /// The order of the rows within each partition.
    pub fn ordering(&self) -> Option<&LexOrdering> {
        self.ordering.as_ref()
    }

    /// Shards that can serve the one partition of a reference table; empty for other tables.
    pub fn replicas(&self) -> &[ShardId] {
        &self.replicas
    }

    /// Returns the planner's annotation for EXPLAIN.
    pub fn note(&self) -> &Arc<dyn Any + Send + Sync> {
        &self.note
    }

    /// Returns the scan restricted to one shard, or `None` if it reads nothing there.
    pub fn slice(&self, shard: ShardId) -> Option<TableScanExec> {
        let partition = match self.partitions.iter().find(|partition| partition.shard == shard) {
            Some(partition) => partition.clone(),
            None if self.replicas.contains(&shard) => {
                ScanPartition { shard, spec: self.partitions.first()?.spec.clone() }
            }
            None => return None,
        };
        let (partition, ordering) = (narrowed(partition, &self.lookups), self.ordering.clone());
        let scan =
            TableScanExec::new(self.schema.clone(), vec![partition], ordering, self.note.clone());
        let scan =
            scan.with_members(Vec::from_iter(self.members_on(shard).cloned()), self.has_table_oid);
        Some(TableScanExec { replicas: self.replicas.clone(), ..scan })
    }

    /// Returns the scan with a row limit for each shard.
    pub fn with_limit(&self, limit: usize) -> TableScanExec {
        let mut scan = self.clone();
        scan.metrics = ExecutionPlanMetricsSet::new();
        let members = scan.members.iter_mut().flat_map(Arc::make_mut);
        for spec in scan.partitions.iter_mut().map(|it| &mut it.spec).chain(members) {
            spec.limit = Some(spec.limit.unwrap_or(usize::MAX).min(limit));
        }
        scan
    }
}

impl DisplayAs for TableScanExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.partitions.first().map_or("?", |first| first.spec.table.name.as_str());
        write!(f, "TableScanExec: table={table}, shards={}", self.partitions.len())
    }
}

impl ExecutionPlan for TableScanExec {
    operator!("TableScanExec", no_expressions, leaf);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let Some(scan) = self.partitions.get(partition) else {
            return internal_err!("a table scan has no partition {partition}");
        };
        let source = context
            .session_config()
            .get_extension::<FragmentSource>()
            .ok_or_else(|| internal_datafusion_err!("a table scan was run outside of a shard"))?;
        let copied = Arc::<AtomicU64>::default();
        let mut batches: BatchStream = if let Some(members) = self.members.get(partition) {
            let specs = Vec::from_iter([&scan.spec].into_iter().chain(&members[..]).cloned());
            in_turn(source.0.clone(), specs, self.has_table_oid, copied.clone())
        } else if self.lookups.is_empty() {
            source.0.scan_counted(&scan.spec, &copied).map_err(external)?
        } else {
            let (scan, lookups, copied) = (scan.clone(), self.lookups.clone(), copied.clone());
            // The joins have read their build sides before they poll this stream.
            let open =
                async move { source.0.scan_counted(&narrowed(scan, &lookups).spec, &copied) };
            Box::pin(stream::once(open).try_flatten())
        };
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let all_copied = MetricBuilder::new(&self.metrics).counter(COPIED_ROWS, partition);
        let schema = self.schema.clone();
        let stream = stream::poll_fn(move |context| {
            // The polling task does the reading.
            let _timer = baseline.elapsed_compute().timer();
            let batch = ready!(batches.poll_next_unpin(context));
            let n_copied = copied.swap(0, Ordering::Relaxed);
            all_copied.add(usize::try_from(n_copied).unwrap_or(usize::MAX));
            let Some(batch) = batch else { return Poll::Ready(None) };
            let batch = crate::bounded::check()
                .and(batch.map_err(external))
                .and_then(|batch| leaf::rename(&batch, &schema));
            Poll::Ready(Some(batch.inspect(|batch| baseline.record_output(batch.num_rows()))))
        });
        let stream = RecordBatchStreamAdapter::new(self.schema.clone(), stream);
        Ok(make_cooperative(Box::pin(stream)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _inputs: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::new_unknown(&self.schema);
        if let Some(rows) = self.rows {
            let n_partitions =
                if args.partition().is_some() { self.partitions.len().max(1) } else { 1 };
            let rows = rows.div_ceil(n_partitions);
            statistics.num_rows = Precision::Inexact(rows);
            for (column, count) in
                statistics.column_statistics.iter_mut().zip(&self.distinct_counts)
            {
                column.distinct_count =
                    count.map_or(Precision::Absent, |count| Precision::Inexact(count.min(rows)));
            }
        }
        Ok(Arc::new(statistics))
    }
}

/// Reads several tables one after another. A table is opened only when its rows are needed.
fn in_turn(
    source: Arc<dyn ScanSource>,
    specs: Vec<ScanSpec>,
    has_table_oid: bool,
    copied: Arc<AtomicU64>,
) -> BatchStream {
    let open = move |spec: ScanSpec| {
        let (oid, batches) = (spec.table.oid, source.scan_counted(&spec, &copied)?);
        let complete = move |batch| if has_table_oid { with_oid(batch, oid) } else { Ok(batch) };
        Ok::<_, ShardError>(batches.map(move |batch| batch.and_then(complete)))
    };
    Box::pin(stream::iter(specs).map(open).try_flatten())
}

fn with_oid(batch: RecordBatch, oid: Oid) -> Result<RecordBatch, ShardError> {
    let oids: ArrayRef = Arc::new(UInt32Array::from_value(oid.0, batch.num_rows()));
    let columns = batch.columns().iter().cloned().chain([oids]);
    RecordBatch::try_from_iter(columns.map(|column| ("", column)))
        .map_err(|error| ShardError::Execution(error.to_string()))
}

/// Applies the first lookup whose keys are complete and few.
fn narrowed(mut partition: ScanPartition, lookups: &[Arc<Lookup>]) -> ScanPartition {
    if let Some(access) = lookups.iter().find_map(|lookup| lookup.access(&partition)) {
        partition.spec.access = access;
    }
    partition
}

fn external(error: ShardError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}
