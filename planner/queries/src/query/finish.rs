//! Plans the last steps of a SELECT: the select list, DISTINCT and ORDER BY.
//!
//! `select` binds the clauses, and `clauses` applies LIMIT.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use cortex_functions::lower as functions;
use cortex_shard_api::{SqlType, TypeMod};
use datafusion::{
    common::{Column, ScalarValue},
    logical_expr::{
        Expr, LogicalPlan, LogicalPlanBuilder, SortExpr, WindowFrame, WindowFrameBound,
        WindowFrameUnits, WindowFunctionDefinition, WindowUDF,
        expr::{AggregateFunction, WindowFunction, WindowFunctionParams},
    },
};

use super::{
    PlanColumn, Relational, distinct_rows, engine_error,
    expr::{key, lower},
    grouped,
    input_order::joins_subquery,
    project,
    select::{Item, SortTarget, Stage, StageDistinct, StageSort, sorted, source_of, stage_exprs},
    ties::tie_breakers,
    volatile::computed_once,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder,
        search::is_constant,
        typed::{Kind, TypedExpr},
        types::Target,
        write::is_stable,
    },
};

/// Begins the names of the columns that `number_rows` adds.
pub(super) const ARRIVAL: &str = "arrival number";

impl Binder<'_> {
    /// Computes the select list, DISTINCT and ORDER BY. `targets`: columns that the rows are stored
    /// in. Identity columns of the stage follow the items if `keep_identities`.
    pub(super) fn finish(
        &mut self,
        mut stage: Stage,
        targets: Option<&[Target<'_>]>,
        keep_identities: bool,
    ) -> Result<Relational, PlanError> {
        self.settle_types(&mut stage, targets)?;
        self.check_distinct(&stage)?;
        let sources = self.sources_of_stage(&stage);
        // A value that is also a sort key is computed once.
        let mut shared_keys = Vec::new();
        if let StageDistinct::On(targets) = &mut stage.distinct {
            targets.retain(|target| {
                let key = stage.order_by.iter().position(|sort| is_same(target, sort));
                shared_keys.extend(key);
                key.is_none()
            });
        }
        let mut input_keys = Vec::new();
        if stage.order_by.is_empty()
            && matches!(stage.distinct, StageDistinct::No)
            && stage.items.iter().any(|item| joins_subquery(&item.expr))
            && let Some(ordered) = self.order_before_joins(&stage.plan)?
        {
            (stage.plan, input_keys) = ordered;
        }
        let is_sorted = !stage.order_by.is_empty() || !input_keys.is_empty();
        // As in PostgreSQL, `SELECT nextval('s'), a FROM t ORDER BY a` counts in the order of `a`.
        let is_late: Vec<bool> = (0..stage.items.len())
            .map(|index| is_sorted && is_behind_sort(&stage, index))
            .collect();
        let rows = stage.rows.as_ref().and_then(|rows| {
            rows.projected(stage.items.iter().map(|item| &item.expr)).map(Arc::new)
        });
        let constants = constants(&stage);
        let late = stage.items.iter_mut().zip(&is_late).filter(|(_, is_late)| **is_late);
        let mut late: Vec<_> = late.map(|(item, _)| &mut item.expr).collect();
        stage.plan = self.project_subqueries(stage.plan, &mut late)?;
        let mut exprs = stage_exprs(&mut stage.items, &mut stage.order_by, &mut stage.distinct);
        let mut plan = self.mark_subqueries(stage.plan, &mut exprs)?;
        // One projection computes the visible columns (with unique names), the hidden sort keys and
        // the row identities. DISTINCT and the sort see only columns. Hidden columns are dropped at
        // the end.
        let mut used = std::collections::HashSet::new();
        let mut columns = Vec::new();
        let mut projection = Vec::new();
        let mut behind_sort = HashMap::new();
        for (item, is_late) in stage.items.iter().zip(is_late) {
            let name = unique_name(&item.name, &mut used);
            let expr = lower(&item.expr)?;
            if is_late {
                let expr = self.behind_sort(expr, &mut projection)?;
                behind_sort.insert(Column::from_name(&name), expr.alias(&name));
            } else {
                projection.push(expr.alias(&name));
            }
            columns.push(PlanColumn {
                name: item.name.clone(),
                ty: item.expr.ty,
                column: Column::from_name(name),
                source: source_of(&item.expr),
                collated: item.expr.collation().as_column(),
                domain: item.expr.domain,
            });
        }
        let (mut keys, mut on) = (Vec::new(), Vec::new());
        for (position, key) in stage.order_by.iter().enumerate() {
            let (column, ty) = self.sort_column(&key.target, &columns, &mut projection)?;
            if shared_keys.contains(&position) {
                on.push(functions::comparison_key(Expr::Column(column.clone()), ty.ty));
            }
            let value = TypedExpr::new(Kind::Plan(Expr::Column(column)), ty);
            let expr = super::expr::key(&key.compared(value)?)?;
            keys.push(SortExpr::new(expr, key.ascending, key.nulls_first));
        }
        if matches!(stage.distinct, StageDistinct::No) {
            let sorted = stage.order_by.iter().map(|key| sorted(&stage.items, key));
            for mut key in tie_breakers(&plan, sorted).into_iter().chain(input_keys) {
                let name = self.fresh("tie");
                projection.push(key.expr.alias(&name));
                key.expr = Expr::Column(Column::from_name(name));
                keys.push(key);
            }
        }
        if let Some(number) = &stage.set_order {
            projection.push(Expr::Column(number.clone()));
            keys.push(SortExpr::new(Expr::Column(number.clone()), true, false));
        }
        if let StageDistinct::On(targets) = &stage.distinct {
            for target in targets {
                let (column, ty) = self.sort_column(target, &columns, &mut projection)?;
                on.push(functions::comparison_key(Expr::Column(column), ty.ty));
            }
        }
        let mut kept: Vec<Column> = columns.iter().map(|column| column.column.clone()).collect();
        if keep_identities {
            for (_, _, key, version) in &stage.identities {
                for column in [key, version] {
                    let name = self.fresh(&column.name);
                    projection.push(Expr::Column(column.clone()).alias(&name));
                    kept.push(Column::from_name(name));
                }
            }
        }
        let is_whole = projection.len() == kept.len() && behind_sort.is_empty();
        plan = project(plan, projection)?;
        if !keys.is_empty() {
            plan = computed_once(plan);
        }
        match stage.distinct {
            StageDistinct::No => {}
            StageDistinct::All => plan = self.distinct(plan, &columns)?,
            StageDistinct::On(_) => plan = distinct_on(plan, on, &keys)?,
        }
        let mut builder = LogicalPlanBuilder::from(plan);
        if !keys.is_empty() {
            builder = builder.sort(keys).map_err(engine_error)?;
        }
        if !is_whole {
            let shown = |column| behind_sort.remove(&column).unwrap_or(Expr::Column(column));
            builder = builder.project(kept.into_iter().map(shown)).map_err(engine_error)?;
        }
        let plan = builder.build().map_err(engine_error)?;
        Ok(Relational { plan, columns, rows, constants, shape: None, sources })
    }

    /// Types untyped literals as their target columns, or else as text. DISTINCT compares them as
    /// text by default.
    fn settle_types(
        &mut self,
        stage: &mut Stage,
        targets: Option<&[Target<'_>]>,
    ) -> Result<(), PlanError> {
        let targets = targets.filter(|_| matches!(stage.distinct, StageDistinct::No));
        for (index, item) in stage.items.iter_mut().enumerate() {
            let expr = item.expr.clone();
            item.expr = match targets.and_then(|targets| targets.get(index)) {
                Some(target) if expr.ty.ty == SqlType::Unknown => self.assign(expr, *target)?,
                Some(_) | None => self.default_to_text(expr)?,
            };
        }
        Ok(())
    }

    /// The column that a key sorts by; one that is no output is added to the projection.
    fn sort_column(
        &mut self,
        target: &SortTarget,
        columns: &[PlanColumn],
        projection: &mut Vec<Expr>,
    ) -> Result<(Column, TypeMod), PlanError> {
        match target {
            SortTarget::Output(index) => Ok((columns[*index].column.clone(), columns[*index].ty)),
            SortTarget::Expr(expr) => {
                let name = self.fresh("sort");
                projection.push(lower(expr)?.alias(&name));
                Ok((Column::from_name(name), expr.ty))
            }
        }
    }

    fn check_distinct(&self, stage: &Stage) -> Result<(), PlanError> {
        match &stage.distinct {
            StageDistinct::No => Ok(()),
            StageDistinct::All => {
                for item in &stage.items {
                    check_groupable(&item.expr)?;
                    item.expr.check_collation()?;
                }
                let hidden = stage.order_by.iter().find_map(|key| match &key.target {
                    SortTarget::Expr(expr) => Some(expr),
                    SortTarget::Output(_) => None,
                });
                match hidden {
                    Some(expr) => Err(PlanError::new(
                        PlanErrorKind::InvalidColumnReference,
                        "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                    )
                    .at(expr.position)),
                    None => Ok(()),
                }
            }
            StageDistinct::On(targets) => check_distinct_on(targets, &stage.order_by),
        }
    }

    /// Applies DISTINCT ON before the set-returning calls of the select list, unless a key contains
    /// such a call. PostgreSQL does the same for a query with ORDER BY.
    pub(super) fn distinct_before_sets(
        &mut self,
        plan: LogicalPlan,
        items: &mut [Item],
        order_by: &mut [StageSort],
        distinct: &mut StageDistinct,
    ) -> Result<LogicalPlan, PlanError> {
        let StageDistinct::On(targets) = distinct else { return Ok(plan) };
        if order_by.is_empty() {
            return Ok(plan);
        }
        check_distinct_on(targets, order_by)?;
        let (mut outputs, mut exprs) = (HashSet::<usize>::new(), Vec::new());
        for target in order_by.iter_mut().map(|key| &mut key.target).chain(targets.iter_mut()) {
            match target {
                SortTarget::Output(index) => outputs.extend([*index]),
                SortTarget::Expr(expr) => exprs.push(expr),
            }
        }
        let shown = items.iter_mut().enumerate().filter(|(index, _)| outputs.contains(index));
        exprs.extend(shown.map(|(_, item)| &mut item.expr));
        if exprs.iter().any(|expr| expr.has_set()) {
            return Ok(plan);
        }
        let plan = self.project_subqueries(plan, &mut exprs)?;
        let plan = self.project_volatile(plan, &mut exprs)?;
        let mut keys = Vec::new();
        for sort in order_by.iter() {
            let expr = key(&sort.compared(sorted(items, sort).clone())?)?;
            keys.push(SortExpr::new(expr, sort.ascending, sort.nulls_first));
        }
        let on = targets.iter().map(|target| match target {
            SortTarget::Output(index) => key(&items[*index].expr),
            SortTarget::Expr(expr) => key(expr),
        });
        let on = on.collect::<Result<_, _>>()?;
        *distinct = StageDistinct::No;
        distinct_on(plan, on, &keys)
    }

    /// Adds a column that numbers the rows in the order in which they arrive.
    pub(super) fn number_rows(
        &mut self,
        plan: LogicalPlan,
    ) -> Result<(LogicalPlan, Column), PlanError> {
        let name = self.fresh(ARRIVAL);
        let numbered = LogicalPlanBuilder::from(plan)
            .window([row_number(Vec::new(), Vec::new()).alias(&name)])
            .and_then(|builder| builder.build());
        Ok((numbered.map_err(engine_error)?, Column::from_name(name)))
    }

    /// One row of each group of equal rows.
    pub(super) fn distinct(
        &mut self,
        plan: LogicalPlan,
        columns: &[PlanColumn],
    ) -> Result<LogicalPlan, PlanError> {
        let mut groups = Vec::new();
        let mut values = Vec::new();
        for column in columns {
            let value = Expr::Column(column.column.clone());
            let key = functions::comparison_key(value.clone(), column.ty.ty);
            if key == value {
                groups.push(value);
            } else if is_representative(column.ty.ty) {
                groups.push(key.alias(&column.column.name));
            } else {
                let name = self.fresh("key");
                groups.push(key.alias(name));
                values.push(minimum(value).alias(&column.column.name));
            }
        }
        if values.is_empty() && groups.iter().all(|group| matches!(group, Expr::Column(_))) {
            return distinct_rows(plan);
        }
        let kept = columns.iter().map(|column| {
            Expr::Column(Column::from_name(&column.column.name)).alias(&column.column.name)
        });
        project(grouped(plan, groups, values)?, kept)
    }
}

fn is_same(target: &SortTarget, sort: &StageSort) -> bool {
    match (target, &sort.target) {
        (SortTarget::Output(a), SortTarget::Output(b)) => a == b,
        (SortTarget::Expr(a), SortTarget::Expr(b)) => a.same(b),
        _ => false,
    }
}

/// Fails if a key of ORDER BY that is not in DISTINCT ON comes before one of its expressions.
fn check_distinct_on(targets: &[SortTarget], order_by: &[StageSort]) -> Result<(), PlanError> {
    let is_distinct = |sort: &&StageSort| targets.iter().any(|target| is_same(target, sort));
    let leading: Vec<&StageSort> = order_by.iter().take_while(is_distinct).collect();
    let is_leading = |target: &SortTarget| leading.iter().any(|sort| is_same(target, sort));
    if leading.len() == order_by.len() || targets.iter().all(is_leading) {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::InvalidColumnReference,
        "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
    ))
}

/// True if an item is computed after the sort: it is volatile and is not a sort key.
fn is_behind_sort(stage: &Stage, index: usize) -> bool {
    let Some(item) = stage.items.get(index) else { return false };
    let sorts = |key: &StageSort| matches!(key.target, SortTarget::Output(it) if it == index);
    !is_stable(&item.expr)
        && matches!(stage.distinct, StageDistinct::No)
        && !stage.order_by.iter().any(sorts)
}

/// Returns `min(value)` in Arrow's order: a deterministic choice among values that PostgreSQL
/// considers equal.
pub(super) fn minimum(value: Expr) -> Expr {
    Expr::AggregateFunction(AggregateFunction::new_udf(
        datafusion::functions_aggregate::min_max::min_udaf(),
        vec![value],
        false,
        None,
        Vec::new(),
        None,
    ))
}

/// Types whose comparison key is itself a value that equals all of its group. DataFusion's min of
/// floats is not to be trusted with infinities.
pub(super) fn is_representative(ty: SqlType) -> bool {
    matches!(ty, SqlType::Float4 | SqlType::Float8)
}

/// The first row of each group in the order of the keys.
fn distinct_on(
    plan: LogicalPlan,
    on: Vec<Expr>,
    keys: &[SortExpr],
) -> Result<LogicalPlan, PlanError> {
    let all: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
    let number = row_number(on, keys.to_vec());
    let number_column = Expr::Column(Column::from_name(number.schema_name().to_string()));
    let first = number_column.eq(datafusion::logical_expr::lit(1_u64));
    LogicalPlanBuilder::window_plan(plan, [number])
        .and_then(|plan| LogicalPlanBuilder::from(plan).filter(first))
        .and_then(|builder| builder.project(all))
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

/// `row_number() OVER (PARTITION BY ... ORDER BY ...)`
pub(super) fn row_number(partition_by: Vec<Expr>, order_by: Vec<SortExpr>) -> Expr {
    ranked(datafusion::functions_window::row_number::row_number_udwf(), partition_by, order_by)
}

/// Builds a window function that returns a row's rank or number in its partition.
pub(super) fn ranked(
    function: Arc<WindowUDF>,
    partition_by: Vec<Expr>,
    order_by: Vec<SortExpr>,
) -> Expr {
    let frame = WindowFrame::new_bounds(
        WindowFrameUnits::Rows,
        WindowFrameBound::Preceding(ScalarValue::UInt64(None)),
        WindowFrameBound::CurrentRow,
    );
    Expr::WindowFunction(Box::new(WindowFunction {
        fun: WindowFunctionDefinition::WindowUDF(function),
        params: WindowFunctionParams {
            args: Vec::new(),
            partition_by,
            order_by,
            window_frame: frame,
            filter: None,
            null_treatment: None,
            distinct: false,
        },
    }))
}

/// Rejects types without equality, such as json.
pub(super) fn check_groupable(expr: &TypedExpr) -> Result<(), PlanError> {
    if !expr.ty.ty.is_comparable() {
        return Err(PlanError::new(
            PlanErrorKind::UndefinedFunction,
            format!("could not identify an equality operator for type {}", expr.ty.ty.sql_name()),
        )
        .at(expr.position));
    }
    Ok(())
}

/// The select list of a query without FROM, if it has one value for the whole statement.
fn constants(stage: &Stage) -> Option<Arc<[TypedExpr]>> {
    let is_one_row = matches!(&stage.plan, LogicalPlan::EmptyRelation(it) if it.produce_one_row);
    let is_value = |expr: &TypedExpr| {
        let names_column = |node: &TypedExpr| matches!(node.kind, Kind::Column { .. });
        is_constant(expr) && !expr.has_subquery() && !expr.any(&mut |node| names_column(node))
    };
    (is_one_row && stage.items.iter().all(|item| is_value(&item.expr)))
        .then(|| stage.items.iter().map(|item| item.expr.clone()).collect())
}

fn unique_name(name: &str, used: &mut HashSet<String>) -> String {
    let mut candidate = name.to_owned();
    let mut count = 1;
    while !used.insert(candidate.clone()) {
        count += 1;
        candidate = format!("{name}_{count}");
    }
    candidate
}
