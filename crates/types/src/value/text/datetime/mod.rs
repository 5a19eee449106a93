//! Text input and output of dates, times, timestamps and intervals.
//!
//! The rules for field order are those of PostgreSQL's parser, which accepts almost every common
//! format. This module has the entry points and errors. `fields` splits the input, `decode` builds
//! a date and time, `interval` builds an interval, and `format` writes the output.

use super::ValueSettings;
use crate::{
    error::{ValueError, ValueErrorKind},
    value::{
        Datum, TimeTz,
        calendar::{
            DATE_MAX, DATE_MIN, MICROS_PER_DAY, MICROS_PER_SECOND, TIMESTAMP_MAX, TIMESTAMP_MIN,
        },
    },
};

mod decode;

mod fields;

mod format;

mod interval;

mod iso;

mod style;

mod words;

pub use format::{
    format_date, format_interval, format_time, format_timestamp, format_timestamptz, format_timetz,
};
pub use style::{DateStyle, IntervalStyle};

pub(super) use interval::parse_interval;
pub(super) use style::{write_date, write_interval, write_timestamp};

use decode::{Clock, Decoded};

/// The reason why an input is not a valid date, time or interval.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Failure {
    /// SQLSTATE 22007: invalid input syntax.
    Format,
    /// SQLSTATE 22008: date/time field value out of range.
    Field,
    /// SQLSTATE 22008, with a hint that day and month may be swapped.
    MonthOrDay,
    /// SQLSTATE 22015, `interval_field_overflow`.
    Interval,
    /// SQLSTATE 22009, `invalid_time_zone_displacement_value`.
    Displacement,
    /// SQLSTATE 22023, `invalid_parameter_value`.
    UnknownZone(String),
    /// SQLSTATE 0A000: see `ValueSettings::NO_CLOCK`.
    NoClock,
}

impl Failure {
    fn into_error(self, type_name: &str, text: &str) -> ValueError {
        let out_of_range = || {
            ValueError::new(
                ValueErrorKind::DatetimeOverflow,
                format!("date/time field value out of range: \"{text}\""),
            )
        };
        match self {
            Failure::NoClock => ValueError::new(
                ValueErrorKind::Unsupported,
                "a function of an index or a generated column cannot read the current time",
            )
            .with_hint("Pass a date instead of \"now\", \"today\", \"tomorrow\" or \"yesterday\"."),
            Failure::Format => ValueError::new(
                ValueErrorKind::InvalidDatetime,
                format!("invalid input syntax for type {type_name}: \"{text}\""),
            ),
            Failure::Field => out_of_range(),
            Failure::MonthOrDay => {
                out_of_range().with_hint("Perhaps you need a different \"datestyle\" setting.")
            }
            Failure::Interval => ValueError::new(
                ValueErrorKind::IntervalOverflow,
                format!("interval field value out of range: \"{text}\""),
            ),
            Failure::Displacement => crate::value::zone::displacement_error(format!(
                "time zone displacement out of range: \"{text}\""
            )),
            Failure::UnknownZone(zone) => ValueError::new(
                ValueErrorKind::InvalidParameter,
                format!("time zone \"{zone}\" not recognized"),
            ),
        }
    }
}

fn overflow(what: &str, text: &str) -> ValueError {
    ValueError::new(ValueErrorKind::DatetimeOverflow, format!("{what} out of range: \"{text}\""))
}

/// Parses an ISO offset such as `+02:00` to seconds east of UTC.
///
/// Returns `None` if the text has another form, and an error if the offset is out of range.
pub fn parse_offset(text: &str) -> Result<Option<i32>, ValueError> {
    match decode::offset(text) {
        Ok(offset) => Ok(Some(offset)),
        Err(Failure::Displacement) => Err(ValueError::new(
            ValueErrorKind::InvalidParameter,
            format!("numeric time zone \"{text}\" out of range"),
        )),
        Err(_) => Ok(None),
    }
}

pub(super) fn parse_date(text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    if let Some(iso) = iso::parse(text) {
        return Ok(Datum::Date(iso.clock.days as i32));
    }
    let decoded =
        decode::date_time(text, settings).map_err(|failure| failure.into_error("date", text))?;
    Ok(Datum::Date(match decoded {
        Decoded::Infinity => i32::MAX,
        Decoded::NegativeInfinity => i32::MIN,
        Decoded::At(Clock { days, .. }) => i32::try_from(days)
            .ok()
            .filter(|days| (DATE_MIN..=DATE_MAX).contains(days))
            .ok_or_else(|| overflow("date", text))?,
    }))
}

pub(super) fn parse_time(text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    decode::time_of_day(text, settings)
        .map(|(micros, _)| Datum::Time(micros))
        .map_err(|failure| failure.into_error("time", text))
}

pub(super) fn parse_timetz(text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    decode::time_of_day(text, settings)
        .and_then(|(micros, offset)| {
            // A POSIX zone can have an offset that could not be read back.
            let value = TimeTz::new(micros, offset).filter(|_| offset.abs() < 16 * 3600);
            value.ok_or(Failure::Displacement)
        })
        .map(Datum::Timetz)
        .map_err(|failure| failure.into_error("time with time zone", text))
}

pub(super) fn parse_timestamp(text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    if let Some(iso) = iso::parse(text) {
        return Ok(Datum::Timestamp(timestamp_of(Decoded::At(iso.clock), false, text)?));
    }
    let decoded = decode::date_time(text, settings)
        .map_err(|failure| failure.into_error("timestamp", text))?;
    Ok(Datum::Timestamp(timestamp_of(decoded, false, text)?))
}

pub(super) fn parse_timestamptz(text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    if let Some(iso) = iso::parse(text) {
        let mut clock = iso.clock;
        if !iso.has_offset {
            let local = clock.days * MICROS_PER_DAY + clock.micros;
            clock.offset = settings.zone().offset_of_local(local);
        }
        return Ok(Datum::Timestamptz(timestamp_of(Decoded::At(clock), true, text)?));
    }
    let decoded = decode::date_time(text, settings)
        .map_err(|failure| failure.into_error("timestamp with time zone", text))?;
    Ok(Datum::Timestamptz(timestamp_of(decoded, true, text)?))
}

fn timestamp_of(decoded: Decoded, with_zone: bool, text: &str) -> Result<i64, ValueError> {
    let clock = match decoded {
        Decoded::Infinity => return Ok(i64::MAX),
        Decoded::NegativeInfinity => return Ok(i64::MIN),
        Decoded::At(clock) => clock,
    };
    let offset = if with_zone { i64::from(clock.offset) * MICROS_PER_SECOND } else { 0 };
    clock
        .days
        .checked_mul(MICROS_PER_DAY)
        .and_then(|micros| micros.checked_add(clock.micros)?.checked_sub(offset))
        .filter(|micros| (TIMESTAMP_MIN..=TIMESTAMP_MAX).contains(micros))
        .ok_or_else(|| overflow("timestamp", text))
}
