//! Moves expressions that can fail above the joins that drop rows.
//!
//! Before:
//!
//! ```text
//! Join: x.id = y.id
//!   SubqueryAlias: x
//!     Projection: id, s::int AS i
//!       TableScan: g
//!   TableScan: y
//! ```
//!
//! After:
//!
//! ```text
//! Projection: x.id, x.late::int AS x.i, y.id
//!   Join: x.id = y.id
//!     SubqueryAlias: x
//!       Projection: id, s AS late
//!         TableScan: g
//!     TableScan: y
//! ```
//!
//! A view or subquery can therefore contain a cast that is valid only for the rows that its readers
//! select. PostgreSQL also computes such a column only when it is needed. The rule skips
//! expressions that the join compares. On the nullable side of a join, it also skips expressions
//! that can return non-NULL for NULL input.

use std::{collections::HashMap, sync::Arc};

use cortex_functions::{
    lower::{can_fail, runs_in_shard},
    walk::Walk,
};
use datafusion::{
    common::{Column, JoinType, TableReference, tree_node::Transformed},
    error::Result,
    logical_expr::{
        Expr, Join, LogicalPlan, Projection, SubqueryAlias, expr::Alias, utils::expr_to_columns,
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// Optimizer rule that moves fallible expressions above joins.
#[derive(Debug)]
pub struct LateProjections;

impl OptimizerRule for LateProjections {
    fn name(&self) -> &'static str {
        "late_projections"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Join(join) = &plan else { return Ok(Transformed::no(plan)) };
        if !has_late(&join.left) && !has_late(&join.right) {
            return Ok(Transformed::no(plan));
        }
        let mut compared = std::collections::HashSet::new();
        let keys = join.on.iter().flat_map(|(left, right)| [left, right]);
        keys.chain(&join.filter).try_for_each(|expr| expr_to_columns(expr, &mut compared))?;
        let mut moved = HashMap::new();
        let mut side = |side: &Arc<LogicalPlan>, has_nulls: bool| {
            let is_late = |column: &Column, expr: &Expr| {
                !compared.contains(column) && (!has_nulls || keeps_null(expr))
            };
            split(side, &is_late, config, &mut moved)
        };
        let (left_has_nulls, right_has_nulls) = puts_nulls(join.join_type);
        let left = side(&join.left, left_has_nulls)?;
        let right = side(&join.right, right_has_nulls)?;
        if moved.is_empty() {
            return Ok(Transformed::no(plan));
        }
        let columns = join.schema.columns();
        let join = Join::try_new(
            left,
            right,
            join.on.clone(),
            join.filter.clone(),
            join.join_type,
            join.join_constraint,
            join.null_equality,
            join.null_aware,
        )?;
        let computed = columns.into_iter().map(|column| match moved.remove(&column) {
            Some(expr) => expr,
            None => Expr::Column(column),
        });
        let projection =
            Projection::try_new(computed.collect(), Arc::new(LogicalPlan::Join(join)))?;
        Ok(Transformed::yes(LogicalPlan::Projection(projection)))
    }
}

/// Returns, for each side, whether the join pads it with NULLs.
fn puts_nulls(join_type: JoinType) -> (bool, bool) {
    use JoinType::{Full, Left, Right};
    (matches!(join_type, Right | Full), matches!(join_type, Left | Full))
}

/// Whether it is NULL where all its columns are.
fn keeps_null(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) => true,
        Expr::Alias(alias) => keeps_null(&alias.expr),
        Expr::Cast(cast) => keeps_null(&cast.expr),
        Expr::ScalarFunction(call) => call.func.is_strict() && call.args.iter().any(keeps_null),
        _ => false,
    }
}

/// Returns the projection that computes a join side's columns, and the aliases around it, outermost
/// first.
fn projection(mut plan: &LogicalPlan) -> Option<(&Projection, Vec<&TableReference>)> {
    let mut aliases = Vec::new();
    loop {
        match plan {
            LogicalPlan::SubqueryAlias(alias) => {
                aliases.push(&alias.alias);
                plan = &alias.input;
            }
            LogicalPlan::Projection(projection) => return Some((projection, aliases)),
            _ => return None,
        }
    }
}

fn has_late(side: &LogicalPlan) -> bool {
    projection(side).is_some_and(|(projection, _)| projection.expr.iter().any(may_move))
}

/// Whether it can fail, and may be computed for more rows or fewer.
fn may_move(expr: &Expr) -> bool {
    let stays = |expr: &Expr| {
        Ok(match expr {
            Expr::ScalarFunction(call) => !runs_in_shard(&call.func),
            Expr::ScalarSubquery(_) | Expr::OuterReferenceColumn(..) => true,
            _ => false,
        })
    };
    can_fail(expr) && expr.exists(stays).is_ok_and(|stays| !stays)
}

/// Replaces a side's late columns by their inputs. The late expressions go to `moved`, under their
/// names in the join.
fn split(
    side: &Arc<LogicalPlan>,
    is_late: &dyn Fn(&Column, &Expr) -> bool,
    config: &dyn OptimizerConfig,
    moved: &mut HashMap<Column, Expr>,
) -> Result<Arc<LogicalPlan>> {
    let Some((projection, aliases)) = projection(side) else { return Ok(Arc::clone(side)) };
    let outputs = projection.expr.iter().zip(side.schema().columns());
    let (late, early): (Vec<_>, Vec<_>) =
        outputs.partition(|(expr, name)| may_move(expr) && is_late(name, expr));
    if late.is_empty() {
        return Ok(Arc::clone(side));
    }
    // Maps input columns to their names above.
    let mut names = HashMap::new();
    let mut exprs = Vec::with_capacity(projection.expr.len());
    for (expr, name) in early {
        if let Expr::Column(column) = expr.clone().unalias_nested().data {
            names.entry(column).or_insert(name);
        }
        exprs.push(expr.clone());
    }
    for (expr, name) in late {
        for column in expr.column_refs() {
            if !names.contains_key(column) {
                let own = config.alias_generator().next("late");
                exprs.push(Expr::Column(column.clone()).alias(&own));
                let relation = aliases.first().map(|alias| (*alias).clone());
                names.insert(column.clone(), Column::new(relation, own));
            }
        }
        let above = expr.clone().transform(|expr| {
            Ok(match &expr {
                Expr::Column(column) => match names.get(column) {
                    Some(name) => Transformed::yes(Expr::Column(name.clone())),
                    None => Transformed::no(expr),
                },
                _ => Transformed::no(expr),
            })
        })?;
        let (value, metadata) = match above.data {
            Expr::Alias(Alias { expr, metadata, .. }) => (*expr, metadata),
            other => (other, None),
        };
        let alias = Alias::new(value, name.relation.clone(), name.name.clone());
        moved.insert(name, Expr::Alias(alias.with_metadata(metadata)));
    }
    let projection = Projection::try_new(exprs, Arc::clone(&projection.input))?;
    let mut plan = LogicalPlan::Projection(projection);
    for alias in aliases.into_iter().rev() {
        plan = LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(plan), alias.clone())?);
    }
    Ok(Arc::new(plan))
}
