//! Output in the non-default DateStyle and IntervalStyle formats. The defaults are in `format`.
//!
//! Clients parse this text, so it must match PostgreSQL's exactly.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::{
    super::super::calendar::{
        MICROS_PER_DAY, MICROS_PER_HOUR, MICROS_PER_MINUTE, MICROS_PER_SECOND, civil_from_days,
        weekday,
    },
    format::{write_fraction, write_infinite, write_time, write_two},
};
use crate::value::{Interval, ValueSettings};

/// How dates and timestamps print: the first word of `DateStyle`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DateStyle {
    #[default]
    Iso,
    /// `Thu Jan 02 10:15:00 2026 CET`
    Postgres,
    /// `01/02/2026 10:15:00 CET`
    Sql,
    /// `02.01.2026 10:15:00 CET`
    German,
}

/// How intervals print: `IntervalStyle`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntervalStyle {
    /// `1 year 2 days 03:00:00`
    #[default]
    Postgres,
    /// `@ 1 year 2 days 3 hours`
    PostgresVerbose,
    /// `+1-0 +2 +3:00:00`
    SqlStandard,
    /// `P1Y2DT3H`
    Iso8601,
}

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
const WEEKDAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];

/// Characters of a zone's name that are shown.
const ZONE_NAME_MAX: usize = 10;

/// Appends a date in a style other than ISO.
pub(in super::super) fn write_date(days: i32, settings: &ValueSettings, out: &mut String) {
    match days {
        i32::MIN => out.push_str("-infinity"),
        i32::MAX => out.push_str("infinity"),
        days => {
            let is_bc = write_numbers(days.into(), settings, out);
            out.push_str(if is_bc { " BC" } else { "" });
        }
    }
}

/// Appends a timestamp in a style other than ISO; `zoned` ones are moments, shown with the zone's name.
pub(in super::super) fn write_timestamp(
    micros: i64,
    zoned: bool,
    settings: &ValueSettings,
    out: &mut String,
) {
    if write_infinite(micros, out) {
        return;
    }
    let zone = settings.zone();
    let local = if zoned { zone.to_local(micros) } else { micros };
    let (days, time) = (local.div_euclid(MICROS_PER_DAY), local.rem_euclid(MICROS_PER_DAY));
    let is_bc = if settings.date_style == DateStyle::Postgres {
        let (year, month, day) = civil_from_days(days);
        let month = MONTHS.get(month as usize - 1).copied().unwrap_or_default();
        let weekday = WEEKDAYS[weekday(days) as usize];
        _ = match settings.day_first {
            true => write!(out, "{weekday} {day:02} {month} "),
            false => write!(out, "{weekday} {month} {day:02} "),
        };
        write_time(time, out);
        _ = write!(out, " {:04}", shown_year(year));
        year <= 0
    } else {
        let is_bc = write_numbers(days, settings, out);
        out.push(' ');
        write_time(time, out);
        is_bc
    };
    if zoned {
        out.push(' ');
        out.extend(zone.abbreviation_at(micros).chars().take(ZONE_NAME_MAX));
    }
    out.push_str(if is_bc { " BC" } else { "" });
}

/// There is no year 0: before year 1 comes 1 BC.
fn shown_year(year: i64) -> i64 {
    if year > 0 { year } else { 1 - year }
}

/// Appends day, month and year as numbers. Returns true for a BC year, which the caller marks at
/// the end.
fn write_numbers(days: i64, settings: &ValueSettings, out: &mut String) -> bool {
    let (year, month, day) = civil_from_days(days);
    let (separator, day_first) = match settings.date_style {
        DateStyle::German => ('.', true),
        DateStyle::Sql => ('/', settings.day_first),
        DateStyle::Postgres | DateStyle::Iso => ('-', settings.day_first),
    };
    let (first, second) = if day_first { (day, month) } else { (month, day) };
    _ = write!(out, "{first:02}{separator}{second:02}{separator}{:04}", shown_year(year));
    year <= 0
}

/// The parts of an interval as they are shown; all parts of the time have its sign.
struct Parts {
    years: i64,
    months: i64,
    days: i64,
    hours: i64,
    minutes: i64,
    /// Seconds and their fraction.
    micros: i64,
}

impl Parts {
    fn new(interval: &Interval) -> Parts {
        Parts {
            years: (interval.months / 12).into(),
            months: (interval.months % 12).into(),
            days: interval.days.into(),
            hours: interval.micros / MICROS_PER_HOUR,
            minutes: interval.micros / MICROS_PER_MINUTE % 60,
            micros: interval.micros % MICROS_PER_MINUTE,
        }
    }

