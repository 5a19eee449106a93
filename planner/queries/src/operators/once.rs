//! `Once`, an optimization barrier that computes its rows exactly once for all readers.
//!
//! The optimizer treats expressions as pure. It removes unused ones, inlines others into a CASE
//! branch or into two places, and skips sorting columns that it considers constant. `nextval('s')`
//! would then be called the wrong number of times, and one row could have two values for a column.
//! This node is placed above such columns, and no rule looks through it.
//!
//! Nodes with the same name share the rows of the first one that runs, as a WITH query that is
//! referenced twice requires. `query::volatile` decides where the node is needed.

use std::{
    collections::{HashMap, HashSet},
    fmt,
    sync::Arc,
};

use cortex_async_impl::async_impl;
use cortex_functions::{
    bounded::Spool,
    leaf, operator,
    walk::{Walk, WalkPlan},
};
use datafusion::{
    catalog::Session,
    common::{
        DFSchemaRef, internal_err,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    logical_expr::{
        Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
        physical_planning_context::PhysicalPlanningContext,
    },
    physical_expr::{Distribution, LexOrdering, OrderingRequirements},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
        ReplaceChildrenOptions, projection::ProjectionExec, sorts::sort::SortExec,
        stream::RecordBatchStreamAdapter,
    },
    physical_planner::{ExtensionPlanner, PhysicalPlanner},
};
use futures::{
    FutureExt, TryStreamExt,
    future::{BoxFuture, Shared},
    stream,
};
use parking_lot::Mutex;

use super::for_each_row::ForEachRow;
use crate::query::shared_columns::repeated;

/// Logical node that computes its input once and blocks optimizer rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub struct Once {
    /// Columns that are computed even if they are unused.
    pub kept: Vec<String>,
    /// The name under which several readers share the rows.
    pub name: Option<String>,
    pub input: LogicalPlan,
}

impl Once {
    pub fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// Returns the plan's root node if it is a `Once`.
    pub fn of(plan: &LogicalPlan) -> Option<&Once> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }

    /// Returns the name of the plan's root node if it begins with `OF_OUTER_ROW`.
    pub(crate) fn correlated_name(plan: &LogicalPlan) -> Option<&str> {
        Once::of(plan)?.name.as_deref().filter(|it| it.starts_with(OF_OUTER_ROW))
    }
}

impl UserDefinedLogicalNodeCore for Once {
    fn name(&self) -> &str {
        "Once"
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

    /// Conditions on other columns may move below, as in PostgreSQL, unless another reader shares
    /// the rows.
    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        match self.name {
            None => self.kept.iter().cloned().collect(),
            Some(_) => {
                self.input.schema().fields().iter().map(|field| field.name().clone()).collect()
            }
        }
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Once: {}", self.name.as_deref().unwrap_or_default())
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([input]) = <[LogicalPlan; 1]>::try_from(inputs) else {
            return internal_err!("Once requires one input");
        };
        Ok(Once { input, ..self.clone() })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        if self.name.is_some() {
            return None;
        }
        let fields = self.input.schema().fields().iter().enumerate();
        let needed = fields.filter(|(place, field)| {
            output_columns.contains(place) || self.kept.contains(field.name())
        });
        Some(vec![needed.map(|(place, _)| place).collect()])
    }

    fn supports_limit_pushdown(&self) -> bool {
        self.name.is_none()
    }
}

/// Begins the names of rows that several queries of a statement read.
const OF_STATEMENT: &str = "statement ";

/// Begins the names of rows that belong to one run of the subquery of a `ForEachRow`.
pub(crate) const OF_RUN: &str = "rows of a run";

/// Begins the names of correlated WITH queries with several readers. The name outlasts the
/// decorrelation of the subqueries that read them, which changes their plans.
pub(crate) const OF_OUTER_ROW: &str = "rows of an outer row";

