//! Plans ORDER BY distance LIMIT k with a vector index.
//!
//! In `Limit: k > Sort: e <=> q > Project > Filter > TableScan`, a `VectorTopK` is inserted between
//! the projection and the filter. It returns k rows instead of all matching rows. `bind::search`
//! decides which orders an index provides.

use std::sync::Arc;

use cortex_functions::{lower as functions, walk::Walk};
use cortex_shard_api::SqlType;
use datafusion::{
    common::{
        Column, JoinType,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    functions::core::expr_fn::least,
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SortExpr, lit},
    scalar::ScalarValue,
};

use super::{
    clauses::Counts,
    counted::at_least_zero,
    engine_error,
    expr::lower,
    project,
    search_below::Below,
    select::{Stage, compared_key},
    ties::tie_breakers,
};
use crate::{
    PlanError,
    bind::{
        Binder, TypedExpr,
        search::{FirstKey, Search, needs_ties},
        typed::{Kind, SortKey},
    },
    operators::{
        table::{IDENTITY_KEY, IDENTITY_VERSION},
        vector_top_k::{Asking, Output, SearchShape, VectorTopK},
    },
};

/// More rows than any table has, so that two such numbers can be added.
const COUNT_MAX: i64 = i64::MAX / 2;

impl Binder<'_> {
    /// Adds an index search to a stage if an index provides the order and there is a LIMIT. Returns
    /// true if it has.
    pub(super) fn search_index(
        &mut self,
        stage: &mut Stage,
        counts: &Counts,
    ) -> Result<bool, PlanError> {
        let (true, Some(limit)) = (self.uses_vector_indexes, &counts.limit) else {
            return Ok(false);
        };
        let Some(below) = searched(stage) else { return Ok(false) };
        let Some((first, others)) = below.keys.split_first() else { return Ok(false) };
        let others_are_plain = others.iter().all(|key| !key.expr.has_subquery());
        let SortKey { expr, ascending, nulls_first } = first;
        let key = FirstKey { expr, ascending: *ascending, nulls_first: *nulls_first };
        let Some(search) = below.rows.search(key).filter(|_| others_are_plain) else {
            return Ok(false);
        };
        let Some((mut outputs, search)) = search.outputs_of(&below.rows) else { return Ok(false) };
        let fields = below.plan.schema().fields();
        let identity = fields.iter().skip(outputs.len()).map_while(|field| match &**field.name() {
            IDENTITY_KEY => Some(Output::Key),
            IDENTITY_VERSION => Some(Output::Version),
            _ => None,
        });
        outputs.extend(identity.collect::<Vec<_>>());
        if outputs.len() != fields.len() {
            return Ok(false);
        }
        let number = |count: Option<&TypedExpr>, none: Option<i64>| match count {
            Some(count) => lower(count),
            None => Ok(lit(ScalarValue::Int64(none))),
        };
        let limit = number(Some(limit), None)?;
        let offset = number(counts.offset.as_ref(), Some(0))?;
        let exact = self.sorted_rows(&below, &limit, &offset)?;
        let Search { table, index, vector, filter, parameters, distance_max, radius, .. } = search;
        let asking = Asking {
            limit,
            offset,
            vector: lower(&vector)?,
            parameters: parameters.iter().map(lower).collect::<Result<_, _>>()?,
            carried: Vec::new(),
        };
        let further = others.iter().map(|key| match below.rows.over_table(&key.expr)?.kind {
            Kind::Column { column, level: 0 } if key.ascending => Some(column.position),
            _ => None,
        });
        let shape = Arc::new(SearchShape {
            with_ties: needs_ties(&table.descriptor, index, further),
            table,
            index,
            vector_type: vector.ty.ty,
            filter,
            parameter_types: parameters.iter().map(|it| it.ty.ty).collect::<Vec<SqlType>>(),
            distance_max,
            radius,
            may_lack_vector: search.may_lack_vector,
            parents: below.parents.iter().map(|it| it.lookup.clone()).collect(),
        });
        let queries = LogicalPlanBuilder::empty(true).build().map_err(engine_error)?;
        let node = VectorTopK { shape, asking, queries, exact, outputs }.into_plan();
        let replace = |part: LogicalPlan| {
            Ok(match part == below.plan {
                true => Transformed::new(node.clone(), true, TreeNodeRecursion::Jump),
                false => Transformed::no(part),
            })
        };
        let plan = std::mem::take(&mut stage.plan);
        stage.plan = plan.transform_down(replace).map_err(engine_error)?.data;
        Ok(true)
    }

    /// The first rows of a part of a stage, in its order.
    fn sorted_rows(
        &mut self,
        below: &Below,
        limit: &Expr,
        offset: &Expr,
    ) -> Result<LogicalPlan, PlanError> {
        let mut plan = below.plan.clone();
        for condition in &below.conditions {
            plan = self.filter(plan, condition.clone())?;
        }
        for parent in &below.parents {
            let on = parent.on.iter().map(lower).collect::<Result<Vec<_>, _>>()?;
            plan = LogicalPlanBuilder::from(plan)
                .join_on(parent.plan.clone(), JoinType::LeftSemi, on)
                .and_then(|builder| builder.build())
                .map_err(engine_error)?;
        }
        let columns: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
        let mut projection = columns.clone();
        let mut keys = Vec::new();
        for key in &below.keys {
            let name = self.fresh("key");
            projection.push(lower(&key.expr)?.alias(&name));
            let column = Expr::Column(Column::from_name(name));
            let compared = functions::comparison_key(column, key.expr.ty.ty);
            keys.push(SortExpr::new(compared, key.ascending, key.nulls_first));
        }
        keys.extend(tie_breakers(&plan, below.keys.iter().map(|key| &key.expr)));
        let bounded = |count: &Expr| least(vec![count.clone(), lit(COUNT_MAX)]);
        let rows = match (limit, offset) {
            (Expr::Literal(..), Expr::Literal(..)) => known_sum(limit, offset),
            // NULL is no limit, and no offset.
            _ => bounded(limit) + bounded(&at_least_zero(offset)),
        };
        LogicalPlanBuilder::from(project(plan, projection)?)
            .sort(keys)
            .and_then(|builder| builder.limit_by_expr(None, Some(rows)))
            .and_then(|builder| builder.project(columns))
            .and_then(|builder| builder.build())
            .map_err(engine_error)
    }
}

/// Returns the searched part of a stage, which may be the whole stage.
fn searched(stage: &mut Stage) -> Option<Below> {
    let Some(rows) = &stage.rows else { return stage.below.take() };
    let keys = stage.order_by.iter().map(|key| compared_key(&stage.items, key));
    let keys = keys.collect::<Option<_>>()?;
    let (rows, plan) = (rows.clone(), stage.plan.clone());
    Some(Below { rows, plan, conditions: Vec::new(), keys, parents: Vec::new() })
}

/// Returns the sum of two counts that are already known.
fn known_sum(limit: &Expr, offset: &Expr) -> Expr {
    match (limit, offset) {
        (
            Expr::Literal(ScalarValue::Int64(Some(limit)), _),
            Expr::Literal(ScalarValue::Int64(offset), _),
        ) => lit(limit.saturating_add(offset.unwrap_or(0))),
        _ => lit(ScalarValue::Int64(None)),
    }
}
