//! `ForEachRow`, the logical node that runs a correlated subquery once for each row.
//!
//! ```text
//!   ForEachRow: x        rows of the input, each with those that the subquery has for it
//!   ├─ input
//!   └─ subquery          reads `x` by a function (`functions::lower::outer_value`)
//! ```
//!
//! It is used for subqueries that cannot become joins (`query::dependent`). The subquery is planned
//! once. Its conditions on the outer row are evaluated in the gateway, because shards do not have
//! that row. `exec` contains the physical operator.

mod exec;

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use cortex_async_impl::async_impl;
use cortex_functions::{
    lower::{OuterRow, of_outer_row, outer_value},
    walk::{Walk, WalkPlan},
};
use datafusion::{
    catalog::Session,
    common::{
        DFSchema, DFSchemaRef, JoinType, internal_err, not_impl_err,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
        build_join_schema, expr_rewriter::NamePreserver,
        physical_planning_context::PhysicalPlanningContext,
    },
    physical_plan::ExecutionPlan,
    physical_planner::{ExtensionPlanner, PhysicalPlanner},
};

pub use self::exec::{ForEachRowExec, RUNS};

/// Logical node that joins each input row with the rows of a correlated subquery.
#[derive(Clone, Debug)]
pub struct ForEachRow {
    /// The name by which the subquery's functions refer to the node.
    name: String,
    input: LogicalPlan,
    /// The correlated values that the subquery reads.
    asked: Vec<Expr>,
    /// True if the last of `asked` is a condition: the subquery runs only where it is true.
    is_conditional: bool,
    subquery: LogicalPlan,
    /// `Inner`, or `Left`, which pads input rows without a subquery row with NULLs.
    join_type: JoinType,
    schema: DFSchemaRef,
    /// The slot for the outer row. `None` until the statement is about to run.
    row: Option<Arc<OuterRow>>,
}

impl ForEachRow {
    /// Joins `input` with `subquery`, which references columns of the input and of enclosing
    /// queries. `name` must be unique among the nodes.
    pub fn try_new(
        name: String,
        input: LogicalPlan,
        subquery: LogicalPlan,
        join_type: JoinType,
    ) -> Result<ForEachRow> {
        if !ForEachRow::can_run(&subquery)? {
            return not_impl_err!("outer references in LIMIT or OFFSET of this subquery");
        }
        let named = subquery.all_out_ref_exprs();
        let subquery = map_exprs(subquery, &mut |expr| {
            expr.transform(|expr| {
                let place = named.iter().position(|named| *named == expr);
                Ok(match (place, &expr) {
                    (Some(place), Expr::OuterReferenceColumn(field, column)) => {
                        Transformed::yes(outer_value(&name, place, field, column.name.clone()))
                    }
                    _ => Transformed::no(expr),
                })
            })
        })?;
        let own = |expr: Expr| match expr {
            Expr::OuterReferenceColumn(_, column) if input.schema().has_column(&column) => {
                Expr::Column(column)
            }
            further => further,
        };
        let asked = named.into_iter().map(own).collect();
        let schema = joined(&input, &subquery, join_type)?;
        let is_conditional = false;
        Ok(ForEachRow {
            name,
            input,
            asked,
            is_conditional,
            subquery,
            join_type,
            schema,
            row: None,
        })
    }

    /// Skips the subquery for the input rows that do not satisfy `condition`. They get no rows.
    pub(crate) fn only_where(mut self, condition: Option<Expr>) -> ForEachRow {
        self.is_conditional = condition.is_some();
        self.asked.extend(condition);
        self
    }

    /// False if a LIMIT or OFFSET of the subquery references an outer row.
    pub(crate) fn can_run(subquery: &LogicalPlan) -> Result<bool> {
        let is_counted = |plan: &LogicalPlan| match plan {
            LogicalPlan::Limit(limit) => [&limit.skip, &limit.fetch]
                .into_iter()
                .flatten()
                .any(|count| count.contains_outer()),
            _ => false,
        };
        Ok(!subquery.exists(|plan| Ok(is_counted(plan)))?)
    }

    pub fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// Returns the plan's root node if it is a `ForEachRow`.
    pub fn of(plan: &LogicalPlan) -> Option<&ForEachRow> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }

    pub(crate) fn is_volatile(&self) -> bool {
        crate::query::is_volatile_plan(&self.subquery).unwrap_or(true)
    }

    pub fn input(&self) -> &LogicalPlan {
        &self.input
    }

    /// Returns this node over another input, which must have the columns that `asked` references.
    /// That input may now include the rows of enclosing queries.
    pub fn over(
        &self,
        input: LogicalPlan,
        mut asked: impl FnMut(Expr) -> Result<Expr>,
    ) -> Result<ForEachRow> {
        let asked = self.asked.iter().cloned().map(&mut asked).collect::<Result<_>>()?;
        let schema = joined(&input, &self.subquery, self.join_type)?;
        Ok(ForEachRow { input, asked, schema, ..self.clone() })
    }

    /// Returns a copy with its own slot for the outer row. A statement may run concurrently with
    /// itself, and may contain the node several times.
    fn about_to_run(&self) -> Result<ForEachRow> {
        let row = Arc::new(OuterRow::default());
        let subquery =
            map_exprs(self.subquery.clone(), &mut |expr| of_outer_row(expr, &self.name, &row))?;
        Ok(ForEachRow { subquery, row: Some(row), ..self.clone() })
    }
}

