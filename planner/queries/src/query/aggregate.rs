//! Plans GROUP BY, aggregates and HAVING.
//!
//! One aggregation computes all aggregates of a query, and the expressions above it reference its
//! columns. Rows are grouped by comparison keys, so 1.0 and 1.00 form one group, which shows its
//! least value. Grouping sets become a UNION ALL of one aggregation per set.

use cortex_functions::lower as functions;
use cortex_shard_api::{Datum, SqlType};
use datafusion::{
    common::Column,
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SortExpr},
};
use sqlparser::ast::{Expr as AstExpr, GroupByExpr};

use super::{
    call_inputs::filtered,
    engine_error,
    expr::{function_name, key, lower},
    finish::{check_groupable, is_representative, minimum},
    grouped, project,
    select::Item,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        names::fold_ident,
        typed::{ColumnRef, Kind, OuterColumn, TypedExpr},
        write::is_stable,
    },
};

/// Maximum number of grouping sets, as in PostgreSQL.
const GROUPING_SETS_MAX: usize = 4096;

/// The grouping expressions and sets of a query.
#[derive(Debug)]
pub(super) struct Groups {
    pub exprs: Vec<TypedExpr>,
    /// Positions in `exprs`, one list for each grouping set.
    pub sets: Vec<Vec<usize>>,
    /// For each of `exprs`: the select item that GROUP BY names, if an earlier item is equal to it.
    repeated: Vec<Option<usize>>,
}

impl Groups {
    /// Returns the expressions that every grouping set contains.
    fn common(&self) -> Vec<&TypedExpr> {
        let is_common = |index: &usize| self.sets.iter().all(|set| set.contains(index));
        (0..self.exprs.len()).filter(is_common).map(|index| &self.exprs[index]).collect()
    }
}

impl Default for Groups {
    /// One group: the whole input.
    fn default() -> Self {
        Groups { exprs: Vec::new(), sets: vec![Vec::new()], repeated: Vec::new() }
    }
}

