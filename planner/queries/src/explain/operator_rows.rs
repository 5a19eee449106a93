//! Estimates the rows that DataFusion's operators yield, for EXPLAIN and the choice of shuffles.
//!
//! DataFusion's own estimates know neither common values nor histograms.

use std::{collections::HashMap, sync::Arc};

use cortex_functions::{
    broadcast_rows::BroadcastRowsExec, condition::Condition, table_scan::TableScanExec,
};
use cortex_shard_api::client::{Access, ScanSpec};
use cortex_shard_api::{Datum, value::arrow::field_type};
use datafusion::{
    common::JoinType,
    logical_expr::Operator,
    physical_expr::{
        PhysicalExpr, ScalarFunctionExpr,
        expressions::{
            BinaryExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, Literal, NotExpr,
        },
        split_conjunction,
        utils::collect_columns,
    },
    physical_plan::{
        ExecutionPlan,
        aggregates::AggregateExec,
        filter::FilterExec,
        joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec},
        limit::GlobalLimitExec,
        statistics::{StatisticsArgs, StatisticsContext},
        union::UnionExec,
    },
};

use super::{expression::comparison_key_type, nodes::as_projection};
use crate::{
    operators::table::ScanNote,
    route::{Path, domain::Comparison, predicate},
    statistics::{
        ColumnStatistics, DISTINCT_VALUES, EQUAL_SHARE, OTHER_SHARE, Statistics, TableStatistics,
        type_width,
    },
};

/// Assumed rows of a function or another source without statistics, as in PostgreSQL.
const UNKNOWN_ROWS: f64 = 1_000.0;

type Expr = Arc<dyn PhysicalExpr>;

/// The estimated result of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Output {
    pub rows: f64,
    pub width: f64,
    /// Rows that the node reads from storage.
    pub n_read: f64,
    /// The table and position of each column that has statistics, by name.
    pub columns: HashMap<String, (Arc<TableStatistics>, usize)>,
    /// True for a scan by key or index: `rows` is the whole table until its filter is applied.
    pub awaits_filter: bool,
}

/// Returns the result of an operator. `sent` are the broadcasts of its fragment.
pub(crate) fn output(
    plan: &dyn ExecutionPlan,
    inputs: &[Output],
    sent: &[Output],
    tables: &Statistics,
) -> Output {
    let mut output = match (plan.downcast_ref(), plan.downcast_ref::<BroadcastRowsExec>()) {
        (Some(table), _) => scan(table, tables),
        (_, Some(rows)) => sent.get(rows.number()).cloned().unwrap_or_default(),
        _ => {
            let columns = inputs.iter().rev().flat_map(|it| it.columns.clone()).collect();
            Output { rows: rows(plan, inputs), columns, ..Output::default() }
        }
    };
    for renamed in as_projection(plan).iter().flat_map(|it| it.expr()) {
        let source = name(&renamed.expr).and_then(|name| output.columns.get(name)).cloned();
        output.columns.extend(source.map(|source| (renamed.alias.clone(), source)));
    }
    let skipped = plan.downcast_ref::<GlobalLimitExec>().map_or(0, GlobalLimitExec::skip);
    let limit = plan.fetch().map_or(f64::MAX, |limit| limit as f64);
    output.rows = (output.rows - skipped as f64).clamp(0.0, limit);
    let schema = plan.schema();
    let widths = schema.fields().iter().map(|field| match output.named(field.name()) {
        Some(column) => column.width,
        None => type_width(field_type(field).ty),
    });
    Output { width: widths.sum(), ..output }
}

fn scan(scan: &TableScanExec, tables: &Statistics) -> Output {
    let Some(ScanSpec { table, access, .. }) = scan.partitions().first().map(|it| &it.spec) else {
        return Output::default();
    };
    let statistics = tables.get(&table.storage).cloned().unwrap_or_default();
    let columns =
        table.live_columns().filter(|(at, it)| statistics.column(*at, it.ty.ty).is_some());
    let columns = columns.map(|(at, it)| (it.name.clone(), (statistics.clone(), at))).collect();
    let n_rows = statistics.n_rows.max(1.0);
    let (rows, awaits_filter) = match scan.note().downcast_ref().map(|it: &ScanNote| &it.route.path)
    {
        Some(Path::KeyPoints(n)) => (*n as f64, false),
        None | Some(Path::Full) => (n_rows, false),
        Some(_) if matches!(access, Access::Terms { is_exact: true, .. }) => {
            ((n_rows * EQUAL_SHARE).max(1.0), false)
        }
        Some(_) => (n_rows, true),
    };
    Output { rows, width: 0.0, n_read: rows, columns, awaits_filter }
}

fn rows(plan: &dyn ExecutionPlan, inputs: &[Output]) -> f64 {
    match inputs {
        [] => {
            let known = StatisticsContext::new().compute(plan, &StatisticsArgs::new()).ok();
            known.and_then(|it| it.num_rows.get_value().copied()).map_or(UNKNOWN_ROWS, |n| n as f64)
        }
        _ if plan.is::<UnionExec>() => inputs.iter().map(|it| it.rows).sum(),
        [input] => {
            if let Some(filter) = plan.downcast_ref::<FilterExec>() {
                return (input.rows * input.share(filter.predicate())).max(input.rows.min(1.0));
            }
            let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return input.rows };
            let keys = aggregate.group_expr().expr().iter();
            let n_values = keys.map(|(key, _)| input.n_distinct(key).unwrap_or(DISTINCT_VALUES));
            n_values.product::<f64>().min(input.rows.max(1.0))
        }
        [left, right, ..] => join_rows(plan, left, right),
    }
}

