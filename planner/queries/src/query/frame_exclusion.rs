//! Plans `EXCLUDE CURRENT ROW`, `GROUP` and `TIES` in window frames.
//!
//! DataFusion's frames cannot have gaps. The rows are therefore numbered in window order, and the
//! frame yields its first and last row number. A correlated subquery aggregates the rows in that
//! range, except the excluded ones. This costs a self-join of each partition.
//!
//! sqlparser does not support the clause. Our parser removes it from the SQL string and inserts it
//! before PARTITION BY, as a placeholder with a name that users cannot write.

use std::sync::Arc;

use cortex_functions::{lower as functions, walk::Walk};
use cortex_shard_api::TypeMod;
use datafusion::{
    arrow::datatypes::DataType,
    common::{
        Column, ExprSchema,
        tree_node::{Transformed, TransformedResult},
    },
    functions_aggregate::{
        first_last::{first_value_udaf, last_value_udaf},
        min_max::{max_udaf, min_udaf},
        nth_value::nth_value_udaf,
    },
    functions_window::{
        rank::{dense_rank_udwf, rank_udwf},
        row_number::row_number_udwf,
    },
    logical_expr::{
        AggregateUDF, Expr, LogicalPlan, LogicalPlanBuilder, SortExpr, WindowFunctionDefinition,
        cast,
        expr::{AggregateFunction, WindowFunction, WindowFunctionParams},
        lit,
    },
};

use super::{
    asked::Asked,
    calendar_frames::CalendarFrame,
    engine_error,
    expr::{function_name, lower},
    filtered,
    finish::ranked,
    project,
    window::WindowParts,
};
use crate::{
    PlanError,
    bind::{
        Binder,
        typed::{Exclusion, FrameUnits, WindowCall},
    },
    operators::once::Once,
};

pub use cortex_sql_parser::marks::exclusion_mark;
pub(crate) use cortex_sql_parser::marks::take_exclusion;

/// True if a window function's result depends on the frame.
pub(super) fn reads_frame(call: &WindowCall) -> bool {
    !call.call.window_only || ordered(&call.call.signature).is_some()
}

/// The columns that number the rows.
struct Numbers {
    partition: Column,
    /// The 1-based row number in the partition.
    place: Column,
    /// A number that peers under ORDER BY share.
    peers: Column,
    /// The first and last row number of the frame.
    first: Column,
    last: Column,
}

/// The values of `Numbers::partition`, `Numbers::place` and `Numbers::peers`.
pub(super) struct Ranks([Expr; 3]);