impl Binder<'_> {
    pub(super) fn bind_group_by(
        &mut self,
        group_by: &GroupByExpr,
        items: &[Item],
        scope: &Scope,
    ) -> Result<Option<Groups>, PlanError> {
        let is_distinct = cortex_sql_parser::marks::is_distinct_grouping(group_by);
        let list = match group_by {
            GroupByExpr::Expressions(list, modifiers) if is_distinct || modifiers.is_empty() => {
                list
            }
            _ => {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "GROUP BY ALL and WITH ROLLUP are not PostgreSQL",
                ));
            }
        };
        if list.is_empty() {
            return Ok(None);
        }
        let mut groups = Groups::default();
        for item in list {
            let sets = self.group_item(item, items, scope, &mut groups)?;
            // The grouping sets are the cross product of the items' sets.
            groups.sets = groups
                .sets
                .iter()
                .flat_map(|left| {
                    sets.iter().map(move |right| {
                        let mut both = left.clone();
                        both.extend(right.iter().filter(|index| !left.contains(index)));
                        both
                    })
                })
                .collect();
            if groups.sets.len() > GROUPING_SETS_MAX {
                return Err(PlanError::new(
                    PlanErrorKind::TooComplex,
                    format!("too many grouping sets present (maximum {GROUPING_SETS_MAX})"),
                ));
            }
        }
        if is_distinct {
            let mut seen = std::collections::HashSet::new();
            groups.sets.retain(|set| {
                let mut members = set.clone();
                members.sort_unstable();
                seen.insert(members)
            });
        }
        Ok(Some(groups))
    }

    /// The grouping sets of one item of GROUP BY.
    fn group_item(
        &mut self,
        item: &AstExpr,
        items: &[Item],
        scope: &Scope,
        groups: &mut Groups,
    ) -> Result<Vec<Vec<usize>>, PlanError> {
        let mut lists = |binder: &mut Self, lists: &[Vec<AstExpr>]| {
            lists
                .iter()
                .map(|list| binder.group_list(list, items, scope, groups))
                .collect::<Result<Vec<_>, _>>()
        };
        Ok(match item {
            AstExpr::GroupingSets(sets) => {
                let mut all = Vec::new();
                for set in sets {
                    match set.as_slice() {
                        [
                            nested @ (AstExpr::Rollup(_)
                            | AstExpr::Cube(_)
                            | AstExpr::GroupingSets(_)),
                        ] => {
                            all.extend(self.group_item(nested, items, scope, groups)?);
                        }
                        list => all.push(self.group_list(list, items, scope, groups)?),
                    }
                }
                all
            }
            AstExpr::Rollup(elements) => {
                let parts = lists(self, elements)?;
                (0..=parts.len()).rev().map(|taken| parts[..taken].concat()).collect()
            }
            AstExpr::Cube(elements) => {
                let parts = lists(self, elements)?;
                if parts.len() > 12 {
                    return Err(PlanError::new(
                        PlanErrorKind::TooComplex,
                        "CUBE is limited to 12 elements",
                    ));
                }
                let count = parts.len();
                (0..1_usize << count)
                    .rev()
                    .map(|mask| {
                        (0..count)
                            .filter(|bit| mask & (1 << (count - 1 - bit)) != 0)
                            .flat_map(|bit| parts[bit].clone())
                            .collect()
                    })
                    .collect()
            }
            AstExpr::Tuple(list) => vec![self.group_list(list, items, scope, groups)?],
            single => vec![self.group_list(std::slice::from_ref(single), items, scope, groups)?],
        })
    }

    fn group_list(
        &mut self,
        list: &[AstExpr],
        items: &[Item],
        scope: &Scope,
        groups: &mut Groups,
    ) -> Result<Vec<usize>, PlanError> {
        let mut positions = Vec::new();
        for expr in list {
            if let AstExpr::Tuple(inner) = expr {
                positions.extend(self.group_list(inner, items, scope, groups)?);
                continue;
            }
            let (bound, output) = self.group_expr(expr, items, scope)?;
            let repeated = output.filter(|at| items[..*at].iter().any(|it| it.expr.same(&bound)));
            let mut known = groups.exprs.iter().zip(&groups.repeated);
            let index = match known.position(|(it, item)| it.same(&bound) && *item == repeated) {
                Some(index) => index,
                None => {
                    groups.exprs.push(bound);
                    groups.repeated.push(repeated);
                    groups.exprs.len() - 1
                }
            };
            if !positions.contains(&index) {
                positions.push(index);
            }
        }
        Ok(positions)
    }

    /// Gives equal select items that are grouped by separately their own columns. In
    /// `SELECT a x, a y ... GROUP BY x, ROLLUP (y)`, only `y` becomes NULL.
    pub(super) fn separate_repeated_items(
        &mut self,
        mut plan: LogicalPlan,
        groups: &mut Groups,
        items: &mut [Item],
    ) -> Result<LogicalPlan, PlanError> {
        for index in 0..groups.exprs.len() {
            let Some(item) = groups.repeated[index] else { continue };
            if groups.exprs.iter().filter(|it| it.same(&groups.exprs[index])).count() == 1 {
                continue;
            }
            let group = &mut groups.exprs[index];
            plan = self.project_subqueries(plan, &mut [&mut *group])?;
            let name = self.fresh("repeated");
            let mut exprs: Vec<Expr> =
                plan.schema().columns().into_iter().map(Expr::Column).collect();
            exprs.push(lower(group)?.alias(&name));
            plan = project(plan, exprs)?;
            group.kind = Kind::Plan(Expr::Column(Column::from_name(name)));
            items[item].expr = group.clone();
        }
        Ok(plan)
    }

    /// Returns the expression, and the select item that it names. A column of FROM takes
    /// precedence over an output name.
    fn group_expr(
        &mut self,
        expr: &AstExpr,
        items: &[Item],
        scope: &Scope,
    ) -> Result<(TypedExpr, Option<usize>), PlanError> {
        let is_column = match expr {
            AstExpr::Identifier(ident) => {
                let name = fold_ident(ident);
                scope.visible.iter().any(|column| column.name == name)
            }
            _ => false,
        };
        let output = match is_column {
            true => None,
            false => self.output_reference(expr, items, Clause::GroupBy)?,
        };
        let bound = match output {
            Some(index) => {
                let expr = items[index].expr.clone();
                if expr.has_aggregate() {
                    return Err(PlanError::new(
                        PlanErrorKind::Grouping,
                        "aggregate functions are not allowed in GROUP BY",
                    )
                    .at(expr.position));
                }
                if expr.has_window() {
                    return Err(PlanError::new(
                        PlanErrorKind::Windowing,
                        "window functions are not allowed in GROUP BY",
                    )
                    .at(expr.position));
                }
                self.default_to_text(expr)?
            }
            None => {
                let bound = self.bind_typed(expr, scope, Clause::GroupBy)?;
                items.iter().find(|it| it.is_written_as(expr)).map_or(bound, |it| it.expr.clone())
            }
        };
        check_groupable(&bound)?;
        bound.check_collation()?;
        Ok((bound, output))
    }

    /// Aggregates `plan` and makes `exprs` name the results. The plan also gets a column for each
    /// of its aggregates that a subquery contains.
    pub(super) fn aggregate(
        &mut self,
        plan: LogicalPlan,
        groups: Groups,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let mut lifted: Vec<(Column, TypedExpr)> = Vec::new();
        exprs.iter().for_each(|expr| collect_lifted(expr, &mut lifted));
        let mut all: Vec<&mut TypedExpr> = exprs.iter_mut().map(|expr| &mut **expr).collect();
        all.extend(lifted.iter_mut().map(|(_, value)| value));
        let plan = self.aggregate_exprs(plan, groups, &mut all)?;
        if lifted.is_empty() {
            return Ok(plan);
        }
        let mut columns: Vec<Expr> =
            plan.schema().columns().into_iter().map(Expr::Column).collect();
        for (column, value) in lifted {
            columns.push(lower(&value)?.alias(column.name));
        }
        project(plan, columns)
    }

    fn aggregate_exprs(
        &mut self,
        plan: LogicalPlan,
        mut groups: Groups,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let mut calls = Vec::new();
        let single_set = groups.sets.len() == 1;
        let written = groups.exprs.len();
        for expr in exprs.iter() {
            check_direct_arguments(expr, &groups)?;
        }
        for expr in exprs.iter() {
            collect(expr, &mut groups, &mut calls)?;
        }
        self.note_determined(&groups.exprs[written..]);
        // Columns that the primary key determines are grouped by, too.
        for set in &mut groups.sets {
            set.extend(written..groups.exprs.len());
        }
        let originals = groups.exprs.clone();
        let original_calls = calls.clone();
        calls.iter_mut().for_each(filter_volatile);
        let order = match calls.iter().any(lists_rows) {
            true if calls.iter().any(super::input_order::joins_subquery) => {
                self.order_before_joins(&plan)?
            }
            true => self.input_order(&plan)?,
            false => None,
        };
        let (plan, order) = order.unwrap_or((plan, Vec::new()));
        let mut inputs: Vec<&mut TypedExpr> = groups.exprs.iter_mut().collect();
        for call in &mut calls {
            inputs.extend(call.children_mut());
        }
        let plan = self.project_arguments(plan, &mut inputs)?;
        let plan = self.project_volatile(plan, &mut inputs)?;
        let mut aggregation =
            Aggregation { parts: Vec::new(), finished: Vec::new(), groups: Vec::new() };
        for call in &calls {
            self.lower_call(call, &order, &mut aggregation)?;
        }
        for group in &groups.exprs {
            aggregation.groups.push(self.group_column(group));
        }
        let groupings = collect_groupings(exprs, &originals)?;
        let plan = match groups.sets.as_slice() {
            [only] => aggregate_set(&plan, &groups.exprs, only, &aggregation)?,
            sets => {
                let plan = self.steady(plan)?;
                self.union_sets(&plan, &groups.exprs, sets, &aggregation, &groupings)?
            }
        };
        let calls = original_calls.into_iter().map(Some).collect();
        let mut rewrite = Rewrite { originals, calls, aggregation, groupings, single_set };
        for expr in exprs.iter_mut() {
            rewrite.apply(expr)?;
        }
        Ok(plan)
    }

    fn lower_call(
        &mut self,
        expr: &TypedExpr,
        input_order: &[SortExpr],
        aggregation: &mut Aggregation,
    ) -> Result<(), PlanError> {
        let Kind::Aggregate(call) = &expr.kind else {
            return Err(PlanError::new(PlanErrorKind::Internal, "not an aggregate"));
        };
        let args = call
            .args
            .iter()
            .map(|arg| {
                let arg = filtered(arg, call.filter.as_ref());
                Ok((lower(&arg)?, arg.ty))
            })
            .collect::<Result<Vec<_>, PlanError>>()?;
        let filter = match &call.filter {
            Some(filter) => Some(lower(filter)?),
            None => None,
        };
        let mut order_by = call
            .order_by
            .iter()
            .map(|sort| {
                let expr = filtered(&sort.expr, call.filter.as_ref());
                Ok((key(&expr)?, sort.ascending, sort.nulls_first))
            })
            .collect::<Result<Vec<_>, PlanError>>()?;
        if lists_rows(expr) {
            let keys = input_order.iter().cloned();
            order_by.extend(keys.map(|key| (key.expr, key.asc, key.nulls_first)));
        }
        let lowered = functions::aggregate(&call.call, args, call.distinct, filter, order_by)
            .map_err(|error| PlanError::from(error).at(expr.position))?;
        let mut columns = Vec::new();
        for part in &lowered.parts {
            let known = aggregation.parts.iter().find(|(_, other)| other == part);
            let name = match known {
                Some((name, _)) => name.clone(),
                None => {
                    let name = self.fresh("aggregate");
                    aggregation.parts.push((name.clone(), part.clone()));
                    name
                }
            };
            columns.push(Expr::Column(Column::from_name(name)));
        }
        aggregation.finished.push(lowered.finish(columns));
        Ok(())
    }

    /// The column that a group expression becomes. A plain column keeps its name: correlated subqueries above may use it.
    fn group_column(&mut self, group: &TypedExpr) -> Column {
        match &group.kind {
            Kind::Column { column, level: 0 } => column.column.clone(),
            Kind::Plan(Expr::Column(column)) => column.clone(),
            _ => Column::from_name(self.fresh("group")),
        }
    }

    fn union_sets(
        &mut self,
        plan: &LogicalPlan,
        groups: &[TypedExpr],
        sets: &[Vec<usize>],
        aggregation: &Aggregation,
        groupings: &[(TypedExpr, Vec<usize>)],
    ) -> Result<LogicalPlan, PlanError> {
        // Use unqualified names inside, and the columns' own names outside.
        let names: Vec<String> = groups.iter().map(|_| self.fresh("group")).collect();
        let mut whole: Option<LogicalPlanBuilder> = None;
        for set in sets {
            let aggregated = aggregate_set(plan, groups, set, aggregation)?;
            let mut exprs = Vec::new();
            for (index, group) in groups.iter().enumerate() {
                let value = if set.contains(&index) {
                    Expr::Column(aggregation.groups[index].clone())
                } else {
                    functions::literal(&Datum::Null, group.ty.ty)?
                };
                exprs.push(value.alias(&names[index]));
            }
            for (name, _) in &aggregation.parts {
                exprs.push(Expr::Column(Column::from_name(name)).alias(name));
            }
            for (number, (_, args)) in groupings.iter().enumerate() {
                let bits = args
                    .iter()
                    .fold(0, |bits, index| (bits << 1) | i32::from(!set.contains(index)));
                let value = functions::literal(&Datum::Int4(bits), SqlType::Int4)?;
                exprs.push(value.alias(grouping_name(number)));
            }
            let part = project(aggregated, exprs)?;
            whole = Some(match whole {
                None => LogicalPlanBuilder::from(part),
                Some(builder) => builder.union(part).map_err(engine_error)?,
            });
        }
        let Some(builder) = whole else {
            return Err(PlanError::new(PlanErrorKind::Internal, "no grouping sets"));
        };
        let mut exprs = Vec::new();
        for (name, column) in names.iter().zip(&aggregation.groups) {
            let value = Expr::Column(Column::from_name(name));
            exprs.push(value.alias_qualified(column.relation.clone(), &column.name));
        }
        for (name, _) in &aggregation.parts {
            exprs.push(Expr::Column(Column::from_name(name)));
        }
        for number in 0..groupings.len() {
            exprs.push(Expr::Column(Column::from_name(grouping_name(number))));
        }
        builder.project(exprs).and_then(|builder| builder.build()).map_err(engine_error)
    }
}

