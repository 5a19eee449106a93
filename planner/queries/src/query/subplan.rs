//! Turns subqueries into calls, which the session runs when their value is needed (docs/adr/0030).
//!
//! A join computes a subquery in advance, and once for equal outer values. That is wrong if the
//! subquery has effects. Such a subquery becomes a query of its own, whose last parameters are the
//! outer values. Its place in the expression is taken by a call of `RoutineCall::SUBPLAN`.

use std::{collections::HashSet, sync::Arc};

use cortex_functions::{
    lower::{self as functions, balanced},
    registry::RoutineCall,
    walk::{Walk, WalkPlan},
};
use cortex_shard_api::{Datum, SqlType, TypeMod, value::arrow::plan_field};
use datafusion::{
    common::{
        Column,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Operator, expr::Placeholder},
};

use super::{
    BoundQuery, PlanColumn, Relational,
    effects::{has_effects, is_indexed},
    engine_error,
    expr::lower,
    locked::LockedSubquery,
    locked_per_row::locks_in,
    project,
    read_columns::{NamedFields, ReadColumns},
    set_returning::expand,
    volatile::{any_node, reads_recursion},
};
use crate::{
    PlanError,
    bind::{
        Binder, Clause, OutputColumn, TypedExpr,
        records::Constructor,
        typed::{Kind, OuterColumn, SubqueryExpr, SubqueryKind},
    },
    operators::{
        for_each_row::map_exprs,
        once::{OF_OUTER_ROW, Once, readers},
    },
    rows::Shape,
};

/// A subquery of one column that runs on demand.
#[derive(Clone, Debug)]
pub struct Subplan {
    pub query: BoundQuery,
    pub result: SubplanResult,
    /// The outer references that the call passes. Without any, the subplan runs at most once.
    arguments: Vec<Expr>,
}

impl Subplan {
    #[doc(hidden)]
    pub fn n_arguments(&self) -> usize {
        self.arguments.len()
    }
}

/// The value of a subplan's call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubplanResult {
    /// The value of the only row, or NULL.
    Scalar,
    /// Like `Scalar`, for a record whose fields are read by one call each. The last argument is the
    /// field. The subplan runs again when a field is read a second time.
    Fields,
    /// This value if a row has it. Otherwise NULL if a row has NULL, and else the opposite value.
    DecidedBy(bool),
    /// An array of all values.
    All,
}

/// The subplans of the statement that is being bound.
#[derive(Debug, Default)]
pub(crate) struct Subplans {
    is_enabled: bool,
    plans: Vec<Subplan>,
    /// The subplans of searches, and the columns that the finished queries read.
    pub(super) searches: Vec<NamedFields>,
    pub(super) read: ReadColumns,
    /// The `Once` nodes whose rows the statement shares with its subplans.
    pub shared_rows: HashSet<String>,
    /// True if a plan may have rows that are named by `OF_OUTER_ROW`.
    pub has_correlated_with: bool,
}

/// An outer reference in a plan, and its value in the enclosing query.
type Argument = (Expr, TypedExpr);

/// Lets a shape read the outer columns from parameters. Until `take_subplans`, their numbers are
/// above those of any statement.
pub(super) fn with_arguments(shape: Shape, arguments: &[Argument]) -> Option<Shape> {
    let numbered =
        arguments.iter().zip(1 << 16..).map(|(argument, index)| match &argument.1.kind {
            Kind::Column { column, .. } => Some(((column.instance, column.position), index)),
            _ => None,
        });
    Some(Shape { arguments: numbered.collect::<Option<_>>()?, ..shape })
}

/// True if a plan locks rows. The session takes no locks for a subplan.
pub(super) fn has_locks(plan: &LogicalPlan) -> bool {
    !LockedSubquery::all_in(plan).is_empty() || !locks_in(plan).is_empty()
}

fn value_of(column: &PlanColumn) -> TypedExpr {
    TypedExpr::new(Kind::Plan(Expr::Column(column.column.clone())), column.ty)
}

/// Changes the description of a subplan's call.
fn change_call(expr: &mut TypedExpr, change: impl FnOnce(&mut RoutineCall)) {
    if let Kind::Call { call, .. } = &mut expr.kind
        && let Some(mut routine) = RoutineCall::of(&call.signature)
        && routine.routine == RoutineCall::SUBPLAN
    {
        change(&mut routine);
        *call = Arc::new(routine.resolved());
    }
}

