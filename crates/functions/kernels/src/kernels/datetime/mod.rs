//! Dates, times and intervals: arithmetic, truncation, fields. Microseconds from 1970, proleptic Gregorian calendar.

mod fields;
mod intervals;
mod overlaps;
pub(crate) mod timetz;
mod zones;

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    value::{Interval, calendar::DATE_MAX, zone::Zone},
};

use self::{
    fields::date_trunc,
    intervals::{justify_days, justify_hours, justify_interval, negated},
};
use super::{
    calendar::{DAY_MICROS, civil, days_in_month, days_of, midnight},
    call::{Call, Result, error},
    table::{Entry, scalar},
    values::{float, int, int4, interval, make_text, micros, text},
};

pub(super) use self::fields::{date_part, extract};
pub use self::intervals::{add_intervals, divide_interval, multiply_interval};

/// Microseconds since 1970 below which timestamps stay: PostgreSQL allows 30 years more than an i64 counted from 1970.
pub(crate) const TIMESTAMP_END: i64 = i64::MAX;
/// The first timestamp: 4714-11-24 BC.
pub(crate) const TIMESTAMP_MIN: i64 = -210_866_803_200_000_000;
/// The first date (4714-11-24 BC) and the one after the last (5874898-01-01).
const DATE_MIN: i64 = -2_440_588;
const DATE_END: i64 = DATE_MAX as i64 + 1;
const HOUR_MICROS: i64 = 3_600_000_000;
const MINUTE_MICROS: i64 = 60_000_000;
const SECOND_MICROS: i64 = 1_000_000;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["date_pli"], |_, args| add_days(&args[0], int(&args[1])?)),
    scalar(&["integer_pl_date"], |_, args| add_days(&args[1], int(&args[0])?)),
    scalar(&["date_mii"], |_, args| add_days(&args[0], -int(&args[1])?)),
    scalar(&["date_mi"], date_difference),
    scalar(
        &["date_pl_interval", "timestamp_pl_interval", "timestamptz_pl_interval"],
        |call, args| shift(call, &args[0], interval(&args[1])?),
    ),
    scalar(
        &["interval_pl_date", "interval_pl_timestamp", "interval_pl_timestamptz"],
        |call, args| shift(call, &args[1], interval(&args[0])?),
    ),
    scalar(
        &["date_mi_interval", "timestamp_mi_interval", "timestamptz_mi_interval"],
        |call, args| shift(call, &args[0], negated(interval(&args[1])?)?),
    ),
    scalar(&["datetimetz_pl"], |_, args| timetz::on_date(&args[0], &args[1])),
    scalar(&["timetzdate_pl"], |_, args| timetz::on_date(&args[1], &args[0])),
    scalar(&["timetz_pl_interval"], |_, args| timetz::shift(&args[0], interval(&args[1])?, 1)),
    scalar(&["interval_pl_timetz"], |_, args| timetz::shift(&args[1], interval(&args[0])?, 1)),
    scalar(&["timetz_mi_interval"], |_, args| timetz::shift(&args[0], interval(&args[1])?, -1)),
    scalar(&["timestamp", "timestamptz"], combine)
        .when(|args| matches!(args, [Some(SqlType::Date), _]))
        .since(11),
    scalar(&["timetz"], |call, args| {
        crate::scalar::cast_value(args[0].clone(), call.args[0], call.returns, true, call.context)
    })
    .when(|args| args.len() == 1),
    scalar(&["overlaps"], overlaps::overlaps).since(11),
    scalar(&["datetime_pl"], |_, args| date_and_time(&args[0], &args[1])),
    scalar(&["timedate_pl"], |_, args| date_and_time(&args[1], &args[0])),
    scalar(&["timestamp_mi", "timestamptz_mi"], timestamp_difference),
    scalar(&["interval_pl"], |_, args| {
        add_intervals(interval(&args[0])?, interval(&args[1])?).map(Datum::Interval)
    }),
    scalar(&["interval_mi"], |_, args| {
        intervals::subtract(interval(&args[0])?, interval(&args[1])?).map(Datum::Interval)
    }),
    scalar(&["interval_um"], |_, args| negated(interval(&args[0])?).map(Datum::Interval)),
    scalar(&["interval_mul"], |_, args| {
        multiply_interval(interval(&args[0])?, float(&args[1])?).map(Datum::Interval)
    }),
    scalar(&["mul_d_interval"], |_, args| {
        multiply_interval(interval(&args[1])?, float(&args[0])?).map(Datum::Interval)
    }),
    scalar(&["interval_div"], |_, args| {
        divide_interval(interval(&args[0])?, float(&args[1])?).map(Datum::Interval)
    }),
    scalar(&["time_mi_time"], |_, args| {
        let micros = micros(&args[0])? - micros(&args[1])?;
        Ok(Datum::Interval(Interval { months: 0, days: 0, micros }))
    }),
    scalar(&["time_pl_interval"], |_, args| {
        Ok(move_time(micros(&args[0])?, interval(&args[1])?.micros % DAY_MICROS))
    }),
    scalar(&["interval_pl_time"], |_, args| {
        Ok(move_time(micros(&args[1])?, interval(&args[0])?.micros % DAY_MICROS))
    }),
    scalar(&["time_mi_interval"], |_, args| {
        Ok(move_time(micros(&args[0])?, -(interval(&args[1])?.micros % DAY_MICROS)))
    }),
    scalar(&["now", "transaction_timestamp"], |call, _| {
        Ok(Datum::Timestamptz(call.context.transaction_micros))
    }),
    scalar(&["current_timestamp"], |call, args| {
        rounded(Datum::Timestamptz(call.context.transaction_micros), args)
    }),
    scalar(&["statement_timestamp"], |call, _| {
        Ok(Datum::Timestamptz(call.context.statement_micros))
    }),
    scalar(&["clock_timestamp"], |_, _| {
        Ok(Datum::Timestamptz(chrono::Utc::now().timestamp_micros()))
    }),
    scalar(&["timeofday"], |call, _| {
        let (now, zone) = (chrono::Utc::now(), call.context.settings.zone());
        let micros = now.timestamp_micros();
        let east = chrono::TimeDelta::seconds(zone.offset_at(micros).into());
        let shown = (now + east).format("%a %b %d %H:%M:%S%.6f %Y");
        Ok(make_text(format!("{shown} {}", zone.abbreviation_at(micros))))
    }),
    scalar(&["current_date"], |call, _| {
        Ok(Datum::Date(local_now(call).div_euclid(DAY_MICROS) as i32))
    }),
    scalar(&["localtimestamp"], |call, args| rounded(Datum::Timestamp(local_now(call)), args)),
    scalar(&["localtime"], |call, args| {
        rounded(Datum::Time(local_now(call).rem_euclid(DAY_MICROS)), args)
    }),
    scalar(&["date_trunc"], date_trunc),
    scalar(&["date_add"], |call, args| shift_in_zone(call, args, interval(&args[1])?)),
    scalar(&["date_subtract"], |call, args| {
        shift_in_zone(call, args, negated(interval(&args[1])?)?)
    }),
    scalar(&["date_part"], date_part).total_in(1),
    scalar(&["extract"], extract).total_in(1),
    scalar(&["age"], age),
    scalar(&["make_date"], |_, args| {
        make_date(int(&args[0])?, int(&args[1])?, int(&args[2])?)
            .map(|days| Datum::Date(days as i32))
    }),
    scalar(&["make_time"], |_, args| {
        make_time(int(&args[0])?, int(&args[1])?, float(&args[2])?).map(Datum::Time)
    }),
    scalar(&["make_timestamp"], |_, args| make_timestamp(args).map(Datum::Timestamp)),
    scalar(&["make_timestamptz"], |call, args| {
        let local = make_timestamp(args)?;
        let zone = match args.get(6) {
            Some(name) => zones::parse_offset_or_name(text(name)?)?,
            None => call.context.settings.zone(),
        };
        to_utc(zone, local).map(Datum::Timestamptz)
    }),
    scalar(&["make_interval"], make_interval),
    scalar(&["justify_hours"], |_, args| Ok(Datum::Interval(justify_hours(interval(&args[0])?)?))),
    scalar(&["justify_days"], |_, args| Ok(Datum::Interval(justify_days(interval(&args[0])?)?))),
    scalar(&["justify_interval"], |_, args| {
        Ok(Datum::Interval(justify_interval(interval(&args[0])?)?))
    }),
    scalar(&["to_timestamp"], to_timestamp).when(|args| args.len() == 1),
    scalar(&["timezone"], timezone),
    scalar(&["isfinite"], |_, args| {
        Ok(Datum::Bool(match &args[0] {
            Datum::Date(days) => *days != i32::MIN && *days != i32::MAX,
            Datum::Interval(_) => true,
            value => is_finite(micros(value)?),
        }))
    })
    .total(),
    scalar(&["date_bin"], date_bin),
];

