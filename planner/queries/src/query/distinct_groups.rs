//! Rewrites DISTINCT aggregates of a large input into two groupings, both of which can spill.
//!
//! DataFusion keeps the distinct values of a group in one set, which must fit in memory. Here each
//! input row is repeated with a tag for each distinct argument, and with tag 0 for other aggregates:
//!
//! ```text
//!   GROUP BY g: count(DISTINCT a), count(DISTINCT b), avg(c)
//!
//!   GROUP BY g: count(a'), count(b'), first_value(c') FILTER (WHERE a' IS NULL AND b' IS NULL)
//!     GROUP BY g, a' = a if tag is 1, b' = b if tag is 2: c' = avg(c) FILTER (WHERE tag = 0)
//!       Unnest tag = [0, 1, 2]
//! ```
//!
//! This is slower than the sets, so it is used only if they might not fit the budget, or if the
//! first grouping is shuffled.

use std::sync::Arc;

use cortex_functions::walk::WalkPlan;
use datafusion::{
    arrow::datatypes::DataType,
    common::{
        Column, ScalarValue, internal_err,
        tree_node::{Transformed, TransformedResult},
    },
    error::Result,
    functions_aggregate::first_last::first_value_udaf,
    logical_expr::{
        Aggregate, Expr, LogicalPlan, LogicalPlanBuilder, expr::AggregateFunction, lit,
        utils::conjunction, when,
    },
};

use crate::{
    operators::{StatementContext, estimated_size},
    rules::Shuffles,
};

/// Bytes of a set for each value, beside the value itself.
const ENTRY_BYTES: f64 = 64.0;

const TAG: &str = "distinct tag";

/// Rewrites the aggregations whose distinct values might need more than `budget` bytes.
pub fn group_distinct_values(
    plan: LogicalPlan,
    statement: &StatementContext,
    budget: usize,
    shuffles: Option<&Shuffles>,
) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_up_with_subqueries(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        let n_distinct = distinct_arguments(aggregate).count() as f64;
        let is_shuffled = shuffles.is_some_and(|it| {
            distinct_arguments(aggregate).any(|argument| it.wants_distinct(argument))
        });
        let fits = |(n_rows, bytes): (f64, f64)| {
            n_distinct * (n_rows * ENTRY_BYTES + 2.0 * bytes) <= budget as f64
        };
        if n_distinct == 0.0
            || !is_shuffled && estimated_size(&aggregate.input, statement).is_some_and(fits)
        {
            return Ok(Transformed::no(node));
        }
        rewrite(aggregate).map(Transformed::yes)
    });
    rewritten.data()
}

/// Returns the argument of each DISTINCT aggregate.
pub(crate) fn distinct_arguments(aggregate: &Aggregate) -> impl Iterator<Item = &Expr> {
    let calls = aggregate.aggr_expr.iter().filter_map(call_of);
    calls.filter(|call| call.params.distinct).filter_map(|call| call.params.args.first())
}

fn call_of(expr: &Expr) -> Option<&AggregateFunction> {
    match expr {
        Expr::AggregateFunction(call) => Some(call),
        Expr::Alias(alias) => call_of(&alias.expr),
        _ => None,
    }
}

fn column(name: impl Into<String>) -> Expr {
    Expr::Column(Column::from_name(name))
}

fn rewrite(aggregate: &Aggregate) -> Result<LogicalPlan> {
    let Some(calls) = aggregate.aggr_expr.iter().map(call_of).collect::<Option<Vec<_>>>() else {
        return internal_err!("an aggregation has an expression that is not an aggregate");
    };
    let name = |kind: &str, number: usize| format!("distinct {kind} {number}");
    let has_tag = |tag: usize, call: &AggregateFunction| {
        let is_own = column(TAG).eq(lit(tag as i32));
        call.params.filter.iter().fold(is_own, |is_own, filter| is_own.and(*filter.clone()))
    };
    let n_groups = aggregate.group_expr.len();
    let groups = aggregate.group_expr.iter().enumerate();
    let mut keys: Vec<Expr> =
        groups.map(|(at, it)| it.clone().unalias().alias(name("key", at))).collect();
    let (mut tags, mut inner) = (Vec::new(), Vec::new());
    for (number, call) in calls.iter().enumerate() {
        if call.params.distinct {
            let value = when(has_tag(number + 1, call), call.params.args[0].clone()).end()?;
            keys.push(value.alias(name("value", number)));
            tags.push(ScalarValue::from(number as i32 + 1));
        } else {
            let mut filtered = (*call).clone();
            filtered.params.filter = Some(Box::new(has_tag(0, call)));
            inner.push(Expr::AggregateFunction(filtered).alias(name("value", number)));
        }
    }
    tags.extend((!inner.is_empty()).then(|| ScalarValue::from(0)));
    let distinct = calls.iter().enumerate().filter(|(_, call)| call.params.distinct);
    let is_rest = conjunction(distinct.map(|(number, _)| column(name("value", number)).is_null()));
    let outer = calls.iter().enumerate().map(|(number, call)| {
        let (function, filter) = match call.params.distinct {
            true => (call.func.clone(), None),
            false => (first_value_udaf(), is_rest.clone().map(Box::new)),
        };
        let args = vec![column(name("value", number))];
        let call = AggregateFunction::new_udf(function, args, false, filter, Vec::new(), None);
        Expr::AggregateFunction(call).alias(name("result", number))
    });
    let outer = outer.collect();

    let tags = lit(ScalarValue::List(ScalarValue::new_list_nullable(&tags, &DataType::Int32)));
    let columns = aggregate.input.schema().columns().into_iter().map(Expr::Column);
    let input = LogicalPlanBuilder::from(aggregate.input.clone())
        .project(columns.chain([tags.alias(TAG)]))?
        .unnest_column(Column::from_name(TAG))?;
    let plan = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input.build()?), keys, inner)?);
    let keys = (0..n_groups).map(|at| column(name("key", at))).collect();
    let plan = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(plan), keys, outer)?);

    let outputs = aggregate.schema.iter().enumerate().map(|(at, (relation, field))| {
        let value = match at.checked_sub(n_groups) {
            None => column(name("key", at)),
            Some(number) => {
                // `first_value` of no rows is NULL, but `count` of no rows is 0.
                let result = column(name("result", number));
                match calls[number].func.default_value(field.data_type())? {
                    empty if empty.is_null() => result,
                    empty => when(result.clone().is_null(), lit(empty)).otherwise(result)?,
                }
            }
        };
        Ok(value.alias_qualified(relation.cloned(), field.name()))
    });
    LogicalPlanBuilder::from(plan).project(outputs.collect::<Result<Vec<_>>>()?)?.build()
}