/// Lets an uncorrelated subplan in a term of WHERE run before the scan, which its value can then
/// narrow. PostgreSQL does the same with an index or a join.
pub(super) fn run_keys_first(term: &mut TypedExpr) {
    fn run_first(value: &mut TypedExpr) {
        match &mut value.kind {
            Kind::Cast { arg, .. } => run_first(arg),
            _ => change_call(value, |call| call.is_volatile = call.args.len() > 1),
        }
    }
    match &mut term.kind {
        Kind::Quantified { left, array, all: false, .. } if is_indexed(left) => run_first(array),
        Kind::Call { args, .. } if args.len() == 2 && args.iter().any(is_indexed) => {
            args.iter_mut().for_each(run_first);
        }
        _ => {}
    }
}

impl Binder<'_> {
    /// Allows subplans. The caller must run the result of `take_subplans` with the statement.
    pub fn enable_subplans(&mut self) {
        self.routines.subplans.is_enabled = true;
    }

    /// Returns the subplans by their numbers. Their arguments follow the statement's parameters.
    pub fn take_subplans(&mut self, n_parameters: usize) -> Result<Vec<Subplan>, PlanError> {
        let mut plans = std::mem::take(&mut self.routines.subplans.plans);
        let Subplans { searches, read, .. } = &mut self.routines.subplans;
        for (number, fields) in searches.drain(..) {
            read.prune(&mut plans[number].query.plan, &fields).map_err(engine_error)?;
        }
        for Subplan { query, arguments, .. } in &mut plans {
            let in_shape = query.shape.iter_mut().flat_map(|it| &mut Arc::make_mut(it).arguments);
            in_shape.zip(n_parameters..).for_each(|(argument, index)| argument.1 = index);
            let mut as_parameters = |expr: Expr| {
                expr.transform(|expr| {
                    Ok(match (arguments.iter().position(|it| *it == expr), expr) {
                        (Some(at), Expr::OuterReferenceColumn(field, _)) => {
                            let id = format!("${}", n_parameters + at + 1);
                            Transformed::yes(Expr::Placeholder(Placeholder {
                                id,
                                field: Some(field),
                            }))
                        }
                        (_, expr) => Transformed::no(expr),
                    })
                })
            };
            query.plan = map_exprs(std::mem::take(&mut query.plan), &mut as_parameters)
                .map_err(engine_error)?;
        }
        Ok(plans)
    }

    /// Returns true if a subquery must become a subplan. ON CONFLICT has no query to join it with.
    pub(super) fn needs_subplan(&self, plan: &LogicalPlan, clause: Clause) -> bool {
        self.routines.subplans.is_enabled
            && (matches!(clause, Clause::OnConflict)
                || has_effects(plan)
                || self.defines_correlated_with(plan))
    }

    /// True for the shared rows of a correlated WITH query whose scope has ended.
    fn is_closed_with(&self, node: &LogicalPlan) -> bool {
        Once::correlated_name(node).is_some_and(|name| {
            self.ctes.iter().all(|it| Once::correlated_name(&it.relational.plan) != Some(name))
        })
    }

    /// True if a plan has all readers of a correlated WITH query. It must then run for one outer row
    /// at a time, so that they can share their rows.
    pub(super) fn defines_correlated_with(&self, plan: &LogicalPlan) -> bool {
        self.routines.subplans.has_correlated_with
            && plan
                .walk_with_subqueries(|node| {
                    Ok(match self.is_closed_with(node) {
                        true => TreeNodeRecursion::Stop,
                        false => TreeNodeRecursion::Continue,
                    })
                })
                .is_ok_and(|it| it == TreeNodeRecursion::Stop)
    }

    fn repeated_in(plan: &LogicalPlan, queries: &[LogicalPlan]) -> Vec<LogicalPlan> {
        let is_repeated = |query: &&LogicalPlan| {
            let mut n_reads = 0;
            let mut count = |node: &LogicalPlan| {
                n_reads += usize::from(node == *query);
                Ok(n_reads > 1)
            };
            let outer = plan.all_out_ref_exprs();
            query.all_out_ref_exprs().iter().all(|it| outer.contains(it))
                && any_node(plan, &mut count).unwrap_or(false)
        };
        queries.iter().filter(is_repeated).cloned().collect()
    }

    /// Lets all readers of a correlated query share its rows, in a plan that runs for one outer row.
    pub(super) fn share_with(
        &mut self,
        mut plan: LogicalPlan,
        name: &str,
    ) -> Result<LogicalPlan, PlanError> {
        if self.defines_correlated_with(&plan) {
            let rename = |node: LogicalPlan| {
                Ok(match Once::of(&node).filter(|_| self.is_closed_with(&node)) {
                    Some(once) => {
                        let name = once.name.as_ref().map(|old| format!("{name} {old}"));
                        Transformed::yes(Once { name, ..once.clone() }.into_plan())
                    }
                    None => Transformed::no(node),
                })
            };
            plan = plan.rewrite_up_with_subqueries(rename).map_err(engine_error)?.data;
        }
        // A later query can contain an earlier one, and would not be recognized after its change.
        for query in Self::repeated_in(&plan, &self.repeated_rows).into_iter().rev() {
            let name = Some(self.fresh(name));
            let shared = Once { kept: Vec::new(), name, input: query.clone() }.into_plan();
            let replace = |node: LogicalPlan| {
                Ok(if node == query {
                    Transformed::yes(shared.clone())
                } else {
                    Transformed::no(node)
                })
            };
            plan = plan.rewrite_up_with_subqueries(replace).map_err(engine_error)?.data;
        }
        Ok(plan)
    }

    /// Returns a subquery expression as a call if it needs a subplan, and otherwise unchanged.
    pub(super) fn on_demand(
        &mut self,
        mut expr: TypedExpr,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if matches!(&expr.kind, Kind::Subquery(it) if self.needs_subplan(&it.plan, clause)) {
            self.subplans_in(&mut expr)?;
        } else if matches!(&expr.kind, Kind::Subquery(it) if self.is_set_apart(it)) {
            self.run_once_on_demand(&mut expr)?;
        }
        Ok(expr)
    }

    /// Replaces an uncorrelated subquery without effects by a call, which is a constant of the
    /// statement.
    pub(super) fn run_once_on_demand(&mut self, expr: &mut TypedExpr) -> Result<(), PlanError> {
        let Kind::Subquery(subquery) = &expr.kind else { return Ok(()) };
        // Any other comparison would be a call for each row.
        let is_one_call = match &subquery.kind {
            SubqueryKind::Quantified { left, right, .. } => {
                left.len() == 1 && right.iter().all(|it| it.ty.ty.element().is_none())
            }
            _ => true,
        };
        if is_one_call
            && !has_locks(&subquery.plan)
            && let Some(mut call) = self.call_of(subquery, expr.ty)?
        {
            let value = match &mut call.kind {
                Kind::Quantified { array, .. } => array,
                _ => &mut call,
            };
            change_call(value, |it| it.is_volatile = it.args.len() > 1);
            *expr = call.with_collation(expr.collation()).at(expr.position);
        }
        Ok(())
    }

    /// Replaces the subqueries of an expression with calls.
    pub(crate) fn subplans_in(&mut self, expr: &mut TypedExpr) -> Result<(), PlanError> {
        expr.children_mut().into_iter().try_for_each(|child| self.subplans_in(child))?;
        if let Kind::Subquery(subquery) = &expr.kind
            && let Some(call) = self.call_of(subquery, expr.ty)?
        {
            *expr = call.with_collation(expr.collation()).at(expr.position);
        }
        Ok(())
    }

    fn call_of(
        &mut self,
        subquery: &SubqueryExpr,
        ty: TypeMod,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let mut plan = LogicalPlan::clone(&subquery.plan);
        let Some(mut arguments) = self.outer_arguments(&plan, &subquery.outer) else {
            return Ok(None);
        };
        let result = match &subquery.kind {
            SubqueryKind::Scalar | SubqueryKind::Array => SubplanResult::Scalar,
            SubqueryKind::Exists => SubplanResult::DecidedBy(true),
            SubqueryKind::Field(_) => return Ok(None),
            SubqueryKind::Quantified { left, comparisons, right, all } => {
                if let ([left], [call], [right], []) =
                    (&left[..], &comparisons[..], &right[..], &arguments[..])
                    && right.ty.ty.element().is_none()
                    && let Some(array) = right.ty.ty.array()
                {
                    let plan = project(plan, [lower(right)?.alias(self.fresh("element"))])?;
                    let mut values =
                        self.add_subplan((plan, None), right.ty, SubplanResult::All, arguments)?;
                    values.ty = array.into();
                    change_call(&mut values, |call| call.returns = array.into());
                    let (left, array, call) =
                        (Box::new(left.clone()), Box::new(values), call.clone());
                    return Ok(Some(TypedExpr::boolean(Kind::Quantified {
                        left,
                        array,
                        call,
                        all: *all,
                    })));
                }
                if arguments.is_empty() {
                    // Only the comparison repeats for each outer row.
                    let name = self.fresh("rows");
                    self.routines.subplans.shared_rows.insert(name.clone());
                    plan = Once { kept: Vec::new(), name: Some(name), input: plan }.into_plan();
                }
                let mut terms = Vec::new();
                for ((left, right), call) in left.iter().zip(right).zip(comparisons) {
                    let name = self.fresh("compared");
                    let field = Arc::new(plan_field(&name, left.ty, true));
                    let outer = Expr::OuterReferenceColumn(field, Column::from_name(name));
                    terms.push(functions::call(
                        call,
                        vec![(outer.clone(), left.ty), (lower(right)?, right.ty)],
                    ));
                    arguments.push((outer, left.clone()));
                }
                let compared = balanced(Operator::And, terms).alias(self.fresh("compared"));
                plan = project(super::volatile::computed_once(plan), [compared])?;
                SubplanResult::DecidedBy(!all)
            }
        };
        self.add_subplan((plan, None), ty, result, arguments).map(Some)
    }

    /// Returns the columns of a subquery's only row as calls, unless each would repeat its effects.
    pub(super) fn fields_on_demand(
        &mut self,
        rows: &Relational,
        outer: &[OuterColumn],
        clause: Clause,
    ) -> Result<Option<Vec<TypedExpr>>, PlanError> {
        let Some(arguments) = self.outer_arguments(&rows.plan, outer) else { return Ok(None) };
        let result = match clause {
            Clause::OnConflict if !arguments.is_empty() => SubplanResult::Fields,
            _ if arguments.is_empty() || !has_effects(&rows.plan) => SubplanResult::Scalar,
            Clause::Update => SubplanResult::Fields,
            _ => return Ok(None),
        };
        let record = self.add_record_subplan(rows, result, arguments)?;
        self.fields_of_record(&record, &rows.columns, result).map(Some)
    }

    /// Returns a correlated subquery in FROM as the set that a subplan returns, if it has effects.
    /// A subplan finds its rows by the outer values, whereas `ForEachRow` would scan its tables.
    pub(super) fn rows_on_demand(&mut self, rows: Relational) -> Result<Relational, PlanError> {
        let mut is_costly =
            |it: &LogicalPlan| Ok(matches!(it, LogicalPlan::TableScan(_) | LogicalPlan::Limit(_)));
        let is_needed = !self.outer.is_empty()
            && (has_effects(&rows.plan) && any_node(&rows.plan, &mut is_costly)?
                || self.defines_correlated_with(&rows.plan));
        if !is_needed {
            return Ok(rows);
        }
        let Some(arguments) = self.outer_arguments(&rows.plan, &[]).filter(|it| !it.is_empty())
        else {
            return Ok(rows);
        };
        self.rows_of_subplan(rows, arguments, false)
    }

    pub(super) fn rows_of_subplan(
        &mut self,
        rows: Relational,
        arguments: Vec<Argument>,
        is_search: bool,
    ) -> Result<Relational, PlanError> {
        let had_calls = self.routines.has_calls;
        let mut call = self.add_record_subplan(&rows, SubplanResult::All, arguments)?;
        change_call(&mut call, |call| (call.returns_set, call.is_volatile) = (true, !is_search));
        // A function with a search may still be inlined, so that call counts once its query ends.
        self.routines.has_calls = had_calls || !is_search;
        let one_row = LogicalPlanBuilder::empty(true).build().map_err(engine_error)?;
        let (plan, records) = expand(self, one_row, &[call], false, false, "record", true)?;
        let fields =
            self.fields_of_record(&value_of(&records[0]), &rows.columns, SubplanResult::All)?;
        let names =
            Vec::from_iter(rows.columns.iter().map(|it| (it.column.clone(), self.fresh(&it.name))));
        let named = fields.iter().zip(&names).map(|(field, it)| Ok(lower(field)?.alias(&it.1)));
        let plan = project(plan, named.collect::<Result<Vec<_>, PlanError>>()?)?;
        let renamed = names.iter().map(|(own, name)| {
            Expr::Column(Column::from_name(name)).alias_qualified(own.relation.clone(), &own.name)
        });
        let plan = project(plan, renamed)?;
        let Subplans { plans, searches, .. } = &mut self.routines.subplans;
        searches.extend(is_search.then_some((plans.len() - 1, names)));
        Ok(Relational::new(plan, rows.columns))
    }

    fn add_record_subplan(
        &mut self,
        rows: &Relational,
        result: SubplanResult,
        arguments: Vec<Argument>,
    ) -> Result<TypedExpr, PlanError> {
        let record_of = |fields: Vec<TypedExpr>| {
            Constructor { names: vec![String::new(); fields.len()], fields, exists: None }
                .into_record(-1)
        };
        let record = record_of(rows.columns.iter().map(value_of).collect())?;
        let plan = project(rows.plan.clone(), [lower(&record)?.alias(self.fresh("record"))])?;
        let search = rows.shape.as_deref().filter(|it| it.may_search());
        let around =
            search.and_then(|it| with_arguments(self.shape_around(it.clone())?, &arguments));
        let mut shape = around.filter(Shape::has_search);
        if let Some(shape) = &mut shape {
            shape.items = vec![record_of(std::mem::take(&mut shape.items))?];
        }
        self.add_subplan((plan, shape.map(Arc::new)), record.ty, result, arguments)
    }

    fn fields_of_record(
        &mut self,
        record: &TypedExpr,
        columns: &[PlanColumn],
        result: SubplanResult,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let field = |(at, column): (usize, &PlanColumn)| {
            let mut record = record.clone();
            if let (SubplanResult::Fields, Kind::Call { args, .. }) = (result, &mut record.kind) {
                args.push(TypedExpr::literal(Datum::Int8(at as i64), SqlType::Int8));
                change_call(&mut record, |call| call.args.push(SqlType::Int8.into()));
            }
            Ok(self.field_at(record, at, column.ty)?.with_collation(column.collated))
        };
        columns.iter().enumerate().map(field).collect()
    }

    /// Returns the outer values of a plan, or `None` if it cannot run apart from its statement.
    /// `own` are the columns that it reads of the query which is being bound.
    pub(super) fn outer_arguments(
        &self,
        plan: &LogicalPlan,
        own: &[OuterColumn],
    ) -> Option<Vec<Argument>> {
        if !self.routines.subplans.is_enabled || reads_recursion(plan) {
            return None;
        }
        let argument = |reference: Expr| {
            let Expr::OuterReferenceColumn(_, name) = &reference else { return None };
            let levels = [own].into_iter().chain(self.outer_used.iter().rev().map(Vec::as_slice));
            let (level, outer) = levels.enumerate().find_map(|(level, used)| {
                Some((level, used.iter().find(|it| it.column.column == *name)?))
            })?;
            let value = match outer.aggregate.as_deref().filter(|_| level == 0) {
                Some(aggregate) => aggregate.clone(),
                None => {
                    TypedExpr::new(Kind::Column { column: outer.column.clone(), level }, outer.ty)
                }
            };
            Some((reference, value.at(outer.position)))
        };
        plan.all_out_ref_exprs().into_iter().map(argument).collect()
    }

    /// Registers a plan with one column of type `ty`, and returns its call.
    fn add_subplan(
        &mut self,
        (plan, shape): (LogicalPlan, Option<Arc<Shape>>),
        ty: TypeMod,
        result: SubplanResult,
        arguments: Vec<Argument>,
    ) -> Result<TypedExpr, PlanError> {
        let plan = self.share_with(plan, "rows")?;
        let read = readers(&plan).map_err(engine_error)?;
        for cte in self.ctes.iter().filter(|_| !read.is_empty()) {
            let names = readers(&cte.relational.plan).map_err(engine_error)?.into_keys();
            let names = names.filter(|it| read.contains_key(it) && !it.starts_with(OF_OUTER_ROW));
            self.routines.subplans.shared_rows.extend(names);
        }
        let columns = vec![OutputColumn { name: String::new(), ty, source: (0, 0) }];
        let query = BoundQuery { plan, columns, collated: Vec::new(), locking: Vec::new(), shape };
        let query = self.settle_barriers(query)?;
        let (arguments, mut args): (Vec<_>, Vec<_>) = arguments.into_iter().unzip();
        let plans = &mut self.routines.subplans.plans;
        args.insert(0, TypedExpr::literal(Datum::Int8(plans.len() as i64), SqlType::Int8));
        plans.push(Subplan { query, result, arguments });
        self.routines.has_calls = true;
        let call = RoutineCall {
            routine: RoutineCall::SUBPLAN,
            args: args.iter().map(|it| it.ty).collect(),
            returns: ty,
            returns_set: false,
            is_volatile: true,
            collation: None,
        };
        Ok(TypedExpr::new(Kind::Call { call: Arc::new(call.resolved()), args }, ty))
    }
}
