//! RANGE frames over dates and timestamps whose offsets are no fixed number of microseconds.
//!
//! Months vary in length, and so do the days of a time zone. No offset moves an infinite key. Such a
//! call gets a wider frame, and a wrapper narrows it to bounds that are computed for each row.

use std::{ops::Range, sync::Arc};

use cortex_functions::window_filter::window_calls;
use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind, value::Interval};
use datafusion::{
    arrow::{
        array::{Array, ArrayRef, AsArray},
        compute::filter,
        datatypes::{DataType, Field, FieldRef, Schema, TimestampMicrosecondType},
    },
    common::{ScalarValue, internal_err},
    error::{DataFusionError, Result},
    logical_expr::{
        Accumulator, Expr, PartitionEvaluator, Signature, Volatility, WindowFrame,
        WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition, WindowUDF, WindowUDFImpl,
        function::{PartitionEvaluatorArgs, WindowUDFFieldArgs},
        lit,
        type_coercion::functions::fields_with_udf,
    },
    physical_expr::{
        PhysicalExpr,
        aggregate::AggregateExprBuilder,
        expressions::{Column, Literal},
    },
    physical_plan::{
        ExecutionPlan,
        windows::{StandardWindowExpr, WindowUDFExpr},
    },
};

use super::{
    expr::lower,
    frame_exclusion::reads_frame,
    window::{MICROS_PER_DAY, stepped_micros},
};
use crate::{
    PlanError,
    bind::typed::{FrameBound, TypedExpr, WindowCall},
};

const NAME_SUFFIX: &str = "_by_calendar";

/// The arguments after those of the wrapped function: filter, sort key, start and end.
const N_OWN_ARGS: usize = 4;

/// Exceeds any change of a zone's offset, plus the days that are cut at the end of a month.
const MARGIN_DAYS: i128 = 6;

#[derive(PartialEq)]
pub(super) struct CalendarFrame {
    /// The sort key, and the keys at which the frame starts and ends.
    keys: [Expr; 3],
    /// Neither bound is further from the sort key.
    reach_micros: i128,
}

fn offset_of(bound: &FrameBound) -> Option<Interval> {
    match bound {
        FrameBound::Preceding(Datum::Interval(offset))
        | FrameBound::Following(Datum::Interval(offset)) => Some(*offset),
        _ => None,
    }
}

impl CalendarFrame {
    /// Returns `None` if fixed offsets give the same frames.
    pub fn of(call: &WindowCall) -> Result<Option<CalendarFrame>, PlanError> {
        let ([sort], true) = (&call.order_by[..], reads_frame(call)) else { return Ok(None) };
        let key = match sort.expr.ty.ty {
            SqlType::Date => sort.expr.clone().converted(SqlType::Timestamp),
            SqlType::Timestamp | SqlType::Timestamptz => sort.expr.clone(),
            _ => return Ok(None),
        };
        let (start, end, ty) = (&call.frame.start, &call.frame.end, key.ty.ty);
        let offsets = || [start, end].into_iter().filter_map(offset_of);
        let varies =
            offsets().any(|it| it.months != 0 || it.days != 0 && ty == SqlType::Timestamptz);
        // The frame of an infinite key has its peers, even if the offsets exclude them.
        let omits_peers = matches!(start, FrameBound::Following(Datum::Interval(_)))
            || matches!(end, FrameBound::Preceding(Datum::Interval(_)));
        if !varies && !omits_peers {
            return Ok(None);
        }
        let key_at = |bound: &FrameBound| {
            let Some(offset) = offset_of(bound) else { return lower(&key) };
            let adds = sort.ascending == matches!(bound, FrameBound::Following(_));
            let offset = TypedExpr::literal(Datum::Interval(offset), SqlType::Interval);
            lower(&key.clone().moved_by(if adds { "+" } else { "-" }, offset)?)
        };
        let reaches = offsets().map(|it| {
            let margin = if varies { MARGIN_DAYS } else { 0 };
            let days = 31 * i128::from(it.months).abs() + i128::from(it.days).abs() + margin;
            days * i128::from(MICROS_PER_DAY) + i128::from(it.micros).abs()
        });
        Ok(Some(CalendarFrame {
            keys: [lower(&key)?, key_at(start)?, key_at(end)?],
            reach_micros: reaches.fold(0, i128::max),
        }))
    }

