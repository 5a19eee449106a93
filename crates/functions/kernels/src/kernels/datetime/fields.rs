//! EXTRACT, date_part and date_trunc: the units of times.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{Interval, Numeric, calendar::JULIAN_EPOCH},
};

use super::{
    HOUR_MICROS, MINUTE_MICROS, SECOND_MICROS,
    intervals::{DAYS_PER_MONTH, SECONDS_PER_DAY},
    is_finite, zones,
};
use crate::kernels::{
    calendar::{Civil, DAY_MICROS, civil, days_of, iso_week, midnight},
    call::{Call, Result, error},
    values::{micros, text},
};

fn unit(value: &Datum) -> Result<String> {
    let unit = text(value)?.trim().to_ascii_lowercase();
    Ok(match unit.as_str() {
        "us" | "usec" | "usecs" | "usecond" | "useconds" | "microsecond" => "microseconds",
        "ms" | "msec" | "msecs" | "msecond" | "mseconds" | "millisecond" | "millisecon" => {
            "milliseconds"
        }
        "s" | "sec" | "secs" | "seconds" => "second",
        "m" | "min" | "mins" | "minutes" => "minute",
        "h" | "hr" | "hrs" | "hours" => "hour",
        "d" | "days" => "day",
        "w" | "weeks" => "week",
        "mon" | "mons" | "months" => "month",
        "j" | "jd" => "julian",
        "timezone_h" => "timezone_hour",
        "timezone_m" => "timezone_minute",
        "qtr" | "quarters" => "quarter",
        "y" | "yr" | "yrs" | "years" => "year",
        "dec" | "decs" | "decades" => "decade",
        "c" | "cent" | "centuries" => "century",
        "mil" | "mils" | "millennia" => "millennium",
        other => other,
    }
    .to_owned())
}

fn unknown_unit<T>(unit: &str, ty: SqlType) -> Result<T> {
    error(
        ValueErrorKind::InvalidParameter,
        format!("unit \"{unit}\" not recognized for type {}", ty.sql_name()),
    )
}

fn unsupported_unit<T>(unit: &str, ty: SqlType) -> Result<T> {
    error(
        ValueErrorKind::Unsupported,
        format!("unit \"{unit}\" not supported for type {}", ty.sql_name()),
    )
}

/// The start of a timestamp's unit, on the wall clock.
fn truncate_local(unit: &str, local: i64, ty: SqlType) -> Result<i64> {
    let floor = |step: i64| local - local.rem_euclid(step);
    let days = local.div_euclid(DAY_MICROS);
    let Civil { year, month, .. } = civil(days);
    let start_of_year = |year: i64| days_of(year, 1, 1) * DAY_MICROS;
    let truncated = match unit {
        "microseconds" => local,
        "milliseconds" => floor(1000),
        "second" => floor(SECOND_MICROS),
        "minute" => floor(MINUTE_MICROS),
        "hour" => floor(HOUR_MICROS),
        "day" => days * DAY_MICROS,
        // 1970-01-01 was a Thursday.
        "week" => (days - (days + 3).rem_euclid(7)) * DAY_MICROS,
        "month" => days_of(year, month, 1) * DAY_MICROS,
        "quarter" => days_of(year, (month - 1) / 3 * 3 + 1, 1) * DAY_MICROS,
        "year" => start_of_year(year),
        "decade" => start_of_year(year.div_euclid(10) * 10),
        "century" => start_of_year((year - 1).div_euclid(100) * 100 + 1),
        "millennium" => start_of_year((year - 1).div_euclid(1000) * 1000 + 1),
        "timezone" | "timezone_hour" | "timezone_minute" => return unsupported_unit(unit, ty),
        other => return unknown_unit(other, ty),
    };
    super::check_timestamp(truncated.into())
}

