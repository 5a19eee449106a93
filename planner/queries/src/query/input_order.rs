//! Passes the sort order of a subquery on to aggregates that build lists.
//!
//! In PostgreSQL, `SELECT json_agg(r) FROM (SELECT ... ORDER BY at) r` lists the rows by `at`. That
//! is not guaranteed, but APIs rely on it. Shards return rows concurrently, so the aggregate sorts
//! by the same keys.

use std::{collections::HashMap, sync::Arc};

use cortex_functions::{effects::Calls, walk::Walk};
use datafusion::{
    common::{Column, JoinType, tree_node::Transformed},
    logical_expr::{Expr, Filter, Limit, LogicalPlan, Projection, Sort, SortExpr, SubqueryAlias},
};

use super::{
    dependent::{looks_further, outer_columns},
    engine_error,
    locked::LockedSubquery,
    narrowed_domain::is_domain,
    shared_columns::repeated,
};
use crate::{
    PlanError,
    bind::{
        Binder, TypedExpr,
        search::conjuncts,
        typed::{Kind, SubqueryKind},
    },
    operators::{once::Once, tables_read},
};

/// A plan, possibly with extra columns, and its sort keys over those columns.
type Ordered = (LogicalPlan, Vec<SortExpr>);

/// Returns true if the expression has a subquery that becomes a join, which may reorder the rows.
pub(super) fn joins_subquery(expr: &TypedExpr) -> bool {
    let has_branches = expr.any(&mut |it| matches!(it.kind, Kind::Case { .. } | Kind::Coalesce(_)));
    expr.any(&mut |it| {
        let Kind::Subquery(subquery) = &it.kind else { return false };
        has_branches
            || !subquery.outer.is_empty()
            || !matches!(subquery.kind, SubqueryKind::Scalar | SubqueryKind::Array)
    })
}

/// Returns true if the rows arrive in an order that the statement defines without sort keys.
fn is_sequence(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Unnest(_)
        | LogicalPlan::Values(_)
        | LogicalPlan::RecursiveQuery(_)
        | LogicalPlan::Sort(_) => true,
        LogicalPlan::Union(_) => tables_read(plan).is_empty(),
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Extension(_) => {
            plan.inputs().first().is_some_and(|input| is_sequence(input))
        }
        _ => LockedSubquery::of(plan).is_some_and(|it| is_sequence(&it.query.plan)),
    }
}

/// Returns true for a condition that PostgreSQL also turns into a join.
fn is_semi_join(term: &TypedExpr) -> bool {
    match &term.kind {
        Kind::Subquery(it) => {
            matches!(it.kind, SubqueryKind::Exists | SubqueryKind::Quantified { all: false, .. })
        }
        Kind::Not(inner) => {
            matches!(&inner.kind, Kind::Subquery(it) if matches!(it.kind, SubqueryKind::Exists))
        }
        _ => false,
    }
}

