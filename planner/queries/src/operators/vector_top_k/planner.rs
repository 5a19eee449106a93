//! Converts the logical `VectorTopK` node to its physical operator.

use std::sync::Arc;

use cortex_async_impl::async_impl;
use cortex_functions::{series::StreamSeries, session};
use cortex_shard_api::vector::VectorEngine;
use datafusion::{
    arrow::{
        array::{RecordBatch, RecordBatchOptions},
        datatypes::Schema,
    },
    catalog::Session,
    common::DFSchema,
    error::Result,
    execution::context::QueryPlanner,
    logical_expr::{
        Expr, LogicalPlan, UserDefinedLogicalNode,
        physical_planning_context::PhysicalPlanningContext,
    },
    physical_expr::PhysicalExpr,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::ExecutionPlan,
    physical_planner::{DefaultPhysicalPlanner, ExtensionPlanner, PhysicalPlanner},
};

use super::{
    VectorTopK, answer,
    exec::{Asked, Planned, VectorTopKExec},
};
use crate::{
    operators::{
        StatementContext,
        distinct_recursion::DistinctRecursionPlanner,
        for_each_row::{ForEachRowPlanner, about_to_run},
        once::OncePlanner,
    },
    route,
};

/// Returns DataFusion's planner, extended with our nodes.
pub fn query_planner() -> Arc<dyn QueryPlanner + Send + Sync> {
    Arc::new(Planner)
}

#[derive(Debug)]
struct Planner;

#[async_impl]
impl QueryPlanner for Planner {
    async fn create_physical_plan(
        &self,
        plan: &LogicalPlan,
        session: &dyn Session,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let ours: Vec<Arc<dyn ExtensionPlanner + Send + Sync>> = vec![
            Arc::new(Planner),
            Arc::new(OncePlanner::new(plan)?),
            Arc::new(ForEachRowPlanner),
            Arc::new(DistinctRecursionPlanner),
        ];
        let planner = DefaultPhysicalPlanner::with_extension_planners(ours);
        let ready = about_to_run(plan)?;
        let plan = planner.create_physical_plan(ready.as_ref().unwrap_or(plan), session).await?;
        // A series is wrong without this rule, which a session with DataFusion's own rules lacks.
        match session.physical_optimizers().iter().any(|rule| rule.name() == StreamSeries.name()) {
            true => Ok(plan),
            false => StreamSeries.optimize(plan, session.config_options()),
        }
    }
}

#[async_impl]
impl ExtensionPlanner for Planner {
    async fn plan_extension(
        &self,
        planner: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _logical_inputs: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        state: &dyn Session,
        context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let (Some(node), [queries, exact]) = (node.as_any().downcast_ref::<VectorTopK>(), inputs)
        else {
            return Ok(None);
        };
        let schema: &DFSchema = node.queries.schema();
        let expr = |expr: &Expr| planner.create_physical_expr(expr, schema, state, context);
        let all = |exprs: &[Expr]| -> Result<Vec<Arc<dyn PhysicalExpr>>> {
            exprs.iter().map(expr).collect()
        };
        let asked = Asked {
            limit: expr(&node.asking.limit)?,
            offset: expr(&node.asking.offset)?,
            vector: expr(&node.asking.vector)?,
            parameters: all(&node.asking.parameters)?,
            carried: all(&node.asking.carried)?,
        };
        let statement = state.config().get_extension::<StatementContext>();
        let table = &node.shape.table.descriptor;
        let route = only_row(&node.queries)
            .and_then(|row| answer::parameters(&asked, &node.shape, &row).ok())
            .and_then(|parameters| parameters.into_iter().next())
            .map(|parameters| {
                let eval = session::installed(state.config_options());
                route::for_scalar(table, node.shape.filter.as_ref(), &parameters, &eval)
            });
        let n_shards = route.as_ref().map_or(1, |route| route.scans.len());
        let engine = VectorEngine::of(table, node.shape.index);
        let effort = statement.map(|it| it.search_effort(engine, n_shards)).unwrap_or_default();
        let (shape, outputs) = (node.shape.clone(), node.outputs.clone());
        let planned = Planned { shape, asked, outputs, route, effort };
        let search = VectorTopKExec::new(Arc::new(planned), queries.clone(), exact.clone());
        Ok(Some(Arc::new(search)))
    }
}

/// The row of a plan that has one without columns.
fn only_row(plan: &LogicalPlan) -> Option<RecordBatch> {
    let LogicalPlan::EmptyRelation(empty) = plan else { return None };
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    let is_one = empty.produce_one_row && empty.schema.fields().is_empty();
    let schema = Arc::new(Schema::empty());
    is_one.then(|| RecordBatch::try_new_with_options(schema, vec![], &options).ok())?
}
