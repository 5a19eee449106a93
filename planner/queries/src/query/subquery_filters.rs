//! Plans conditions and other expressions that contain subqueries.
//!
//! DataFusion turns EXISTS and IN in filters into joins. EXISTS, IN, ANY and ALL outside the top
//! level of WHERE become mark joins, with a second mark for the NULL of three-valued logic.

use std::sync::Arc;

use cortex_functions::{effects::Calls, lower::balanced, walk::Walk};
use cortex_shard_api::Datum;
use datafusion::{
    common::{
        Column, DFSchema, ExprSchema, JoinType,
        tree_node::{Transformed, TransformedResult},
    },
    functions_aggregate::count::count,
    logical_expr::{Case, Expr, LogicalPlan, LogicalPlanBuilder, Operator, lit, when},
    scalar::ScalarValue,
};

use super::{
    arrival_order::rows_vary,
    asked::{
        Asked, any_needs_care, is_careful_term, needs_care, needs_its_branch, row_count_checks,
    },
    correlated::{computes_over_outer, is_native, is_native_predicate, predicate_rows},
    dependent::{join_on_domain, looks_further},
    distinct_rows, engine_error,
    expr::{lower, lower_native_subquery, subquery_node},
    extended, filtered,
    plan_size::may_repeat,
    project,
    subplan::run_keys_first,
    volatile::{computed_once, is_open, is_volatile_plan},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder,
        search::conjuncts,
        typed::{Kind, SubqueryExpr, SubqueryKind, TypedExpr},
    },
};

