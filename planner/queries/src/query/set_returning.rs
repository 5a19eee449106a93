//! Plans set-returning functions in FROM and in the select list.
//!
//! A call returns a List, and an Unnest turns its elements into rows. Several calls advance in
//! lockstep, and shorter results are padded with NULL, as in PostgreSQL.

use cortex_catalog::ValueDomain;
use cortex_functions::{
    effects::{Calls, has_call},
    lower as functions, registry,
    series::{self, ORDINALITY_COLUMN, SERIES_COLUMN},
    walk::{Walk, WalkPlan},
};
use cortex_shard_api::{SqlType, TypeMod};
use datafusion::{
    arrow::datatypes::DataType,
    common::{
        Column, NullHandling, ScalarValue, UnnestOptions,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    error::DataFusionError,
    logical_expr::{
        Expr, Filter, LogicalPlan, LogicalPlanBuilder, Projection, lit, utils::split_conjunction,
        when,
    },
};

use super::{
    PlanColumn, engine_error,
    expr::{function_name, lower},
    project,
    volatile::computed_once,
};
use crate::{
    PlanError,
    bind::{
        Binder,
        collation::Collated,
        typed::{Kind, TypedExpr},
        write::is_stable,
    },
    operators::once::Once,
};

/// Adds the columns of calls to each row of `input`; rows multiply where a call returns a set. `outer` keeps rows for which all
/// sets are empty.
pub(super) fn expand(
    binder: &mut Binder<'_>,
    input: LogicalPlan,
    calls: &[TypedExpr],
    ordinality: bool,
    outer: bool,
    name: &str,
    is_in_from: bool,
) -> Result<(LogicalPlan, Vec<PlanColumn>), PlanError> {
    // Arguments are computed in a projection, in which DataFusion would have to make a join of a
    // subquery.
    let mut calls = calls.to_vec();
    let mut input = match calls.iter().any(TypedExpr::has_subquery) {
        true => binder.project_subqueries(input, &mut calls.iter_mut().collect::<Vec<_>>())?,
        false => input,
    };
    let populated: Vec<_> = calls.iter_mut().map(take_populated).collect();
    let kept = input.schema().columns();
    let has_keys = !input.schema().functional_dependencies().is_empty();
    let mut exprs: Vec<Expr> = kept.iter().cloned().map(Expr::Column).collect();
    if has_keys {
        // Rows may be duplicated from here on, which DataFusion does not track.
        for (expr, column) in exprs.iter_mut().zip(&kept) {
            let Column { relation, name, .. } = column.clone();
            *expr = functions::kept(std::mem::take(expr)).alias_qualified(relation, name);
        }
    }
    let collated: Vec<Collated> = calls.iter().map(|call| call.collation()).collect();
    let mut lists = Vec::new();
    let (mut found, mut has_series) = (Vec::new(), false);
    let reads_row = |call: &TypedExpr| {
        call.any(&mut |it| matches!(it.kind, Kind::Column { .. } | Kind::Plan(_)))
    };
    let is_lateral = is_in_from && calls.iter().any(reads_row);
    for call in &calls {
        let (mut list, outputs) = call_list(call)?;
        if is_lateral && !is_stable(call) && !reads_row(call) {
            // In ROWS FROM, only the functions that read the outer row run again for each one.
            let (once, row) = (binder.fresh("once"), LogicalPlanBuilder::empty(true).build());
            let computed = computed_once(project(row.map_err(engine_error)?, [list.alias(&once)])?);
            input = LogicalPlanBuilder::from(input)
                .cross_join(computed)
                .and_then(LogicalPlanBuilder::build)
                .map_err(engine_error)?;
            list = Expr::Column(Column::from_name(once));
        }
        let (list, name) = match series::bounds(&list) {
            Some(bounds) => (bounds, SERIES_COLUMN),
            // An alias must not be mistaken for a marker column.
            None if name.starts_with(SERIES_COLUMN) || name.starts_with(ORDINALITY_COLUMN) => {
                (list, "set")
            }
            None => (list, name),
        };
        has_series |= name == SERIES_COLUMN;
        let column = binder.fresh(name);
        let is_set = call.has_set();
        exprs.push(list.clone().alias(&column));
        if is_set {
            lists.push((Column::from_name(&column), list));
        }
        found.push((Column::from_name(&column), outputs));
    }
    // Beside a set in ROWS FROM, any other function is a set of one row. This list marks that row.
    let first_row = (!lists.is_empty() && lists.len() < calls.len()).then(|| {
        let list = ScalarValue::new_list_nullable(&[true.into()], &DataType::Boolean);
        let (list, column) = (lit(ScalarValue::List(list)), binder.fresh("first row"));
        exprs.push(list.clone().alias(&column));
        lists.push((Column::from_name(&column), list));
        Expr::Column(Column::from_name(column))
    });
    if calls.iter().any(|call| !is_stable(call) || !call.has_set() && call.has(Calls::Ordered)) {
        // The function runs once for each row, even if nothing reads its column: it may raise an
        // error on purpose.
        let kept = found.iter().map(|(column, _)| column.name.clone()).collect();
        input = Once { kept, name: None, input: project(input, exprs)? }.into_plan();
        exprs = input.schema().columns().into_iter().map(Expr::Column).collect();
        for (column, list) in &mut lists {
            *list = Expr::Column(column.clone());
        }
    }
    let ordinal = binder.fresh(if has_series { ORDINALITY_COLUMN } else { "ordinality" });
    if ordinality {
        let args = match lists.is_empty() {
            // One row, for a function that returns no set.
            true => Vec::new(),
            false => lists.iter().map(|(_, list)| list.clone()).collect(),
        };
        if args.is_empty() {
            exprs.push(lit(1_i64).alias(&ordinal));
        } else {
            exprs.push(functions::ordinality(args).alias(&ordinal));
        }
    }
    let mut unnested: Vec<Column> = lists.into_iter().map(|(column, _)| column).collect();
    if ordinality && !unnested.is_empty() {
        unnested.push(Column::from_name(&ordinal));
    }
    let mut builder = LogicalPlanBuilder::from(input).project(exprs).map_err(engine_error)?;
    if !unnested.is_empty() {
        let null_handling =
            if outer { NullHandling::PreserveAndExpandEmpty } else { NullHandling::Drop };
        let options = UnnestOptions { null_handling, recursions: Vec::new() };
        builder = builder.unnest_columns_with_options(unnested, options).map_err(engine_error)?;
    }
    let mut columns = Vec::new();
    let mut fields: Vec<Expr> = kept.into_iter().map(Expr::Column).collect();
    let mut needs_projection = first_row.is_some();
    let calls = calls.iter().zip(populated);
    for (((column, outputs), collated), (call, row)) in found.into_iter().zip(collated).zip(calls) {
        if let Some(mut row) = row {
            let (object, own) = (Expr::Column(column), binder.fresh("populated"));
            replace_same(&mut row, &[(call, Kind::Plan(object.clone()))]);
            // The NULL that pads a shorter set must not become the base row.
            let value = when(object.is_not_null(), lower(&row)?).end().map_err(engine_error)?;
            fields.push(value.alias(&own));
            columns.push(plan_column(name, row.ty, Column::from_name(own)));
            needs_projection = true;
            continue;
        }
        match outputs.as_slice() {
            [(name, ty)] => {
                let (mut value, mut column) = (Expr::Column(column.clone()), column);
                if let Some(first_row) = first_row.clone().filter(|_| !call.has_set()) {
                    column = Column::from_name(binder.fresh(name));
                    value = when(first_row, value).end().map_err(engine_error)?.alias(&column.name);
                }
                fields.push(value);
                let column = plan_column(name, *ty, column);
                columns.push(PlanColumn {
                    collated: collated.as_column(),
                    domain: call.domain,
                    ..column
                });
            }
            many => {
                needs_projection = true;
                let is_built_in = matches!(&call.kind, Kind::Call { call, .. }
                    if !cortex_functions::registry::is_routine(&call.signature));
                let domain = if is_built_in { call.domain } else { ValueDomain::Unknown };
                for (name, ty) in many {
                    let own = binder.fresh(name);
                    let field = datafusion::functions::core::expr_fn::get_field(
                        Expr::Column(column.clone()),
                        name.as_str(),
                    );
                    fields.push(field.alias(&own));
                    let column = plan_column(name, *ty, Column::from_name(&own));
                    columns.push(PlanColumn { domain, ..column });
                }
            }
        }
    }
    if ordinality {
        fields.push(Expr::Column(Column::from_name(&ordinal)));
        let ty = TypeMod::plain(SqlType::Int8);
        let column = plan_column("ordinality", ty, Column::from_name(&ordinal));
        columns.push(PlanColumn { domain: ValueDomain::Base, ..column });
    }
    if needs_projection {
        builder = builder.project(fields).map_err(engine_error)?;
    }
    Ok((builder.build().map_err(engine_error)?, columns))
}

/// Replaces a call of `json_populate_recordset` by the set of its objects. Returns the original
/// call, which builds a row from each object.
fn take_populated(call: &mut TypedExpr) -> Option<TypedExpr> {
    let mut sets = Vec::new();
    call.any(&mut |expr| {
        if let Kind::Call { call, args } = &expr.kind
            && function_name(&call.signature) == "cortex_populate"
        {
            collect_sets(&args[1], &mut sets);
        }
        !sets.is_empty()
    });
    sets.pop().map(|objects| std::mem::replace(call, objects))
}

/// Cuts the series directly below a LIMIT after the rows that it reads.
///
/// A correlated LIMIT becomes a filter, which would read an endless series to its end.
pub(super) fn limit_series(
    plan: LogicalPlan,
    limit: &Expr,
    offset: Option<&Expr>,
) -> Result<LogicalPlan, PlanError> {
    let cut = |expr: Expr| {
        expr.transform_up(|expr| {
            Ok(match series::limited(&expr, limit, offset) {
                Some(limited) => Transformed::yes(limited),
                None => Transformed::no(expr),
            })
        })
    };
    let is_row_by_row = |plan: &LogicalPlan| {
        matches!(plan, LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_))
    };
    plan.transform_down(|plan| match plan {
        LogicalPlan::Unnest(_) => {
            let plan = plan.map_children(|lists| lists.rewrite_expressions(cut))?;
            Ok(Transformed::new(plan.data, plan.transformed, TreeNodeRecursion::Stop))
        }
        plan if is_row_by_row(&plan) => Ok(Transformed::no(plan)),
        plan => Ok(Transformed::new(plan, false, TreeNodeRecursion::Stop)),
    })
    .data()
    .map_err(engine_error)
}

