//! Window functions.

use cortex_functions::{
    lower::{self as functions, WindowSpec as LoweredSpec},
    registry::{CastContext, Volatility},
    scalar::evaluate,
    session::EvalContext,
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueErrorKind,
    value::{TimeTz, ValueSettings, arrow::array_from_datums, text},
};
use datafusion::{
    arrow::datatypes::{DataType, i256},
    common::{Column, ScalarValue},
    logical_expr::{
        Expr, LogicalPlan, LogicalPlanBuilder, SortExpr, WindowFrame as EngineFrame,
        WindowFrameBound as EngineBound, WindowFrameUnits as EngineUnits, cast as native_cast, lit,
        try_cast,
        utils::{compare_sort_expr, group_window_expr_by_sort_keys},
        when,
    },
};
use sqlparser::ast::{
    self, NamedWindowDefinition, NamedWindowExpr, WindowFrameUnits, WindowSpec, WindowType,
};

use super::{
    calendar_frames::CalendarFrame,
    empty_frames::rewrite_empty_frames,
    engine_error,
    expr::{key, lower},
    frame_exclusion::{Ranks, exclusion_mark, reads_frame, take_exclusion},
    project,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        names::fold_ident,
        typed::{Exclusion, Frame, FrameBound, FrameUnits, Kind, SortKey, TypedExpr, WindowCall},
    },
};

pub(super) const MICROS_PER_DAY: i64 = 86_400_000_000;
/// Days per month when intervals are compared.
const DAYS_PER_MONTH: i128 = 30;

/// Arrow's largest decimal type, with half of the digits after the point.
const STEPPED_NUMERIC: DataType = DataType::Decimal256(76, 38);
/// NaN sorts after all numbers. This value is 2^254, which no key reaches with any offset.
const STEPPED_NAN: i256 = i256::from_parts(0, 1 << 126);
/// The modifier of `numeric(76, 38)`.
const NUMERIC_76_38: i32 = ((76 << 16) | 38) + 4;

