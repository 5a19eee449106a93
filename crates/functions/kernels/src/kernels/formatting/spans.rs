//! Template fields for intervals, which have no calendar date. The arithmetic matches PostgreSQL's,
//! including its quirks.

use cortex_shard_api::{ValueError, ValueErrorKind, value::Interval};

use super::{roman, times::half_day};
use crate::kernels::call::Result;

const DAYS_PER_MONTH: i64 = 30;

/// An interval split into template fields. All time parts have the sign of the time.
pub(super) struct Span {
    years: i64,
    months: i64,
    days: i64,
    micros: i64,
}

impl Span {
    pub(super) fn new(value: Interval) -> Span {
        Span {
            years: i64::from(value.months / 12),
            months: i64::from(value.months % 12),
            days: i64::from(value.days),
            micros: value.micros,
        }
    }

    /// One field; 22007 for those that need a date.
    pub(super) fn field(&self, name: &str, written: &str, fill: bool) -> Result<String> {
        let Span { years, months, days, micros } = *self;
        // The width includes the sign, for which some fields reserve space.
        let padded = |value: i64, width: usize| match fill {
            true => format!("{value:0width$}"),
            false => value.to_string(),
        };
        let signed = |value: i64, width: usize| padded(value, width + usize::from(value < 0));
        let year = |value: i64, width: usize| padded(value, width + usize::from(years < 0));
        let (hours, fraction) = (micros / 3_600_000_000, micros % 1_000_000);
        let fraction_of = |unit: i64, width: usize| format!("{:0width$}", fraction / unit);
        // About how many days the interval spans.
        let day_of_year = (years * 12 + months) * DAYS_PER_MONTH + days;
        let iso = || IsoWeek::of(years, months, days);
        Ok(match name {
            "YYYY" => year(years, 4),
            "YYY" => year(years % 1000, 3),
            "YY" => year(years % 100, 2),
            "Y" => year(years % 10, 1),
            "IYYY" => year(iso().year, 4),
            "IYY" => year(iso().year % 1000, 3),
            "IY" => year(iso().year % 100, 2),
            "I" => year(iso().year % 10, 1),
            "Y,YYY" => format!("{},{:03}", years / 1000, years % 1000),
            "CC" => signed(years / 100, 2),
            "MM" => signed(months, 2),
            "Q" if months == 0 => String::new(),
            "Q" => ((months - 1) / 3 + 1).to_string(),
            "RM" if months == 0 && years == 0 => String::new(),
            "RM" => {
                // Whole years are December, and months below zero count back from it.
                let month = match months {
                    0 if years >= 0 => 12,
                    0 => 1,
                    months => months.rem_euclid(13),
                };
                let numeral = roman(month).unwrap_or_default();
                let is_upper = written.starts_with('R');
                let numeral = if is_upper { numeral } else { numeral.to_ascii_lowercase() };
                if fill { format!("{numeral:<4}") } else { numeral }
            }
            "DD" => padded(days, 2),
            "DDD" => padded(day_of_year, 3),
            "IDDD" => padded(iso().day_of_year, 3),
            "WW" => padded((day_of_year - 1) / 7 + 1, 2),
            "W" => ((days - 1) / 7 + 1).to_string(),
            "IW" => padded(iso().week, 2),
            "J" => julian(years, months, days).to_string(),
            "HH24" => padded(hours, if hours < 0 { 3 } else { 2 }),
            "HH12" | "HH" => {
                let shown = if hours % 12 == 0 { 12 } else { hours % 12 };
                padded(shown, if hours < 0 { 3 } else { 2 })
            }
            "MI" => signed(micros / 60_000_000 % 60, 2),
            "SS" => signed(micros / 1_000_000 % 60, 2),
            "SSSS" | "SSSSS" => (micros / 1_000_000).to_string(),
            "FF1" => fraction_of(100_000, 1),
            "FF2" => fraction_of(10_000, 2),
            "MS" | "FF3" => fraction_of(1000, 3),
            "FF4" => fraction_of(100, 4),
            "FF5" => fraction_of(10, 5),
            "US" | "FF6" => fraction_of(1, 6),
            "AM" | "PM" => half_day((hours % 24).max(0), "AM", "PM", written),
            "A.M." | "P.M." => half_day((hours % 24).max(0), "A.M.", "P.M.", written),
            _ => {
                return Err(ValueError::new(
                    ValueErrorKind::InvalidDatetime,
                    "invalid format specification for an interval value",
                )
                .with_hint("Intervals are not tied to specific calendar dates."));
            }
        })
    }
}

/// Returns the Julian day of a date whose month and day may be out of range, using PostgreSQL's
/// integer division.
fn julian(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) =
        if month > 2 { (year + 4800, month + 1) } else { (year + 4799, month + 13) };
    let century = year / 100;
    year * 365 - 32167 + year / 4 - century + century / 4 + 7834 * month / 256 + day
}

struct IsoWeek {
    year: i64,
    week: i64,
    day_of_year: i64,
}

impl IsoWeek {
    fn of(year: i64, month: i64, day: i64) -> IsoWeek {
        let today = julian(year, month, day);
        // The Monday of the week that has January 4.
        let start = |year: i64| {
            let fourth = julian(year, 1, 4);
            fourth - fourth.rem_euclid(7)
        };
        let mut iso_year = year;
        if today < start(iso_year) {
            iso_year -= 1;
        }
        let mut week = (today - start(iso_year)) / 7 + 1;
        if week >= 52 && today >= start(iso_year + 1) {
            iso_year += 1;
            week = (today - start(iso_year)) / 7 + 1;
        }
        IsoWeek { year: iso_year, week, day_of_year: today - start(iso_year) + 1 }
    }
}
