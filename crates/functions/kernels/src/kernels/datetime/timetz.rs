//! Operators, casts and AT TIME ZONE of `time with time zone`.

use cortex_shard_api::{
    Datum, ValueError,
    value::{Interval, TimeTz, zone},
};

use super::{SECOND_MICROS, check_timestamp, is_finite};
use crate::kernels::{
    calendar::{DAY_MICROS, midnight},
    call::Result,
    values::{int4, unexpected},
};

fn timetz(value: &Datum) -> Result<TimeTz> {
    match value {
        Datum::Timetz(value) => Ok(*value),
        other => Err(unexpected("a time with time zone", other)),
    }
}

/// Builds a value from microseconds since local midnight and seconds east of UTC.
pub(crate) fn make(micros: i64, offset: i32) -> Result<Datum> {
    TimeTz::new(micros, offset).map(Datum::Timetz).ok_or_else(displacement_out_of_range)
}

fn displacement_out_of_range() -> ValueError {
    zone::displacement_error("time zone displacement out of range".to_owned())
}

/// Adds (`sign` 1) or subtracts (-1) the time part of an interval, wrapping around midnight.
pub(super) fn shift(value: &Datum, by: Interval, sign: i64) -> Result<Datum> {
    let value = timetz(value)?;
    let micros = value.micros() + sign * (by.micros % DAY_MICROS);
    make(micros.rem_euclid(DAY_MICROS), value.offset())
}

/// Returns the instant of a time on a date.
pub(super) fn on_date(date: &Datum, time: &Datum) -> Result<Datum> {
    let midnight = midnight(int4(date)?)?;
    if !is_finite(midnight) {
        return Ok(Datum::Timestamptz(midnight));
    }
    let utc = i128::from(midnight) + i128::from(timetz(time)?.utc_micros());
    check_timestamp(utc).map(Datum::Timestamptz)
}

/// Returns the same time as a clock with another offset shows it.
pub(super) fn at_offset(value: TimeTz, offset: i32) -> Result<Datum> {
    let local = value.utc_micros() + i64::from(offset) * SECOND_MICROS;
    make(local.rem_euclid(DAY_MICROS), offset)
}