/// Keeps a function in FROM from running if a term of WHERE that reads no row is not true. PostgreSQL
/// tests such terms first, so `WHERE jsonb_typeof($1) = 'object'` can protect a call on `$1`.
pub(super) fn guard_sets(plan: LogicalPlan, terms: &[TypedExpr]) -> Result<LogicalPlan, PlanError> {
    let reads_rows = |term: &TypedExpr| {
        term.any(&mut |it| {
            matches!(it.kind, Kind::Column { .. } | Kind::Plan(_) | Kind::Subquery(_))
        })
    };
    let terms = Vec::from_iter(terms.iter().filter(|it| !reads_rows(it) && is_stable(it)).cloned());
    if terms.is_empty() {
        return Ok(plan);
    }
    let condition = lower(&TypedExpr::and(terms))?;
    let guard = |expr: Expr| match expr {
        // The bounds of a series are read by their form, and cannot fail like a call.
        Expr::Alias(mut list)
            if !list.name.starts_with(SERIES_COLUMN) && !list.expr.any_column_refs() =>
        {
            *list.expr = when(condition.clone(), std::mem::take(&mut *list.expr)).end()?;
            Ok(Transformed::yes(Expr::Alias(list)))
        }
        other => Ok(Transformed::no(other)),
    };
    plan.transform_down(|plan| match plan {
        LogicalPlan::Unnest(_) => plan.map_children(|lists| match lists {
            LogicalPlan::Projection(_) => lists.rewrite_expressions(guard),
            other => Ok(Transformed::no(other)),
        }),
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Join(_) => {
            Ok(Transformed::no(plan))
        }
        plan => Ok(Transformed::new(plan, false, TreeNodeRecursion::Jump)),
    })
    .data()
    .map_err(engine_error)
}

