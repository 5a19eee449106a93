//! Decorrelates the scalar subqueries that DataFusion cannot: those with non-equality conditions,
//! and those that compute with the outer row.
//!
//! The subquery has the form `aggregate(rows where condition(outer, row))`. The rewrite numbers the
//! outer rows, outer-joins them with the inner rows, marks the matches, and aggregates the marked
//! rows by number. It costs a join and an aggregation of the outer plan, so it is the second
//! choice.

use std::collections::{BTreeSet, HashMap, HashSet};

use cortex_functions::{effects::has_call, lower::balanced, registry::bound_call, walk::Walk};
use datafusion::{
    common::{
        Column, DFSchema, JoinType, TableReference,
        tree_node::{self, Transformed, TransformedResult},
    },
    logical_expr::{
        Aggregate, BinaryExpr, Expr, LogicalPlan, LogicalPlanBuilder, Operator, lit,
        utils::split_conjunction,
    },
    optimizer::decorrelate::PullUpCorrelatedExpr,
    scalar::ScalarValue,
};

use super::{
    dependent::{further_out, renamed},
    engine_error,
    finish::row_number,
    project,
};
use crate::{PlanError, bind::Binder, operators::once::Once};

/// True if DataFusion can decorrelate this subquery.
pub(super) fn is_native(plan: &LogicalPlan) -> bool {
    let needs_session =
        |signature: &str| bound_call(signature).is_some_and(|it| it.needs_session());
    let (mut below, mut asks_session) = (plan, false);
    while let LogicalPlan::Projection(it) = below {
        asks_session |= it.expr.iter().any(|it| has_call(it, &needs_session));
        below = &it.input;
    }
    // DataFusion handles empty input only for the outermost aggregation.
    let inner = match below {
        // It computes the select list for that case while it plans, without a session.
        LogicalPlan::Aggregate(it) if it.group_expr.is_empty() && asks_session => return false,
        LogicalPlan::Aggregate(it) if it.group_expr.is_empty() => &it.input,
        other => other,
    };
    if has_row_for_nothing(inner) || splits_distinct_rows(inner, false) {
        return false;
    }
    let pull_up = PullUpCorrelatedExpr::new().with_need_handle_count_bug(true);
    pulled_up(plan, pull_up).is_some_and(|(_, plan)| has_distinct_names(&plan))
}

/// True if DataFusion can decorrelate EXISTS or IN with this subquery.
pub(super) fn is_native_predicate(plan: &LogicalPlan) -> bool {
    if has_row_for_nothing(plan) {
        return false;
    }
    let pull_up = PullUpCorrelatedExpr::new().with_exists_sub_query(true);
    pulled_up(plan, pull_up).is_some_and(|(_, plan)| has_distinct_names(&plan))
}