/// Gives the nodes of a subquery empty places for such rows.
pub(super) fn for_next_run(subquery: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut places = HashMap::new();
    let renewed = subquery.transform_up(|node: Arc<dyn ExecutionPlan>| {
        if let Some(once) = node.downcast_ref::<OnceExec>()
            && let Some(old) = once.shared.as_ref().filter(|it| it.is_of_run)
        {
            let new = places.entry(Arc::as_ptr(old)).or_insert_with(|| SharedRows::new(OF_RUN));
            let once = OnceExec::new(once.input.clone(), Some(new.clone()), once.order.clone());
            return Ok(Transformed::yes(Arc::new(once) as Arc<dyn ExecutionPlan>));
        }
        Ok(Transformed::no(node))
    });
    Ok(renewed?.data)
}

/// Marks the nodes with these names as shared with the statement's other queries.
pub(crate) fn share_in_statement(
    plan: LogicalPlan,
    names: &HashSet<String>,
) -> Result<LogicalPlan> {
    if names.is_empty() {
        return Ok(plan);
    }
    let shared = plan.rewrite_up_with_subqueries(|plan| {
        Ok(match Once::of(&plan) {
            Some(once @ Once { name: Some(name), .. }) if names.contains(name) => {
                let name = Some(format!("{OF_STATEMENT}{name}"));
                Transformed::yes(Once { name, ..once.clone() }.into_plan())
            }
            _ => Transformed::no(plan),
        })
    });
    Ok(shared?.data)
}

/// Counts the nodes with each name. Other queries of the statement count as one reader, and so do
/// the later runs of a recursion's step or of a subquery for each row.
pub fn readers(plan: &LogicalPlan) -> Result<HashMap<String, usize>> {
    let mut readers: HashMap<String, usize> = HashMap::new();
    let mut rerun = HashSet::new();
    plan.walk_with_subqueries(|plan| {
        if let Some(name) = Once::of(plan).and_then(|once| once.name.clone()) {
            let n_others = usize::from(name.starts_with(OF_STATEMENT));
            *readers.entry(name).or_insert(n_others) += 1;
        }
        if matches!(plan, LogicalPlan::RecursiveQuery(_)) || ForEachRow::of(plan).is_some() {
            plan.inputs()[1].walk_with_subqueries(|plan| {
                rerun.extend(
                    Once::of(plan)
                        .filter(|_| repeated(plan).is_none())
                        .and_then(|it| it.name.clone()),
                );
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    rerun.into_iter().for_each(|name| *readers.entry(name).or_default() += 1);
    Ok(readers)
}

/// Plans the nodes of one statement.
pub struct OncePlanner {
    /// Names that several nodes have, with their rows.
    shared: HashMap<String, Arc<SharedRows>>,
}

impl OncePlanner {
    pub fn new(plan: &LogicalPlan) -> Result<OncePlanner> {
        let several = readers(plan)?.into_iter().filter(|(_, readers)| *readers > 1);
        Ok(OncePlanner {
            shared: several.map(|(name, _)| (name.clone(), SharedRows::new(&name))).collect(),
        })
    }
}

#[async_impl]
impl ExtensionPlanner for OncePlanner {
    async fn plan_extension(
        &self,
        _planner: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _logical_inputs: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        state: &dyn Session,
        _context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let once = node.as_any().downcast_ref::<Once>();
        let (true, [input]) =
            (once.is_some() || node.as_any().is::<super::barrier::Barrier>(), inputs)
        else {
            return Ok(None);
        };
        let statement = state.config().get_extension::<super::StatementContext>();
        let shared = once.and_then(|it| it.name.as_ref()).and_then(|name| {
            match statement.as_ref().and_then(|it| it.part_rows.get()) {
                Some(rows) if name.starts_with(OF_STATEMENT) => Some(rows.shared(name)),
                _ => self.shared.get(name).cloned(),
            }
        });
        let order = input.output_ordering().filter(|_| is_sorted(input)).cloned();
        let input =
            if order.is_none() && once.is_some() { keep_sort(input)? } else { input.clone() };
        Ok(Some(Arc::new(OnceExec::new(input, shared, order))))
    }
}

/// Protects a sort whose keys a projection drops. No operator above could require its order.
fn keep_sort(plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(it) = plan.downcast_ref::<ProjectionExec>()
        && is_sorted(plan)
    {
        return Ok(Arc::new(ProjectionExec::try_new(it.expr().to_vec(), keep_sort(it.input())?)?));
    }
    Ok(match plan.downcast_ref::<SortExec>().filter(|it| it.fetch().is_none()) {
        Some(sort) => Arc::new(OnceExec::new(plan.clone(), None, Some(sort.expr().clone()))),
        None => plan.clone(),
    })
}

/// Whether the rows come out of a sort.
fn is_sorted(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<SortExec>()
        || match (&plan.children()[..], &plan.maintains_input_order()[..]) {
            ([input], [true]) => is_sorted(input),
            _ => false,
        }
}

/// The shared rows, set when the first reader requests them.
#[derive(Default)]
pub struct SharedRows {
    answer: Mutex<Option<Answer>>,
    is_of_run: bool,
}

impl SharedRows {
    fn new(name: &str) -> Arc<SharedRows> {
        Arc::new(SharedRows { answer: Mutex::default(), is_of_run: name.starts_with(OF_RUN) })
    }
}

type Answer = Shared<BoxFuture<'static, Result<Arc<Spool>, Arc<DataFusionError>>>>;

impl fmt::Debug for SharedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedRows").finish_non_exhaustive()
    }
}

/// The physical operator for `Once`.
///
/// - With one reader, it passes the input's streams through.
/// - With several, it has one partition. The first reader collects the rows, which spill beyond
///   the memory budget, and all readers use them.
#[derive(Debug)]
pub struct OnceExec {
    input: Arc<dyn ExecutionPlan>,
    shared: Option<Arc<SharedRows>>,
    /// The order of a subquery with ORDER BY, which PostgreSQL preserves.
    order: Option<LexOrdering>,
    properties: Arc<PlanProperties>,
}

impl OnceExec {
    pub(crate) fn new(
        input: Arc<dyn ExecutionPlan>,
        shared: Option<Arc<SharedRows>>,
        order: Option<LexOrdering>,
    ) -> OnceExec {
        let n_partitions = match (&shared, &order) {
            (None, None) => input.output_partitioning().partition_count(),
            _ => 1,
        };
        // Declare no ordering or equivalences, because DataFusion treats a function of constants as
        // constant.
        let properties = Arc::new(leaf::properties(&input.schema(), n_partitions, None));
        OnceExec { input, shared, order, properties }
    }

    /// Returns the node without its requirement of an order.
    pub(crate) fn unordered(&self) -> OnceExec {
        OnceExec::new(self.input.clone(), self.shared.clone(), None)
    }

    /// True if several readers share the rows.
    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }
}

impl DisplayAs for OnceExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OnceExec")
    }
}