pub(super) fn date_trunc(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let unit = unit(&args[0])?;
    match &args[1] {
        Datum::Interval(value) => truncate_interval(&unit, *value).map(Datum::Interval),
        Datum::Timestamptz(utc) if is_finite(*utc) => {
            let zone = match args.get(2) {
                Some(name) => zones::parse(text(name)?)?,
                None => call.context.settings.zone(),
            };
            // Below a day the instant itself is cut, so that an hour repeated in autumn stays itself.
            let local = zone.to_local(*utc);
            let truncated = truncate_local(&unit, local, SqlType::Timestamptz)?;
            if matches!(
                unit.as_str(),
                "microseconds" | "milliseconds" | "second" | "minute" | "hour"
            ) {
                return Ok(Datum::Timestamptz(utc - (local - truncated)));
            }
            Ok(Datum::Timestamptz(zone.to_utc(truncated)))
        }
        Datum::Timestamptz(utc) => Ok(Datum::Timestamptz(*utc)),
        value => {
            let local = micros(value)?;
            if !is_finite(local) {
                return Ok(Datum::Timestamp(local));
            }
            truncate_local(&unit, local, SqlType::Timestamp).map(Datum::Timestamp)
        }
    }
}

fn truncate_interval(unit: &str, value: Interval) -> Result<Interval> {
    let years = |n: i32| Interval { months: value.months / (12 * n) * 12 * n, days: 0, micros: 0 };
    let time = |step: i64| Interval { micros: value.micros / step * step, ..value };
    Ok(match unit {
        "microseconds" => value,
        "milliseconds" => time(1000),
        "second" => time(SECOND_MICROS),
        "minute" => time(MINUTE_MICROS),
        "hour" => time(HOUR_MICROS),
        "day" => Interval { micros: 0, ..value },
        "month" => Interval { days: 0, micros: 0, ..value },
        "quarter" => Interval { months: value.months / 3 * 3, days: 0, micros: 0 },
        "year" => years(1),
        "decade" => years(10),
        "century" => years(100),
        "millennium" => years(1000),
        "week" => {
            return Err(ValueError::new(
                ValueErrorKind::Unsupported,
                "unit \"week\" not supported for type interval",
            )
            .with_detail("Months usually have fractional weeks."));
        }
        other => return unknown_unit(other, SqlType::Interval),
    })
}

/// A field's exact value: a number of 10^-scale, or an infinity (true: positive), or nothing.
enum Field {
    Number(i128, u16),
    /// The Julian day of this wall-clock time, with its fraction.
    Julian(i64),
    Infinite(bool),
    Missing,
}

impl Field {
    fn whole(value: i64) -> Field {
        Field::Number(i128::from(value), 0)
    }
}

pub(crate) fn extract(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(match field(call, &args[0], &args[1])? {
        Field::Number(value, scale) => Datum::Numeric(Numeric::from_i128(value, scale)),
        Field::Julian(local) => {
            let day = Numeric::from_i64(local.div_euclid(DAY_MICROS) + JULIAN_EPOCH);
            let time = Numeric::from_i64(local.rem_euclid(DAY_MICROS));
            Datum::Numeric(day.add(&time.div(&Numeric::from_i64(DAY_MICROS))?)?)
        }
        Field::Infinite(positive) => {
            Datum::Numeric(Numeric::parse(if positive { "Infinity" } else { "-Infinity" })?)
        }
        Field::Missing => Datum::Null,
    })
}

/// The older form, in floats. Dates count as timestamps at midnight.
pub(crate) fn date_part(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let Datum::Date(days) = &args[1] {
        let call = Call { args: &[SqlType::Text, SqlType::Timestamp], ..*call };
        let midnight = Datum::Timestamp(midnight(*days)?);
        return date_part(&call, &[args[0].clone(), midnight]);
    }
    if let (Datum::Interval(value), "epoch") = (&args[1], unit(&args[0])?.as_str()) {
        let seconds = value.micros as f64 / 1_000_000.0
            + 365.25 * SECONDS_PER_DAY * f64::from(value.months / 12)
            + DAYS_PER_MONTH * SECONDS_PER_DAY * f64::from(value.months % 12)
            + SECONDS_PER_DAY * f64::from(value.days);
        return Ok(Datum::Float8(seconds));
    }
    Ok(match field(call, &args[0], &args[1])? {
        Field::Number(value, scale) => Datum::Float8(value as f64 / 10f64.powi(i32::from(scale))),
        Field::Julian(local) => {
            let day = (local.div_euclid(DAY_MICROS) + JULIAN_EPOCH) as f64;
            Datum::Float8(day + local.rem_euclid(DAY_MICROS) as f64 / 1e6 / SECONDS_PER_DAY)
        }
        Field::Infinite(true) => Datum::Float8(f64::INFINITY),
        Field::Infinite(false) => Datum::Float8(f64::NEG_INFINITY),
        Field::Missing => Datum::Null,
    })
}