/// Returns the rows of an EXISTS subquery and its correlated conditions, with unique names for the
/// columns that they need. Returns `None` if the conditions cannot be pulled up.
pub(super) fn predicate_rows(
    binder: &mut Binder<'_>,
    outer: &DFSchema,
    subquery: &LogicalPlan,
) -> Result<Option<(LogicalPlan, Vec<Expr>)>, PlanError> {
    let pull_up = PullUpCorrelatedExpr::new().with_exists_sub_query(true);
    let pulled_up = match subquery.all_out_ref_exprs().is_empty() {
        true => Some((pull_up, subquery.clone())),
        false if has_row_for_nothing(subquery) => None,
        false => pulled_up(subquery, pull_up),
    };
    let Some((pull_up, rows)) = pulled_up else { return Ok(None) };
    // With a qualifier, because a mark is named by it.
    let table = TableReference::bare(binder.qualifier("subquery"));
    // Qualifiers are unique in the statement, so any other column belongs to the outer row.
    let inner: HashSet<&Column> = pull_up.correlated_subquery_cols_map.values().flatten().collect();
    let columns = rows.schema().columns();
    let mut own: Vec<(Column, String)> = Vec::new();
    let mut names = HashMap::new();
    // Sort them, so that the same SQL yields the same plan.
    let named: Vec<BTreeSet<&Column>> =
        pull_up.join_filters.iter().map(|it| it.column_refs().into_iter().collect()).collect();
    for column in named.into_iter().flatten().filter(|column| inner.contains(column)) {
        // Above an alias a column has another table's name.
        let mut called_so = columns.iter().filter(|it| it.name == column.name);
        let found = match (columns.contains(column), called_so.next(), called_so.next()) {
            (true, _, _) => column,
            (false, Some(only), None) => only,
            _ => return Ok(None),
        };
        let name = match own.iter().find(|(column, _)| column == found) {
            Some((_, name)) => String::clone(name),
            None => {
                let name = binder.fresh("row");
                own.push((found.clone(), name.clone()));
                name
            }
        };
        names.insert(column.clone(), Expr::Column(Column::new(Some(table.clone()), name)));
    }
    let mut projection: Vec<Expr> =
        own.into_iter().map(|(column, name)| Expr::Column(column).alias(name)).collect();
    if projection.is_empty() {
        projection.push(lit(true).alias(binder.fresh("row")));
    }
    // Pulled-up conditions have no outer references left, except to queries further out.
    names.extend(further_out(subquery, outer));
    let conditions = pull_up
        .join_filters
        .into_iter()
        .map(|filter| substitute(filter, &names))
        .collect::<Result<Vec<_>, _>>()?;
    let rows = LogicalPlanBuilder::from(project(rows, projection)?)
        .alias(table)
        .and_then(|builder| builder.build())
        .map_err(engine_error)?;
    Ok(Some((rows, conditions)))
}

fn pulled_up(
    plan: &LogicalPlan,
    mut pull_up: PullUpCorrelatedExpr,
) -> Option<(PullUpCorrelatedExpr, LogicalPlan)> {
    if computes_over_outer(below_limits(plan)) || gives_outer_to_subquery(plan) {
        return None;
    }
    let mut correlated = HashSet::new();
    correlated_aliases(plan, &mut correlated);
    let plan = tree_node::TreeNode::rewrite(plan.clone(), &mut pull_up).data().ok()?;
    let is_whole = pull_up.can_pull_up
        && plan.all_out_ref_exprs().is_empty()
        && aliases_have_distinct_names(&plan, &correlated);
    is_whole.then_some((pull_up, plan))
}

/// Skips the limits that do not decide whether a plan has a row. DataFusion removes all limits of
/// an EXISTS, and refuses those of other subqueries.
fn below_limits(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(it) => below_limits(&it.input),
        LogicalPlan::Limit(it)
            if it.skip.is_none()
                && matches!(
                    it.fetch.as_deref(),
                    Some(Expr::Literal(ScalarValue::Int64(Some(1..)), _))
                ) =>
        {
            below_limits(&it.input)
        }
        _ => plan,
    }
}

/// True if a condition below DISTINCT lets an outer row match several values of a column.
/// DataFusion would add that column to the keys, and so keep duplicates.
fn splits_distinct_rows(plan: &LogicalPlan, mut is_below: bool) -> bool {
    let fixes =
        |column: &Expr, value: &Expr| matches!(column, Expr::Column(_)) && !value.any_column_refs();
    let matches_several = |term: &Expr| match term {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
            if fixes(left, right) || fixes(right, left) =>
        {
            false
        }
        _ => term.contains_outer(),
    };
    match plan {
        LogicalPlan::Filter(it)
            if is_below && split_conjunction(&it.predicate).into_iter().any(matches_several) =>
        {
            return true;
        }
        LogicalPlan::Distinct(_) => is_below = true,
        LogicalPlan::Aggregate(it) => is_below |= it.aggr_expr.is_empty(),
        _ => {}
    }
    plan.inputs().into_iter().any(|it| splits_distinct_rows(it, is_below))
}