impl Binder<'_> {
    /// Rows of a plan for which the predicate is true.
    pub(crate) fn filter(
        &mut self,
        mut plan: LogicalPlan,
        predicate: TypedExpr,
    ) -> Result<LogicalPlan, PlanError> {
        let mut terms = match predicate.kind {
            Kind::And(terms) => terms,
            kind => vec![TypedExpr { kind, ..predicate }],
        };
        terms.iter_mut().for_each(run_keys_first);
        if terms.iter().any(|term| term.has(Calls::WithEffects)) {
            return self.filter_in_order(plan, terms.into_iter().flat_map(conjuncts).collect());
        }
        let mut plain = Vec::new();
        let mut others = Vec::new();
        for term in terms {
            match native_term(&term, plan.schema())? {
                Some(native) => plain.push(native),
                None if term.has_subquery() => others.push(term),
                None => plain.push(lower(&term)?),
            }
        }
        // Join the subqueries after the rest of the condition. The input may be a cross product
        // that only the rest makes small.
        if !plain.is_empty() && !others.is_empty() {
            plan = filtered(plan, std::mem::take(&mut plain))?;
        }
        for mut term in others {
            plan = self.mark_subqueries(plan, &mut [&mut term])?;
            plain.push(lower(&term)?);
        }
        filtered(plan, plain)
    }

    /// Replaces EXISTS, IN, ANY and ALL inside expressions by marks that joins with the subqueries put on each row.
    pub(super) fn mark_subqueries(
        &mut self,
        mut plan: LogicalPlan,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        for expr in exprs.iter_mut() {
            if !has_no_rows(&plan) {
                plan = self.join_conditional_subqueries(plan, expr, false)?;
            }
            let asked = any_needs_care(expr).then(Asked::default);
            plan = self.mark_in(plan, expr, asked.as_ref())?;
        }
        Ok(plan)
    }

    /// `asked` restricts the rows that reach the expression, if that matters.
    fn mark_in(
        &mut self,
        mut plan: LogicalPlan,
        expr: &mut TypedExpr,
        asked: Option<&Asked>,
    ) -> Result<LogicalPlan, PlanError> {
        match asked {
            Some(asked) => plan = self.mark_where_reached(plan, expr, asked)?,
            None => {
                for child in expr.children_mut() {
                    plan = self.mark_in(plan, child, None)?;
                }
            }
        }
        if let Kind::Subquery(subquery) = &mut expr.kind
            && let SubqueryKind::Quantified { left, .. } = &mut subquery.kind
            && left.iter().any(TypedExpr::has_subquery)
        {
            // The comparison moves into the subquery, and can name columns alone.
            plan = self.project_subqueries(plan, &mut left.iter_mut().collect::<Vec<_>>())?;
        }
        let Kind::Subquery(subquery) = &mut expr.kind else { return Ok(plan) };
        let reached = asked.filter(|asked| asked.is_conditional());
        let has_branch = asked.is_some() && needs_its_branch(subquery);
        let asked = asked.filter(|it| needs_care(subquery) || it.is_conditional() && has_branch);
        if asked.is_some() && has_branch && !matches!(subquery.kind, SubqueryKind::Field(_)) {
            plan = self.pass_outer_values(plan, subquery)?;
        }
        match &subquery.kind {
            SubqueryKind::Scalar | SubqueryKind::Array => {
                if let Some(asked) = asked {
                    let (joined, value) = self.join_dependent(plan, &subquery.plan, asked)?;
                    expr.kind = Kind::Plan(value);
                    return Ok(joined);
                }
                if !subquery.outer.is_empty()
                    && let Some((joined, value)) = self.join_by_key(&plan, &subquery.plan)?
                {
                    expr.kind = Kind::Plan(value);
                    return Ok(joined);
                }
                if let Some(reached) = reached
                    && row_count_checks(subquery) > 0
                    && !has_no_rows(&plan)
                {
                    let (joined, value) = self.join_dependent(plan, &subquery.plan, reached)?;
                    expr.kind = Kind::Plan(value);
                    return Ok(joined);
                }
                let is_near = !looks_further(&subquery.plan, plan.schema());
                if is_near && (subquery.outer.is_empty() || is_native(&subquery.plan)) {
                    return Ok(plan);
                }
                if has_no_rows(&plan) {
                    // There is no row to compute it for, however it is correlated.
                    expr.kind = Kind::Literal(Datum::Null);
                    return Ok(plan);
                }
                let (joined, value) = match self.join_scalar(&plan, &subquery.plan)? {
                    Some(joined) => joined,
                    None => self.join_dependent(plan, &subquery.plan, &Asked::default())?,
                };
                expr.kind = Kind::Plan(value);
                Ok(joined)
            }
            SubqueryKind::Field(place) => {
                let columns = subquery.plan.schema().columns();
                let Some(column) = columns.get(*place).cloned() else {
                    return Err(PlanError::new(PlanErrorKind::Internal, "a row without a column"));
                };
                if !plan.schema().has_column(&column) {
                    plan = self.join_row(plan, &subquery.plan, &Asked::default())?;
                }
                expr.kind = Kind::Plan(Expr::Column(column));
                Ok(plan)
            }
            SubqueryKind::Exists => {
                let inner = subquery.plan.as_ref().clone();
                let (marked, mark) = self.mark_join(plan, inner, asked)?;
                expr.kind = Kind::Plan(mark);
                Ok(marked)
            }
            SubqueryKind::Quantified { all, .. } => {
                let all = *all;
                let condition = comparison(subquery, plan.schema())?;
                let decided = match (all, asked) {
                    (true, _) => Expr::Not(Box::new(condition.clone())),
                    // A plain equality would become a join key and be evaluated for all rows.
                    (false, Some(_)) => Expr::IsTrue(Box::new(condition.clone())),
                    (false, None) => condition.clone(),
                };
                let inner = subquery.plan.as_ref().clone();
                if is_open(&inner) && (rows_vary(&inner)? || is_volatile_plan(&inner)?)
                    || !may_repeat(&inner)?
                {
                    // The two joins below would see different rows, or make the plan too large.
                    let row = self.quantified_row(inner, condition, all)?;
                    let (joined, value) =
                        self.join_dependent(plan, &row, asked.unwrap_or(&Asked::default()))?;
                    expr.kind = Kind::Plan(value);
                    return Ok(joined);
                }
                let inner = self.steady(inner)?;
                let decides = filtered(inner.clone(), vec![decided])?;
                let unknown = filtered(inner, vec![condition.is_null()])?;
                let (marked, decided) = self.mark_join(plan, decides, asked)?;
                let (marked, unknown) = self.mark_join(marked, unknown, asked)?;
                expr.kind = Kind::Plan(Expr::Case(Case {
                    expr: None,
                    when_then_expr: vec![
                        (Box::new(decided), Box::new(lit(!all))),
                        (Box::new(unknown), Box::new(lit(ScalarValue::Boolean(None)))),
                    ],
                    else_expr: Some(Box::new(lit(all))),
                }));
                Ok(marked)
            }
        }
    }

    /// Returns one row with the result of ANY or ALL.
    fn quantified_row(
        &mut self,
        rows: LogicalPlan,
        condition: Expr,
        all: bool,
    ) -> Result<LogicalPlan, PlanError> {
        let [compared, n_rows, n_known, n_deciding] =
            ["compared", "rows", "known", "deciding"].map(|it| self.fresh(it));
        let column = |name: &String| Expr::Column(Column::from_name(name));
        let rows = computed_once(project(rows, [condition.alias(&compared)])?);
        let row = || {
            let deciding = when(column(&compared).eq(lit(!all)), lit(true)).end()?;
            let counts =
                [(lit(1_i64), &n_rows), (column(&compared), &n_known), (deciding, &n_deciding)];
            let result = when(column(&n_deciding).gt(lit(0_i64)), lit(!all))
                .when(column(&n_known).eq(column(&n_rows)), lit(all))
                .end()?;
            LogicalPlanBuilder::from(rows)
                .aggregate(Vec::<Expr>::new(), counts.map(|(it, name)| count(it).alias(name)))?
                .project([result.alias(&compared)])?
                .build()
        };
        row().map_err(engine_error)
    }

    /// Marks the subqueries in each part of an expression, for only the rows that reach that part.
    fn mark_where_reached(
        &mut self,
        mut plan: LogicalPlan,
        expr: &mut TypedExpr,
        asked: &Asked,
    ) -> Result<LogicalPlan, PlanError> {
        let mut asked = asked.clone();
        match &mut expr.kind {
            Kind::Case { branches, otherwise } => {
                for (condition, value) in branches {
                    plan = self.mark_in(plan, condition, Some(&asked))?;
                    let mut inside = asked.clone();
                    inside.if_true(condition);
                    plan = self.mark_in(plan, value, Some(&inside))?;
                    asked.unless(condition, true);
                }
                if let Some(otherwise) = otherwise {
                    plan = self.mark_in(plan, otherwise, Some(&asked))?;
                }
            }
            Kind::Coalesce(args) => {
                for arg in args {
                    plan = self.mark_in(plan, arg, Some(&asked))?;
                    asked.if_null(arg);
                }
            }
            kind @ (Kind::And(_) | Kind::Or(_)) => {
                let decides = matches!(kind, Kind::Or(_));
                let (Kind::And(terms) | Kind::Or(terms)) = kind else { return Ok(plan) };
                for term in terms {
                    plan = self.mark_in(plan, term, Some(&asked))?;
                    asked.unless(term, decides);
                }
            }
            _ => {
                for child in expr.children_mut() {
                    plan = self.mark_in(plan, child, Some(&asked))?;
                }
            }
        }
        Ok(plan)
    }

    /// Adds the value of a scalar subquery to each row that needs it.
    fn join_dependent(
        &mut self,
        plan: LogicalPlan,
        subquery: &LogicalPlan,
        asked: &Asked,
    ) -> Result<(LogicalPlan, Expr), PlanError> {
        let [value] = <[Column; 1]>::try_from(subquery.schema().columns()).map_err(|_| {
            PlanError::new(PlanErrorKind::Internal, "scalar subquery without its column")
        })?;
        // The value gets a name that nothing in the outer plan has.
        let own = self.fresh("value");
        let subquery = project(subquery.clone(), [Expr::Column(value).alias(&own)])?;
        let joined = self.join_row(plan, &subquery, asked)?;
        Ok((joined, Expr::Column(Column::from_name(own))))
    }

    /// Adds the only row of a subquery to each row that needs it.
    pub(super) fn join_row(
        &mut self,
        plan: LogicalPlan,
        subquery: &LogicalPlan,
        asked: &Asked,
    ) -> Result<LogicalPlan, PlanError> {
        let (plan, key) = self.steady_for(plan, subquery, asked)?;
        match self.dependent(&asked.rows(&plan)?, subquery, key)? {
            Some(rows) => join_on_domain(plan, rows.plan, &rows.keys, JoinType::Left, None),
            None => self.for_each_row(plan, subquery.clone(), JoinType::Left, asked),
        }
    }

    /// Marks each row for which the subquery, whatever its shape, has rows.
    fn mark_dependent(
        &mut self,
        plan: LogicalPlan,
        subquery: &LogicalPlan,
        asked: &Asked,
    ) -> Result<(LogicalPlan, Expr), PlanError> {
        let (plan, key) = self.steady_for(plan, subquery, asked)?;
        let own = self.fresh("mark");
        let Some(rows) = self.dependent(&asked.rows(&plan)?, subquery, key)? else {
            let any = LogicalPlanBuilder::from(subquery.clone())
                .project(vec![lit(true).alias(&own)])
                .and_then(|builder| builder.limit(0, Some(1)))
                .and_then(|builder| builder.build())
                .map_err(engine_error)?;
            let joined = self.for_each_row(plan, any, JoinType::Left, asked)?;
            return Ok((joined, Expr::Column(Column::from_name(own)).is_not_null()));
        };
        let keys = rows.keys.iter().map(|(_, column)| Expr::Column(column.clone()));
        let mut distinct: Vec<Expr> = keys.collect();
        if distinct.is_empty() {
            distinct.push(lit(true).alias(self.fresh("row")));
        }
        let marked = rows.keys.iter().map(|(_, column)| Expr::Column(column.clone()));
        let marked: Vec<Expr> = marked.chain([lit(true).alias(&own)]).collect();
        let right = project(distinct_rows(project(rows.plan, distinct)?)?, marked)?;
        let joined = join_on_domain(plan, right, &rows.keys, JoinType::Left, None)?;
        Ok((joined, Expr::Column(Column::from_name(own)).is_not_null()))
    }

    /// Joins so that each row of `plan` is marked with whether the subquery has a row for it.
    fn mark_join(
        &mut self,
        plan: LogicalPlan,
        subquery: LogicalPlan,
        asked: Option<&Asked>,
    ) -> Result<(LogicalPlan, Expr), PlanError> {
        let joined = match asked {
            // A volatile plan returns different rows on each evaluation, so it cannot supply the
            // domain.
            Some(asked) if !is_volatile_plan(&plan)? => {
                return self.mark_dependent(plan, &subquery, asked);
            }
            _ => predicate_rows(self, plan.schema(), &subquery)?,
        };
        let Some((rows, condition)) = joined else {
            return self.mark_dependent(plan, &subquery, &Asked::default());
        };
        let marked = LogicalPlanBuilder::from(plan)
            .join_on(rows, JoinType::LeftMark, Some(balanced(Operator::And, condition)))
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let mark = marked.schema().columns().into_iter().next_back();
        match mark {
            Some(mark) => Ok((marked, Expr::Column(mark))),
            None => Err(PlanError::new(PlanErrorKind::Internal, "mark join without mark")),
        }
    }

    /// Computes subqueries inside expressions in a projection of their own: aggregates, windows and sorts cannot.
    pub(super) fn project_subqueries(
        &mut self,
        plan: LogicalPlan,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let plan = self.mark_subqueries(plan, exprs)?;
        let mut computed = Vec::new();
        for expr in exprs.iter_mut() {
            self.take_scalar_subqueries(expr, &mut computed)?;
        }
        if computed.is_empty() { Ok(plan) } else { extended(plan, computed) }
    }

    fn take_scalar_subqueries(
        &mut self,
        expr: &mut TypedExpr,
        computed: &mut Vec<Expr>,
    ) -> Result<(), PlanError> {
        if matches!(expr.kind, Kind::Subquery(_)) {
            let name = self.fresh("subquery");
            computed.push(lower(expr)?.alias(&name));
            expr.kind = Kind::Plan(Expr::Column(Column::from_name(&name)));
            return Ok(());
        }
        for child in expr.children_mut() {
            self.take_scalar_subqueries(child, computed)?;
        }
        Ok(())
    }
}