impl Binder<'_> {
    /// `WINDOW w AS (...)`, each resolved against those before it.
    pub(super) fn named_windows(
        &mut self,
        definitions: &[NamedWindowDefinition],
    ) -> Result<Vec<(String, WindowSpec)>, PlanError> {
        let mut scope = Scope::empty();
        for NamedWindowDefinition(name, definition) in definitions {
            let folded = fold_ident(name);
            if scope.window_names.iter().any(|(other, _)| *other == folded) {
                return Err(PlanError::new(
                    PlanErrorKind::Windowing,
                    format!("window \"{folded}\" is already defined"),
                )
                .at(self.position(name.span)));
            }
            let over = match definition {
                NamedWindowExpr::NamedWindow(other) => WindowType::NamedWindow(other.clone()),
                NamedWindowExpr::WindowSpec(spec) => WindowType::WindowSpec(spec.clone()),
            };
            let spec = self.window_spec(&over, &scope)?;
            scope.window_names.push((folded, spec));
        }
        Ok(scope.window_names)
    }

    /// Resolves an OVER clause, including named windows.
    pub(crate) fn window_spec(
        &self,
        over: &WindowType,
        scope: &Scope,
    ) -> Result<WindowSpec, PlanError> {
        let find = |ident: &ast::Ident| {
            let name = fold_ident(ident);
            scope
                .window_names
                .iter()
                .find(|(other, _)| *other == name)
                .map(|(_, spec)| spec.clone())
                .ok_or_else(|| {
                    PlanError::new(
                        PlanErrorKind::UndefinedObject,
                        format!("window \"{name}\" does not exist"),
                    )
                    .at(self.position(ident.span))
                })
        };
        match over {
            WindowType::NamedWindow(name) => find(name),
            WindowType::WindowSpec(spec) => {
                let Some(base) = &spec.window_name else { return Ok(spec.clone()) };
                let mut spec = spec.clone();
                let exclusion = take_exclusion(&mut spec);
                let found = find(base)?;
                let name = fold_ident(base);
                let refuse = |what: &str| {
                    Err(PlanError::new(
                        PlanErrorKind::Windowing,
                        format!("cannot {what} of window \"{name}\""),
                    ))
                };
                if !spec.partition_by.is_empty() {
                    return refuse("override PARTITION BY clause");
                }
                if !spec.order_by.is_empty() && !found.order_by.is_empty() {
                    return refuse("override ORDER BY clause");
                }
                if found.window_frame.is_some() {
                    return Err(PlanError::new(
                        PlanErrorKind::Windowing,
                        format!("cannot copy window \"{name}\" because it has a frame clause"),
                    ));
                }
                let order_by = match spec.order_by.is_empty() {
                    true => found.order_by,
                    false => spec.order_by.clone(),
                };
                let mark = exclusion.map(|exclusion| {
                    let mark = ast::Value::Placeholder(exclusion_mark(exclusion).to_owned());
                    ast::Expr::value(mark)
                });
                Ok(WindowSpec {
                    window_name: None,
                    partition_by: mark.into_iter().chain(found.partition_by).collect(),
                    order_by,
                    window_frame: spec.window_frame,
                })
            }
        }
    }

    pub(crate) fn bind_frame(
        &mut self,
        frame: Option<&ast::WindowFrame>,
        order_by: &[SortKey],
        scope: &Scope,
    ) -> Result<Frame, PlanError> {
        let Some(frame) = frame else {
            let end = match order_by.is_empty() {
                true => FrameBound::UnboundedFollowing,
                false => FrameBound::CurrentRow,
            };
            return Ok(Frame {
                units: FrameUnits::Range,
                start: FrameBound::UnboundedPreceding,
                end,
                exclusion: None,
            });
        };
        let units = match frame.units {
            WindowFrameUnits::Rows => FrameUnits::Rows,
            WindowFrameUnits::Range => FrameUnits::Range,
            WindowFrameUnits::Groups => FrameUnits::Groups,
        };
        if units == FrameUnits::Groups && order_by.is_empty() {
            return Err(PlanError::new(
                PlanErrorKind::Windowing,
                "GROUPS mode requires an ORDER BY clause",
            ));
        }
        let start = self.frame_bound(&frame.start_bound, units, order_by, scope)?;
        let end = match &frame.end_bound {
            Some(end) => self.frame_bound(end, units, order_by, scope)?,
            None => FrameBound::CurrentRow,
        };
        check_bounds(&start, &end)?;
        Ok(Frame { units, start, end, exclusion: None })
    }

    fn frame_bound(
        &mut self,
        bound: &ast::WindowFrameBound,
        units: FrameUnits,
        order_by: &[SortKey],
        scope: &Scope,
    ) -> Result<FrameBound, PlanError> {
        Ok(match bound {
            ast::WindowFrameBound::CurrentRow => FrameBound::CurrentRow,
            ast::WindowFrameBound::Preceding(None) => FrameBound::UnboundedPreceding,
            ast::WindowFrameBound::Following(None) => FrameBound::UnboundedFollowing,
            ast::WindowFrameBound::Preceding(Some(offset)) => {
                FrameBound::Preceding(self.frame_offset(offset, units, order_by, scope)?)
            }
            ast::WindowFrameBound::Following(Some(offset)) => {
                FrameBound::Following(self.frame_offset(offset, units, order_by, scope)?)
            }
        })
    }

    fn frame_offset(
        &mut self,
        offset: &ast::Expr,
        units: FrameUnits,
        order_by: &[SortKey],
        scope: &Scope,
    ) -> Result<Datum, PlanError> {
        let bound = self.bind_expr(offset, scope, Clause::Window)?;
        let position = bound.position;
        if bound.has_column() {
            let units = format!("{units:?}").to_uppercase();
            return Err(PlanError::new(
                PlanErrorKind::InvalidColumnReference,
                format!("argument of {units} must not contain variables"),
            )
            .at(position));
        }
        let ty = match units {
            FrameUnits::Rows | FrameUnits::Groups => SqlType::Int8,
            FrameUnits::Range => match order_by {
                [key] => {
                    range_offset(key.expr.ty.ty, bound.ty.ty).map_err(|error| error.at(position))?
                }
                _ => {
                    return Err(PlanError::new(
                        PlanErrorKind::Windowing,
                        "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
                    )
                    .at(position));
                }
            },
        };
        let bound = self.coerce(bound, TypeMod::plain(ty), CastContext::Implicit)?;
        match constant(&bound)? {
            Some(Datum::Null) => Err(PlanError::new(
                PlanErrorKind::Value(ValueErrorKind::NullNotAllowed),
                "frame starting offset must not be null",
            )
            .at(position)),
            Some(value) => Ok(value),
            None => Err(PlanError::unsupported(
                "frame offsets that are not constants are not supported",
                "Write the number into the statement.",
            )
            .at(position)),
        }
    }

    /// Computes the window functions of `exprs`, which then name the results.
    pub(super) fn windows(
        &mut self,
        plan: LogicalPlan,
        exprs: &mut [&mut TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let mut calls: Vec<TypedExpr> = Vec::new();
        for expr in exprs.iter_mut() {
            rewrite_empty_frames(expr)?;
            collect(expr, &mut calls);
        }
        let originals = calls.clone();
        let mut inputs: Vec<&mut TypedExpr> = Vec::new();
        for call in &mut calls {
            inputs.extend(call.children_mut());
        }
        let plan = self.project_arguments(plan, &mut inputs)?;
        let plan = self.project_volatile(plan, &mut inputs)?;
        let plan = self.project_inputs(plan, &mut calls)?;
        let mut parts = WindowParts::default();
        let mut finished = vec![Expr::default(); calls.len()];
        let mut excluding: Vec<ExcludingWindow<'_>> = Vec::new();
        for (place, expr) in calls.iter().enumerate() {
            let Kind::Window(call) = &expr.kind else { continue };
            let is_stepped = sorts_by_stepped_key(call, &calls);
            let mut spec = lower_spec(call, is_stepped).map_err(|error| error.at(expr.position))?;
            if is_stepped {
                parts.project_sort_keys(self, &mut spec.order_by);
            }
            let calendar = CalendarFrame::of(call)?;
            if let Some(exclusion) = call.frame.exclusion.filter(|_| reads_frame(call)) {
                let kind = (call.frame.units, exclusion);
                match excluding
                    .iter_mut()
                    .find(|known| known.is_same(&spec, kind) && known.calendar == calendar)
                {
                    Some(window) => window.members.push((place, call)),
                    None => {
                        let ranks = self.add_ranks(&mut parts, &spec);
                        excluding.push(ExcludingWindow {
                            spec,
                            calendar,
                            kind,
                            ranks,
                            members: vec![(place, call)],
                        });
                    }
                }
                continue;
            }
            let mut lowered = lower_window(call, spec).map_err(|error| error.at(expr.position))?;
            if let Some(calendar) = calendar {
                lowered.parts.iter_mut().for_each(|part| calendar.apply(part));
            }
            let columns =
                lowered.parts.iter().map(|part| Expr::Column(parts.add(self, part))).collect();
            finished[place] = lowered.finish(columns);
        }
        let mut plan = parts.plan(plan)?;
        for ExcludingWindow { spec, calendar, kind, ranks, members } in excluding {
            let (places, calls): (Vec<usize>, Vec<&WindowCall>) = members.into_iter().unzip();
            let (joined, values) =
                self.window_without(plan, &calls, spec, calendar, ranks, kind)?;
            plan = joined;
            places.into_iter().zip(values).for_each(|(place, value)| finished[place] = value);
        }
        for expr in exprs.iter_mut() {
            replace(expr, &originals, &finished);
        }
        Ok(plan)
    }
}