/// Gives each node of the plan its own slot for the outer row.
pub(super) fn about_to_run(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let mut found = false;
    plan.walk_with_subqueries(|plan| {
        found |= ForEachRow::of(plan).is_some();
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    if !found {
        return Ok(None);
    }
    let ready = plan.clone().rewrite_up_with_subqueries(|plan| {
        Ok(match ForEachRow::of(&plan) {
            Some(node) => Transformed::yes(node.about_to_run()?.into_plan()),
            None => Transformed::no(plan),
        })
    });
    ready.data().map(Some)
}

/// Maps the plan's expressions and keeps their output names. Subqueries inside expressions
/// reference the plan's own columns and are unchanged.
pub(crate) fn map_exprs(
    plan: LogicalPlan,
    change: &mut dyn FnMut(Expr) -> Result<Transformed<Expr>>,
) -> Result<LogicalPlan> {
    plan.transform_up(|plan| {
        let names = NamePreserver::new(&plan);
        let changed = plan.rewrite_expressions(|expr| {
            let name = names.save(&expr);
            let expr = change(expr)?;
            Ok(match expr.transformed {
                true => expr.update_data(|expr| name.restore(expr)),
                false => expr,
            })
        })?;
        match changed.transformed {
            true => changed.map_data(LogicalPlan::recompute_schema),
            false => Ok(changed),
        }
    })
    .data()
}

fn joined(input: &LogicalPlan, subquery: &LogicalPlan, join_type: JoinType) -> Result<DFSchemaRef> {
    let schema: DFSchema = build_join_schema(input.schema(), subquery.schema(), &join_type)?;
    Ok(Arc::new(schema))
}

impl UserDefinedLogicalNodeCore for ForEachRow {
    fn name(&self) -> &str {
        "ForEachRow"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input, &self.subquery]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.asked.clone()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ForEachRow: {}", self.name)
    }

    fn with_exprs_and_inputs(&self, asked: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([input, subquery]) = <[LogicalPlan; 2]>::try_from(inputs) else {
            return internal_err!("ForEachRow requires two inputs");
        };
        let schema = joined(&input, &subquery, self.join_type)?;
        Ok(ForEachRow { input, asked, subquery, schema, ..self.clone() })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let n_own = self.input.schema().fields().len();
        let (own, others) = output_columns.iter().partition::<Vec<usize>, _>(|it| **it < n_own);
        Some(vec![own, others.into_iter().map(|place| place - n_own).collect()])
    }
}

// The schema follows from the rest.
impl PartialEq for ForEachRow {
    fn eq(&self, other: &Self) -> bool {
        let row = |node: &Self| node.row.as_ref().map(Arc::as_ptr);
        self.name == other.name
            && self.join_type == other.join_type
            && self.asked == other.asked
            && self.is_conditional == other.is_conditional
            && self.input == other.input
            && self.subquery == other.subquery
            && row(self) == row(other)
    }
}

impl Eq for ForEachRow {}

impl PartialOrd for ForEachRow {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl Hash for ForEachRow {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, self.join_type, &self.asked, &self.input, &self.subquery).hash(state);
    }
}

/// Plans the nodes.
pub(super) struct ForEachRowPlanner;

#[async_impl]
impl ExtensionPlanner for ForEachRowPlanner {
    async fn plan_extension(
        &self,
        planner: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _logical_inputs: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        state: &dyn Session,
        context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let (Some(node), [input, subquery]) = (node.as_any().downcast_ref::<ForEachRow>(), inputs)
        else {
            return Ok(None);
        };
        let Some(row) = node.row.clone() else {
            return internal_err!("ForEachRow has no slot for the outer row");
        };
        let schema: &DFSchema = node.input.schema();
        let asked = node.asked.iter();
        let asked = asked
            .map(|expr| planner.create_physical_expr(expr, schema, state, context))
            .collect::<Result<Vec<_>>>()?;
        let schema = Arc::new(node.schema.as_arrow().clone());
        let is_volatile = node.is_volatile();
        let is_outer = node.join_type == JoinType::Left;
        let is_conditional = node.is_conditional;
        let each =
            exec::ForEachRowSpec { asked, is_conditional, row, is_outer, is_volatile, schema };
        Ok(Some(Arc::new(ForEachRowExec::new(Arc::new(each), input.clone(), subquery.clone()))))
    }
}