/// Returns a term of WHERE as an EXISTS or IN that DataFusion turns into a join.
pub(super) fn native_term(term: &TypedExpr, rows: &DFSchema) -> Result<Option<Expr>, PlanError> {
    let native = match lower_native_subquery(term)? {
        Some(native) => Some(native),
        None => native_quantified(term, rows)?,
    };
    Ok(native.filter(|it| is_native_form(it, rows) && !is_careful_term(term)))
}

/// True if DataFusion can turn this EXISTS or IN into a join. It assumes that all outer references
/// belong to the next enclosing query.
fn is_native_form(expr: &Expr, outer: &DFSchema) -> bool {
    let subquery = match expr {
        Expr::Exists(exists) => &exists.subquery.subquery,
        Expr::InSubquery(within) if within.expr.contains_outer() => return false,
        Expr::InSubquery(within) if computes_over_outer(&within.subquery.subquery) => return false,
        Expr::InSubquery(within) => &within.subquery.subquery,
        _ => return true,
    };
    !looks_further(subquery, outer)
        && (subquery.all_out_ref_exprs().is_empty() || is_native_predicate(subquery))
}

/// Whether the plan certainly yields nothing, because it joins with a relation that is always empty.
fn has_no_rows(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(empty) => !empty.produce_one_row,
        LogicalPlan::Filter(_)
        | LogicalPlan::Projection(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Window(_) => plan.inputs().into_iter().any(has_no_rows),
        LogicalPlan::Join(join) => match join.join_type {
            JoinType::Inner => has_no_rows(&join.left) || has_no_rows(&join.right),
            JoinType::Left => has_no_rows(&join.left),
            _ => false,
        },
        _ => false,
    }
}