/// A window whose frame has EXCLUDE.
struct ExcludingWindow<'a> {
    spec: LoweredSpec,
    calendar: Option<CalendarFrame>,
    kind: (FrameUnits, Exclusion),
    ranks: Ranks,
    /// The calls over the window, with their positions.
    members: Vec<(usize, &'a WindowCall)>,
}

impl ExcludingWindow<'_> {
    fn is_same(&self, spec: &LoweredSpec, kind: (FrameUnits, Exclusion)) -> bool {
        self.kind == kind
            && self.spec.partition_by == spec.partition_by
            && self.spec.order_by == spec.order_by
            && self.spec.frame == spec.frame
    }
}

/// Window functions over one plan, each with the column that it becomes.
#[derive(Default)]
pub(super) struct WindowParts {
    computed: Vec<(Expr, Column)>,
    /// Sort keys that are computed before the windows, with their column names.
    keys: Vec<(Expr, String)>,
}

impl WindowParts {
    /// Replaces the computed sort keys of a call by columns. DataFusion's optimizer rewrites a cast
    /// differently in the calls of one window, and then finds that their orders differ.
    fn project_sort_keys(&mut self, binder: &mut Binder<'_>, order_by: &mut [SortExpr]) {
        for key in order_by {
            if matches!(key.expr, Expr::Column(_)) {
                continue;
            }
            let known = self.keys.iter().position(|(known, _)| *known == key.expr);
            let index = known.unwrap_or_else(|| {
                self.keys.push((key.expr.clone(), binder.fresh("key")));
                self.keys.len() - 1
            });
            key.expr = Expr::Column(Column::from_name(&self.keys[index].1));
        }
    }

