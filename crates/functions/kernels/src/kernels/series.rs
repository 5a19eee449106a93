//! The values of `generate_series`, one at a time.

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    client::Row,
    value::{Interval, Numeric},
};

use super::{
    call::{Call, Result, error, invalid_parameter},
    compare::compare,
    datetime,
    values::{int, interval, make_int, micros, numeric},
};

/// Rows of a series that is collected instead of streamed.
const COLLECTED_ROWS_MAX: usize = 50_000_000;

/// The rest of a series.
pub enum Series {
    Integers(Integers),
    /// `next` is `None` after an overflow, which lies beyond the end.
    Numerics {
        next: Option<Numeric>,
        stop: Numeric,
        step: Numeric,
    },
    /// The step is added when the next value is asked for, because adding it may fail.
    Times {
        last: Datum,
        is_first: bool,
        stop: i64,
        step: Interval,
        is_rising: bool,
    },
}

pub struct Integers {
    next: i64,
    step: i64,
    n_left: u128,
}

impl Integers {
    /// Returns the next values, at most `n_max`.
    pub fn take(&mut self, n_max: usize) -> Vec<i64> {
        let (first, step) = (self.next, self.step);
        let n = self.n_left.min(n_max as u128) as i64;
        // Only the value after the last one can wrap.
        let value = |at: i64| first.wrapping_add(at.wrapping_mul(step));
        (self.next, self.n_left) = (value(n), self.n_left - n as u128);
        (0..n).map(value).collect()
    }
}

fn zero_step<T>() -> Result<T> {
    invalid_parameter("step size cannot equal zero")
}

impl Series {
    pub fn new(call: &Call<'_>, args: &[Datum]) -> Result<Series> {
        match call.returns {
            SqlType::Numeric => Series::of_numerics(args),
            SqlType::Timestamp | SqlType::Timestamptz => {
                let (zero, ty) = (Datum::Interval(Interval::default()), SqlType::Interval);
                let direction = compare(&args[2], ty, &zero, ty, call.context);
                if direction.is_eq() {
                    return zero_step();
                }
                let (last, stop, step) = (args[0].clone(), micros(&args[1])?, interval(&args[2])?);
                Ok(Series::Times { last, is_first: true, stop, step, is_rising: direction.is_gt() })
            }
            _ => {
                let (next, step) = (int(&args[0])?, args.get(2).map_or(Ok(1), int)?);
                if step == 0 {
                    return zero_step();
                }
                let span =
                    (i128::from(int(&args[1])?) - i128::from(next)) * i128::from(step.signum());
                let n_steps = u128::try_from(span).map(|it| it / u128::from(step.unsigned_abs()));
                Ok(Series::Integers(Integers { next, step, n_left: n_steps.map_or(0, |n| n + 1) }))
            }
        }
    }

    fn of_numerics(args: &[Datum]) -> Result<Series> {
        let one = Numeric::from_i64(1);
        let (start, stop) = (numeric(&args[0])?, numeric(&args[1])?);
        let step = args.get(2).map_or(Ok(&one), numeric)?;
        for (value, what) in [(start, "start"), (stop, "stop"), (step, "step size")] {
            if !value.is_finite() {
                let kind = if value.to_f64().is_nan() { "NaN" } else { "infinity" };
                return invalid_parameter(format!("{what} value cannot be {kind}"));
            }
        }
        if *step == Numeric::from_i64(0) {
            return zero_step();
        }
        Ok(Series::Numerics { next: Some(start.clone()), stop: stop.clone(), step: step.clone() })
    }

    pub fn next(&mut self, call: &Call<'_>) -> Result<Option<Datum>> {
        cortex_limits::poll();
        match self {
            Series::Integers(rest) => {
                rest.take(1).pop().map(|it| make_int(it, call.returns)).transpose()
            }
            Series::Numerics { next, stop, step } => {
                let is_within =
                    |it: &Numeric| if step.is_negative() { it >= stop } else { it <= stop };
                let value = next.take().filter(is_within);
                *next = value.as_ref().and_then(|value| value.add(step).ok());
                Ok(value.map(Datum::Numeric))
            }
            Series::Times { last, is_first, stop, step, is_rising } => {
                let is_past = |at: i64| if *is_rising { at > *stop } else { at < *stop };
                let before = micros(last)?;
                if !std::mem::take(is_first) && !is_past(before) {
                    *last = datetime::shift(call, last, *step)?;
                    if micros(last)? == before {
                        return error(ValueErrorKind::DatetimeOverflow, "timestamp out of range");
                    }
                }
                Ok((!is_past(micros(last)?)).then(|| last.clone()))
            }
        }
    }
}

/// Returns all rows of a series, for callers outside of a plan.
pub(super) fn collect(call: &Call<'_>, args: &[Datum]) -> Result<Vec<Row>> {
    let (mut series, mut rows) = (Series::new(call, args)?, Vec::new());
    while let Some(value) = series.next(call)? {
        if rows.len() == COLLECTED_ROWS_MAX {
            let message = format!("a function cannot return more than {COLLECTED_ROWS_MAX} rows");
            return invalid_parameter(message);
        }
        rows.push(vec![value]);
    }
    Ok(rows)
}
