//! Decorrelates arbitrary subqueries: LATERAL with ORDER BY and LIMIT, aggregates, windows, set
//! operations and unnested arrays.
//!
//! The input is `outer APPLY subquery(outer row)`. The *domain* is the set of distinct values of
//! the outer columns that the subquery references. It is joined to the leaves of the subquery, and
//! every operator above groups or partitions by it. The outer rows are then joined with the result
//! on the domain.
//!
//! This evaluates the outer plan twice, so DataFusion's own decorrelation is preferred where it is
//! correct. An inner join with a subquery of only filters and projections needs no domain and uses
//! the outer rows directly (`Domain::Rows`).
//!
//! Source: Neumann and Kemper, "Unnesting Arbitrary Queries", BTW 2015.

use std::{collections::HashMap, sync::Arc};

use cortex_functions::{lower::balanced, walk::Walk};
use cortex_shard_api::SqlType;
use datafusion::{
    catalog::cte_worktable::CteWorkTable,
    common::{
        Column, DFSchema, ExprSchema, JoinType, TableReference,
        tree_node::{Transformed, TransformedResult},
    },
    datasource::provider_as_source,
    error::DataFusionError,
    functions::core::expr_fn::coalesce,
    logical_expr::{
        Aggregate, Distinct, Expr, Join, Limit, LogicalPlan, LogicalPlanBuilder, Operator,
        Projection, RecursiveQuery, TableScan, Union, Window, WindowFrame, WindowFrameUnits, cast,
        lit,
    },
    scalar::ScalarValue,
};

use super::{
    arrival_order::depends_on_order,
    asked::Asked,
    correlated::only_matched,
    counted::{marked, selecting},
    distinct_rows,
    effects::has_effects,
    engine_error, extended,
    finish::{ARRIVAL, row_number},
    plan_size::may_copy,
    project,
    set_returning::with_terms_below_sets,
    volatile::is_volatile_plan,
    window::WindowParts,
};
use crate::{
    PlanError,
    bind::Binder,
    operators::{
        distinct_recursion::DistinctRecursion,
        for_each_row::ForEachRow,
        once::{OF_RUN, Once},
        vector_top_k::{Output, VectorTopK},
    },
};

/// Begins the names of a domain's columns.
pub(super) const DOMAIN: &str = "domain";

/// Begins the names of the columns of outer rows that replace a domain.
pub(super) const OUTER_ROW: &str = "outer";

/// A decorrelated subquery, with the domain's columns in addition to its own.
#[derive(Clone, Debug)]
pub(super) struct Dependent {
    pub plan: LogicalPlan,
    /// Columns of the outer plan, and of `plan`, that are equal.
    pub keys: Vec<(Column, Column)>,
}

/// The relation that is joined to the subquery's leaves.
enum Domain {
    /// The distinct values of the referenced outer columns.
    Values(LogicalPlan),
    /// The outer rows. They can be used once, and only if no operator must distinguish duplicates.
    Rows(Option<LogicalPlan>),
}

struct Push<'b, 'n> {
    binder: &'b mut Binder<'n>,
    domain: Domain,
    /// The columns of the outer plan that are named.
    named: Vec<Column>,
    /// The recursive queries whose recursive term is being rewritten.
    work: Vec<WorkTable>,
    /// The results for `Binder::repeated_rows`, by position.
    shared: HashMap<usize, Pushed>,
}

/// The work table of a recursive query, with the domain's columns before its own.
struct WorkTable {
    /// Its name in the original plan.
    before: String,
    name: String,
    provider: Arc<CteWorkTable>,
    domain: Vec<String>,
    own: Vec<String>,
}

/// A plan with the domain's columns in the order of `Push::named`, followed by the carried columns.
#[derive(Clone)]
struct Pushed {
    plan: LogicalPlan,
    domain: Vec<Column>,
}

