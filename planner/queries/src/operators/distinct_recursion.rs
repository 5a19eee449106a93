//! Recursive UNION over types whose equal values can differ in their bytes, such as 1.0 and 1.00.
//!
//! DataFusion removes the duplicates of a recursion by comparing bytes. This node stands directly
//! above the recursive query. When it is planned, both terms get a filter that drops the rows whose
//! comparison keys either term has already returned.

use std::{cmp::Ordering, collections::HashSet, fmt, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_functions::{leaf, lower::comparison_key, operator};
use cortex_shard_api::SqlType;
use datafusion::{
    arrow::{
        array::{ArrayRef, BooleanArray},
        compute::filter_record_batch,
        record_batch::RecordBatch,
        row::{RowConverter, SortField},
    },
    catalog::Session,
    common::{DFSchemaRef, internal_err},
    error::Result,
    execution::{
        SendableRecordBatchStream, TaskContext,
        memory_pool::{MemoryConsumer, MemoryReservation},
    },
    logical_expr::{
        Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
        physical_planning_context::PhysicalPlanningContext,
    },
    physical_expr::{Distribution, PhysicalExpr},
    physical_plan::{
        ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        ReplaceChildrenOptions, recursive_query::RecursiveQueryExec,
        stream::RecordBatchStreamAdapter,
    },
    physical_planner::{ExtensionPlanner, PhysicalPlanner},
};
use futures::StreamExt;
use parking_lot::Mutex;

/// A recursive UNION whose rows are compared by their keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DistinctRecursion {
    /// Types of the last columns. Columns before them are compared by their bytes.
    pub types: Vec<SqlType>,
    pub input: LogicalPlan,
}

impl DistinctRecursion {
    /// Returns the node, or its input if no column needs a key.
    pub fn into_plan(self) -> LogicalPlan {
        match self.keys().iter().all(|key| matches!(key, Expr::Column(_))) {
            true => self.input,
            false => LogicalPlan::Extension(Extension { node: Arc::new(self) }),
        }
    }

    pub fn of(plan: &LogicalPlan) -> Option<&DistinctRecursion> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }

    fn keys(&self) -> Vec<Expr> {
        let mut keys: Vec<Expr> =
            self.input.schema().columns().into_iter().map(Expr::Column).collect();
        for (key, ty) in keys.iter_mut().rev().zip(self.types.iter().rev()) {
            *key = comparison_key(std::mem::take(key), *ty);
        }
        keys
    }
}

impl PartialOrd for DistinctRecursion {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for DistinctRecursion {
    fn name(&self) -> &str {
        "DistinctRecursion"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DistinctRecursion")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([input]) = <[LogicalPlan; 1]>::try_from(inputs) else {
            return internal_err!("DistinctRecursion requires one input");
        };
        Ok(DistinctRecursion { types: self.types.clone(), input })
    }
}

pub(super) struct DistinctRecursionPlanner;

#[async_impl]
impl ExtensionPlanner for DistinctRecursionPlanner {
    async fn plan_extension(
        &self,
        planner: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _logical_inputs: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        state: &dyn Session,
        context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let (Some(node), [query]) = (node.as_any().downcast_ref::<DistinctRecursion>(), inputs)
        else {
            return Ok(None);
        };
        if !query.is::<RecursiveQueryExec>() {
            return internal_err!("DistinctRecursion is not above a recursive query");
        }
        let plan =
            |key: &Expr| planner.create_physical_expr(key, node.input.schema(), state, context);
        let keys = node.keys().iter().map(plan).collect::<Result<Vec<_>>>()?;
        let schema = query.schema();
        let fields = keys.iter().map(|key| Ok(SortField::new(key.data_type(&schema)?)));
        let converter = RowConverter::new(fields.collect::<Result<_>>()?)?;
        let seen = Arc::new(Seen { keys, converter, rows: Mutex::new(None) });
        let terms = query.children().into_iter().enumerate().map(|(index, term)| {
            Arc::new(NewRowsExec::new(term.clone(), seen.clone(), index == 0)) as _
        });
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        query.clone().replace_children(terms.collect(), options).map(Some)
    }
}

/// The keys of the rows that a recursion has returned.
#[derive(Debug)]
struct Seen {
    keys: Vec<Arc<dyn PhysicalExpr>>,
    converter: RowConverter,
    rows: Mutex<Option<SeenRows>>,
}

#[derive(Debug)]
struct SeenRows {
    keys: HashSet<Box<[u8]>>,
    memory: MemoryReservation,
}

impl Seen {
    fn new_rows(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let keys = self.keys.iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows()));
        let keys = self.converter.convert_columns(&keys.collect::<Result<Vec<ArrayRef>>>()?)?;
        let mut seen = self.rows.lock();
        let Some(seen) = seen.as_mut() else {
            return internal_err!("the recursive term ran before the non-recursive term");
        };
        let (mut mask, mut bytes) = (Vec::with_capacity(batch.num_rows()), 0);
        for key in keys.iter() {
            let is_new = seen.keys.insert(key.as_ref().into());
            bytes += if is_new { key.as_ref().len() + size_of::<Box<[u8]>>() } else { 0 };
            mask.push(is_new);
        }
        seen.memory.try_grow(bytes)?;
        Ok(filter_record_batch(batch, &BooleanArray::from(mask))?)
    }
}

/// Returns the rows of one term that the recursion has not returned yet.
#[derive(Debug)]
struct NewRowsExec {
    input: Arc<dyn ExecutionPlan>,
    seen: Arc<Seen>,
    /// True for the non-recursive term, with which each run of the recursion starts.
    is_start: bool,
    properties: Arc<PlanProperties>,
}

impl NewRowsExec {
    fn new(input: Arc<dyn ExecutionPlan>, seen: Arc<Seen>, is_start: bool) -> NewRowsExec {
        let properties = Arc::new(leaf::properties(&input.schema(), 1, None));
        NewRowsExec { input, seen, is_start, properties }
    }
}

impl DisplayAs for NewRowsExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NewRowsExec")
    }
}

impl ExecutionPlan for NewRowsExec {
    operator!("NewRowsExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = operator::inputs(&*self, children)?;
        Ok(Arc::new(NewRowsExec::new(input, self.seen.clone(), self.is_start)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        if self.is_start {
            let consumer = MemoryConsumer::new("rows of a recursive UNION");
            let memory = consumer.register(context.memory_pool());
            *self.seen.rows.lock() = Some(SeenRows { keys: HashSet::new(), memory });
        }
        let seen = self.seen.clone();
        let rows = self.input.execute(partition, context)?.map(move |batch| seen.new_rows(&batch?));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}
