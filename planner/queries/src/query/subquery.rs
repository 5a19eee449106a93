//! Plans subqueries in expressions.
//!
//! DataFusion turns scalar subqueries in projections and filters, and EXISTS and IN in filters,
//! into joins. This module rewrites all other cases. Correlated scalar subqueries become aggregates
//! that allow only one row. EXISTS, IN, ANY and ALL outside the top level of WHERE become mark
//! joins, with a second mark for the NULL of three-valued logic.

use std::sync::Arc;

use cortex_functions::compiled::Take;
use cortex_functions::{
    effects::Calls,
    lower::{aggregate, array_of_list, balanced, literal},
    registry,
    walk::Walk,
};
use cortex_shard_api::{Datum, TypeMod, value::ArrayValue, version::is_spoken_by_all};
use datafusion::{
    common::{
        Column, DFSchema, ExprSchema, JoinType,
        tree_node::{Transformed, TransformedResult},
    },
    functions_aggregate::count::count,
    logical_expr::{
        Case, Distinct, Expr, LogicalPlan, LogicalPlanBuilder, Operator, SortExpr,
        expr::AggregateFunction, lit, when,
    },
    scalar::ScalarValue,
};
use sqlparser::ast::{Expr as AstExpr, Query, Spanned};

use super::{
    PlanColumn, Relational,
    arrival_order::rows_vary,
    asked::{
        Asked, any_needs_care, is_careful_term, needs_care, needs_its_branch, row_count_checks,
    },
    correlated::{computes_over_outer, is_native, is_native_predicate, predicate_rows},
    dependent::{join_on_domain, looks_further},
    distinct_rows, engine_error,
    expr::{lower, lower_native_subquery, subquery_node},
    filtered,
    limited_outputs::has_late_outputs,
    project,
    set_returning::limit_series,
    subplan::run_keys_first,
    volatile::{computed_once, is_open, is_volatile_plan},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        expr::no_array_type,
        outer_aggregates::refuse_outer_aggregates,
        search::conjuncts,
        typed::{Kind, OuterColumn, SubqueryExpr, SubqueryKind, TypedExpr},
    },
};

/// The protocol version in which shards gained `array_of_list`.
const ARRAY_OF_LIST_SINCE: u32 = 10;

/// A subquery as it was planned: its rows, and what it uses of the query around it.
struct Nested {
    relational: Relational,
    outer: Vec<OuterColumn>,
}