/// Returns the input of a correlated filter, with copies of its terms below the functions in FROM
/// that can fail. These functions then see only the rows that an outer row needs.
pub(super) fn with_terms_below_sets(filter: &Filter) -> Result<LogicalPlan, DataFusionError> {
    fn add(plan: LogicalPlan, term: &Expr) -> Result<Transformed<LogicalPlan>, DataFusionError> {
        let can_pass = |lists: &Projection| {
            term.column_refs().into_iter().all(|it| lists.input.schema().has_column(it))
        };
        match &plan {
            LogicalPlan::Projection(fields) if can_pass(fields) => {
                plan.map_children(|input| add(input, term))
            }
            LogicalPlan::Unnest(unnest)
                if let LogicalPlan::Projection(lists) = &*unnest.input
                    && can_pass(lists) =>
            {
                let can_fail = lists.expr.iter().any(functions::can_refuse);
                let filter = |rows: LogicalPlan| match add(rows, term)? {
                    rows if rows.transformed || !can_fail => Ok(rows),
                    rows => LogicalPlanBuilder::from(rows.data)
                        .filter(term.clone())?
                        .build()
                        .map(Transformed::yes),
                };
                plan.map_children(|lists| lists.map_children(filter))
            }
            _ => Ok(Transformed::no(plan)),
        }
    }
    let has_subquery = |it: &Expr| {
        Ok(matches!(it, Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_)))
    };
    let mut input = LogicalPlan::clone(&filter.input);
    for term in split_conjunction(&filter.predicate) {
        let is_plain = !functions::can_refuse(term)
            && !functions::is_volatile(term)
            && !has_call(term, &registry::is_routine)
            && !term.exists(has_subquery)?;
        if is_plain && term.contains_outer() {
            input = add(input, term)?.data;
        }
    }
    Ok(input)
}