/// Finds the aggregates of this query inside subqueries, with the columns that replace them.
fn collect_lifted(expr: &TypedExpr, lifted: &mut Vec<(Column, TypedExpr)>) {
    if let Kind::Subquery(subquery) = &expr.kind {
        for OuterColumn { column, aggregate, .. } in &subquery.outer {
            if let Some(value) = aggregate
                && !lifted.iter().any(|(known, _)| *known == column.column)
            {
                lifted.push((column.column.clone(), TypedExpr::clone(value)));
            }
        }
    }
    expr.children().into_iter().for_each(|child| collect_lifted(child, lifted));
}

/// Rejects a direct argument that is NULL in some grouping sets: it is computed from the input
/// rows.
fn check_direct_arguments(expr: &TypedExpr, groups: &Groups) -> Result<(), PlanError> {
    let Kind::Aggregate(call) = &expr.kind else {
        return expr.children().into_iter().try_for_each(|it| check_direct_arguments(it, groups));
    };
    let mut varies = |part: &TypedExpr| {
        groups.exprs.iter().any(|it| it.same(part))
            && !groups.common().iter().any(|it| it.same(part))
    };
    match call.direct.iter().find(|arg| arg.any(&mut varies)) {
        None => Ok(()),
        Some(arg) => Err(PlanError::unsupported(
            "a direct argument that only some grouping sets contain is not supported",
            "Write one query for each grouping set, and combine them with UNION ALL.",
        )
        .at(arg.position)),
    }
}