/// True if an aggregation without groups is correlated. It returns a row even without a match, and
/// that row would be lost if the condition were pulled above it.
fn has_row_for_nothing(plan: &LogicalPlan) -> bool {
    if plan.all_out_ref_exprs().is_empty() {
        return false;
    }
    matches!(plan, LogicalPlan::Aggregate(it) if it.group_expr.is_empty())
        || plan.inputs().into_iter().any(has_row_for_nothing)
}

/// True if a nested subquery may reference a column computed from the outer row. Decorrelation
/// replaces that column by the outer one, which would leave the reference dangling.
fn gives_outer_to_subquery(plan: &LogicalPlan) -> bool {
    let has_subquery =
        |plan: &LogicalPlan| Ok(plan.expressions().iter().any(has_correlated_subquery));
    let computes = |plan: &LogicalPlan| {
        let LogicalPlan::Projection(projection) = plan else { return Ok(false) };
        Ok(projection.expr.iter().any(Expr::contains_outer))
    };
    plan.exists(computes).unwrap_or(true) && plan.exists(has_subquery).unwrap_or(true)
}

/// True if a subquery in the expression references a row. `substitute` does not rename such a
/// reference.
pub(super) fn has_correlated_subquery(expr: &Expr) -> bool {
    let is_correlated = |expr: &Expr| {
        Ok(match expr {
            Expr::ScalarSubquery(it) => !it.outer_ref_columns.is_empty(),
            Expr::Exists(it) => !it.subquery.outer_ref_columns.is_empty(),
            Expr::InSubquery(it) => !it.subquery.outer_ref_columns.is_empty(),
            _ => false,
        })
    };
    expr.exists(is_correlated).unwrap_or(true)
}

/// Pulled-up columns lose their qualifiers, so two with the same name would be confused.
fn has_distinct_names(plan: &LogicalPlan) -> bool {
    let mut seen = HashSet::new();
    plan.schema().fields().iter().all(|field| seen.insert(field.name()))
}

/// Collects the aliases of correlated subqueries in FROM.
fn correlated_aliases(plan: &LogicalPlan, found: &mut HashSet<TableReference>) {
    if let LogicalPlan::SubqueryAlias(it) = plan
        && !plan.all_out_ref_exprs().is_empty()
    {
        found.insert(it.alias.clone());
    }
    plan.inputs().into_iter().for_each(|input| correlated_aliases(input, found));
}

/// An alias removes the table qualifiers from its columns.
fn aliases_have_distinct_names(plan: &LogicalPlan, aliases: &HashSet<TableReference>) -> bool {
    let here = match plan {
        LogicalPlan::SubqueryAlias(it) => {
            !aliases.contains(&it.alias) || has_distinct_names(&it.input)
        }
        _ => true,
    };
    here && plan.inputs().into_iter().all(|input| aliases_have_distinct_names(input, aliases))
}

/// True if both plans read the same correlated WITH query. The columns that are pulled up from its
/// copies would have the same names.
fn share_outer_condition(left: &LogicalPlan, right: &LogicalPlan) -> bool {
    let is_shared = |node: &LogicalPlan| {
        Ok(matches!(node, LogicalPlan::Filter(it) if it.predicate.contains_outer())
            && left.exists(|it| Ok(it == node))?)
    };
    right.exists(is_shared).unwrap_or(true)
}

/// True if a multi-row operator is above an outer reference. After the condition is pulled up, it
/// would see the rows of all outer rows. DataFusion does not check windows and conditions on
/// aggregates.
pub(super) fn computes_over_outer(plan: &LogicalPlan) -> bool {
    let correlated = |plan: &LogicalPlan| !plan.all_out_ref_exprs().is_empty();
    let here = match plan {
        LogicalPlan::Window(window) => correlated(&window.input),
        LogicalPlan::Limit(limit) => correlated(&limit.input),
        LogicalPlan::Filter(filter) => {
            matches!(&*filter.input, LogicalPlan::Aggregate(it) if correlated(&it.input))
        }
        LogicalPlan::Join(join) => {
            correlated(plan)
                && (join.join_type != JoinType::Inner
                    || share_outer_condition(&join.left, &join.right))
        }
        // A pulled-up column would be added to the non-recursive term but not to the recursive
        // term.
        LogicalPlan::RecursiveQuery(_) => correlated(plan),
        _ => Once::correlated_name(plan).is_some(),
    };
    here || plan.inputs().into_iter().any(computes_over_outer)
}