fn is_finite(micros: i64) -> bool {
    micros != i64::MIN && micros != i64::MAX
}

fn local_now(call: &Call<'_>) -> i64 {
    call.context.settings.zone().to_local(call.context.transaction_micros)
}

/// A time with the precision that `current_timestamp(p)` asks for.
fn rounded(value: Datum, args: &[Datum]) -> Result<Datum> {
    let Some(precision) = args.first() else { return Ok(value) };
    let precision = int4(precision)?.clamp(0, 6);
    let ty = match value {
        Datum::Time(_) => SqlType::Time,
        Datum::Timestamp(_) => SqlType::Timestamp,
        _ => SqlType::Timestamptz,
    };
    let to = cortex_shard_api::TypeMod { ty, typmod: precision };
    cortex_shard_api::value::text::apply_typmod(value, to, true)
}

fn out_of_range<T>(what: &str) -> Result<T> {
    error(ValueErrorKind::DatetimeOverflow, format!("{what} out of range"))
}

pub(super) fn check_timestamp(micros: i128) -> Result<i64> {
    match i64::try_from(micros) {
        Ok(micros) if (TIMESTAMP_MIN..TIMESTAMP_END).contains(&micros) => Ok(micros),
        _ => out_of_range("timestamp"),
    }
}

/// Converts a wall-clock time to an instant. Infinities stay; fails outside of the valid range.
pub(crate) fn to_utc(zone: Zone, local: i64) -> Result<i64> {
    if is_finite(local) { check_timestamp(zone.to_utc(local).into()) } else { Ok(local) }
}