fn grouping_name(number: usize) -> String {
    format!("grouping#{number}")
}

/// The aggregates of a query as they are computed.
struct Aggregation {
    /// Column name and expression of each part.
    parts: Vec<(String, Expr)>,
    /// For each call: its value from the parts' columns.
    finished: Vec<Expr>,
    /// For each group expression: its column afterwards.
    groups: Vec<Column>,
}

/// The aggregation of one grouping set.
fn aggregate_set(
    plan: &LogicalPlan,
    groups: &[TypedExpr],
    set: &[usize],
    aggregation: &Aggregation,
) -> Result<LogicalPlan, PlanError> {
    let mut keys = Vec::new();
    let mut values = Vec::new();
    for index in set {
        let group = &groups[*index];
        let column = &aggregation.groups[*index];
        let value = lower(group)?;
        let key = functions::comparison_key(value.clone(), group.ty.ty);
        if key != value && is_representative(group.ty.ty) {
            // The key is a value of the group itself: +0 for -0.
            keys.push(key.alias_qualified(column.relation.clone(), &column.name));
        } else if key != value {
            keys.push(key.alias(format!("key#{index}")));
            values.push(minimum(value).alias_qualified(column.relation.clone(), &column.name));
        } else if value == Expr::Column(column.clone()) {
            keys.push(value);
        } else {
            keys.push(value.alias(&column.name));
        }
    }
    values.extend(aggregation.parts.iter().map(|(name, part)| part.clone().alias(name)));
    if keys.is_empty() && values.is_empty() {
        // A single group without any aggregate.
        values.push(
            datafusion::functions_aggregate::expr_fn::count(datafusion::logical_expr::lit(1_i64))
                .alias("rows#0"),
        );
    }
    grouped(plan.clone(), keys, values)
}

