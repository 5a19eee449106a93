//! Binds subqueries in expressions. `subquery_filters` joins them with the rows of the outer query.
//!
//! DataFusion turns scalar subqueries in projections and filters into joins. Correlated scalar
//! subqueries become aggregates that allow only one row.

use std::sync::Arc;

use cortex_functions::compiled::Take;
use cortex_functions::{
    lower::{aggregate, array_of_list, literal},
    registry,
};
use cortex_shard_api::{Datum, TypeMod, value::ArrayValue, version::is_spoken_by_all};
use datafusion::{
    common::Column,
    logical_expr::{
        Distinct, Expr, LogicalPlan, LogicalPlanBuilder, SortExpr, expr::AggregateFunction, lit,
    },
    scalar::ScalarValue,
};
use sqlparser::ast::{Expr as AstExpr, Query, Spanned};

use super::{
    PlanColumn, Relational, engine_error, limited_outputs::has_late_outputs, project,
    set_returning::limit_series,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        expr::no_array_type,
        outer_aggregates::refuse_outer_aggregates,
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
        let PlanColumn { column, ty, collated, domain, .. } = self.one_column(&nested, query)?;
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
        Ok(value.with_domain(domain))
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
        let PlanColumn { column, ty, collated, domain, .. } = self.one_column(&nested, query)?;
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
        let domain = domain.array(array == ty.ty);
        let ty = TypeMod { ty: array, typmod: ty.typmod };
        let value = TypedExpr::new(Kind::Subquery(Box::new(subquery)), ty);
        Ok(self.on_demand(value.with_collation(collated), clause)?.with_domain(domain))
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
            let compared = self.compare(op, left, right, position);
            let compared = compared.map_err(|it| self.explain_quantified_operator(op, it))?;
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
