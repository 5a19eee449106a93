//! Plans correlated subqueries that look up a row by key: `(SELECT name FROM people WHERE id =
//! owner)`.
//!
//! The subquery becomes an outer join, and its value is computed from the joined row. A key matches
//! at most one row, so no numbering, grouping or counting is needed. In a join of several tables,
//! each row provides the key of the next. Subqueries that group, sort or limit their rows are not
//! rewritten.

use std::collections::HashSet;

use cortex_functions::{
    lower::{balanced, is_volatile, single_value},
    walk::Walk,
};
use datafusion::{
    common::{Column, JoinType},
    logical_expr::{
        BinaryExpr, Expr, LogicalPlan, LogicalPlanBuilder, Operator, lit, utils::split_conjunction,
        when,
    },
};

use super::{
    correlated::{
        has_correlated_subquery, outer_to_plain, substitute, take_aggregate, take_projections,
    },
    dependent::further_out,
    engine_error, filtered,
    optimizer::is_subquery,
    project,
};
use crate::{PlanError, bind::Binder};

/// The tables of a join, and the conditions on their rows.
#[derive(Default)]
struct Found {
    /// Qualifiers.
    tables: Vec<String>,
    conditions: Vec<Expr>,
    /// The conditions that reference the outer row.
    of_outer: Vec<Expr>,
}

impl Binder<'_> {
    /// Joins the outer plan with the subquery's row, and returns it with the subquery's value.
    /// Returns `None` if the subquery may have several rows or has another shape.
    pub(super) fn join_by_key(
        &mut self,
        outer: &LogicalPlan,
        subquery: &LogicalPlan,
    ) -> Result<Option<(LogicalPlan, Expr)>, PlanError> {
        let Some((value, aggregate)) = take_aggregate(subquery)? else { return Ok(None) };
        let ([call], [column]) = (&aggregate.aggr_expr[..], &aggregate.schema.columns()[..]) else {
            return Ok(None);
        };
        let Some(only) = argument_of_single_value(call) else { return Ok(None) };
        let (rows, computed) = take_projections(&aggregate.input)?;
        let only = substitute(only, &computed)?;
        let value = substitute(value, &[(column.clone(), only)].into())?;
        let mut found = Found::default();
        let Some(rows) = found.take(&rows)? else { return Ok(None) };
        if is_volatile(&value) || has_correlated_subquery(&value) || !self.has_one_row(&found) {
            return Ok(None);
        }
        // Give the columns unique names, and mark each row.
        let mut names = std::collections::HashMap::from_iter(further_out(subquery, outer.schema()));
        let mut projection = Vec::new();
        for column in rows.schema().columns() {
            let name = self.fresh("row");
            projection.push(Expr::Column(column.clone()).alias(&name));
            names.insert(column, Expr::Column(Column::from_name(name)));
        }
        let matched = self.fresh("matched");
        projection.push(lit(true).alias(&matched));
        let rows = project(rows, projection)?;
        let joined = |expr| substitute(outer_to_plain(expr)?, &names);
        let conditions = found.of_outer.into_iter().map(joined).collect::<Result<Vec<_>, _>>()?;
        let value = match joined(value)? {
            column @ Expr::Column(_) => column,
            value => {
                when(Expr::Column(Column::from_name(matched)), value).end().map_err(engine_error)?
            }
        };
        let plan = LogicalPlanBuilder::from(outer.clone())
            .join_on(rows, JoinType::Left, Some(balanced(Operator::And, conditions)))
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        Ok(Some((plan, value)))
    }

    /// True if each table has at most one row per outer row: its key is compared with the outer
    /// row, or with other such tables.
    fn has_one_row(&self, found: &Found) -> bool {
        let mut single: HashSet<&str> = HashSet::new();
        let is_known = |expr: &Expr, single: &HashSet<&str>| {
            let tables = expr.column_refs().into_iter().map(|column| column.relation.as_ref());
            !is_volatile(expr)
                && tables.into_iter().all(|it| it.is_some_and(|it| single.contains(it.table())))
        };
        let is_given = |table: &str, name: &str, single: &HashSet<&str>| {
            let is_column = |expr: &Expr| match expr {
                Expr::Column(Column { relation: Some(relation), name: column, .. }) => {
                    relation.table() == table && column == name
                }
                _ => false,
            };
            found.conditions.iter().any(|condition| match condition {
                Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
                    is_column(left) && is_known(right, single)
                        || is_column(right) && is_known(left, single)
                }
                _ => false,
            })
        };
        while single.len() < found.tables.len() {
            let next = found.tables.iter().find(|table| {
                let keys = self.keys.get(*table).into_iter().flatten();
                !single.contains(table.as_str())
                    && keys.into_iter().any(|key| key.iter().all(|it| is_given(table, it, &single)))
            });
            match next {
                Some(table) => single.insert(table),
                None => return false,
            };
        }
        true
    }
}

pub(super) fn argument_of_single_value(call: &Expr) -> Option<Expr> {
    let Expr::AggregateFunction(call) = call.clone().unalias() else { return None };
    let [argument] = &call.params.args[..] else { return None };
    let is_bare = single_value(argument.clone()) == Expr::AggregateFunction(call.clone());
    is_bare.then(|| argument.clone())
}

impl Found {
    /// The plan without the conditions that name the outer row, if it is an inner join of tables.
    fn take(&mut self, plan: &LogicalPlan) -> Result<Option<LogicalPlan>, PlanError> {
        match plan {
            LogicalPlan::TableScan(scan) => {
                self.tables.push(scan.table_name.table().to_owned());
                Ok(Some(plan.clone()))
            }
            LogicalPlan::Filter(filter) => {
                let Some(input) = self.take(&filter.input)? else { return Ok(None) };
                let terms = split_conjunction(&filter.predicate).into_iter().cloned();
                let (of_outer, own): (Vec<_>, Vec<_>) = terms.partition(Expr::contains_outer);
                let asks = |term: &Expr| term.exists(|part| Ok(is_subquery(part))).unwrap_or(true);
                if of_outer.iter().any(asks) {
                    return Ok(None);
                }
                self.conditions.extend(of_outer.iter().chain(&own).cloned());
                self.of_outer.extend(of_outer);
                Ok(Some(if own.is_empty() { input } else { filtered(input, own)? }))
            }
            LogicalPlan::Join(join) if join.join_type == JoinType::Inner => {
                let (Some(left), Some(right)) = (self.take(&join.left)?, self.take(&join.right)?)
                else {
                    return Ok(None);
                };
                let on = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
                let terms = join.filter.iter().flat_map(split_conjunction).cloned();
                let conditions: Vec<Expr> = on.chain(terms).collect();
                if conditions.iter().any(Expr::contains_outer) {
                    return Ok(None);
                }
                self.conditions.extend(conditions);
                let joined = plan.with_new_exprs(plan.expressions(), vec![left, right]);
                joined.map(Some).map_err(engine_error)
            }
            _ => Ok(None),
        }
    }
}