/// Makes FILTER apply before an argument that is volatile or has a subquery is computed.
fn filter_volatile(expr: &mut TypedExpr) {
    let Kind::Aggregate(call) = &mut expr.kind else { return };
    let Some(filter) = &call.filter else { return };
    let can_fail =
        |arg: &TypedExpr| arg.has_subquery() && !filter.has_subquery() && is_stable(filter);
    for arg in call.args.iter_mut().filter(|arg| !is_stable(arg) || can_fail(arg)) {
        let branches = vec![(filter.clone(), arg.clone())];
        *arg = TypedExpr::new(Kind::Case { branches, otherwise: None }, arg.ty);
    }
}

/// Finds the aggregates of an expression, and the columns outside of them that are not grouped by: an error, unless the
/// table's primary key is grouped by.
fn collect(
    expr: &TypedExpr,
    groups: &mut Groups,
    calls: &mut Vec<TypedExpr>,
) -> Result<(), PlanError> {
    if groups.exprs.iter().any(|group| group.same(expr)) {
        return Ok(());
    }
    match &expr.kind {
        Kind::Aggregate(call) => {
            for arg in &call.direct {
                collect(arg, groups, calls)?;
            }
            // Calls with volatile arguments are never merged, even if they look equal.
            if !is_stable(expr) || !calls.iter().any(|call| call.same(expr)) {
                calls.push(expr.clone());
            }
            Ok(())
        }
        Kind::Grouping(_) => Ok(()),
        Kind::Column { column, level: 0 } => {
            if is_determined(column, &groups.common()) {
                groups.exprs.push(expr.clone());
                return Ok(());
            }
            Err(PlanError::new(
                PlanErrorKind::Grouping,
                format!(
                    "column \"{}.{}\" must appear in the GROUP BY clause or be used in an aggregate function",
                    column.relation, column.name
                ),
            )
            .at(expr.position))
        }
        _ => {
            if let Kind::Subquery(subquery) = &expr.kind {
                for outer in &subquery.outer {
                    check_outer(outer, groups)?;
                }
            }
            expr.children().into_iter().try_for_each(|child| collect(child, groups, calls))
        }
    }
}