impl Binder<'_> {
    /// Decorrelates a subquery, or returns `None` if it has an unsupported operator or the result
    /// would be too large. References to queries outside `outer` remain. A volatile subquery needs a
    /// `key` that identifies each outer row.
    pub(super) fn dependent(
        &mut self,
        outer: &LogicalPlan,
        subquery: &LogicalPlan,
        key: Option<Column>,
    ) -> Result<Option<Dependent>, PlanError> {
        let mut named = columns_of(outer, subquery);
        if named.is_empty() {
            return Ok(Some(Dependent { plan: subquery.clone(), keys: Vec::new() }));
        }
        if is_volatile_plan(subquery)? && (key.is_none() || has_effects(subquery))
            || self.defines_correlated_with(subquery)
        {
            return Ok(None);
        }
        named.extend(key.filter(|key| !named.contains(key)));
        if is_volatile_plan(outer)? {
            // The outer plan is evaluated twice and could return different rows. `steady` prevents
            // that where possible.
            return Ok(None);
        }
        if super::volatile::reads_recursion(source_of(outer, &named)) {
            // DataFusion can read the rows of the previous step only once.
            return Ok(None);
        }
        if !may_copy(source_of(outer, &named), subquery)?
            && ForEachRow::can_run(subquery).map_err(engine_error)?
        {
            return Ok(None);
        }
        let exprs: Vec<Expr> = named
            .iter()
            .map(|column| Expr::Column(column.clone()).alias(self.fresh(DOMAIN)))
            .collect();
        let domain =
            Domain::Values(distinct_rows(project(source_of(outer, &named).clone(), exprs)?)?);
        let pushed = Push {
            binder: self,
            domain,
            named: named.clone(),
            work: Vec::new(),
            shared: HashMap::new(),
        }
        .push(subquery)?;
        Ok(pushed.map(|pushed| Dependent {
            keys: named.into_iter().zip(pushed.domain).collect(),
            plan: pushed.plan,
        }))
    }

    /// Runs the subquery once per outer row that reaches it. Used if it cannot become a join.
    pub(super) fn for_each_row(
        &mut self,
        mut outer: LogicalPlan,
        subquery: LogicalPlan,
        join_type: JoinType,
        asked: &Asked,
    ) -> Result<LogicalPlan, PlanError> {
        let subquery = self.share_with(subquery, OF_RUN)?;
        let mut reached = None;
        if let Some(condition) = asked.condition()? {
            // In a projection, each term of the condition protects the later ones from an error.
            let name = self.fresh("reached");
            outer = extended(outer, [condition.alias(&name)])?;
            reached = Some(Expr::Column(Column::from_name(name)));
        }
        let each = ForEachRow::try_new(self.fresh("each"), outer, subquery, join_type);
        Ok(each.map_err(engine_error)?.only_where(reached).into_plan())
    }

    /// The rows of an inner LATERAL join, if the subquery works row by row.
    pub(super) fn dependent_rows(
        &mut self,
        outer: &LogicalPlan,
        subquery: &LogicalPlan,
    ) -> Result<Option<LogicalPlan>, PlanError> {
        if has_effects(subquery) || self.defines_correlated_with(subquery) {
            return Ok(None);
        }
        let named = columns_of(outer, subquery);
        let columns = carried(&named, outer);
        let domain = Domain::Rows(Some(outer.clone()));
        let Some(pushed) =
            (Push { binder: self, domain, named, work: Vec::new(), shared: HashMap::new() })
                .push(subquery)?
        else {
            return Ok(None);
        };
        // The outer columns get their names back.
        let restored = pushed
            .domain
            .into_iter()
            .zip(columns)
            .map(|(own, column)| renamed(Expr::Column(own), column));
        let exprs: Vec<Expr> =
            restored.chain(subquery.schema().columns().into_iter().map(Expr::Column)).collect();
        LogicalPlanBuilder::from(pushed.plan)
            .project(exprs)
            .and_then(|builder| builder.build())
            .map(Some)
            .map_err(engine_error)
    }
}

/// Returns the smallest factor of a cross product that has all of the columns. The domain then
/// does not cost the whole product.
pub(super) fn source_of<'p>(plan: &'p LogicalPlan, columns: &[Column]) -> &'p LogicalPlan {
    let LogicalPlan::Join(join) = plan else { return plan };
    if join.join_type != JoinType::Inner || !join.on.is_empty() || join.filter.is_some() {
        return plan;
    }
    let has_all = |side: &&LogicalPlan| columns.iter().all(|it| side.schema().has_column(it));
    [&*join.left, &*join.right].into_iter().find(has_all).map_or(plan, |it| source_of(it, columns))
}

/// Returns the columns of `outer` that a subquery references.
pub(super) fn columns_of(outer: &LogicalPlan, subquery: &LogicalPlan) -> Vec<Column> {
    let mut columns = outer_columns(subquery);
    columns.retain(|column| outer.schema().has_column(column));
    columns
}

/// Returns the subquery's references to queries outside `outer`.
pub(super) fn further_out(subquery: &LogicalPlan, outer: &DFSchema) -> Vec<(Column, Expr)> {
    let named = subquery.all_out_ref_exprs().into_iter().filter_map(|expr| match &expr {
        Expr::OuterReferenceColumn(_, column) => Some((column.clone(), expr)),
        _ => None,
    });
    named.filter(|(column, _)| !outer.has_column(column)).collect()
}

/// True if the subquery references queries outside `outer`.
pub(super) fn looks_further(subquery: &LogicalPlan, outer: &DFSchema) -> bool {
    outer_columns(subquery).iter().any(|column| !outer.has_column(column))
}