    /// `7.08` without a sign; `two_digits`: `07.08`.
    fn write_seconds(&self, two_digits: bool, out: &mut String) {
        let micros = self.micros.unsigned_abs();
        let seconds = micros / MICROS_PER_SECOND as u64;
        if two_digits {
            write_two(seconds, out);
        } else {
            _ = write!(out, "{seconds}");
        }
        write_fraction(micros % MICROS_PER_SECOND as u64, out);
    }
}

/// Appends an interval in a style other than `postgres`.
pub(in super::super) fn write_interval(
    interval: &Interval,
    style: IntervalStyle,
    out: &mut String,
) {
    let parts = Parts::new(interval);
    match style {
        IntervalStyle::Postgres => super::format::format_interval(interval, out),
        IntervalStyle::PostgresVerbose => verbose(&parts, out),
        IntervalStyle::SqlStandard => sql_standard(interval, &parts, out),
        IntervalStyle::Iso8601 => iso_8601(interval, &parts, out),
    }
}

/// `@ 1 year 2 mons -3 days ago`: the first part's sign is the whole's.
fn verbose(parts: &Parts, out: &mut String) {
    out.push('@');
    let mut is_negative = None;
    let units = [
        (parts.years, "year"),
        (parts.months, "mon"),
        (parts.days, "day"),
        (parts.hours, "hour"),
        (parts.minutes, "min"),
    ];
    for (value, unit) in units {
        if value == 0 {
            continue;
        }
        let value = if *is_negative.get_or_insert(value < 0) { -value } else { value };
        _ = write!(out, " {value} {unit}{}", if value == 1 { "" } else { "s" });
    }
    if parts.micros != 0 {
        let negative = *is_negative.get_or_insert(parts.micros < 0);
        out.push_str(if negative == (parts.micros < 0) { " " } else { " -" });
        parts.write_seconds(false, out);
        let is_one = parts.micros.abs() == MICROS_PER_SECOND;
        out.push_str(if is_one { " sec" } else { " secs" });
    }
    match is_negative {
        None => out.push_str(" 0"),
        Some(true) => out.push_str(" ago"),
        Some(false) => {}
    }
}

/// Appends `1-2` or `3 4:05:06`. A value without a standard form gets a sign on every part.
fn sql_standard(interval: &Interval, parts: &Parts, out: &mut String) {
    let signs = [i64::from(interval.months), parts.days, interval.micros].map(i64::signum);
    let has_negative = signs.contains(&-1);
    let has_day_time = signs[1] != 0 || signs[2] != 0;
    let is_mixed = has_negative && signs.contains(&1) || signs[0] != 0 && has_day_time;
    let clock = |out: &mut String| {
        _ = write!(out, "{}:{:02}:", parts.hours.abs(), parts.minutes.abs());
        parts.write_seconds(true, out);
    };
    let (years, months, days) = (parts.years.abs(), parts.months.abs(), parts.days.abs());
    if signs == [0; 3] {
        out.push('0');
    } else if is_mixed {
        let sign = |sign: i64| if sign < 0 { '-' } else { '+' };
        let [of_months, of_days, of_time] = signs.map(sign);
        _ = write!(out, "{of_months}{years}-{months} {of_days}{days} {of_time}");
        clock(out);
    } else {
        out.push_str(if has_negative { "-" } else { "" });
        if signs[0] != 0 {
            _ = write!(out, "{years}-{months}");
        } else {
            if signs[1] != 0 {
                _ = write!(out, "{days} ");
            }
            clock(out);
        }
    }
}

/// `P1Y2M3DT4H5M6.7S`, each part with its sign.
fn iso_8601(interval: &Interval, parts: &Parts, out: &mut String) {
    if *interval == Interval::default() {
        return out.push_str("PT0S");
    }
    let write = |values: &[(i64, char)], out: &mut String| {
        for (value, unit) in values.iter().filter(|(value, _)| *value != 0) {
            _ = write!(out, "{value}{unit}");
        }
    };
    out.push('P');
    write(&[(parts.years, 'Y'), (parts.months, 'M'), (parts.days, 'D')], out);
    if interval.micros != 0 {
        out.push('T');
        write(&[(parts.hours, 'H'), (parts.minutes, 'M')], out);
    }
    if parts.micros != 0 {
        out.push_str(if parts.micros < 0 { "-" } else { "" });
        parts.write_seconds(false, out);
        out.push('S');
    }
}