fn check_outer(outer: &OuterColumn, groups: &mut Groups) -> Result<(), PlanError> {
    let OuterColumn { column, ty, position, aggregate: None } = outer else { return Ok(()) };
    let reference = TypedExpr::new(Kind::Column { column: column.clone(), level: 0 }, *ty);
    if groups.exprs.iter().any(|group| group.same(&reference)) {
        return Ok(());
    }
    if is_determined(column, &groups.common()) {
        groups.exprs.push(reference);
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::Grouping,
        format!(
            "subquery uses ungrouped column \"{}.{}\" from outer query",
            column.relation, column.name
        ),
    )
    .at(*position))
}

/// Whether the column's table has its whole primary key among the groups.
fn is_determined(column: &ColumnRef, groups: &[&TypedExpr]) -> bool {
    let Some(table) = &column.table else { return false };
    let key = &table.descriptor.primary_key;
    !key.is_empty()
        && key.iter().all(|position| {
            groups.iter().any(|group| match &group.kind {
                Kind::Column { column: other, level: 0 } => {
                    other.instance == column.instance && other.position == *position
                }
                _ => false,
            })
        })
}

fn collect_groupings(
    exprs: &[&mut TypedExpr],
    groups: &[TypedExpr],
) -> Result<Vec<(TypedExpr, Vec<usize>)>, PlanError> {
    let mut found: Vec<(TypedExpr, Vec<usize>)> = Vec::new();
    let mut pending: Vec<&TypedExpr> = exprs.iter().map(|expr| &**expr).collect();
    while let Some(expr) = pending.pop() {
        if let Kind::Grouping(args) = &expr.kind {
            let positions: Option<Vec<usize>> =
                args.iter().map(|arg| groups.iter().position(|group| group.same(arg))).collect();
            let Some(positions) = positions else {
                return Err(PlanError::new(
                    PlanErrorKind::Grouping,
                    "arguments to GROUPING must be grouping expressions of the associated query level",
                )
                .at(expr.position));
            };
            if !found.iter().any(|(other, _)| other.same(expr)) {
                found.push((expr.clone(), positions));
            }
            continue;
        }
        pending.extend(expr.children());
    }
    Ok(found)
}