impl ExecutionPlan for OnceExec {
    operator!("OnceExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![match (&self.shared, &self.order) {
            (None, None) => Distribution::UnspecifiedDistribution,
            _ => Distribution::SinglePartition,
        }]
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.order.clone().map(OrderingRequirements::from)]
    }

    /// With `true`, DataFusion would move a sort by a volatile column below, where it takes the
    /// function for a constant and so drops the sort.
    fn maintains_input_order(&self) -> Vec<bool> {
        vec![false]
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
        Ok(Arc::new(OnceExec::new(input, self.shared.clone(), self.order.clone())))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let Some(shared) = &self.shared else { return self.input.execute(partition, context) };
        let collected = || collect(self.input.clone(), context).boxed().shared();
        let answer = shared.answer.lock().get_or_insert_with(collected).clone();
        let rows = async move {
            let rows = answer.await.map_err(DataFusionError::Shared)?;
            let batches = (0..rows.n_batches()).map(move |place| rows.get(place));
            Ok::<_, DataFusionError>(stream::iter(batches))
        };
        let rows = stream::once(rows).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

async fn collect(
    input: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
) -> Result<Arc<Spool>, Arc<DataFusionError>> {
    let mut spool = Spool::within_budget("rows with several readers", &context);
    let mut rows = input.execute(0, context)?;
    while let Some(batch) = rows.try_next().await? {
        spool.push(batch)?;
    }
    Ok(Arc::new(spool))
}