impl Binder<'_> {
    /// Joins the outer plan with the subquery's value. Returns `None` for a subquery of another
    /// shape.
    pub(super) fn join_scalar(
        &mut self,
        outer: &LogicalPlan,
        subquery: &LogicalPlan,
    ) -> Result<Option<(LogicalPlan, Expr)>, PlanError> {
        let Some((value, aggregate)) = take_aggregate(subquery)? else { return Ok(None) };
        if has_row_for_nothing(&aggregate.input) || gives_outer_to_subquery(&aggregate.input) {
            return Ok(None);
        }
        let (input, substitutions) = take_projections(&aggregate.input)?;
        if computes_over_outer(&input)
            || splits_distinct_rows(&input, false)
            || substitutions.values().chain([&value]).any(has_correlated_subquery)
        {
            return Ok(None);
        }
        let mut pull_up = PullUpCorrelatedExpr::new();
        // The rewrite fails if pulled-up columns collide with others of the same name.
        let Ok(rows) = tree_node::TreeNode::rewrite(input, &mut pull_up).data() else {
            return Ok(None);
        };
        if !pull_up.can_pull_up || !rows.all_out_ref_exprs().is_empty() {
            return Ok(None);
        }
        // Give the columns unique names, and mark each row.
        let mut names = HashMap::new();
        let mut projection = Vec::new();
        for column in rows.schema().columns() {
            let name = self.fresh("row");
            projection.push(Expr::Column(column.clone()).alias(&name));
            names.insert(column, Expr::Column(Column::from_name(name)));
        }
        let matched = self.fresh("matched");
        projection.push(lit(true).alias(&matched));
        let rows = project(rows, projection)?;
        let further: HashMap<_, _> = further_out(subquery, outer.schema()).into_iter().collect();
        names.extend(further.clone());
        // The outer rows, numbered.
        let columns = outer.schema().columns();
        let number = row_number(Vec::new(), Vec::new());
        let number_column = Column::from_name(number.schema_name().to_string());
        let own_number = self.fresh("outer");
        let mut projection: Vec<Expr> = columns.iter().cloned().map(Expr::Column).collect();
        projection.push(Expr::Column(number_column).alias(&own_number));
        let numbered = LogicalPlanBuilder::window_plan(outer.clone(), [number])
            .map_err(engine_error)
            .and_then(|plan| project(plan, projection))?;
        let condition = pull_up
            .join_filters
            .into_iter()
            .map(|filter| substitute(filter, &names))
            .collect::<Result<Vec<_>, _>>()?;
        let joined = LogicalPlanBuilder::from(numbered)
            .join_on(rows, JoinType::Left, Some(balanced(Operator::And, condition)))
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let (mut parts, mut kept) = (Vec::new(), Vec::new());
        let mut results = HashMap::new();
        for (expr, column) in aggregate.aggr_expr.iter().zip(aggregate.schema.columns()) {
            let call = substitute(expr.clone().unalias(), &substitutions)?;
            let call = substitute(outer_to_plain(call)?, &names)?;
            let Some(call) = only_matched(call, Column::from_name(&matched)) else {
                return Ok(None);
            };
            let name = self.fresh("value");
            parts.push(call.alias(&name));
            let value = Expr::Column(Column::from_name(name));
            kept.push(value.clone());
            results.insert(column, value);
        }
        let mut groups = vec![Expr::Column(Column::from_name(&own_number))];
        for column in columns {
            // Rename the column, or DataFusion could treat it as a group key because it was unique
            // before a join.
            let own = self.fresh(column.name.split('#').next().unwrap_or_default());
            kept.push(renamed(Expr::Column(Column::from_name(&own)), column.clone()));
            groups.push(Expr::Column(column).alias(own));
        }
        let plan = LogicalPlanBuilder::from(joined)
            .aggregate(groups.into_iter().inspect(|_| cortex_limits::poll()), parts)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let plan = project(plan, kept)?;
        let value = substitute(outer_to_plain(substitute(value, &results)?)?, &further)?;
        Ok(Some((plan, value)))
    }
}