    /// Makes a lowered window call use this frame.
    pub fn apply(&self, call: &mut Expr) {
        let Expr::WindowFunction(call) = call else { return };
        let (params, frame) = (&call.params, &call.params.window_frame);
        let edges = Edges {
            is_ascending: params.order_by[0].asc,
            has_nulls_first: params.order_by[0].nulls_first,
            has_start: !frame.start_bound.is_unbounded(),
            has_end: !frame.end_bound.is_unbounded(),
        };
        let reach = |is_bounded| match is_bounded {
            true => stepped_micros(self.reach_micros),
            false => ScalarValue::UInt64(None),
        };
        // An aggregate does not look again at rows that stay in its frame.
        let is_aggregate = matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_));
        let params = &mut call.params;
        params.window_frame = WindowFrame::new_bounds(
            WindowFrameUnits::Range,
            WindowFrameBound::Preceding(reach(edges.has_start || is_aggregate)),
            WindowFrameBound::Following(reach(edges.has_end)),
        );
        params.args.push(params.filter.take().map_or(lit(true), |it| *it));
        params.args.extend(self.keys.clone());
        call.fun = WindowFunctionDefinition::WindowUDF(Arc::new(WindowUDF::from(Narrowed {
            name: format!("{}{NAME_SUFFIX}", call.fun.name()),
            function: call.fun.clone(),
            edges,
            signature: Signature::user_defined(Volatility::Immutable),
        })));
    }
}

/// Returns true for an operator with such a call, which shards cannot decode.
pub(crate) fn has_calendar_frame(plan: &dyn ExecutionPlan) -> bool {
    (window_calls(plan).iter())
        .filter_map(|it| it.as_any().downcast_ref::<StandardWindowExpr>())
        .filter_map(|it| it.get_standard_func_expr().as_any().downcast_ref::<WindowUDFExpr>())
        .any(|it| it.fun().name().ends_with(NAME_SUFFIX))
}

/// A sort key as a number that ascends in the window's order. Unlike the index of a row, it stays
/// valid when DataFusion drops earlier rows.
type Position = i128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Edges {
    is_ascending: bool,
    has_nulls_first: bool,
    has_start: bool,
    has_end: bool,
}

impl Edges {
    fn position(self, keys: &ArrayRef, row: usize) -> Position {
        let keys = keys.as_primitive::<TimestampMicrosecondType>();
        match keys.is_null(row) {
            true if self.has_nulls_first => Position::MIN / 2,
            true => Position::MAX / 2,
            false if self.is_ascending => keys.value(row).into(),
            false => -Position::from(keys.value(row)),
        }
    }