/// The comparison of a quantified subquery, inside the subquery: columns of the left side are outer references there.
fn comparison(subquery: &SubqueryExpr, outer: &DFSchema) -> Result<Expr, PlanError> {
    let SubqueryKind::Quantified { left, comparisons, right, .. } = &subquery.kind else {
        return Err(PlanError::new(PlanErrorKind::Internal, "subquery without comparison"));
    };
    let mut terms = Vec::new();
    for ((left, right), call) in left.iter().zip(right).zip(comparisons) {
        let moved = outer_references(lower(left)?, outer)?;
        let args = vec![(moved, left.ty), (lower(right)?, right.ty)];
        terms.push(cortex_functions::lower::call(call, args));
    }
    Ok(balanced(Operator::And, terms))
}

/// Converts columns of the outer plan to outer references. References further out are already
/// converted.
fn outer_references(expr: Expr, outer: &DFSchema) -> Result<Expr, PlanError> {
    expr.transform(|expr| {
        let Expr::Column(column) = expr else { return Ok(Transformed::no(expr)) };
        let field = outer.field_from_column(&column)?.clone();
        Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
    })
    .data()
    .map_err(engine_error)
}

/// Rewrites a top-level WHERE term `[NOT] ANY/ALL (subquery)`, where NULL counts as false, as
/// `[NOT] EXISTS`.
fn native_quantified(term: &TypedExpr, outer: &DFSchema) -> Result<Option<Expr>, PlanError> {
    let (inner, not) = match &term.kind {
        Kind::Not(inner) => (&**inner, true),
        _ => (term, false),
    };
    let Kind::Subquery(subquery) = &inner.kind else { return Ok(None) };
    let SubqueryKind::Quantified { all, left, .. } = &subquery.kind else { return Ok(None) };
    if left.iter().any(TypedExpr::has_subquery) {
        return Ok(None);
    }
    let condition = comparison(subquery, outer)?;
    // True: ANY finds a true; ALL finds none that is not true. False: the other way round.
    let (condition, negated) = match (*all, not) {
        (false, false) => (condition, false),
        (false, true) => (Expr::IsNotFalse(Box::new(condition)), true),
        (true, false) => (Expr::IsNotTrue(Box::new(condition)), true),
        (true, true) => (Expr::Not(Box::new(condition)), false),
    };
    let plan = filtered(subquery.plan.as_ref().clone(), vec![condition])?;
    Ok(Some(Expr::Exists(datafusion::logical_expr::expr::Exists {
        subquery: subquery_node(Arc::new(plan)),
        negated,
    })))
}