pub(super) fn plan_column(name: &str, ty: TypeMod, column: Column) -> PlanColumn {
    let collated = Collated::of_type(ty.ty);
    PlanColumn {
        name: name.to_owned(),
        ty,
        column,
        source: (0, 0),
        collated,
        domain: Default::default(),
    }
}

/// The List of a call (or the value of one that returns no set), and the columns that come of it.
fn call_list(expr: &TypedExpr) -> Result<(Expr, Vec<(String, TypeMod)>), PlanError> {
    if let Kind::Call { call, args } = &expr.kind
        && call.returns_set
    {
        let args = args
            .iter()
            .map(|arg| Ok((lower(arg)?, arg.ty)))
            .collect::<Result<Vec<_>, PlanError>>()?;
        let typed = |ty| match ty {
            // The modifier of a record identifies its fields.
            SqlType::Record => expr.ty,
            // Subscribers parse the column list as an `int2vector`.
            SqlType::Array(_) if function_name(&call.signature) == "pg_get_publication_tables" => {
                TypeMod { ty, typmod: TypeMod::VECTOR }
            }
            _ => TypeMod::plain(ty),
        };
        let columns: Vec<(String, TypeMod)> =
            registry::set_columns(call).into_iter().map(|(name, ty)| (name, typed(ty))).collect();
        let list = match columns.len() {
            1 => functions::call(call, args),
            _ => functions::record_set(&call.signature, args, &columns),
        };
        return Ok((list, columns));
    }
    let name = match &expr.kind {
        Kind::Call { call, .. } => function_name(&call.signature).to_owned(),
        _ => "value".to_owned(),
    };
    Ok((lower(expr)?, vec![(name, expr.ty)]))
}

impl Binder<'_> {
    /// Unnests the set-returning calls inside expressions, which then name columns instead.
    pub(super) fn expand_sets(
        &mut self,
        mut plan: LogicalPlan,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        // Calls at the same depth run in step, the innermost calls first.
        loop {
            let mut calls = Vec::new();
            for expr in exprs.iter() {
                collect_sets(expr, &mut calls);
            }
            if calls.is_empty() {
                return Ok(plan);
            }
            let (expanded, columns) = expand(self, plan, &calls, false, false, "set", false)?;
            let mut columns = columns.into_iter();
            let mut next = calls.iter().map(|call| value_of(call, &mut columns));
            for expr in exprs.iter_mut() {
                replace_sets(expr, &mut next);
            }
            plan = expanded;
        }
    }

    /// Fails with 0A000 if a conditional construct contains a set-returning call.
    pub(crate) fn refuse_sets_in(
        &self,
        construct: &str,
        expr: &TypedExpr,
    ) -> Result<(), PlanError> {
        if self.is_in_view() || !expr.has_set() {
            return Ok(());
        }
        Err(PlanError::unsupported(
            format!("set-returning functions are not allowed in {construct}"),
            "You might be able to move the set-returning function into a LATERAL FROM item.",
        )
        .at(expr.position))
    }
}