/// Converts an instant to a wall-clock time. Infinities stay; fails outside of the valid range.
pub(crate) fn to_local(zone: Zone, utc: i64) -> Result<i64> {
    if is_finite(utc) { check_timestamp(zone.to_local(utc).into()) } else { Ok(utc) }
}

/// `timestamp(date, time)`, `timestamptz(date, time)` and `timestamptz(date, timetz)`.
fn combine(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if let Datum::Timetz(_) = args[1] {
        return timetz::on_date(&args[0], &args[1]);
    }
    let local = date_and_time(&args[0], &args[1])?;
    crate::scalar::cast_value(local, SqlType::Timestamp, call.returns, true, call.context)
}

/// A time of day moved by less than a day, around midnight if need be.
fn move_time(time: i64, by: i64) -> Datum {
    Datum::Time((time + by).rem_euclid(DAY_MICROS))
}

fn add_days(date: &Datum, days: i64) -> Result<Datum> {
    let Datum::Date(date) = date else { return out_of_range("date") };
    if *date == i32::MIN || *date == i32::MAX {
        return Ok(Datum::Date(*date));
    }
    let sum = i64::from(*date) + days;
    if !(DATE_MIN..DATE_END).contains(&sum) {
        return out_of_range("date");
    }
    Ok(Datum::Date(sum as i32))
}

fn date_difference(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (left, right) = (int(&args[0])?, int(&args[1])?);
    let infinite = |days: i64| days == i64::from(i32::MIN) || days == i64::from(i32::MAX);
    if infinite(left) || infinite(right) {
        return error(ValueErrorKind::DatetimeOverflow, "cannot subtract infinite dates");
    }
    Ok(Datum::Int4((left - right) as i32))
}

fn date_and_time(date: &Datum, time: &Datum) -> Result<Datum> {
    let Datum::Date(days) = date else { return out_of_range("date") };
    let midnight = midnight(*days)?;
    if !is_finite(midnight) {
        return Ok(Datum::Timestamp(midnight));
    }
    check_timestamp(i128::from(midnight) + i128::from(micros(time)?)).map(Datum::Timestamp)
}

fn timestamp_difference(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (left, right) = (micros(&args[0])?, micros(&args[1])?);
    if !is_finite(left) || !is_finite(right) {
        return error(ValueErrorKind::DatetimeOverflow, "cannot subtract infinite timestamps");
    }
    match left.checked_sub(right) {
        Some(micros) => {
            Ok(Datum::Interval(justify_hours(Interval { months: 0, days: 0, micros })?))
        }
        None => out_of_range("interval"),
    }
}