    fn rows(self, keys: &ArrayRef, positions: Range<Position>) -> Range<usize> {
        let first_from = |position| {
            let (mut low, mut high) = (0, keys.len());
            while low < high {
                let middle = usize::midpoint(low, high);
                match self.position(keys, middle) < position {
                    true => low = middle + 1,
                    false => high = middle,
                }
            }
            low
        };
        first_from(positions.start)..first_from(positions.end)
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Narrowed {
    name: String,
    function: WindowFunctionDefinition,
    edges: Edges,
    signature: Signature,
}

fn inner_args<T>(all: &[T]) -> &[T] {
    &all[..all.len() - N_OWN_ARGS]
}

impl WindowUDFImpl for Narrowed {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let mut types = types.to_vec();
        if let WindowFunctionDefinition::AggregateUDF(function) = &self.function {
            let field = |ty: &DataType| Arc::new(Field::new("", ty.clone(), true));
            let fields = Vec::from_iter(inner_args(&types).iter().map(field));
            for (ty, coerced) in types.iter_mut().zip(fields_with_udf(&fields, &**function)?) {
                *ty = coerced.data_type().clone();
            }
        }
        Ok(types)
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        let field = self.function.return_field(inner_args(args.input_fields()), args.name())?;
        Ok(Arc::new(Field::new(args.name(), field.data_type().clone(), true)))
    }

    fn partition_evaluator(
        &self,
        args: PartitionEvaluatorArgs<'_>,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        let fields = inner_args(args.input_fields());
        let function = match &self.function {
            WindowFunctionDefinition::AggregateUDF(function) => {
                let input = |at: usize| -> Arc<dyn PhysicalExpr> {
                    match &args.input_exprs()[at] {
                        constant if constant.is::<Literal>() => constant.clone(),
                        _ => Arc::new(Column::new(fields[at].name(), at)),
                    }
                };
                let inputs = (0..fields.len()).map(input).collect();
                let call = AggregateExprBuilder::new(function.clone(), inputs)
                    .schema(Arc::new(Schema::new(fields)))
                    .alias(&self.name)
                    .build()?;
                let state = match self.edges.has_start {
                    true => call.create_sliding_accumulator()?,
                    false => call.create_accumulator()?,
                };
                let empty = call.default_value(call.field().data_type())?;
                Function::Aggregate { state, n_rows: 0, empty }
            }
            function if function.name() == "last_value" => Function::LastValue,
            WindowFunctionDefinition::WindowUDF(_) => Function::NthValue,
        };
        let (edges, n_args, frame) = (self.edges, fields.len(), Position::MIN..Position::MIN);
        Ok(Box::new(Evaluator { function, edges, n_args, frame, next: (Position::MIN, 0) }))
    }
}

#[derive(Debug)]
enum Function {
    Aggregate {
        state: Box<dyn Accumulator>,
        n_rows: usize,
        empty: ScalarValue,
    },
    /// Without a second argument, this is `first_value`.
    NthValue,
    LastValue,
}

/// DataFusion calls it once for each row, in order, and does not name the row.
#[derive(Debug)]
struct Evaluator {
    function: Function,
    edges: Edges,
    n_args: usize,
    frame: Range<Position>,
    /// The next row is this many rows after the first one at a position.
    next: (Position, usize),
}

impl PartitionEvaluator for Evaluator {
    fn evaluate(&mut self, values: &[ArrayRef], _: &Range<usize>) -> Result<ScalarValue> {
        cortex_limits::poll();
        let (args, [mask, keys, starts, ends, ..]) = values.split_at(self.n_args) else {
            return internal_err!("a window function has no bounds");
        };
        let edges = self.edges;
        let row = edges.rows(keys, self.next.0..Position::MAX).start + self.next.1;
        let own = edges.position(keys, row);
        self.next = (own, if own == self.next.0 { self.next.1 + 1 } else { 1 });

        let start = if edges.has_start { edges.position(starts, row) } else { Position::MIN };
        let end = if edges.has_end { edges.position(ends, row) + 1 } else { Position::MAX };
        // As in PostgreSQL, no edge moves back.
        let start = start.max(self.frame.start);
        let end = end.max(self.frame.end).max(start);
        let old = std::mem::replace(&mut self.frame, start..end);
        let mut rows = edges.rows(keys, start..end);
        let found = match &mut self.function {
            Function::LastValue => rows.next_back(),
            Function::NthValue => n_skipped(args.get(1), row)?.and_then(|it| rows.nth(it)),
            Function::Aggregate { state, n_rows, empty } => {
                let inputs = |positions| filtered(args, mask, edges.rows(keys, positions));
                if let Some(entering) = inputs(old.end.max(start)..end)? {
                    state.update_batch(&entering)?;
                    *n_rows += entering[0].len();
                }
                if let Some(leaving) = inputs(old.start..old.end.min(start))? {
                    state.retract_batch(&leaving)?;
                    *n_rows -= leaving[0].len();
                }
                return if *n_rows == 0 { Ok(empty.clone()) } else { state.evaluate() };
            }
        };
        match found {
            Some(row) => ScalarValue::try_from_array(&args[0], row),
            None => ScalarValue::try_from(args[0].data_type()),
        }
    }

    fn uses_window_frame(&self) -> bool {
        true
    }

    fn supports_bounded_execution(&self) -> bool {
        true
    }
}

/// Returns `None` for an empty range.
fn filtered(
    args: &[ArrayRef],
    mask: &ArrayRef,
    rows: Range<usize>,
) -> Result<Option<Vec<ArrayRef>>> {
    let part = |column: &ArrayRef| column.slice(rows.start, rows.len());
    let kept = args.iter().map(|arg| Ok(filter(&part(arg), part(mask).as_boolean())?));
    (!rows.is_empty()).then(|| kept.collect()).transpose()
}

/// Returns how many rows of its frame `nth_value` skips, or `None` for a NULL count.
fn n_skipped(counts: Option<&ArrayRef>, row: usize) -> Result<Option<usize>> {
    match counts.map(|it| ScalarValue::try_from_array(it, row)).transpose()? {
        None => Ok(Some(0)),
        Some(ScalarValue::Int64(Some(count @ 1..))) => Ok(Some(count as usize - 1)),
        Some(count) if count.is_null() => Ok(None),
        Some(_) => Err(DataFusionError::External(Box::new(ValueError::new(
            ValueErrorKind::InvalidNthValue,
            "argument of nth_value must be greater than zero",
        )))),
    }
}