impl Binder<'_> {
    fn bind_nested(
        &mut self,
        query: &Query,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Nested, PlanError> {
        let position = self.position(query.span());
        let refused = match clause {
            Clause::Default => Some("cannot use subquery in DEFAULT expression"),
            Clause::Check => Some("cannot use subquery in check constraint"),
            Clause::Generated => Some("cannot use subquery in column generation expression"),
            Clause::IndexExpression => Some("cannot use subquery in index expression"),
            Clause::IndexPredicate => Some("cannot use subquery in index predicate"),
            _ => None,
        };
        if let Some(message) = refused {
            return Err(PlanError::new(PlanErrorKind::Unsupported, message).at(position));
        }
        self.outer.push(Arc::new(scope.clone()));
        self.outer_used.push(Vec::new());
        let bound = self.bind_subselect(query);
        self.outer.pop();
        let outer = self.outer_used.pop().unwrap_or_default();
        let relational = bound?;
        if !clause.allows_aggregates() {
            refuse_outer_aggregates(&outer, clause.name())?;
        }
        Ok(Nested { relational, outer })
    }

    fn one_column(&self, nested: &Nested, query: &Query) -> Result<PlanColumn, PlanError> {
        match nested.relational.columns.as_slice() {
            [only] => Ok(only.clone()),
            _ => Err(PlanError::new(PlanErrorKind::Syntax, "subquery must return only one column")
                .at(self.open_paren(query))),
        }
    }

    pub(crate) fn bind_scalar_subquery(
        &mut self,
        query: &Query,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if self.is_compiling() {
            return self.compile_value(query, Take::AtMostOne, scope);
        }
        let nested = self.bind_nested(query, scope, clause)?;
        let PlanColumn { column, ty, collated, .. } = self.one_column(&nested, query)?;
        let Relational { plan, shape, .. } = nested.relational;
        let (kind, outer) = (SubqueryKind::Scalar, nested.outer);
        let subquery = SubqueryExpr { kind, plan: Arc::new(plan), outer, shape };
        let value = TypedExpr::new(Kind::Subquery(Box::new(subquery)), ty);
        let value = value.with_collation(collated).at(self.position(query.span()));
        let mut value = self.on_demand(value, clause)?;
        if let Kind::Subquery(joined) = &mut value.kind {
            let rows = LogicalPlan::clone(&joined.plan);
            joined.plan = Arc::new(one_row(self, rows, &column, !joined.outer.is_empty())?);
        }
        Ok(value)
    }

    /// The columns of the only row of a subquery.
    pub(crate) fn bind_row_subquery(
        &mut self,
        query: &Query,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let position = self.position(query.span());
        let Nested { relational, outer } = self.bind_nested(query, scope, clause)?;
        if self.needs_subplan(&relational.plan, clause)
            && let Some(fields) = self.fields_on_demand(&relational, &outer, clause)?
        {
            return Ok(fields);
        }
        let Relational { plan, columns, .. } = relational;
        // These names show whether the outer rows already have the columns.
        let names: Vec<String> = columns.iter().map(|_| self.fresh("field")).collect();
        let values = columns.iter().map(|column| Expr::Column(column.column.clone())).zip(names);
        let plan = match yields_one_row(&plan) {
            true => project(plan, values.map(|(value, name)| value.alias(name)))?,
            false => {
                let only = values
                    .map(|(value, name)| cortex_functions::lower::single_value(value).alias(name));
                LogicalPlanBuilder::from(plan)
                    .aggregate(Vec::<Expr>::new(), only.collect::<Vec<_>>())
                    .and_then(|builder| builder.build())
                    .map_err(engine_error)?
            }
        };
        let plan = Arc::new(plan);
        let field = |(place, column): (usize, PlanColumn)| {
            let kind = SubqueryKind::Field(place);
            let subquery =
                SubqueryExpr { kind, plan: plan.clone(), outer: outer.clone(), shape: None };
            let value = TypedExpr::new(Kind::Subquery(Box::new(subquery)), column.ty);
            value.with_collation(column.collated).at(position)
        };
        Ok(columns.into_iter().enumerate().map(field).collect())
    }

    pub(crate) fn bind_array_subquery(
        &mut self,
        query: &Query,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if self.is_compiling() {
            return self.compile_array(query, scope);
        }
        let nested = self.bind_nested(query, scope, clause)?;
        let PlanColumn { column, ty, collated, .. } = self.one_column(&nested, query)?;
        let (plan, order_by) = ordered_rows(self, nested.relational.plan)?;
        let collected = Expr::Column(Column::from_name("elements"));
        // An array of arrays has the same type, with one more dimension.
        let (array, aggregate, collected) = match ty.ty.element() {
            Some(_) => (ty.ty, array_of_arrays(column, ty, order_by)?, collected),
            None => {
                let array = ty
                    .ty
                    .array()
                    .ok_or_else(|| no_array_type(ty.ty).at(self.position(query.span())))?;
                let aggregate = Expr::AggregateFunction(AggregateFunction::new_udf(
                    datafusion::functions_aggregate::array_agg::array_agg_udaf(),
                    vec![Expr::Column(column)],
                    false,
                    None,
                    order_by,
                    None,
                ));
                // Shards of the release before do not know the function, and read every list as it is.
                let is_known = is_spoken_by_all(ARRAY_OF_LIST_SINCE);
                (array, aggregate, if is_known { array_of_list(collected) } else { collected })
            }
        };
        let empty = ArrayValue::flat(array.element().unwrap_or(array), Vec::new());
        let empty = literal(&Datum::Array(Box::new(empty)), array)?;
        let plan = LogicalPlanBuilder::from(plan)
            .aggregate(Vec::<Expr>::new(), vec![aggregate.alias("elements")])
            .and_then(|builder| {
                let value = datafusion::functions::core::expr_fn::coalesce(vec![collected, empty]);
                builder.project(vec![value.alias("array")])
            })
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let subquery = SubqueryExpr {
            kind: SubqueryKind::Array,
            plan: Arc::new(plan),
            outer: nested.outer,
            shape: nested.relational.shape,
        };
        let ty = TypeMod { ty: array, typmod: ty.typmod };
        let value = TypedExpr::new(Kind::Subquery(Box::new(subquery)), ty);
        self.on_demand(value.with_collation(collated), clause)
    }

    pub(crate) fn bind_exists(
        &mut self,
        query: &Query,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if self.is_compiling() {
            return self.compile_exists(query, scope);
        }
        let nested = self.bind_nested(query, scope, clause)?;
        let mut plan = limit_series(bare_rows(nested.relational.plan)?, &lit(1_i64), None)?;
        if plan.inputs().into_iter().any(|it| super::locked::LockedSubquery::of(it).is_some()) {
            // Only the first row is locked.
            let first = LogicalPlanBuilder::from(plan).limit(0, Some(1));
            plan = first.and_then(LogicalPlanBuilder::build).map_err(engine_error)?;
        }
        let subquery = SubqueryExpr {
            kind: SubqueryKind::Exists,
            plan: Arc::new(plan),
            outer: nested.outer,
            shape: nested.relational.shape,
        };
        let exists = TypedExpr::boolean(Kind::Subquery(Box::new(subquery)));
        self.on_demand(exists.at(self.position(query.span())), clause)
    }

    /// `left op ANY (query)`, `left op ALL (query)`, `left IN (query)`.
    pub(crate) fn bind_quantified_subquery(
        &mut self,
        left: &AstExpr,
        op: &str,
        query: &Query,
        all: bool,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = self.operator_position(left);
        let left = self.bind_expr(left, scope, clause)?;
        if self.is_compiling() {
            let array = self.compile_array(query, scope)?;
            return self.quantified(left, op, array, all, position);
        }
        let nested = self.bind_nested(query, scope, clause)?;
        let lefts = match left.kind {
            Kind::Row(items) => items,
            _ => vec![left],
        };
        let columns = &nested.relational.columns;
        if columns.len() != lefts.len() {
            let message = if columns.len() > lefts.len() {
                "subquery has too many columns"
            } else {
                "subquery has too few columns"
            };
            return Err(PlanError::new(PlanErrorKind::Syntax, message).at(position));
        }
        if lefts.len() > 1 && op != "=" {
            return Err(PlanError::unsupported(
                "rows can be compared with a subquery by IN and = ANY only",
                "Use EXISTS with the comparison inside.",
            )
            .at(position));
        }
        let mut bound_left = Vec::new();
        let mut bound_right = Vec::new();
        let mut comparisons = Vec::new();
        for (left, column) in lefts.into_iter().zip(columns) {
            let right = TypedExpr::new(Kind::Plan(Expr::Column(column.column.clone())), column.ty)
                .with_collation(column.collated);
            let compared = self.compare(op, left, right, position)?;
            let Kind::Call { call, args } = compared.kind else {
                return Err(PlanError::new(PlanErrorKind::Internal, "comparison is not a call"));
            };
            let mut args = args.into_iter();
            bound_left.extend(args.next());
            bound_right.extend(args.next());
            comparisons.push(call);
        }
        let kind =
            SubqueryKind::Quantified { left: bound_left, comparisons, right: bound_right, all };
        let Relational { plan, shape, .. } = nested.relational;
        let subquery = SubqueryExpr { kind, plan: Arc::new(plan), outer: nested.outer, shape };
        self.on_demand(TypedExpr::boolean(Kind::Subquery(Box::new(subquery))).at(position), clause)
    }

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
                if is_open(&inner) && (rows_vary(&inner)? || is_volatile_plan(&inner)?) {
                    // The two joins below would see different rows.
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
            None => self.for_each_row(plan, subquery.clone(), JoinType::Left),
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
            let joined = self.for_each_row(plan, any, JoinType::Left)?;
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
        if computed.is_empty() {
            return Ok(plan);
        }
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let all: Vec<Expr> = columns.chain(computed).collect();
        project(plan, all)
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

/// Returns the rows for EXISTS. As in PostgreSQL, the select list, ORDER BY and DISTINCT are not
/// computed.
fn bare_rows(mut plan: LogicalPlan) -> Result<LogicalPlan, PlanError> {
    loop {
        plan = match plan {
            LogicalPlan::Projection(it) => Arc::unwrap_or_clone(it.input),
            LogicalPlan::Sort(it) if it.fetch.is_none() => Arc::unwrap_or_clone(it.input),
            LogicalPlan::Distinct(Distinct::All(input)) => Arc::unwrap_or_clone(input),
            rows => return project(rows, vec![lit(true).alias("row")]),
        };
    }
}

/// Returns the rows of a subquery and their order, which a nested subquery may define.
fn ordered_rows(
    binder: &mut Binder<'_>,
    plan: LogicalPlan,
) -> Result<(LogicalPlan, Vec<SortExpr>), PlanError> {
    Ok(match split_order(plan) {
        (plan, keys) if keys.is_empty() => binder.input_order(&plan)?.unwrap_or((plan, keys)),
        sorted => sorted,
    })
}

/// The subquery's rows without their order, and the order.
fn split_order(plan: LogicalPlan) -> (LogicalPlan, Vec<SortExpr>) {
    match plan {
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
            (Arc::unwrap_or_clone(sort.input), sort.expr)
        }
        LogicalPlan::Projection(projection) => match projection.input.as_ref() {
            // Hidden sort columns were dropped: below them everything is still there.
            LogicalPlan::Sort(sort)
                if sort.fetch.is_none()
                    && projection.expr.iter().all(|expr| matches!(expr, Expr::Column(_))) =>
            {
                (sort.input.as_ref().clone(), sort.expr.clone())
            }
            _ => (LogicalPlan::Projection(projection), Vec::new()),
        },
        other => (other, Vec::new()),
    }
}

/// `array_agg` of a column of arrays.
fn array_of_arrays(
    column: Column,
    ty: TypeMod,
    order_by: Vec<SortExpr>,
) -> Result<Expr, PlanError> {
    let call = registry::resolve_aggregate("array_agg", &[ty.ty])?;
    let order_by = order_by.into_iter().map(|key| (key.expr, key.asc, key.nulls_first)).collect();
    let args = vec![(Expr::Column(column), ty)];
    let mut lowered = aggregate(&call, args, false, None, order_by)?;
    // It is computed whole, so its one part is its value.
    Ok(lowered.parts.swap_remove(0))
}

/// A scalar subquery as a plan of at most one row, or the error that there are more.
fn one_row(
    binder: &mut Binder<'_>,
    mut plan: LogicalPlan,
    column: &Column,
    correlated: bool,
) -> Result<LogicalPlan, PlanError> {
    let only = cortex_functions::lower::single_value(Expr::Column(column.clone()));
    // For a single row, taking the first row or the distinct rows changes nothing.
    while let LogicalPlan::Distinct(Distinct::All(input)) = &plan
        && yields_one_row(input)
    {
        plan = input.as_ref().clone();
    }
    if let LogicalPlan::Limit(limit) = &plan
        && limit.skip.is_none()
        && is_one(limit.fetch.as_deref())
    {
        if yields_one_row(&limit.input) {
            return Ok(limit.input.as_ref().clone());
        }
        if !correlated {
            // DataFusion gives a subquery the nullability of its column, although it may have no
            // row. The result of an aggregate is nullable.
            return aggregate_as(plan, only, &column.name);
        }
        if has_late_outputs(&limit.input) {
            // `first_value` would compute its argument for every row.
            return aggregate_as(plan, only, &column.name);
        }
        let (rows, order_by) = ordered_rows(binder, limit.input.as_ref().clone())?;
        let first = Expr::AggregateFunction(AggregateFunction::new_udf(
            datafusion::functions_aggregate::first_last::first_value_udaf(),
            vec![Expr::Column(column.clone())],
            false,
            None,
            order_by,
            None,
        ));
        return aggregate_as(rows, first, &column.name);
    }
    if yields_one_row(&plan) {
        return Ok(plan);
    }
    aggregate_as(plan, only, &column.name)
}

fn aggregate_as(plan: LogicalPlan, aggregate: Expr, name: &str) -> Result<LogicalPlan, PlanError> {
    let inner = format!("{name}#value");
    LogicalPlanBuilder::from(plan)
        .aggregate(Vec::<Expr>::new(), vec![aggregate.alias(&inner)])
        .and_then(|builder| {
            builder.project(vec![Expr::Column(Column::from_name(&inner)).alias(name)])
        })
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

fn is_one(fetch: Option<&Expr>) -> bool {
    matches!(fetch, Some(Expr::Literal(ScalarValue::Int64(Some(1)), _)))
}

/// An aggregate without groups, under projections only.
fn yields_one_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => yields_one_row(&alias.input),
        LogicalPlan::Projection(projection) => yields_one_row(&projection.input),
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        _ => false,
    }
}