    pub fn add(&mut self, binder: &mut Binder<'_>, part: &Expr) -> Column {
        if let Some((_, column)) = self.computed.iter().find(|(known, _)| known == part) {
            return column.clone();
        }
        let mut column = Column::from_name(part.schema_name().to_string());
        if self.computed.iter().any(|(_, known)| *known == column) {
            // DataFusion's names omit casts.
            column = Column::from_name(binder.fresh("window"));
        }
        self.computed.push((part.clone(), column.clone()));
        column
    }

    pub fn plan(self, mut input: LogicalPlan) -> Result<LogicalPlan, PlanError> {
        if !self.keys.is_empty() {
            let columns = input.schema().columns().into_iter().map(Expr::Column);
            let keys = self.keys.into_iter().map(|(key, name)| key.alias(name));
            input = project(input, columns.chain(keys))?;
        }
        // `LogicalPlanBuilder::window_plan` does the same, but accepts no aliases.
        let calls = self.computed.iter().map(|(call, _)| call.clone());
        let mut groups = group_window_expr_by_sort_keys(calls).map_err(engine_error)?;
        // An ordering comes before its prefixes, which then need no sort.
        groups.sort_by(|(left, _), (right, _)| {
            let mut orders =
                left.iter().zip(right).map(|(a, b)| compare_sort_expr(&a.0, &b.0, input.schema()));
            orders.find(|it| it.is_ne()).unwrap_or(right.len().cmp(&left.len()))
        });
        for (_, calls) in groups {
            let members = self.computed.iter().filter(|(call, _)| calls.contains(call));
            let named =
                members.map(|(call, column)| match call.schema_name().to_string() == column.name {
                    true => call.clone(),
                    false => call.clone().alias(&column.name),
                });
            input = LogicalPlanBuilder::from(input)
                .window(named)
                .and_then(|builder| builder.build())
                .map_err(engine_error)?;
        }
        Ok(input)
    }
}

/// Returns the value of an expression of literals and immutable functions.
fn constant(expr: &TypedExpr) -> Result<Option<Datum>, PlanError> {
    let varies = expr.any(&mut |part| match &part.kind {
        Kind::Call { call, .. } => call.volatility != Volatility::Immutable,
        Kind::Cast { arg, .. } => !arg.ty.ty.is_number() && arg.ty.ty != SqlType::Bool,
        kind => matches!(kind, Kind::Parameter(_) | Kind::Column { .. }),
    });
    let Some(scalar) = expr.to_scalar().filter(|_| !varies) else { return Ok(None) };
    Ok(Some(evaluate(&scalar, &[], &[], &EvalContext::default())?))
}