/// The aggregation without groups that yields the subquery's row, and the value over its columns.
pub(super) fn take_aggregate(plan: &LogicalPlan) -> Result<Option<(Expr, Aggregate)>, PlanError> {
    let mut value: Option<Expr> = None;
    let mut plan = plan;
    loop {
        match plan {
            LogicalPlan::Projection(projection) => {
                let exprs = projected(&projection.expr, &projection.schema.columns());
                value = match (value, projection.expr.as_slice()) {
                    (Some(value), _) => Some(substitute(value, &exprs)?),
                    (None, [only]) => Some(only.clone().unalias()),
                    (None, _) => return Ok(None),
                };
                plan = &projection.input;
            }
            LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => {
                let value = match (value, aggregate.schema.columns().as_slice()) {
                    (Some(value), _) => value,
                    (None, [only]) => Expr::Column(only.clone()),
                    (None, _) => return Ok(None),
                };
                return Ok(Some((value, aggregate.clone())));
            }
            _ => return Ok(None),
        }
    }
}

/// Returns the plan below its top projections, and their columns as expressions over that plan.
pub(super) fn take_projections(
    plan: &LogicalPlan,
) -> Result<(LogicalPlan, HashMap<Column, Expr>), PlanError> {
    let mut map: Option<HashMap<Column, Expr>> = None;
    let mut plan = plan;
    while let LogicalPlan::Projection(projection) = plan {
        let below = projected(&projection.expr, &projection.schema.columns());
        map = Some(match map {
            None => below,
            Some(above) => above
                .into_iter()
                .map(|(column, expr)| Ok((column, substitute(expr, &below)?)))
                .collect::<Result<_, PlanError>>()?,
        });
        plan = &projection.input;
    }
    Ok((plan.clone(), map.unwrap_or_default()))
}

fn projected(exprs: &[Expr], columns: &[Column]) -> HashMap<Column, Expr> {
    columns.iter().cloned().zip(exprs.iter().map(|expr| expr.clone().unalias())).collect()
}

pub(super) fn substitute(expr: Expr, map: &HashMap<Column, Expr>) -> Result<Expr, PlanError> {
    if map.is_empty() {
        return Ok(expr);
    }
    expr.transform_up(|expr| {
        Ok(match &expr {
            Expr::Column(column) => match map.get(column) {
                Some(inner) => Transformed::yes(inner.clone()),
                None => Transformed::no(expr),
            },
            _ => Transformed::no(expr),
        })
    })
    .data()
    .map_err(engine_error)
}

/// Converts outer references to plain columns, for use above the join.
pub(super) fn outer_to_plain(expr: Expr) -> Result<Expr, PlanError> {
    expr.transform_up(|expr| {
        Ok(match expr {
            Expr::OuterReferenceColumn(_, column) => Transformed::yes(Expr::Column(column)),
            other => Transformed::no(other),
        })
    })
    .data()
    .map_err(engine_error)
}

/// The aggregate over rows where the column `matched` is true; `None` if it is no aggregate.
pub(super) fn only_matched(expr: Expr, matched: Column) -> Option<Expr> {
    let Expr::AggregateFunction(mut call) = expr else { return None };
    let is_matched = Expr::Column(matched);
    call.params.filter = Some(Box::new(match call.params.filter.take() {
        Some(filter) => balanced(Operator::And, vec![is_matched, *filter]),
        None => is_matched,
    }));
    Some(Expr::AggregateFunction(call))
}

/// Returns true for the aggregate that computes a subquery's value for each numbered outer row.
pub(crate) fn is_for_each_outer_row(aggregate: &Aggregate) -> bool {
    matches!(aggregate.group_expr.first(), Some(Expr::Column(it)) if it.name.starts_with("outer#"))
}