impl Binder<'_> {
    /// Adds the numbering of a window to the other calls of the query. All calls with one ordering
    /// share a sort, so they see peers in the same order.
    pub(super) fn add_ranks(
        &mut self,
        parts: &mut WindowParts,
        spec: &functions::WindowSpec,
    ) -> Ranks {
        let by_partition = spec.partition_by.iter().map(|key| key.clone().sort(true, false));
        let partition = (!spec.partition_by.is_empty())
            .then(|| ranked(dense_rank_udwf(), Vec::new(), by_partition.collect()));
        let in_partition =
            |function| ranked(function, spec.partition_by.clone(), spec.order_by.clone());
        let peers = (!spec.order_by.is_empty()).then(|| in_partition(rank_udwf()));
        let calls = [partition, Some(in_partition(row_number_udwf())), peers];
        Ranks(calls.map(|call| call.map_or(lit(1_i64), |it| Expr::Column(parts.add(self, &it)))))
    }

    /// Adds columns for the calls over one window whose frame has an EXCLUDE clause.
    pub(super) fn window_without(
        &mut self,
        plan: LogicalPlan,
        calls: &[&WindowCall],
        spec: functions::WindowSpec,
        calendar: Option<CalendarFrame>,
        ranks: Ranks,
        (units, exclusion): (FrameUnits, Exclusion),
    ) -> Result<(LogicalPlan, Vec<Expr>), PlanError> {
        let (plan, numbers) = self.numbered(plan, units, spec, calendar, ranks)?;
        // Both sides of the join must have the same numbers.
        let plan = Once { kept: Vec::new(), name: Some(self.fresh("rows")), input: plan };
        let plan = plan.into_plan();
        let subquery = self.frame_rows(&plan, calls, &numbers, exclusion)?;
        let values = subquery.schema().columns().into_iter().map(Expr::Column).collect();
        Ok((self.join_row(plan, &subquery, &Asked::default())?, values))
    }

    fn numbered(
        &mut self,
        plan: LogicalPlan,
        units: FrameUnits,
        mut spec: functions::WindowSpec,
        calendar: Option<CalendarFrame>,
        Ranks([partition, place, peers]): Ranks,
    ) -> Result<(LogicalPlan, Numbers), PlanError> {
        let numbers = Numbers {
            partition: Column::from_name(self.fresh("partition")),
            place: Column::from_name(self.fresh("place")),
            peers: Column::from_name(self.fresh("peers")),
            first: Column::from_name(self.fresh("first")),
            last: Column::from_name(self.fresh("last")),
        };
        let named =
            [(partition, &numbers.partition), (place, &numbers.place), (peers, &numbers.peers)];
        let plan = with_windows(plan, named)?;
        if units == FrameUnits::Rows {
            // Peers come in the order in which they were numbered.
            spec.order_by.push(Expr::Column(numbers.place.clone()).sort(true, false));
        }
        let end = |function| {
            Expr::WindowFunction(Box::new(WindowFunction {
                fun: WindowFunctionDefinition::AggregateUDF(function),
                params: WindowFunctionParams {
                    args: vec![Expr::Column(numbers.place.clone())],
                    partition_by: spec.partition_by.clone(),
                    order_by: spec.order_by.clone(),
                    window_frame: spec.frame.clone(),
                    filter: None,
                    null_treatment: None,
                    distinct: false,
                },
            }))
        };
        let mut ends = [(end(min_udaf()), &numbers.first), (end(max_udaf()), &numbers.last)];
        if let Some(calendar) = calendar {
            ends.iter_mut().for_each(|(call, _)| calendar.apply(call));
        }
        Ok((with_windows(plan, ends)?, numbers))
    }

    /// The values of the calls over the rows of one frame, as a subquery for a row of `plan`.
    fn frame_rows(
        &mut self,
        plan: &LogicalPlan,
        calls: &[&WindowCall],
        numbers: &Numbers,
        exclusion: Exclusion,
    ) -> Result<LogicalPlan, PlanError> {
        let columns = plan.schema().columns();
        let names: Vec<String> = columns.iter().map(|_| self.fresh("framed")).collect();
        let renamed = columns.iter().zip(&names);
        let rows = project(
            plan.clone(),
            renamed.map(|(column, name)| Expr::Column(column.clone()).alias(name)),
        )?;
        let inner = |expr: Expr| {
            expr.transform(|expr| {
                let Expr::Column(column) = &expr else { return Ok(Transformed::no(expr)) };
                let place = columns.iter().position(|known| known == column);
                Ok(match place.and_then(|place| names.get(place)) {
                    Some(name) => Transformed::yes(Expr::Column(Column::from_name(name))),
                    None => Transformed::no(expr),
                })
            })
            .data()
            .map_err(engine_error)
        };
        let own = |column: &Column| inner(Expr::Column(column.clone()));
        let outer = |column: &Column| {
            let field = plan.schema().field_from_column(column).map_err(engine_error)?.clone();
            Ok::<_, PlanError>(Expr::OuterReferenceColumn(field, column.clone()))
        };
        let is_same = |column| Ok::<_, PlanError>(own(column)?.eq(outer(column)?));
        let (place, peers) = (&numbers.place, &numbers.peers);
        let terms = vec![
            is_same(&numbers.partition)?,
            own(place)?.gt_eq(outer(&numbers.first)?),
            own(place)?.lt_eq(outer(&numbers.last)?),
            match exclusion {
                Exclusion::CurrentRow => own(place)?.not_eq(outer(place)?),
                Exclusion::Group => own(peers)?.not_eq(outer(peers)?),
                Exclusion::Ties => own(peers)?.not_eq(outer(peers)?).or(is_same(place)?),
            },
        ];
        let in_order = own(place)?.sort(true, false);
        let (mut parts, mut values) = (Vec::new(), Vec::new());
        for call in calls {
            let args = call.args.iter().map(|arg| Ok((inner(lower(arg)?)?, arg.ty)));
            let args = args.collect::<Result<Vec<_>, PlanError>>()?;
            let filter = match &call.filter {
                Some(filter) => Some(inner(lower(filter)?)?),
                None => None,
            };
            let value = match ordered(&call.call.signature) {
                Some(function) => {
                    let name = self.fresh("part");
                    parts.push(one_of(function, args, in_order.clone()).alias(&name));
                    Expr::Column(Column::from_name(name))
                }
                None => {
                    let is_list = function_name(&call.call.signature).ends_with("agg");
                    let order_by = is_list.then(|| (in_order.expr.clone(), true, false));
                    let order_by = order_by.into_iter().collect();
                    let lowered = functions::aggregate(&call.call, args, false, filter, order_by)?;
                    let mut columns = Vec::new();
                    for part in &lowered.parts {
                        let name = self.fresh("part");
                        parts.push(part.clone().alias(&name));
                        columns.push(Expr::Column(Column::from_name(name)));
                    }
                    lowered.finish(columns)
                }
            };
            values.push(value.alias(self.fresh("framed")));
        }
        LogicalPlanBuilder::from(filtered(rows, terms)?)
            .aggregate(Vec::<Expr>::new(), parts)
            .and_then(|builder| builder.project(values))
            .and_then(|builder| builder.build())
            .map_err(engine_error)
    }
}

/// Window functions that give a row of the frame, as aggregates.
fn ordered(signature: &str) -> Option<Arc<AggregateUDF>> {
    match function_name(signature) {
        "first_value" => Some(first_value_udaf()),
        "last_value" => Some(last_value_udaf()),
        "nth_value" => Some(nth_value_udaf()),
        _ => None,
    }
}

fn one_of(function: Arc<AggregateUDF>, args: Vec<(Expr, TypeMod)>, order: SortExpr) -> Expr {
    let mut args: Vec<Expr> = args.into_iter().map(|(arg, _)| arg).collect();
    if let Some(position) = args.get_mut(1) {
        *position = cast(position.clone(), DataType::Int64);
    }
    Expr::AggregateFunction(AggregateFunction::new_udf(
        function,
        args,
        false,
        None,
        vec![order],
        None,
    ))
}

/// Adds numbering window functions to the plan.
fn with_windows<const N: usize>(
    plan: LogicalPlan,
    named: [(Expr, &Column); N],
) -> Result<LogicalPlan, PlanError> {
    let mut exprs: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
    let mut windows = Vec::new();
    for (expr, column) in named {
        let value = match &expr {
            Expr::WindowFunction(_) => {
                let computed = Column::from_name(expr.schema_name().to_string());
                windows.push(expr);
                Expr::Column(computed)
            }
            _ => expr,
        };
        exprs.push(cast(value, DataType::Int64).alias(&column.name));
    }
    let plan = LogicalPlanBuilder::window_plan(plan, windows).map_err(engine_error)?;
    project(plan, exprs)
}