fn field(call: &Call<'_>, name: &Datum, value: &Datum) -> Result<Field> {
    let unit = unit(name)?;
    let ty = call.args[1];
    match value {
        Datum::Interval(value) => interval_field(&unit, *value),
        Datum::Time(value) => {
            time_field(&unit, *value).map_or_else(|| no_such_field(&unit, ty), Ok)
        }
        Datum::Timetz(value) if unit == "epoch" => Ok(Field::Number(value.utc_micros().into(), 6)),
        Datum::Timetz(value) => zone_field(&unit, value.offset().into())
            .or_else(|| time_field(&unit, value.micros()))
            .map_or_else(|| no_such_field(&unit, ty), Ok),
        Datum::Date(days) => {
            if *days == i32::MIN || *days == i32::MAX {
                return infinite_field(&unit, *days > 0, ty);
            }
            if matches!(
                unit.as_str(),
                "microseconds"
                    | "milliseconds"
                    | "second"
                    | "minute"
                    | "hour"
                    | "timezone"
                    | "timezone_hour"
                    | "timezone_minute"
            ) {
                return unsupported_unit(&unit, ty);
            }
            let local = i128::from(*days) * i128::from(DAY_MICROS);
            match unit.as_str() {
                "epoch" => Ok(Field::whole(i64::from(*days) * 86_400)),
                "julian" => Ok(Field::whole(i64::from(*days) + 2_440_588)),
                _ => date_field(&unit, local, ty),
            }
        }
        Datum::Timestamptz(utc) if is_finite(*utc) => {
            let zone = call.context.settings.zone();
            let local = zone.to_local(*utc);
            let east = (local - utc) / SECOND_MICROS;
            match unit.as_str() {
                "epoch" => Ok(Field::Number(i128::from(*utc), 6)),
                _ => zone_field(&unit, east).map_or_else(|| timestamp_field(&unit, local, ty), Ok),
            }
        }
        value => {
            let local = micros(value)?;
            if !is_finite(local) {
                return infinite_field(&unit, local > 0, ty);
            }
            match unit.as_str() {
                "epoch" => Ok(Field::Number(i128::from(local), 6)),
                "timezone" | "timezone_hour" | "timezone_minute" => unsupported_unit(&unit, ty),
                _ => timestamp_field(&unit, local, ty),
            }
        }
    }
}

/// Returns a field of an offset in seconds east of UTC.
fn zone_field(unit: &str, east: i64) -> Option<Field> {
    Some(Field::whole(match unit {
        "timezone" => east,
        "timezone_hour" => east / 3600,
        "timezone_minute" => east / 60 % 60,
        _ => return None,
    }))
}

/// Fails for a unit that a time of day lacks.
fn no_such_field<T>(unit: &str, ty: SqlType) -> Result<T> {
    match unit {
        "day" | "week" | "month" | "quarter" | "year" | "decade" | "century" | "millennium"
        | "dow" | "doy" | "isodow" | "isoyear" | "julian" | "timezone" | "timezone_hour"
        | "timezone_minute" => unsupported_unit(unit, ty),
        _ => unknown_unit(unit, ty),
    }
}

fn infinite_field(unit: &str, positive: bool, ty: SqlType) -> Result<Field> {
    match unit {
        "year" | "decade" | "century" | "millennium" | "julian" | "isoyear" | "epoch" => {
            Ok(Field::Infinite(positive))
        }
        "microseconds" | "milliseconds" | "second" | "minute" | "hour" | "day" | "month"
        | "quarter" | "week" | "dow" | "isodow" | "doy" | "timezone" | "timezone_hour"
        | "timezone_minute" => Ok(Field::Missing),
        other => unknown_unit(other, ty),
    }
}