impl Binder<'_> {
    /// Unnests the set-returning calls in GROUP BY below the aggregation. Every occurrence of such
    /// a call becomes a column reference.
    pub(super) fn expand_grouped_sets(
        &mut self,
        plan: LogicalPlan,
        groups: &mut [TypedExpr],
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let mut found = Vec::new();
        groups.iter().for_each(|group| collect_sets(group, &mut found));
        let mut calls: Vec<TypedExpr> = Vec::new();
        for call in found {
            if !calls.iter().any(|known| is_same_call(known, &call)) {
                calls.push(call);
            }
        }
        if calls.is_empty() {
            return Ok(plan);
        }
        let (plan, columns) = expand(self, plan, &calls, false, false, "set", false)?;
        let mut columns = columns.into_iter();
        let values = calls.iter().map(|call| (call, value_of(call, &mut columns)));
        let values: Vec<(&TypedExpr, Kind)> = values.collect();
        for expr in groups.iter_mut().chain(exprs.iter_mut().map(|expr| &mut **expr)) {
            replace_same(expr, &values);
        }
        // The calls that had these calls as arguments are next.
        self.expand_grouped_sets(plan, groups, exprs)
    }
}

fn replace_same(expr: &mut TypedExpr, values: &[(&TypedExpr, Kind)]) {
    match values.iter().find(|(call, _)| is_same_call(call, expr)) {
        Some((_, value)) => expr.kind = value.clone(),
        None => expr.children_mut().into_iter().for_each(|child| replace_same(child, values)),
    }
}

/// Whether two calls give the same set. Elsewhere each call has rows of its own (`TypedExpr::same`).
fn is_same_call(left: &TypedExpr, right: &TypedExpr) -> bool {
    let (Kind::Call { call: f, args: left }, Kind::Call { call: g, args: right }) =
        (&left.kind, &right.kind)
    else {
        return false;
    };
    f.signature == g.signature
        && left.len() == right.len()
        && left.iter().zip(right).all(|(left, right)| left.same(right))
}

/// Returns true for a set-returning call whose arguments contain no such call.
fn is_set(expr: &TypedExpr) -> bool {
    let Kind::Call { call, args } = &expr.kind else { return false };
    call.returns_set && !args.iter().any(TypedExpr::has_set)
}

fn collect_sets(expr: &TypedExpr, calls: &mut Vec<TypedExpr>) {
    if is_set(expr) {
        calls.push(expr.clone());
        return;
    }
    expr.children().into_iter().for_each(|child| collect_sets(child, calls));
}

/// Returns the replacement of a call: a column, or a row of columns.
fn value_of(call: &TypedExpr, columns: &mut impl Iterator<Item = PlanColumn>) -> Kind {
    let n_columns = match &call.kind {
        Kind::Call { call, .. } => registry::set_columns(call).len(),
        _ => 1,
    };
    let mut fields = columns.take(n_columns).map(|column| {
        let ty = column.ty;
        TypedExpr::new(Kind::Plan(Expr::Column(column.column)), ty)
    });
    match (n_columns, fields.next()) {
        (1, Some(only)) => only.kind,
        (_, first) => Kind::Row(first.into_iter().chain(fields).collect()),
    }
}

/// In the order of `collect_sets`.
fn replace_sets(expr: &mut TypedExpr, values: &mut impl Iterator<Item = Kind>) {
    if is_set(expr) {
        if let Some(value) = values.next() {
            expr.kind = value;
        }
        return;
    }
    expr.children_mut().into_iter().for_each(|child| replace_sets(child, values));
}
