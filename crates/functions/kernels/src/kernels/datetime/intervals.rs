//! Interval arithmetic, which keeps months, days and microseconds separate.

use cortex_shard_api::{ValueError, value::Interval};

use super::out_of_range;
use crate::kernels::{calendar::DAY_MICROS, call::Result};

pub(super) const DAYS_PER_MONTH: f64 = 30.0;
pub(super) const SECONDS_PER_DAY: f64 = 86_400.0;

pub(super) fn negated(value: Interval) -> Result<Interval> {
    match (value.months.checked_neg(), value.days.checked_neg(), value.micros.checked_neg()) {
        (Some(months), Some(days), Some(micros)) => Ok(Interval { months, days, micros }),
        _ => out_of_range("interval"),
    }
}

pub fn add_intervals(left: Interval, right: Interval) -> Result<Interval> {
    match (
        left.months.checked_add(right.months),
        left.days.checked_add(right.days),
        left.micros.checked_add(right.micros),
    ) {
        (Some(months), Some(days), Some(micros)) => Ok(Interval { months, days, micros }),
        _ => out_of_range("interval"),
    }
}

pub(super) fn subtract(left: Interval, right: Interval) -> Result<Interval> {
    checked(
        i128::from(left.months) - i128::from(right.months),
        i128::from(left.days) - i128::from(right.days),
        i128::from(left.micros) - i128::from(right.micros),
    )
}

pub(super) fn justify_hours(value: Interval) -> Result<Interval> {
    let (days, micros) = carry(value.days.into(), value.micros.into(), DAY_MICROS);
    checked(value.months.into(), days, micros)
}

pub(super) fn justify_days(value: Interval) -> Result<Interval> {
    let (months, days) = carry(value.months.into(), value.days.into(), DAYS_PER_MONTH as i64);
    checked(months, days, value.micros.into())
}

pub(super) fn justify_interval(value: Interval) -> Result<Interval> {
    let day = i128::from(DAY_MICROS);
    let micros = i128::from(value.days) * day + i128::from(value.micros);
    let (months, micros) = carry(value.months.into(), micros, DAYS_PER_MONTH as i64 * DAY_MICROS);
    checked(months, micros / day, micros % day)
}

/// Makes full units of `low`, `size` each, one more of `high`, and gives both the same sign.
fn carry(high: i128, low: i128, size: i64) -> (i128, i128) {
    let size = i128::from(size);
    let (high, low) = (high + low / size, low % size);
    match (high.signum(), low.signum()) {
        (1, -1) => (high - 1, low + size),
        (-1, 1) => (high + 1, low - size),
        _ => (high, low),
    }
}

/// An interval of these parts, if they fit.
pub(super) fn checked(months: i128, days: i128, micros: i128) -> Result<Interval> {
    match (months.try_into(), days.try_into(), micros.try_into()) {
        (Ok(months), Ok(days), Ok(micros)) => Ok(Interval { months, days, micros }),
        _ => out_of_range("interval"),
    }
}

/// An interval divided by a number: fractions of a month become days (of 30), fractions of a day microseconds.
pub fn divide_interval(interval: Interval, divisor: f64) -> Result<Interval> {
    if divisor == 0.0 {
        return Err(ValueError::division_by_zero());
    }
    let months = f64::from(interval.months) / divisor;
    let days = f64::from(interval.days) / divisor;
    scaled_interval(months, days, interval.micros as f64 / divisor)
}

/// An interval times a number.
pub fn multiply_interval(interval: Interval, factor: f64) -> Result<Interval> {
    let months = f64::from(interval.months) * factor;
    let days = f64::from(interval.days) * factor;
    scaled_interval(months, days, interval.micros as f64 * factor)
}

/// Whole months and days with their fractions handed down, as `interval_mul` and `interval_div` do.
fn scaled_interval(months: f64, days: f64, micros: f64) -> Result<Interval> {
    let fits = |value: f64| (-2_147_483_648.0..2_147_483_648.0).contains(&value);
    if !fits(months) || !fits(days) || !micros.is_finite() {
        return out_of_range("interval");
    }
    let whole_months = months.trunc();
    let whole_days = days.trunc();
    let rounded = |value: f64| (value * 1_000_000.0).round_ties_even() / 1_000_000.0;
    let month_rest = rounded((months - whole_months) * DAYS_PER_MONTH);
    let mut seconds =
        rounded((days - whole_days + month_rest - month_rest.trunc()) * SECONDS_PER_DAY);
    let mut extra_days = month_rest.trunc();
    if seconds.abs() >= SECONDS_PER_DAY {
        let carried = (seconds / SECONDS_PER_DAY).trunc();
        extra_days += carried;
        seconds -= carried * SECONDS_PER_DAY;
    }
    let total = (micros + seconds * 1_000_000.0).round_ties_even();
    checked(whole_months as i128, (whole_days + extra_days) as i128, total as i128)
}
