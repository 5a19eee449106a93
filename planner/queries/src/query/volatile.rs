//! Finds the columns of a plan that call volatile functions, such as `nextval('s')` and `random()`.
//!
//! Also finds where a plan that is read twice must return the same rows. `operators::once` enforces
//! both.

use cortex_functions::{
    lower::is_volatile,
    walk::{Walk, WalkPlan},
};
use datafusion::{
    catalog::cte_worktable::CteWorkTable,
    common::{
        Column,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    datasource::source_as_provider,
    error::DataFusionError,
    logical_expr::{Distinct, Expr, LogicalPlan, TableScan},
    optimizer::{OptimizerConfig, OptimizerRule},
};

use super::{
    arrival_order::{rows_vary, values_vary},
    asked::Asked,
    dependent::{columns_of, source_of},
    effects::has_effects,
    engine_error,
    expr::lower,
    project,
    shared_columns::REPEATED,
};
use crate::{
    PlanError,
    bind::{Binder, TypedExpr, typed::Kind, write::is_stable},
    operators::once::{Once, readers},
};

/// Wraps a plan so that its volatile columns are computed once per row, even if unused.
pub(super) fn computed_once(plan: LogicalPlan) -> LogicalPlan {
    let names = plan.schema().fields().iter().map(|field| field.name().clone());
    let kept = names.zip(volatile_columns(&plan)).filter(|(_, volatile)| *volatile);
    let kept: Vec<String> = kept.map(|(name, _)| name).collect();
    match kept.is_empty() {
        true => plan,
        false => Once { kept, name: None, input: plan }.into_plan(),
    }
}

/// For each column, whether it is volatile. Those of plans further down have their own node.
fn volatile_columns(plan: &LogicalPlan) -> Vec<bool> {
    let computed = |exprs: &mut dyn Iterator<Item = &Expr>, input: &LogicalPlan| {
        let below = volatile_columns(input);
        let is_below = |column: &Column| {
            let place = input.schema().maybe_index_of_column(column);
            place.and_then(|place| below.get(place)).is_some_and(|volatile| *volatile)
        };
        exprs
            .map(|expr| is_volatile(expr) || expr.column_refs().into_iter().any(is_below))
            .collect()
    };
    match plan {
        LogicalPlan::Projection(it) => computed(&mut it.expr.iter(), &it.input),
        LogicalPlan::Aggregate(it) => {
            computed(&mut it.group_expr.iter().chain(&it.aggr_expr), &it.input)
        }
        LogicalPlan::Window(it) => {
            let mut all = volatile_columns(&it.input);
            let own: Vec<bool> = computed(&mut it.window_expr.iter(), &it.input);
            all.extend(own);
            all
        }
        LogicalPlan::Filter(it) => volatile_columns(&it.input),
        LogicalPlan::Sort(it) => volatile_columns(&it.input),
        LogicalPlan::Limit(it) => volatile_columns(&it.input),
        LogicalPlan::SubqueryAlias(it) => volatile_columns(&it.input),
        LogicalPlan::Distinct(Distinct::All(input)) => volatile_columns(input),
        LogicalPlan::Union(it) => {
            let inputs: Vec<Vec<bool>> = it.inputs.iter().map(|it| volatile_columns(it)).collect();
            let is_any = |place| inputs.iter().any(|input| input.get(place) == Some(&true));
            (0..it.schema.fields().len()).map(is_any).collect()
        }
        _ => vec![false; plan.schema().fields().len()],
    }
}

/// True if the plan calls volatile functions on each run.
pub fn is_volatile_plan(plan: &LogicalPlan) -> Result<bool, PlanError> {
    any_node(plan, &mut |plan| {
        let mut volatile = false;
        plan.walk_expressions(|expr| {
            volatile |= is_volatile(expr);
            Ok(if volatile { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        Ok(volatile)
    })
}

/// True if any node passes the test, including in subqueries. Already shared rows are skipped.
pub(super) fn any_node(
    plan: &LogicalPlan,
    test: &mut dyn FnMut(&LogicalPlan) -> Result<bool, DataFusionError>,
) -> Result<bool, PlanError> {
    let mut found = false;
    plan.walk_with_subqueries(|plan| {
        if Once::of(plan).is_some_and(|once| once.name.is_some()) {
            return Ok(TreeNodeRecursion::Jump);
        }
        found |= test(plan)?;
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })
    .map_err(engine_error)?;
    Ok(found)
}

/// True if the plan depends on its context: it references an outer row or an enclosing recursion.
pub(super) fn is_open(plan: &LogicalPlan) -> bool {
    !plan.all_out_ref_exprs().is_empty() || reads_recursion(plan)
}

/// True if the plan reads the previous step of an enclosing recursion.
pub(super) fn reads_recursion(plan: &LogicalPlan) -> bool {
    fn reads_step(plan: &LogicalPlan, inside: &mut Vec<String>) -> bool {
        match plan {
            LogicalPlan::TableScan(scan) => {
                let is_step = is_work_table(scan);
                is_step && !inside.iter().any(|name| name == scan.table_name.table())
            }
            LogicalPlan::RecursiveQuery(query) => {
                inside.push(query.name.clone());
                let reads = plan.inputs().into_iter().any(|input| reads_step(input, inside));
                inside.pop();
                reads
            }
            _ => plan.inputs().into_iter().any(|input| reads_step(input, inside)),
        }
    }
    reads_step(plan, &mut Vec::new())
}

pub(super) fn is_work_table(scan: &TableScan) -> bool {
    source_as_provider(&scan.source).is_ok_and(|provider| provider.is::<CteWorkTable>())
}

/// Optimizer rule that stops sharing rows that turn out to have only one reader.
#[derive(Debug)]
pub struct OnlyReader;

impl OptimizerRule for OnlyReader {
    fn name(&self) -> &str {
        "only_reader"
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>, DataFusionError> {
        let readers = readers(&plan)?;
        if !readers.values().any(|readers| *readers == 1) {
            return Ok(Transformed::no(plan));
        }
        plan.rewrite_up_with_subqueries(|plan| {
            let only = Once::of(&plan)
                .filter(|once| once.name.as_ref().and_then(|name| readers.get(name)) == Some(&1));
            Ok(match only {
                Some(once) => Transformed::yes(computed_once(once.input.clone())),
                None => Transformed::no(plan),
            })
        })
    }
}

impl Binder<'_> {
    /// Returns the plan in a form that returns the same rows wherever it is used.
    pub(super) fn steady(&mut self, plan: LogicalPlan) -> Result<LogicalPlan, PlanError> {
        let varies = rows_vary(&plan)?;
        if varies {
            self.share_later(&plan);
        }
        self.steady_as(plan, REPEATED, varies)
    }

    /// Notes a correlated plan. Its copies share their rows once the outer values have a source.
    pub(super) fn share_later(&mut self, plan: &LogicalPlan) {
        if is_open(plan) && !reads_recursion(plan) && !self.repeated_rows.contains(plan) {
            self.repeated_rows.push(plan.clone());
        }
    }

    /// Shares the rows under a name that begins with `name`, if they can differ between runs.
    pub(super) fn steady_as(
        &mut self,
        plan: LogicalPlan,
        name: &str,
        varies: bool,
    ) -> Result<LogicalPlan, PlanError> {
        // Limited rows are few, and often expensive to find again.
        let has_limit = any_node(&plan, &mut |plan| Ok(matches!(plan, LogicalPlan::Limit(_))))?;
        if !(varies || has_limit || is_volatile_plan(&plan)?) || is_open(&plan) {
            return Ok(plan);
        }
        Ok(Once { kept: Vec::new(), name: Some(self.fresh(name)), input: plan }.into_plan())
    }

    /// Like `steady`, for the outer rows of a subquery. If the subquery is volatile and correlated,
    /// also returns a column that numbers the rows, so that equal rows do not share a result.
    pub(super) fn steady_for(
        &mut self,
        plan: LogicalPlan,
        subquery: &LogicalPlan,
        asked: &Asked,
    ) -> Result<(LogicalPlan, Option<Column>), PlanError> {
        if has_effects(subquery) {
            // `ForEachRow` reads the outer rows once.
            return Ok((plan, None));
        }
        if !is_volatile_plan(subquery)? || !is_open(subquery) || is_open(&plan) {
            // Sharing hinders the optimizer, so only the values of the domain count.
            let named = columns_of(&plan, subquery);
            let varies =
                !named.is_empty() && values_vary(source_of(&asked.rows(&plan)?, &named), &named)?;
            if varies {
                let source = if asked.is_conditional() { &plan } else { source_of(&plan, &named) };
                self.share_later(source);
            }
            return Ok((self.steady_as(plan, REPEATED, varies)?, None));
        }
        let (input, number) = self.number_rows(plan)?;
        Ok((
            Once { kept: Vec::new(), name: Some(self.fresh("rows")), input }.into_plan(),
            Some(number),
        ))
    }

    /// Rewrites a volatile expression to run after a sort, in row order. Its columns pass through
    /// the sort under fresh names, and so do the values of subqueries that reference them.
    pub(super) fn behind_sort(
        &mut self,
        expr: Expr,
        carried: &mut Vec<Expr>,
    ) -> Result<Expr, PlanError> {
        expr.transform(|expr| {
            match &expr {
                Expr::Column(_) => {}
                Expr::ScalarSubquery(it) if !it.outer_ref_columns.is_empty() => {}
                _ => return Ok(Transformed::no(expr)),
            }
            let name = self.fresh("carried");
            carried.push(expr.alias(&name));
            Ok(Transformed::yes(Expr::Column(Column::from_name(name))))
        })
        .data()
        .map_err(engine_error)
    }

    /// Computes volatile arguments and groups of an aggregation in a projection: it names some of
    /// them more than once.
    pub(super) fn project_volatile(
        &mut self,
        plan: LogicalPlan,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let mut computed = Vec::new();
        for expr in exprs.iter_mut().filter(|expr| !is_stable(expr)) {
            let name = self.fresh("volatile");
            computed.push(lower(expr)?.alias(&name));
            expr.kind = Kind::Plan(Expr::Column(Column::from_name(name)));
        }
        if computed.is_empty() {
            return Ok(plan);
        }
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let all: Vec<Expr> = columns.chain(computed).collect();
        Ok(computed_once(project(plan, all)?))
    }
}