/// The outer columns that a plan names, nested subqueries apart: those name columns of the plan itself.
pub(super) fn outer_columns(plan: &LogicalPlan) -> Vec<Column> {
    let mut columns: Vec<Column> = Vec::new();
    for expr in plan.all_out_ref_exprs() {
        if let Expr::OuterReferenceColumn(_, column) = expr
            && !columns.contains(&column)
        {
            columns.push(column);
        }
    }
    columns
}

/// The columns of the outer rows, those that are named first.
fn carried(named: &[Column], rows: &LogicalPlan) -> Vec<Column> {
    let mut columns = named.to_vec();
    columns.extend(rows.schema().columns().into_iter().filter(|it| !named.contains(it)));
    columns
}

/// Joins on the domain, NULL being equal to NULL.
pub(super) fn join_on_domain(
    left: LogicalPlan,
    right: LogicalPlan,
    keys: &[(Column, Column)],
    join_type: JoinType,
    condition: Option<Expr>,
) -> Result<LogicalPlan, PlanError> {
    let mut terms = Vec::new();
    for (left_key, right_key) in keys {
        let left_field = left.schema().field_from_column(left_key).map_err(engine_error)?;
        let right_field = right.schema().field_from_column(right_key).map_err(engine_error)?;
        let nullable = left_field.is_nullable() && right_field.is_nullable();
        let (l, r) = (Expr::Column(left_key.clone()), Expr::Column(right_key.clone()));
        match ScalarValue::new_default(left_field.data_type()) {
            _ if !nullable => terms.push(l.eq(r)),
            // Two equalities: a join on IS NOT DISTINCT FROM loses its meaning when the optimizer merges it with others.
            Ok(value) => {
                let known = |key: &Expr| coalesce(vec![key.clone(), lit(value.clone())]);
                terms.push(known(&l).eq(known(&r)));
                terms.push(l.is_null().eq(r.is_null()));
            }
            Err(_) => {
                terms.push(datafusion::logical_expr::binary_expr(l, Operator::IsNotDistinctFrom, r))
            }
        }
    }
    terms.extend(condition);
    if terms.is_empty() {
        terms.push(lit(true));
    }
    LogicalPlanBuilder::from(left)
        .join_on(right, join_type, terms)
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

impl Push<'_, '_> {
    fn push(&mut self, plan: &LogicalPlan) -> Result<Option<Pushed>, PlanError> {
        let repeated = self.binder.repeated_rows.iter().position(|it| it == plan);
        let Some(at) = repeated.filter(|_| matches!(self.domain, Domain::Values(_))) else {
            return self.push_node(plan);
        };
        let shared = match self.shared.get(&at) {
            Some(shared) => shared.clone(),
            None => {
                let Some(pushed) = self.push_node(plan)? else { return Ok(None) };
                Pushed { plan: self.binder.steady(pushed.plan)?, ..pushed }
            }
        };
        self.shared.insert(at, shared.clone());
        // The copies are joined, so each needs its own names for the domain.
        let names = Vec::from_iter(shared.domain.iter().map(|_| self.binder.fresh("copy")));
        let domain = domain_exprs(&shared.domain).zip(&names).map(|(it, name)| it.alias(name));
        let plan = project(
            shared.plan,
            domain.chain(plan.schema().columns().into_iter().map(Expr::Column)),
        )?;
        Ok(Some(Pushed { plan, domain: names.into_iter().map(Column::from_name).collect() }))
    }

    fn push_node(&mut self, plan: &LogicalPlan) -> Result<Option<Pushed>, PlanError> {
        if !self.needs_domain(plan) {
            return self.place(plan);
        }
        match plan {
            LogicalPlan::Projection(projection) => self.push_projection(projection),
            LogicalPlan::Filter(filter) => {
                let input = with_terms_below_sets(filter).map_err(engine_error)?;
                let Some(input) = self.push(&input)? else { return Ok(None) };
                let predicate = self.replace(filter.predicate.clone(), &input.domain)?;
                let plan = LogicalPlanBuilder::from(input.plan).filter(predicate);
                self.built(plan, input.domain)
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let Some(input) = self.push(&alias.input)? else { return Ok(None) };
                let columns = alias.input.schema().columns();
                let exprs = columns.into_iter().zip(alias.schema.columns()).map(|(from, to)| {
                    Expr::Column(from).alias_qualified(to.relation.clone(), to.name)
                });
                let exprs: Vec<Expr> = domain_exprs(&input.domain).chain(exprs).collect();
                let plan = LogicalPlanBuilder::from(input.plan).project(exprs);
                self.built(plan, input.domain)
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                let Some(input) = self.push(&sort.input)? else { return Ok(None) };
                let mut keys = sort.expr.clone();
                for key in &mut keys {
                    key.expr = self.replace(key.expr.clone(), &input.domain)?;
                }
                let plan = LogicalPlanBuilder::from(input.plan).sort(keys);
                self.built(plan, input.domain)
            }
            LogicalPlan::Unnest(unnest) => {
                let Some(input) = self.push(&unnest.input)? else { return Ok(None) };
                let plan = LogicalPlanBuilder::from(input.plan).unnest_columns_with_options(
                    unnest.exec_columns.clone(),
                    unnest.options.clone(),
                );
                self.built(plan, input.domain)
            }
            LogicalPlan::Join(join) => self.push_join(join),
            LogicalPlan::Extension(_) if Once::of(plan).is_some() => {
                let Some(once) = Once::of(plan) else { return Ok(None) };
                let Some(input) = self.push(&once.input)? else { return Ok(None) };
                let plan = Once { input: input.plan, ..once.clone() }.into_plan();
                Ok(Some(Pushed { plan, domain: input.domain }))
            }
            _ if matches!(self.domain, Domain::Rows(_)) => Ok(None),
            LogicalPlan::Extension(_) if ForEachRow::of(plan).is_some() => {
                let Some(each) = ForEachRow::of(plan) else { return Ok(None) };
                let Some(input) = self.push(each.input())? else { return Ok(None) };
                let asked = |expr| {
                    self.replace(expr, &input.domain)
                        .map_err(|error| DataFusionError::External(Box::new(error)))
                };
                let each = each.over(input.plan, asked).map_err(engine_error)?;
                Ok(Some(Pushed { plan: each.into_plan(), domain: input.domain }))
            }
            LogicalPlan::Extension(_) if let Some(node) = DistinctRecursion::of(plan) => {
                let LogicalPlan::RecursiveQuery(query) = &node.input else { return Ok(None) };
                self.push_recursive(query, &node.types)
            }
            LogicalPlan::Extension(_) => self.push_search(plan),
            LogicalPlan::Limit(limit) => self.push_limit(limit),
            LogicalPlan::Aggregate(aggregate) => self.push_aggregate(aggregate),
            LogicalPlan::Window(window) => self.push_window(window),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let Some(input) = self.push(input)? else { return Ok(None) };
                Ok(Some(Pushed { plan: distinct_rows(input.plan)?, domain: input.domain }))
            }
            LogicalPlan::Union(union) => self.push_union(union),
            LogicalPlan::RecursiveQuery(query) => self.push_recursive(query, &[]),
            LogicalPlan::TableScan(scan) => self.push_work_table(scan),
            LogicalPlan::Values(values) => {
                // A row that names outer columns is a projection of the domain.
                let mut rows = Vec::new();
                for row in &values.values {
                    let one = LogicalPlanBuilder::empty(true)
                        .project(row.iter().zip(values.schema.columns()).map(|(expr, column)| {
                            expr.clone().alias_qualified(column.relation.clone(), column.name)
                        }))
                        .and_then(|builder| builder.build())
                        .map_err(engine_error)?;
                    rows.push(Arc::new(one));
                }
                self.push_union(&Union { inputs: rows, schema: values.schema.clone() })
            }
            _ => Ok(None),
        }
    }

    /// Returns the domain with fresh column names.
    fn instance(&mut self) -> Result<Option<Pushed>, PlanError> {
        match &mut self.domain {
            Domain::Rows(rows) => {
                let Some(rows) = rows.take() else { return Ok(None) };
                let (mut exprs, mut domain) = (Vec::new(), Vec::new());
                for column in carried(&self.named, &rows) {
                    let name = self.binder.fresh(OUTER_ROW);
                    exprs.push(Expr::Column(column).alias(&name));
                    domain.push(Column::from_name(name));
                }
                let plan = LogicalPlanBuilder::from(rows).project(exprs);
                self.built(plan, domain)
            }
            Domain::Values(values) => {
                let values = values.clone();
                let (mut exprs, mut domain) = (Vec::new(), Vec::new());
                for column in values.schema().columns() {
                    let name = self.binder.fresh(DOMAIN);
                    exprs.push(Expr::Column(column).alias(&name));
                    domain.push(Column::from_name(name));
                }
                let plan = LogicalPlanBuilder::from(values).project(exprs);
                self.built(plan, domain)
            }
        }
    }

    /// Combines an uncorrelated plan with the domain.
    fn place(&mut self, plan: &LogicalPlan) -> Result<Option<Pushed>, PlanError> {
        let Some(domain) = self.instance()? else { return Ok(None) };
        if let LogicalPlan::EmptyRelation(empty) = plan
            && empty.produce_one_row
            && empty.schema.fields().is_empty()
        {
            return Ok(Some(domain));
        }
        let plan = LogicalPlanBuilder::from(domain.plan).cross_join(plan.clone());
        self.built(plan, domain.domain)
    }

    fn built(
        &self,
        builder: datafusion::error::Result<LogicalPlanBuilder>,
        domain: Vec<Column>,
    ) -> Result<Option<Pushed>, PlanError> {
        let plan = builder.and_then(|builder| builder.build()).map_err(engine_error)?;
        Ok(Some(Pushed { plan, domain }))
    }

    /// References to the outer row become columns of the domain.
    fn replace(&self, expr: Expr, domain: &[Column]) -> Result<Expr, PlanError> {
        expr.transform(|expr| {
            let Expr::OuterReferenceColumn(_, column) = &expr else {
                return Ok(Transformed::no(expr));
            };
            let place = self.named.iter().position(|named| named == column);
            Ok(match place.and_then(|place| domain.get(place)) {
                Some(column) => Transformed::yes(Expr::Column(column.clone())),
                None => Transformed::no(expr),
            })
        })
        .data()
        .map_err(engine_error)
    }

    fn push_projection(&mut self, projection: &Projection) -> Result<Option<Pushed>, PlanError> {
        let Some(input) = self.push(&projection.input)? else { return Ok(None) };
        let mut exprs: Vec<Expr> = domain_exprs(&input.domain).collect();
        for (expr, column) in projection.expr.iter().zip(projection.schema.columns()) {
            let expr = self.replace(expr.clone(), &input.domain)?;
            exprs.push(renamed(expr, column));
        }
        let plan = LogicalPlanBuilder::from(input.plan).project(exprs);
        self.built(plan, input.domain)
    }

    /// Limits the rows per domain value, by their row number in the order of the sort below.
    fn push_limit(&mut self, limit: &Limit) -> Result<Option<Pushed>, PlanError> {
        if let Some(input) = self.binder.outputs_after_sort(&limit.input)? {
            return self.push_limit(&Limit { input: Arc::new(input), ..limit.clone() });
        }
        // A projection drops sort columns on the way: it works row by row, so the limit moves below it.
        if let LogicalPlan::Projection(projection) = &*limit.input
            && !self.binder.repeated_rows.contains(&limit.input)
        {
            let below = Limit { input: projection.input.clone(), ..limit.clone() };
            let moved = Projection::try_new_with_schema(
                projection.expr.clone(),
                Arc::new(LogicalPlan::Limit(below)),
                projection.schema.clone(),
            )
            .map_err(engine_error)?;
            return self.push_projection(&moved);
        }
        let (input, keys) = match &*limit.input {
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                (sort.input.as_ref().clone(), sort.expr.clone())
            }
            rows => {
                self.binder.order_before_joins(rows)?.unwrap_or_else(|| (rows.clone(), Vec::new()))
            }
        };
        let columns = limit.input.schema().columns();
        let Some(input) = self.push(&input)? else { return Ok(None) };
        let mut order_by = keys;
        for key in &mut order_by {
            key.expr = self.replace(key.expr.clone(), &input.domain)?;
        }
        let number = row_number(domain_exprs(&input.domain).collect(), order_by);
        let place = cast(
            Expr::Column(Column::from_name(number.schema_name().to_string())),
            datafusion::arrow::datatypes::DataType::Int64,
        );
        let count = |count: Option<&Expr>, clause| {
            count.map(|it| self.replace(marked(it, clause), &input.domain)).transpose()
        };
        let fetch = count(limit.fetch.as_deref(), "LIMIT")?;
        let terms = selecting(place, None, fetch, count(limit.skip.as_deref(), "OFFSET")?);
        let exprs: Vec<Expr> =
            domain_exprs(&input.domain).chain(columns.into_iter().map(Expr::Column)).collect();
        let plan = LogicalPlanBuilder::window_plan(input.plan, [number])
            .and_then(|plan| LogicalPlanBuilder::from(plan).filter(balanced(Operator::And, terms)))
            .and_then(|builder| builder.project(exprs));
        self.built(plan, input.domain)
    }

    /// Each value of the domain is a query of its own.
    fn push_search(&mut self, plan: &LogicalPlan) -> Result<Option<Pushed>, PlanError> {
        let Some(search) = VectorTopK::of(plan) else { return Ok(None) };
        // A search that already has queries falls back to sorting.
        if !search.asking.carried.is_empty() {
            return self.push(&search.exact);
        }
        let Some(queries) = self.instance()? else { return Ok(None) };
        // The operator replaces this node by the queries that the index has not answered.
        let kept = queries.domain.iter().map(|it| it.name.clone()).collect();
        let open = Once { kept, name: None, input: queries.plan.clone() }.into_plan();
        let all = std::mem::replace(&mut self.domain, Domain::Values(open));
        let shared = std::mem::take(&mut self.shared);
        let exact = self.push(&search.exact);
        (self.domain, self.shared) = (all, shared);
        let Some(exact) = exact? else { return Ok(None) };
        let mut asked = search.asking.clone();
        for expr in [&mut asked.limit, &mut asked.offset, &mut asked.vector]
            .into_iter()
            .chain(&mut asked.parameters)
        {
            *expr = self.replace(expr.clone(), &queries.domain)?;
        }
        asked.carried = domain_exprs(&queries.domain).collect();
        let own = search.exact.schema().columns().into_iter().map(Expr::Column);
        let columns: Vec<Expr> = domain_exprs(&exact.domain).chain(own).collect();
        let outputs = (0..queries.domain.len()).map(Output::Query);
        let search = VectorTopK {
            shape: search.shape.clone(),
            asking: asked,
            queries: queries.plan,
            exact: project(exact.plan, columns)?,
            outputs: outputs.chain(search.outputs.iter().cloned()).collect(),
        };
        Ok(Some(Pushed { plan: search.into_plan(), domain: exact.domain }))
    }

    fn push_window(&mut self, window: &Window) -> Result<Option<Pushed>, PlanError> {
        // Partitioning sorts the rows, so a call that takes them as they come needs sort keys.
        let takes_arrivals = |call: &Expr, field: &arrow::datatypes::Field| {
            matches!(call.clone().unalias(), Expr::WindowFunction(it) if it.params.order_by.is_empty())
                && !field.name().starts_with(ARRIVAL)
                && depends_on_order(call, field.data_type())
        };
        let n_inputs = window.input.schema().fields().len();
        let fields = &window.schema.fields()[n_inputs..];
        let ordered =
            match window.window_expr.iter().zip(fields).any(|it| takes_arrivals(it.0, it.1)) {
                true => self.binder.order_before_joins(&window.input)?,
                false => None,
            };
        let (input, mut keys) =
            ordered.unwrap_or_else(|| (LogicalPlan::clone(&window.input), Vec::new()));
        let Some(input) = self.push(&input)? else { return Ok(None) };
        for key in &mut keys {
            key.expr = self.replace(key.expr.clone(), &input.domain)?;
        }
        let mut exprs: Vec<Expr> = domain_exprs(&input.domain).collect();
        exprs.extend(window.input.schema().columns().into_iter().map(Expr::Column));
        let names = window.schema.columns();
        let mut calls = WindowParts::default();
        for ((call, field), column) in
            window.window_expr.iter().zip(fields).zip(names.into_iter().skip(n_inputs))
        {
            let needs_keys = !keys.is_empty() && takes_arrivals(call, field);
            let call = self.replace(call.clone().unalias(), &input.domain)?;
            let Expr::WindowFunction(mut call) = call else { return Ok(None) };
            if needs_keys {
                call.params.order_by.clone_from(&keys);
                if call.params.window_frame.units != WindowFrameUnits::Rows {
                    // All rows were peers.
                    call.params.window_frame = WindowFrame::new(None);
                }
            }
            // Partitioning would sort the rows, and only the relative order of these numbers counts.
            if !column.name.starts_with(ARRIVAL) {
                call.params.partition_by.extend(domain_exprs(&input.domain));
            }
            let computed = calls.add(self.binder, &Expr::WindowFunction(call));
            exprs.push(renamed(Expr::Column(computed), column));
        }
        let plan = LogicalPlanBuilder::from(calls.plan(input.plan)?).project(exprs);
        self.built(plan, input.domain)
    }

    fn push_aggregate(&mut self, aggregate: &Aggregate) -> Result<Option<Pushed>, PlanError> {
        if aggregate.group_expr.iter().any(|expr| matches!(expr, Expr::GroupingSet(_))) {
            return Ok(None);
        }
        let Some(input) = self.push(&aggregate.input)? else { return Ok(None) };
        // Without groups there is a row for every value of the domain, matched or not.
        let whole = aggregate.group_expr.is_empty();
        let (input, matched) = if whole { self.outer_rows(input)? } else { (input, None) };
        if whole && matched.is_none() {
            return Ok(None);
        }
        let (mut groups, mut calls, mut exprs) = (Vec::new(), Vec::new(), Vec::new());
        for column in &input.domain {
            // Rename the column, or DataFusion would treat the domain as a unique key of the
            // groups.
            let own = self.binder.fresh(DOMAIN);
            exprs.push(renamed(Expr::Column(Column::from_name(&own)), column.clone()));
            groups.push(Expr::Column(column.clone()).alias(own));
        }
        let names = aggregate.schema.columns();
        let all = aggregate.group_expr.iter().chain(&aggregate.aggr_expr);
        for (index, (expr, column)) in all.zip(names).enumerate() {
            let expr = self.replace(expr.clone().unalias(), &input.domain)?;
            let own = self.binder.fresh("part");
            exprs.push(renamed(Expr::Column(Column::from_name(&own)), column));
            if index < aggregate.group_expr.len() {
                groups.push(expr.alias(&own));
                continue;
            }
            let call = match &matched {
                Some(matched) => only_matched(expr, matched.clone()),
                None => matches!(expr, Expr::AggregateFunction(_)).then_some(expr),
            };
            let Some(call) = call else { return Ok(None) };
            calls.push(call.alias(&own));
        }
        let plan = LogicalPlanBuilder::from(input.plan)
            .aggregate(groups, calls)
            .and_then(|builder| builder.project(exprs));
        self.built(plan, input.domain)
    }

    /// Every value of the domain with its rows, which carry a mark, or with NULLs.
    fn outer_rows(&mut self, input: Pushed) -> Result<(Pushed, Option<Column>), PlanError> {
        let Some(domain) = self.instance()? else { return Ok((input, None)) };
        let mark = self.binder.fresh("matched");
        let rows = extended(input.plan, [lit(true).alias(&mark)])?;
        let keys: Vec<(Column, Column)> = domain.domain.iter().cloned().zip(input.domain).collect();
        let plan = join_on_domain(domain.plan, rows, &keys, JoinType::Left, None)?;
        Ok((Pushed { plan, domain: domain.domain }, Some(Column::from_name(mark))))
    }

    fn push_union(&mut self, union: &Union) -> Result<Option<Pushed>, PlanError> {
        let names: Vec<String> = self.named.iter().map(|_| self.binder.fresh(DOMAIN)).collect();
        let columns = union.schema.columns();
        let own: Vec<String> = columns.iter().map(|_| self.binder.fresh("branch")).collect();
        let mut whole: Option<LogicalPlan> = None;
        for input in &union.inputs {
            let outputs = input.schema().columns();
            let Some(branch) = self.push(input)? else { return Ok(None) };
            let domain = branch.domain.into_iter().zip(&names);
            let exprs = domain
                .chain(outputs.into_iter().zip(&own))
                .map(|(column, name)| Expr::Column(column).alias(name));
            let branch = project(branch.plan, exprs.collect::<Vec<_>>())?;
            whole = Some(match whole {
                None => branch,
                Some(before) => LogicalPlanBuilder::from(before)
                    .union(branch)
                    .and_then(|builder| builder.build())
                    .map_err(engine_error)?,
            });
        }
        let Some(whole) = whole else { return Ok(None) };
        let domain: Vec<Column> = names.iter().map(Column::from_name).collect();
        let outputs = own
            .iter()
            .zip(columns)
            .map(|(name, column)| renamed(Expr::Column(Column::from_name(name)), column));
        let exprs: Vec<Expr> = domain_exprs(&domain).chain(outputs).collect();
        let plan = LogicalPlanBuilder::from(whole).project(exprs);
        self.built(plan, domain)
    }

    /// True if the plan references the outer row, or reads rows that already carry the domain.
    fn needs_domain(&self, plan: &LogicalPlan) -> bool {
        let reads_work_table = plan.exists(|node| {
            Ok(matches!(node, LogicalPlan::TableScan(scan) if self.work_table(scan).is_some()))
        });
        outer_columns(plan).iter().any(|column| self.named.contains(column))
            || reads_work_table.unwrap_or(true)
    }

    fn work_table(&self, scan: &TableScan) -> Option<&WorkTable> {
        self.work.iter().rev().find(|work| work.before == scan.table_name.table())
    }

    /// Runs one recursion per domain value, all in lockstep.
    fn push_recursive(
        &mut self,
        query: &RecursiveQuery,
        types: &[SqlType],
    ) -> Result<Option<Pushed>, PlanError> {
        let outputs = query.static_term.schema().columns();
        let Some(start) = self.push(&query.static_term)? else { return Ok(None) };
        let domain: Vec<String> = start.domain.iter().map(|_| self.binder.fresh(DOMAIN)).collect();
        let own: Vec<String> = outputs.iter().map(|_| self.binder.fresh("step")).collect();
        let start = in_order(start, outputs, &domain, &own)?;
        let fields = start.schema().fields().iter();
        let fields: Vec<_> =
            fields.map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let name = self.binder.fresh("work");
        let schema = Arc::new(datafusion::arrow::datatypes::Schema::new(fields));
        let provider = Arc::new(CteWorkTable::new(&name, schema));
        self.work.push(WorkTable {
            before: query.name.clone(),
            name: name.clone(),
            provider,
            domain: domain.clone(),
            own: own.clone(),
        });
        let step = self.push(&query.recursive_term);
        self.work.pop();
        let Some(step) = step? else { return Ok(None) };
        let step = in_order(step, query.recursive_term.schema().columns(), &domain, &own)?;
        let whole = LogicalPlanBuilder::from(start)
            .to_recursive_query(name, step, query.is_distinct)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let whole = DistinctRecursion { types: types.to_vec(), input: whole }.into_plan();
        let mut columns = whole.schema().columns();
        let outputs = columns.split_off(domain.len());
        let exprs = outputs
            .into_iter()
            .zip(query.schema.columns())
            .map(|(from, to)| renamed(Expr::Column(from), to));
        let exprs: Vec<Expr> = domain_exprs(&columns).chain(exprs).collect();
        let plan = LogicalPlanBuilder::from(whole).project(exprs);
        self.built(plan, columns)
    }

    /// The rows of the step before, which have the domain's columns.
    fn push_work_table(&mut self, scan: &TableScan) -> Result<Option<Pushed>, PlanError> {
        let Some(work) = self.work_table(scan) else { return Ok(None) };
        let source = provider_as_source(work.provider.clone());
        let relation = TableReference::bare(work.name.clone());
        let column = |name: &String| Expr::Column(Column::new(Some(relation.clone()), name));
        let (carried, own) = (work.domain.clone(), work.own.clone());
        let positions: Vec<usize> = match &scan.projection {
            Some(positions) => positions.clone(),
            None => (0..own.len()).collect(),
        };
        let (mut exprs, mut domain) = (Vec::new(), Vec::new());
        for name in &carried {
            let fresh = self.binder.fresh(DOMAIN);
            exprs.push(column(name).alias(&fresh));
            domain.push(Column::from_name(fresh));
        }
        for (position, to) in positions.into_iter().zip(scan.projected_schema.columns()) {
            let Some(name) = own.get(position) else { return Ok(None) };
            exprs.push(renamed(column(name), to));
        }
        let plan = LogicalPlanBuilder::scan(relation.clone(), source, None)
            .and_then(|builder| builder.project(exprs));
        self.built(plan, domain)
    }

    /// The domain goes to the sides that need it: those that name the outer row, and the side whose rows are kept.
    fn push_join(&mut self, join: &Join) -> Result<Option<Pushed>, PlanError> {
        let (mut left, mut right) = (self.needs_domain(&join.left), self.needs_domain(&join.right));
        match join.join_type {
            JoinType::Inner => left |= !right,
            JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => {
                left = true;
            }
            JoinType::Right => right = true,
            _ => return Ok(None),
        }
        if join.null_aware {
            return Ok(None);
        }
        let side = |push: &mut Self, plan: &LogicalPlan, with: bool| {
            if with {
                return push.push(plan);
            }
            Ok(Some(Pushed { plan: plan.clone(), domain: Vec::new() }))
        };
        let Some(on_left) = side(self, &join.left, left)? else { return Ok(None) };
        let Some(on_right) = side(self, &join.right, right)? else { return Ok(None) };
        let domain = if left { on_left.domain.clone() } else { on_right.domain.clone() };
        let domain = match join.join_type {
            JoinType::Right => on_right.domain.clone(),
            _ => domain,
        };
        let equal = match join.null_equality {
            datafusion::common::NullEquality::NullEqualsNothing => Operator::Eq,
            datafusion::common::NullEquality::NullEqualsNull => Operator::IsNotDistinctFrom,
        };
        let mut terms = Vec::new();
        for (l, r) in &join.on {
            terms.push(datafusion::logical_expr::binary_expr(l.clone(), equal, r.clone()));
        }
        terms.extend(join.filter.clone());
        let condition = match terms.is_empty() {
            true => None,
            false => Some(self.replace(balanced(Operator::And, terms), &domain)?),
        };
        let keys: Vec<(Column, Column)> = match left && right {
            true => on_left.domain.into_iter().zip(on_right.domain).collect(),
            false => Vec::new(),
        };
        let plan = join_on_domain(on_left.plan, on_right.plan, &keys, join.join_type, condition)?;
        Ok(Some(Pushed { plan, domain }))
    }
}

/// The domain's columns and then the outputs, under these names.
fn in_order(
    pushed: Pushed,
    outputs: Vec<Column>,
    domain: &[String],
    own: &[String],
) -> Result<LogicalPlan, PlanError> {
    let columns = pushed.domain.into_iter().zip(domain).chain(outputs.into_iter().zip(own));
    let exprs: Vec<Expr> = columns.map(|(from, to)| Expr::Column(from).alias(to)).collect();
    project(pushed.plan, exprs)
}

fn domain_exprs(domain: &[Column]) -> impl Iterator<Item = Expr> {
    domain.iter().cloned().map(Expr::Column)
}

/// Aliases the expression to the name that the operators above use.
pub(super) fn renamed(expr: Expr, to: Column) -> Expr {
    if matches!(&expr, Expr::Column(column) if *column == to) {
        return expr;
    }
    let relation: Option<TableReference> = to.relation;
    expr.unalias().alias_qualified(relation, to.name)
}