/// The type that the offset of a RANGE frame is read as, for a key of a type.
fn range_offset(key: SqlType, offset: SqlType) -> Result<SqlType, PlanError> {
    let fits = |fits: bool| offset == SqlType::Unknown || fits;
    let ty = match key {
        SqlType::Int2 | SqlType::Int4 | SqlType::Int8 if fits(offset.is_integer()) => {
            Some(SqlType::Int8)
        }
        SqlType::Float4 | SqlType::Float8 if fits(offset.is_number()) => Some(SqlType::Float8),
        SqlType::Numeric if fits(offset.is_integer() || offset == SqlType::Numeric) => {
            Some(SqlType::Numeric)
        }
        SqlType::Date
        | SqlType::Timestamp
        | SqlType::Timestamptz
        | SqlType::Time
        | SqlType::Timetz
        | SqlType::Interval
            if fits(offset == SqlType::Interval) =>
        {
            Some(SqlType::Interval)
        }
        _ => None,
    };
    let what = "RANGE with offset PRECEDING/FOLLOWING is not supported for column type";
    let is_counted = key.is_number()
        || matches!(
            key,
            SqlType::Date
                | SqlType::Timestamp
                | SqlType::Timestamptz
                | SqlType::Time
                | SqlType::Timetz
                | SqlType::Interval
        );
    ty.ok_or_else(|| match is_counted {
        true => PlanError::unsupported(
            format!("{what} {} and offset type {}", key.sql_name(), offset.sql_name()),
            "Cast the offset value to an appropriate type.",
        ),
        false => PlanError::new(PlanErrorKind::Unsupported, format!("{what} {}", key.sql_name())),
    })
}

fn check_bounds(start: &FrameBound, end: &FrameBound) -> Result<(), PlanError> {
    let rank = |bound: &FrameBound| match bound {
        FrameBound::UnboundedPreceding => 0,
        FrameBound::Preceding(_) => 1,
        FrameBound::CurrentRow => 2,
        FrameBound::Following(_) => 3,
        FrameBound::UnboundedFollowing => 4,
    };
    let message = match (start, end) {
        (FrameBound::UnboundedFollowing, _) => "frame start cannot be UNBOUNDED FOLLOWING",
        (_, FrameBound::UnboundedPreceding) => "frame end cannot be UNBOUNDED PRECEDING",
        (FrameBound::CurrentRow, FrameBound::Preceding(_)) => {
            "frame starting from current row cannot have preceding rows"
        }
        (FrameBound::Following(_), _) if rank(end) < 3 => {
            "frame starting from following row cannot have preceding rows"
        }
        _ => return Ok(()),
    };
    Err(PlanError::new(PlanErrorKind::Windowing, message))
}

fn collect(expr: &TypedExpr, calls: &mut Vec<TypedExpr>) {
    if matches!(expr.kind, Kind::Window(_)) {
        if !calls.iter().any(|call| call.same(expr)) {
            calls.push(expr.clone());
        }
        return;
    }
    expr.children().into_iter().for_each(|child| collect(child, calls));
}

fn replace(expr: &mut TypedExpr, originals: &[TypedExpr], finished: &[Expr]) {
    if matches!(expr.kind, Kind::Window(_)) {
        if let Some(index) = originals.iter().position(|call| call.same(expr)) {
            expr.kind = Kind::Plan(finished[index].clone());
        }
        return;
    }
    expr.children_mut().into_iter().for_each(|child| replace(child, originals, finished));
}

fn lower_window(
    call: &WindowCall,
    spec: LoweredSpec,
) -> Result<functions::LoweredAggregate, PlanError> {
    let args = call
        .args
        .iter()
        .map(|arg| Ok((lower(arg)?, arg.ty)))
        .collect::<Result<Vec<_>, PlanError>>()?;
    let filter = match &call.filter {
        Some(filter) => Some(lower(filter)?),
        None => None,
    };
    Ok(functions::window(&call.call, args, filter, spec)?)
}

fn has_range_offset(call: &WindowCall) -> bool {
    call.frame.units == FrameUnits::Range
        && [&call.frame.start, &call.frame.end]
            .iter()
            .any(|bound| matches!(bound, FrameBound::Preceding(_) | FrameBound::Following(_)))
}