/// Replaces what the aggregation computed by its columns.
struct Rewrite {
    originals: Vec<TypedExpr>,
    /// A volatile call belongs to one place in the query, and is removed when that place is
    /// rewritten.
    calls: Vec<Option<TypedExpr>>,
    aggregation: Aggregation,
    groupings: Vec<(TypedExpr, Vec<usize>)>,
    single_set: bool,
}

impl Rewrite {
    fn apply(&mut self, expr: &mut TypedExpr) -> Result<(), PlanError> {
        if let Some(index) = self.originals.iter().position(|group| group.same(expr)) {
            let column = self.aggregation.groups[index].clone();
            // A plain column stays a column, so that the output keeps its source table.
            if !matches!(expr.kind, Kind::Column { .. }) {
                expr.kind = Kind::Plan(Expr::Column(column));
            }
            return Ok(());
        }
        match &expr.kind {
            Kind::Aggregate(_) => {
                let is_same =
                    |call: &Option<TypedExpr>| call.as_ref().is_some_and(|it| it.same(expr));
                let index = self.calls.iter().position(is_same);
                let Some(index) = index else {
                    return Err(PlanError::new(
                        PlanErrorKind::Internal,
                        "aggregate was not collected",
                    ));
                };
                if !is_stable(expr) {
                    self.calls[index] = None;
                }
                expr.kind = Kind::Plan(self.aggregation.finished[index].clone());
            }
            Kind::Grouping(_) if self.single_set => {
                expr.kind = Kind::Literal(Datum::Int4(0));
            }
            Kind::Grouping(_) => {
                let index = self.groupings.iter().position(|(other, _)| other.same(expr));
                let name = grouping_name(index.unwrap_or_default());
                expr.kind = Kind::Plan(Expr::Column(Column::from_name(name)));
            }
            _ => {
                // As in PostgreSQL, a constant operand keeps its value where its key is NULL.
                for child in expr.children_mut() {
                    if self.single_set || !is_same_for_all_rows(child) {
                        self.apply(child)?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn is_same_for_all_rows(expr: &TypedExpr) -> bool {
    let mut is_correlated =
        |it: &TypedExpr| matches!(&it.kind, Kind::Subquery(query) if !query.outer.is_empty());
    is_stable(expr) && !expr.has_column() && !expr.has_aggregate() && !expr.any(&mut is_correlated)
}

/// True for aggregates such as `array_agg(x)` that expose their input order and have no ORDER BY.
fn lists_rows(expr: &TypedExpr) -> bool {
    let Kind::Aggregate(call) = &expr.kind else { return false };
    let is_list = function_name(&call.call.signature).ends_with("agg");
    is_list && !call.distinct && call.order_by.is_empty()
}