/// A date, timestamp or timestamptz moved by an interval: months first, then days, then time. A timestamptz moves by months
/// and days on the wall clock of the session's zone.
pub(super) fn shift(call: &Call<'_>, value: &Datum, by: Interval) -> Result<Datum> {
    match value {
        Datum::Date(days) => shift_local(midnight(*days)?, by).map(Datum::Timestamp),
        Datum::Timestamptz(utc) => {
            shift_zoned(*utc, by, call.context.settings.zone()).map(Datum::Timestamptz)
        }
        value => shift_local(micros(value)?, by).map(Datum::Timestamp),
    }
}

fn shift_zoned(utc: i64, by: Interval, zone: Zone) -> Result<i64> {
    if !is_finite(utc) {
        return Ok(utc);
    }
    let mut moved = utc;
    // Each step may land on a time that the zone skips.
    let none = Interval::default();
    for step in [Interval { months: by.months, ..none }, Interval { days: by.days, ..none }] {
        if step != none {
            moved = to_utc(zone, shift_local(to_local(zone, moved)?, step)?)?;
        }
    }
    check_timestamp(i128::from(moved) + i128::from(by.micros))
}

pub(super) fn shift_local(local: i64, by: Interval) -> Result<i64> {
    if !is_finite(local) {
        return Ok(local);
    }
    let mut days = local.div_euclid(DAY_MICROS);
    let time = local.rem_euclid(DAY_MICROS);
    if by.months != 0 {
        let date = civil(days);
        let month = date.year * 12 + (date.month - 1) + i64::from(by.months);
        let (year, month) = (month.div_euclid(12), month.rem_euclid(12) + 1);
        days = days_of(year, month, date.day.min(days_in_month(year, month)));
    }
    let micros = (i128::from(days) + i128::from(by.days)) * i128::from(DAY_MICROS);
    check_timestamp(micros + i128::from(time) + i128::from(by.micros))
}

/// `timezone(zone, x)`: AT TIME ZONE.
pub(super) fn timezone(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let zone = match &args[0] {
        Datum::Interval(offset) => {
            if offset.months != 0 || offset.days != 0 {
                let shown = super::output::output(&args[0], SqlType::Interval, call)?;
                return error(
                    ValueErrorKind::InvalidParameter,
                    format!("interval time zone \"{shown}\" must not include months or days"),
                );
            }
            Zone::Fixed((offset.micros / SECOND_MICROS) as i32)
        }
        name => zones::parse(text(name)?)?,
    };
    Ok(match &args[1] {
        Datum::Timetz(time) => {
            timetz::at_offset(*time, zone.offset_at(call.context.transaction_micros))?
        }
        Datum::Timestamptz(utc) => Datum::Timestamp(to_local(zone, *utc)?),
        value => Datum::Timestamptz(to_utc(zone, micros(value)?)?),
    })
}

/// `age(later, earlier)`: whole years, months, days and time between two wall-clock times.
fn age(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let zone = call.context.settings.zone();
    let local = |value: &Datum| match value {
        Datum::Timestamptz(utc) if is_finite(*utc) => Ok(zone.to_local(*utc)),
        value => micros(value),
    };
    let (later, earlier) = match args {
        [earlier] => (local_now(call).div_euclid(DAY_MICROS) * DAY_MICROS, local(earlier)?),
        _ => (local(&args[0])?, local(&args[1])?),
    };
    if !is_finite(later) || !is_finite(earlier) {
        return out_of_range("timestamp");
    }
    let forwards = later >= earlier;
    let parts = |local: i64| (civil(local.div_euclid(DAY_MICROS)), local.rem_euclid(DAY_MICROS));
    let ((a, a_time), (b, b_time)) =
        if forwards { (parts(later), parts(earlier)) } else { (parts(earlier), parts(later)) };
    let mut time = a_time - b_time;
    let mut days = a.day - b.day;
    let mut months = (a.year - b.year) * 12 + a.month - b.month;
    if time < 0 {
        time += DAY_MICROS;
        days -= 1;
    }
    // Borrowed months are as long as the second argument's month (the first's, when it is the earlier).
    let borrowed = b;
    while days < 0 {
        days += days_in_month(borrowed.year, borrowed.month);
        months -= 1;
    }
    let value = Interval { months: months as i32, days: days as i32, micros: time };
    Ok(Datum::Interval(if forwards { value } else { negated(value)? }))
}