/// Returns true if a call needs `stepped_key`, or must share its sort with a call that does.
fn sorts_by_stepped_key(call: &WindowCall, calls: &[TypedExpr]) -> bool {
    let [key] = &call.order_by[..] else { return false };
    let steps_over_key = |other: &TypedExpr| match &other.kind {
        Kind::Window(other) => {
            has_range_offset(other) && other.order_by.iter().all(|it| it.expr.same(&key.expr))
        }
        _ => false,
    };
    has_range_offset(call) || calls.iter().any(steps_over_key)
}

fn lower_spec(call: &WindowCall, is_stepped: bool) -> Result<LoweredSpec, PlanError> {
    let partition_by = call.partition_by.iter().map(key).collect::<Result<Vec<_>, _>>()?;
    let order_by = call
        .order_by
        .iter()
        .map(|sort| {
            let key = match is_stepped {
                true => stepped_key(&sort.expr)?,
                false => key(&sort.expr)?,
            };
            Ok(SortExpr::new(key, sort.ascending, sort.nulls_first))
        })
        .collect::<Result<Vec<_>, PlanError>>()?;
    let frame = lower_frame(&call.frame, &call.order_by)?;
    Ok(LoweredSpec { partition_by, order_by, frame })
}

pub(super) fn lower_frame(frame: &Frame, order_by: &[SortKey]) -> Result<EngineFrame, PlanError> {
    let units = match frame.units {
        FrameUnits::Rows => EngineUnits::Rows,
        FrameUnits::Range => EngineUnits::Range,
        FrameUnits::Groups => EngineUnits::Groups,
    };
    let whole = matches!(
        (&frame.start, &frame.end),
        (FrameBound::UnboundedPreceding, FrameBound::UnboundedFollowing)
    );
    // Without an order all rows are peers, whatever the frame.
    if whole || (order_by.is_empty() && frame.units == FrameUnits::Range) {
        return Ok(EngineFrame::new_bounds(
            EngineUnits::Rows,
            EngineBound::Preceding(ScalarValue::UInt64(None)),
            EngineBound::Following(ScalarValue::UInt64(None)),
        ));
    }
    let null = match (frame.units, order_by) {
        (FrameUnits::Range, [only]) => offset_null(&key(&only.expr)?, only.expr.ty)?,
        _ => ScalarValue::UInt64(None),
    };
    let bound = |bound: &FrameBound| {
        Ok::<_, PlanError>(match bound {
            FrameBound::UnboundedPreceding => EngineBound::Preceding(null.clone()),
            FrameBound::UnboundedFollowing => EngineBound::Following(null.clone()),
            FrameBound::CurrentRow => EngineBound::CurrentRow,
            FrameBound::Preceding(value) => {
                EngineBound::Preceding(offset(value, frame.units, order_by)?)
            }
            FrameBound::Following(value) => {
                EngineBound::Following(offset(value, frame.units, order_by)?)
            }
        })
    };
    Ok(EngineFrame::new_bounds(units, bound(&frame.start)?, bound(&frame.end)?))
}

/// An unbounded end of a RANGE frame; its type is not looked at.
fn offset_null(_key: &Expr, _ty: TypeMod) -> Result<ScalarValue, PlanError> {
    Ok(ScalarValue::UInt64(None))
}

fn offset(
    value: &Datum,
    units: FrameUnits,
    order_by: &[SortKey],
) -> Result<ScalarValue, PlanError> {
    let negative = |message: &str| {
        PlanError::new(PlanErrorKind::Value(ValueErrorKind::InvalidFrameOffset), message)
    };
    match (units, value) {
        (FrameUnits::Rows | FrameUnits::Groups, Datum::Int8(count)) => {
            let count = u64::try_from(*count)
                .map_err(|_| negative("frame starting offset must not be negative"))?;
            Ok(ScalarValue::UInt64(Some(count)))
        }
        (FrameUnits::Range, value) => {
            let Some(sort) = order_by.first() else {
                return Err(PlanError::new(PlanErrorKind::Internal, "RANGE without order"));
            };
            match step(value, sort.expr.ty.ty)? {
                Some(step) => Ok(step),
                None => Err(negative("invalid preceding or following size in window function")),
            }
        }
        _ => Err(PlanError::new(PlanErrorKind::Internal, "frame offset of a wrong type")),
    }
}

