//! Guesses the only shard of a query before it is optimized.

use std::sync::Arc;

use cortex_functions::walk::{Walk, WalkPlan};
use cortex_shard_api::{Datum, ShardId, SqlType, TableDescriptor};
use datafusion::{
    common::tree_node::{Transformed, TreeNodeRecursion},
    logical_expr::{Expr, LogicalPlan, Operator, lit},
};

use super::{
    predicate::{Filters, flatten},
    prune,
};
use crate::{
    bind::parameters::param_values, operators::table::scanned_table, query::locked::LockedSubquery,
};

/// Returns the first shard that a condition on a shard key selects. Unlike a `Route`, this can miss
/// shards: the query may read other tables, or the condition may belong to an outer join.
#[doc(hidden)]
pub fn named_shard(plan: &LogicalPlan, parameters: (&[Datum], &[SqlType])) -> Option<ShardId> {
    let (mut tables, mut conditions, mut in_locked) = (Vec::new(), Vec::new(), None);
    let walked = plan.walk_with_subqueries(|node| {
        if let LogicalPlan::Filter(filter) = node {
            conditions.extend(equalities(&filter.predicate));
        } else if let LogicalPlan::Join(join) = node {
            conditions.extend(join.filter.iter().flat_map(equalities));
        } else if let (LogicalPlan::TableScan(scan), Some(table)) = (node, scanned_table(node)) {
            tables.push((scan.table_name.clone(), table));
        } else if let Some(locked) = LockedSubquery::of(node).filter(|_| in_locked.is_none()) {
            in_locked = named_shard(&locked.query.plan, parameters);
        }
        Ok(TreeNodeRecursion::Continue)
    });
    walked.ok()?;
    let of_table = |(name, table): &(_, Arc<TableDescriptor>)| {
        let is_own = |term: &&Expr| {
            let columns = term.column_refs();
            columns.len() == 1 && columns.iter().all(|it| it.relation.as_ref() == Some(name))
        };
        let own = conditions.iter().filter(is_own).filter_map(|it| with_values(it, parameters));
        let own = Vec::from_iter(own);
        match prune::owners(table, &Filters::new(table, &own).constraint())[..] {
            [shard] if !table.shard_key().is_empty() => Some(shard),
            _ => None,
        }
    };
    tables.iter().find_map(of_table).or(in_locked)
}

fn equalities(condition: &Expr) -> impl Iterator<Item = Expr> {
    let is_equality = |it: &&Expr| matches!(it, Expr::BinaryExpr(it) if it.op == Operator::Eq);
    flatten(condition, Operator::And).into_iter().filter(is_equality).cloned()
}

fn with_values(term: &Expr, (values, types): (&[Datum], &[SqlType])) -> Option<Expr> {
    let value_of = |id: &str| {
        let at = id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
        param_values(values.get(at..=at)?, types.get(at..=at)?).ok()?.pop()
    };
    let replaced = term.clone().transform(|expr| {
        Ok(match &expr {
            Expr::Placeholder(it) if let Some(value) = value_of(&it.id) => {
                Transformed::yes(lit(value))
            }
            _ => Transformed::no(expr),
        })
    });
    replaced.ok().map(|it| it.data)
}