impl Binder<'_> {
    /// Applies WHERE. Rows that have an order keep it, although subqueries are joined to them.
    pub(super) fn filter_in_place(
        &mut self,
        plan: LogicalPlan,
        mut predicate: TypedExpr,
    ) -> Result<LogicalPlan, PlanError> {
        if !predicate.any(&mut is_semi_join) {
            self.stream_over_locked(&plan, &mut predicate)?;
        }
        // A sort would keep a correlated query from becoming a join.
        let mut is_outer = |it: &TypedExpr| match &it.kind {
            Kind::Column { level, .. } => *level > 0,
            Kind::Subquery(it) => looks_further(&it.plan, plan.schema()),
            _ => false,
        };
        let needs_sort = joins_subquery(&predicate)
            && conjuncts(predicate.clone())
                .iter()
                .any(|it| joins_subquery(it) && !is_semi_join(it))
            && !predicate.has(Calls::WithEffects)
            && !predicate.any(&mut is_outer)
            && outer_columns(&plan).is_empty();
        if needs_sort && let Some((plan, expr)) = self.order_before_joins(&plan)? {
            let input = Arc::new(self.filter(plan, predicate)?);
            return Ok(LogicalPlan::Sort(Sort { expr, input, fetch: None }));
        }
        self.filter(plan, predicate)
    }

    /// Computes the subqueries in the arguments of aggregates or window functions. Calls with
    /// effects must see ordered rows in that order, which a join would not keep.
    pub(super) fn project_arguments(
        &mut self,
        plan: LogicalPlan,
        arguments: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        if is_sequence(&plan) && arguments.iter().any(|it| it.has(Calls::WithEffects)) {
            arguments
                .iter_mut()
                .filter(|it| joins_subquery(it))
                .try_for_each(|it| self.subplans_in(it))?;
        }
        self.project_subqueries(plan, arguments)
    }

    /// Like `input_order`, for rows that are about to be joined with subqueries. It also numbers
    /// the rows of functions and of VALUES.
    pub(super) fn order_before_joins(
        &mut self,
        plan: &LogicalPlan,
    ) -> Result<Option<Ordered>, PlanError> {
        let sorted = self.input_order(plan)?;
        if sorted.is_some() || !is_sequence(plan) {
            return Ok(sorted);
        }
        let (plan, number) = self.number_rows(plan.clone())?;
        Ok(Some((plan, vec![SortExpr::new(Expr::Column(number), true, false)])))
    }

    /// `None` if the rows come in no order.
    pub(super) fn input_order(&mut self, plan: &LogicalPlan) -> Result<Option<Ordered>, PlanError> {
        Ok(match plan {
            LogicalPlan::Sort(sort) if !sort.expr.iter().any(|key| key.expr.is_volatile()) => {
                Some((plan.clone(), sort.expr.clone()))
            }
            LogicalPlan::Filter(filter) => self
                .input_order(&filter.input)?
                .map(|(input, keys)| -> Result<_, PlanError> {
                    let filter = Filter::try_new(filter.predicate.clone(), Arc::new(input));
                    Ok((LogicalPlan::Filter(filter.map_err(engine_error)?), keys))
                })
                .transpose()?,
            LogicalPlan::Limit(limit) => self.input_order(&limit.input)?.map(|(input, keys)| {
                let limit = Limit { input: Arc::new(input), ..limit.clone() };
                (LogicalPlan::Limit(limit), keys)
            }),
            LogicalPlan::SubqueryAlias(alias) => match self.input_order(&alias.input)? {
                Some((input, keys)) => {
                    let name = alias.alias.clone();
                    let keys = keys.into_iter().map(|key| {
                        renamed(key, &|column| Column::new(Some(name.clone()), &column.name))
                    });
                    let keys = keys.collect::<Result<_, _>>()?;
                    let plan = SubqueryAlias::try_new(Arc::new(input), alias.alias.clone());
                    Some((LogicalPlan::SubqueryAlias(plan.map_err(engine_error)?), keys))
                }
                None => None,
            },
            LogicalPlan::Projection(projection) => match self.input_order(&projection.input)? {
                Some(ordered) => Some(self.order_through(projection, ordered)?),
                None => None,
            },
            _ if let Some(once @ Once { name: None, .. }) = Once::of(plan) => self
                .input_order(&once.input)?
                .map(|(input, keys)| (Once { input, ..once.clone() }.into_plan(), keys)),
            // PostgreSQL runs a LATERAL subquery for one outer row after the other.
            LogicalPlan::Join(join)
                if matches!(join.join_type, JoinType::Inner | JoinType::Left)
                    && let Some(keys) = self.present_keys(&join.left)?
                    && join.right.exists(|it| Ok(is_domain(it))).map_err(engine_error)? =>
            {
                Some((plan.clone(), keys))
            }
            _ => None,
        })
    }

    /// Returns the sort keys of rows that cannot get new columns, because they have other readers.
    fn present_keys(&mut self, plan: &LogicalPlan) -> Result<Option<Vec<SortExpr>>, PlanError> {
        let ordered = self.input_order(repeated(plan).map_or(plan, |it| &it.0.input))?;
        let n_columns = plan.schema().fields().len();
        Ok(ordered.filter(|it| it.0.schema().fields().len() == n_columns).map(|it| it.1))
    }

    /// Makes a projection give the columns that its input is sorted by.
    fn order_through(
        &mut self,
        projection: &Projection,
        (input, keys): Ordered,
    ) -> Result<Ordered, PlanError> {
        let mut exprs = projection.expr.clone();
        let mut given: HashMap<Column, Column> = HashMap::new();
        for (expr, output) in exprs.iter().zip(projection.schema.columns()) {
            if let Expr::Column(column) = expr.clone().unalias() {
                given.entry(column).or_insert(output);
            }
        }
        for column in keys.iter().flat_map(|key| key.expr.column_refs()) {
            if !given.contains_key(column) {
                let name = self.fresh("order");
                exprs.push(Expr::Column(column.clone()).alias(&name));
                given.insert(column.clone(), Column::from_name(name));
            }
        }
        let keys = keys.into_iter().map(|key| renamed(key, &|column| given[column].clone()));
        let keys = keys.collect::<Result<_, _>>()?;
        let plan = Projection::try_new(exprs, Arc::new(input)).map_err(engine_error)?;
        Ok((LogicalPlan::Projection(plan), keys))
    }
}

/// The same key over columns with other names.
fn renamed(key: SortExpr, name: &dyn Fn(&Column) -> Column) -> Result<SortExpr, PlanError> {
    let expr = key.expr.transform(|expr| {
        Ok(match expr {
            Expr::Column(column) => Transformed::yes(Expr::Column(name(&column))),
            other => Transformed::no(other),
        })
    });
    Ok(SortExpr { expr: expr.map_err(engine_error)?.data, ..key })
}