pub(super) fn stepped_micros(micros: i128) -> ScalarValue {
    ScalarValue::Decimal128(Some(micros), 38, 0)
}

/// Returns the offset in the type of `stepped_key`, or `None` if it is negative.
fn step(offset: &Datum, key: SqlType) -> Result<Option<ScalarValue>, PlanError> {
    let (ty, is_negative) = match (offset, key) {
        // Only its time counts, as in `time + interval`.
        (Datum::Interval(offset), SqlType::Time) => {
            let micros = offset.micros;
            return Ok((micros >= 0).then(|| ScalarValue::Int64(Some(micros))));
        }
        (Datum::Interval(offset), SqlType::Timetz) => {
            // The limit exceeds the distance between any two values.
            let step = offset.micros.clamp(0, 15 * MICROS_PER_DAY) << TimeTz::OFFSET_BITS;
            return Ok((offset.micros >= 0).then_some(ScalarValue::Int64(Some(step))));
        }
        (Datum::Interval(offset), _) => {
            let days = i128::from(offset.months) * DAYS_PER_MONTH + i128::from(offset.days);
            let micros = days * i128::from(MICROS_PER_DAY) + i128::from(offset.micros);
            return Ok((micros >= 0).then(|| stepped_micros(micros)));
        }
        (Datum::Float8(offset), _) if *offset == f64::INFINITY => {
            return Err(PlanError::unsupported(
                "a RANGE frame with an infinite offset is not supported",
                "Use UNBOUNDED PRECEDING or UNBOUNDED FOLLOWING.",
            ));
        }
        (Datum::Numeric(offset), _) if offset.is_nan() => return Ok(None),
        (Datum::Float8(offset), _) => (SqlType::Float8, offset.is_nan() || *offset < 0.0),
        (Datum::Int8(offset), _) => (SqlType::Int8, *offset < 0),
        _ => {
            let mut digits = String::new();
            text::format(offset, SqlType::Numeric, &ValueSettings::default(), &mut digits);
            let step = ScalarValue::Utf8(Some(digits.clone())).cast_to(&STEPPED_NUMERIC);
            return match step {
                Ok(step) => Ok((!digits.starts_with('-')).then_some(step)),
                Err(_) => Err(PlanError::unsupported(
                    format!("a RANGE frame with the offset {digits} is not supported"),
                    "Use an offset of at most 38 digits.",
                )),
            };
        }
    };
    let array = array_from_datums(ty, std::slice::from_ref(offset))?;
    let step = ScalarValue::try_from_array(&array, 0).map_err(engine_error)?;
    Ok((!is_negative).then_some(step))
}

/// Converts the key of a RANGE frame with an offset to a type in which DataFusion can add the
/// offset, without overflow for small keys.
fn stepped_key(expr: &TypedExpr) -> Result<Expr, PlanError> {
    let cast = |expr, from, to| functions::cast(expr, from, to, false);
    // An infinite timestamp would overflow, and extend the frames of all later rows.
    let micros = |at| native_cast(native_cast(at, DataType::Int64), DataType::Decimal128(38, 0));
    Ok(match expr.ty.ty {
        SqlType::Int2 | SqlType::Int4 | SqlType::Time => native_cast(key(expr)?, DataType::Int64),
        SqlType::Float4 => native_cast(key(expr)?, DataType::Float64),
        SqlType::Date => micros(cast(lower(expr)?, expr.ty, TypeMod::plain(SqlType::Timestamp))),
        SqlType::Timestamp | SqlType::Timestamptz => micros(lower(expr)?),
        SqlType::Numeric => {
            // 22003 for more digits.
            let bounded = TypeMod { ty: SqlType::Numeric, typmod: NUMERIC_76_38 };
            let bound = cast(lower(expr)?, expr.ty, bounded);
            let digits = functions::cast(bound, bounded, TypeMod::plain(SqlType::Text), true);
            let nan = lit(ScalarValue::Decimal256(Some(STEPPED_NAN), 76, 38));
            when(digits.clone().eq(lit("NaN")), nan)
                .otherwise(try_cast(digits, STEPPED_NUMERIC))
                .map_err(engine_error)?
        }
        _ => key(expr)?,
    })
}