/// Fields of the time of day.
fn time_field(unit: &str, time: i64) -> Option<Field> {
    Some(match unit {
        "microseconds" => Field::whole(time % MINUTE_MICROS),
        "milliseconds" => Field::Number(i128::from(time % MINUTE_MICROS), 3),
        "second" => Field::Number(i128::from(time % MINUTE_MICROS), 6),
        "minute" => Field::whole(time / MINUTE_MICROS % 60),
        "hour" => Field::whole(time / HOUR_MICROS),
        "epoch" => Field::Number(i128::from(time), 6),
        _ => return None,
    })
}

fn timestamp_field(unit: &str, local: i64, ty: SqlType) -> Result<Field> {
    if unit == "julian" {
        return Ok(Field::Julian(local));
    }
    match time_field(unit, local.rem_euclid(DAY_MICROS)) {
        Some(field) => Ok(field),
        None => date_field(unit, i128::from(local), ty),
    }
}

fn date_field(unit: &str, local: i128, ty: SqlType) -> Result<Field> {
    let days = local.div_euclid(i128::from(DAY_MICROS)) as i64;
    let Civil { year, month, day } = civil(days);
    // There is no year 0: year 0 of the calendar is 1 BC, which is written -1.
    let shown = |year: i64| if year > 0 { year } else { year - 1 };
    let weekday = (days + 4).rem_euclid(7);
    let (iso_year, iso_week) = iso_week(days);
    Ok(Field::whole(match unit {
        "day" => day,
        "month" => month,
        "quarter" => (month - 1) / 3 + 1,
        "year" => shown(year),
        "week" => iso_week,
        "isoyear" => shown(iso_year),
        "dow" => weekday,
        "isodow" => (weekday + 6) % 7 + 1,
        "doy" => days - days_of(year, 1, 1) + 1,
        "decade" => year.div_euclid(10),
        "century" if year > 0 => (year + 99) / 100,
        "century" => -((99 - (year - 1)) / 100),
        "millennium" if year > 0 => (year + 999) / 1000,
        "millennium" => -((999 - (year - 1)) / 1000),
        other => return unknown_unit(other, ty),
    }))
}

fn interval_field(unit: &str, value: Interval) -> Result<Field> {
    let years = i64::from(value.months / 12);
    Ok(match unit {
        "microseconds" => Field::whole(value.micros % MINUTE_MICROS),
        "milliseconds" => Field::Number(i128::from(value.micros % MINUTE_MICROS), 3),
        "second" => Field::Number(i128::from(value.micros % MINUTE_MICROS), 6),
        "minute" => Field::whole(value.micros / MINUTE_MICROS % 60),
        "hour" => Field::whole(value.micros / HOUR_MICROS),
        "day" => Field::whole(i64::from(value.days)),
        "month" => Field::whole(i64::from(value.months % 12)),
        "quarter" => Field::whole(i64::from(value.months % 12 / 3 + 1)),
        "year" => Field::whole(years),
        "decade" => Field::whole(years / 10),
        "century" => Field::whole(years / 100),
        "millennium" => Field::whole(years / 1000),
        // A year counts 365.25 days, a month beyond whole years 30.
        "epoch" => {
            let days = i128::from(value.months / 12) * 36_525 / 100 * 86_400_000_000;
            let quarter_days = i128::from(value.months / 12) * 36_525 % 100 * 864_000_000;
            let rest = i128::from(value.months % 12) * 30 + i128::from(value.days);
            Field::Number(
                days + quarter_days + rest * i128::from(DAY_MICROS) + i128::from(value.micros),
                6,
            )
        }
        "week" | "dow" | "doy" | "isodow" | "isoyear" | "julian" | "timezone" | "timezone_hour"
        | "timezone_minute" => return unsupported_unit(unit, SqlType::Interval),
        other => return unknown_unit(other, SqlType::Interval),
    })
}