fn join_rows(plan: &dyn ExecutionPlan, left: &Output, right: &Output) -> f64 {
    let (kind, share) = if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        // Without statistics, the smaller side is assumed to have the unique key.
        let assumed = left.rows.min(right.rows);
        let n_values = |(a, b): &(Expr, Expr)| {
            left.n_distinct(a).unwrap_or(assumed).max(right.n_distinct(b).unwrap_or(assumed))
        };
        (*join.join_type(), 1.0 / join.on().iter().map(n_values).fold(1.0, f64::max))
    } else if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() {
        (*join.join_type(), if join.filter().is_some() { OTHER_SHARE } else { 1.0 })
    } else if plan.is::<CrossJoinExec>() {
        (JoinType::Inner, 1.0)
    } else {
        return left.rows;
    };
    let (matches, left, right) = (left.rows * right.rows * share, left.rows, right.rows);
    match kind {
        JoinType::Inner => matches,
        JoinType::Left => matches.max(left),
        JoinType::Right => matches.max(right),
        JoinType::Full => matches.max(left).max(right),
        JoinType::LeftSemi => matches.min(left),
        JoinType::RightSemi => matches.min(right),
        JoinType::LeftAnti => (left - matches).max(left * OTHER_SHARE),
        JoinType::RightAnti => (right - matches).max(right * OTHER_SHARE),
        JoinType::LeftMark => left,
        JoinType::RightMark => right,
    }
}

/// Returns the name of the column that an expression reads through casts and comparison keys.
fn name(expr: &Expr) -> Option<&str> {
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        return name(cast.expr());
    }
    match expr.downcast_ref::<ScalarFunctionExpr>() {
        Some(call) => comparison_key_type(call.fun()).and(name(call.args().first()?)),
        None => expr.downcast_ref::<Column>().map(Column::name),
    }
}

fn constant(expr: &Expr, column: &ColumnStatistics) -> Option<Datum> {
    predicate::compared_value(expr.downcast_ref::<Literal>()?.value(), column.ty)
}

impl Output {
    fn named(&self, name: &str) -> Option<&ColumnStatistics> {
        let (table, position) = self.columns.get(name)?;
        table.columns.get(*position)?.as_ref()
    }

    fn column(&self, expr: &Expr) -> Option<&ColumnStatistics> {
        self.named(name(expr)?)
    }

    fn n_distinct(&self, expr: &Expr) -> Option<f64> {
        self.column(expr).map(|column| column.n_distinct.max(1.0))
    }

    /// Returns the combinations of the columns that the keys read. A key has no more values.
    pub fn n_groups_max(&self, keys: &[Expr]) -> f64 {
        let columns = keys.iter().flat_map(collect_columns);
        columns
            .map(|it| self.named(it.name()).map_or(DISTINCT_VALUES, |it| it.n_distinct.max(1.0)))
            .product()
    }

    /// Returns the share of the rows for which a predicate holds.
    fn share(&self, predicate: &Expr) -> f64 {
        let (mut share, mut ranges) = (1.0, Vec::<(&str, Vec<_>)>::new());
        for term in split_conjunction(predicate) {
            let Some((name, bound)) = self.bound(term) else {
                share *= self.term_share(term).clamp(0.0, 1.0);
                continue;
            };
            match ranges.iter_mut().find(|(known, _)| *known == name) {
                Some((_, bounds)) => bounds.push(bound),
                None => ranges.push((name, vec![bound])),
            }
        }
        let ranges =
            ranges.iter().filter_map(|(it, bounds)| Some(self.named(it)?.range_share(bounds)));
        share * ranges.product::<f64>()
    }

    /// Recognizes an inequality between a column with statistics and a constant.
    fn bound<'e>(&self, term: &'e Expr) -> Option<(&'e str, (Comparison, Datum))> {
        let binary = term.downcast_ref::<BinaryExpr>()?;
        let comparison = predicate::comparison(*binary.op())
            .filter(|it| !matches!(it, Comparison::Equal | Comparison::NotEqual))?;
        let value = constant(binary.right(), self.column(binary.left())?)?;
        Some((name(binary.left())?, (comparison, value)))
    }

    fn term_share(&self, term: &Expr) -> f64 {
        let nulls = |expr| self.column(expr).map_or(EQUAL_SHARE, |it| it.null_share);
        let equal = |target, value| match self.column(target) {
            Some(column) => {
                constant(value, column).map_or(column.average_share(), |it| column.equal_share(&it))
            }
            None => EQUAL_SHARE,
        };
        if let Some(binary) = term.downcast_ref::<BinaryExpr>() {
            let (left, right) = (binary.left(), binary.right());
            match binary.op() {
                Operator::Or => 1.0 - (1.0 - self.share(left)) * (1.0 - self.share(right)),
                Operator::Eq => equal(left, right),
                Operator::NotEq => 1.0 - nulls(left) - equal(left, right),
                _ => OTHER_SHARE,
            }
        } else if let Some(list) = term.downcast_ref::<InListExpr>() {
            let share: f64 = list.list().iter().map(|value| equal(list.expr(), value)).sum();
            if list.negated() { 1.0 - nulls(list.expr()) - share } else { share }
        } else if let Some(condition) = term.downcast_ref::<Condition>() {
            self.share(condition.whole())
        } else if let Some(not) = term.downcast_ref::<NotExpr>() {
            1.0 - self.share(not.arg())
        } else if let Some(test) = term.downcast_ref::<IsNullExpr>() {
            nulls(test.arg())
        } else if let Some(test) = term.downcast_ref::<IsNotNullExpr>() {
            1.0 - nulls(test.arg())
        } else {
            self.column(term).map_or(OTHER_SHARE, |it| it.equal_share(&Datum::Bool(true)))
        }
    }
}