pub(super) fn make_date(year: i64, month: i64, day: i64) -> Result<i64> {
    let calendar_year = if year < 0 { year + 1 } else { year };
    let valid = year != 0
        && (1..=12).contains(&month)
        && day >= 1
        && day <= days_in_month(calendar_year, month);
    if !valid {
        return error(
            ValueErrorKind::DatetimeOverflow,
            format!("date field value out of range: {year}-{month:02}-{day:02}"),
        );
    }
    let days = days_of(calendar_year, month, day);
    if !(DATE_MIN..DATE_END).contains(&days) {
        return error(
            ValueErrorKind::DatetimeOverflow,
            format!("date out of range: {year}-{month:02}-{day:02}"),
        );
    }
    Ok(days)
}

fn make_time(hour: i64, minute: i64, second: f64) -> Result<i64> {
    let valid = (0..=24).contains(&hour)
        && (0..60).contains(&minute)
        && (0.0..=60.0).contains(&second)
        && ((hour * 60 + minute) as f64 * 60.0 + second) * 1e6 < DAY_MICROS as f64 + 0.5;
    if !valid {
        return error(
            ValueErrorKind::DatetimeOverflow,
            format!("time field value out of range: {hour}:{minute:02}:{second:02}"),
        );
    }
    let micros = (second * 1_000_000.0).round_ties_even() as i64;
    Ok(hour * HOUR_MICROS + minute * MINUTE_MICROS + micros)
}

fn make_timestamp(args: &[Datum]) -> Result<i64> {
    let days = make_date(int(&args[0])?, int(&args[1])?, int(&args[2])?)?;
    let time = make_time(int(&args[3])?, int(&args[4])?, float(&args[5])?)?;
    check_timestamp(i128::from(days) * i128::from(DAY_MICROS) + i128::from(time))
}

fn make_interval(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let whole = |position: usize| args.get(position).map_or(Ok(0), int);
    let seconds = args.get(6).map_or(Ok(0.0), float)?;
    if !seconds.is_finite() {
        return out_of_range("interval");
    }
    let months = whole(0)? * 12 + whole(1)?;
    let days = whole(2)? * 7 + whole(3)?;
    let minutes = whole(4)? * 60 + whole(5)?;
    let time = (i128::from(minutes) * i128::from(MINUTE_MICROS))
        .saturating_add((seconds * 1_000_000.0).round_ties_even() as i128);
    intervals::checked(months.into(), days.into(), time).map(Datum::Interval)
}

fn to_timestamp(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let seconds = float(&args[0])?;
    if seconds.is_nan() {
        return error(ValueErrorKind::DatetimeOverflow, "timestamp cannot be NaN");
    }
    if seconds.is_infinite() {
        return Ok(Datum::Timestamptz(if seconds > 0.0 { i64::MAX } else { i64::MIN }));
    }
    let micros = (seconds * 1_000_000.0).round_ties_even();
    if micros < TIMESTAMP_MIN as f64 || micros >= TIMESTAMP_END as f64 {
        return error(
            ValueErrorKind::DatetimeOverflow,
            format!("timestamp out of range: \"{seconds}\""),
        );
    }
    Ok(Datum::Timestamptz(micros as i64))
}

fn date_bin(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let stride = interval(&args[0])?;
    let (source, origin) = (micros(&args[1])?, micros(&args[2])?);
    let wrap = |micros: i64| match args[1] {
        Datum::Timestamptz(_) => Datum::Timestamptz(micros),
        _ => Datum::Timestamp(micros),
    };
    if !is_finite(source) {
        return Ok(wrap(source));
    }
    if !is_finite(origin) {
        return error(ValueErrorKind::DatetimeOverflow, "origin out of range");
    }
    if stride.months != 0 {
        return error(
            ValueErrorKind::Unsupported,
            "timestamps cannot be binned into intervals containing months or years",
        );
    }
    let step = i128::from(stride.days) * i128::from(DAY_MICROS) + i128::from(stride.micros);
    if step <= 0 {
        return error(ValueErrorKind::DatetimeOverflow, "stride must be greater than zero");
    }
    let distance = i128::from(source) - i128::from(origin);
    if i64::try_from(step).is_err() || i64::try_from(distance).is_err() {
        return out_of_range("interval");
    }
    check_timestamp(i128::from(origin) + distance.div_euclid(step) * step).map(wrap)
}

/// Adds an interval in the zone that the third argument names, or else in that of the session.
fn shift_in_zone(call: &Call<'_>, args: &[Datum], by: Interval) -> Result<Datum> {
    let Some(name) = args.get(2) else { return shift(call, &args[0], by) };
    let zone = zones::parse(super::values::text(name)?)?;
    shift_zoned(micros(&args[0])?, by, zone).map(Datum::Timestamptz)
}
