//! Combines the fields that `to_date` and `to_timestamp` have read into a date and a time.

use cortex_shard_api::{
    ValueError, ValueErrorKind,
    value::{calendar::JULIAN_EPOCH, zone::displacement_error},
};

use crate::kernels::{
    calendar::{Civil, civil, days_in_month, days_of},
    call::{Result, error},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Calendar {
    Gregorian,
    IsoWeek,
}

/// Fields of an input. As in PostgreSQL, zero stands for a field that was not given.
#[derive(Debug, Default)]
pub(super) struct Parts {
    pub calendar: Option<Calendar>,
    pub century: i64,
    pub year: i64,
    /// Number of letters of the year's pattern.
    pub year_width: usize,
    pub before_christ: i64,
    pub month: i64,
    pub day: i64,
    pub day_of_year: i64,
    pub week: i64,
    pub week_of_month: i64,
    /// 1 is Sunday.
    pub weekday: i64,
    pub julian: i64,
    pub hour: i64,
    pub is_twelve_hour: bool,
    pub afternoon: i64,
    pub minute: i64,
    pub second: i64,
    pub seconds_of_day: i64,
    pub millis: i64,
    pub micros: i64,
    /// The n of FFn.
    pub precision: Option<u8>,
    pub zone_sign: Option<i64>,
    pub zone_hour: i64,
    pub zone_minute: i64,
}

/// A wall-clock time. The date may lie outside of the range of SQL dates.
pub(super) struct Parsed {
    /// Days since 1970.
    pub days: i64,
    /// Microseconds since midnight.
    pub micros: i64,
    /// Seconds east of UTC, if the input had an offset.
    pub offset: Option<i32>,
    /// Decimals to which the seconds are rounded.
    pub precision: Option<u8>,
}

fn out_of_range(input: &str) -> ValueError {
    let message = format!("date/time field value out of range: \"{input}\"");
    ValueError::new(ValueErrorKind::DatetimeOverflow, message)
}

/// Returns the Monday of the first ISO week of a year, in days since 1970.
fn iso_year_start(year: i64) -> i64 {
    let fourth = days_of(year, 1, 4);
    fourth - (fourth + 3).rem_euclid(7)
}

/// Returns `value` if the field was given, else `default`.
fn given_or(value: i64, default: i64) -> i64 {
    if value == 0 { default } else { value }
}

impl Parts {
    pub(super) fn resolve(&self, input: &str) -> Result<Parsed> {
        let days = self.date(input)?;
        let micros = self.time(input)?;
        if !(0..16).contains(&self.zone_hour) || !(0..60).contains(&self.zone_minute) {
            let message = format!("time zone displacement out of range: \"{input}\"");
            return Err(displacement_error(message));
        }
        let seconds = self.zone_hour * 3600 + self.zone_minute * 60;
        let offset = self.zone_sign.map(|sign| (sign * seconds) as i32);
        Ok(Parsed { days, micros, offset, precision: self.precision })
    }

    fn time(&self, input: &str) -> Result<i64> {
        let mut hour = given_or(self.hour, self.seconds_of_day / 3600);
        let minute = given_or(self.minute, self.seconds_of_day / 60 % 60);
        let second = given_or(self.second, self.seconds_of_day % 60);
        if self.is_twelve_hour {
            if !(1..=12).contains(&hour) {
                let message = format!("hour \"{hour}\" is invalid for the 12-hour clock");
                return Err(ValueError::new(ValueErrorKind::InvalidDatetime, message)
                    .with_hint("Use the 24-hour clock, or give an hour between 1 and 12."));
            }
            hour = hour % 12 + 12 * self.afternoon;
        }
        let fraction = self.millis * 1000 + self.micros;
        let limits = [(hour, 24), (minute, 60), (second, 60), (fraction, 1_000_000)];
        if !limits.iter().all(|(value, limit)| (0..*limit).contains(value)) {
            return Err(out_of_range(input));
        }
        Ok(((hour * 60 + minute) * 60 + second) * 1_000_000 + fraction)
    }

    /// Returns the year, in which 0 is 1 BC.
    fn calendar_year(&self) -> i64 {
        let era = if self.before_christ == 0 { 1 } else { -1 };
        let (century, in_century) = (self.century * era, self.year % 100);
        let written = match self.year {
            0 if century > 0 => (century - 1) * 100 + 1,
            0 => century * 100,
            year if century == 0 || self.year_width > 2 => year * era,
            _ if in_century == 0 => century * 100,
            _ if century > 0 => (century - 1) * 100 + in_century,
            _ => (century + 1) * 100 - in_century,
        };
        if written < 0 { written + 1 } else { written }
    }

    fn date(&self, input: &str) -> Result<i64> {
        let is_iso = self.calendar == Some(Calendar::IsoWeek);
        let mut date = match self.julian {
            0 => Civil { year: self.calendar_year(), month: 1, day: 1 },
            julian => civil(julian - JULIAN_EPOCH),
        };
        let mut day_of_year = self.day_of_year;
        if self.week != 0 && is_iso {
            let weekday = if self.weekday == 0 { 0 } else { (self.weekday + 5).rem_euclid(7) };
            date = civil(iso_year_start(date.year) + (self.week - 1) * 7 + weekday);
        } else if self.week != 0 {
            day_of_year = (self.week - 1) * 7 + 1;
        }
        date.month = given_or(self.month, date.month);
        date.day = match self.week_of_month {
            0 => given_or(self.day, date.day),
            week => (week - 1) * 7 + 1,
        };
        if day_of_year != 0 && (date.month <= 1 || date.day <= 1) {
            if date.year == 0 && self.before_christ == 0 {
                let message = "cannot calculate day of year without year information";
                return error(ValueErrorKind::InvalidDatetime, message);
            }
            let start = if is_iso { iso_year_start(date.year) } else { days_of(date.year, 1, 1) };
            let found = civil(start + day_of_year - 1);
            if is_iso {
                date = found;
            } else if found.year != date.year {
                return Err(out_of_range(input));
            } else {
                date.month = if date.month <= 1 { found.month } else { date.month };
                date.day = if date.day <= 1 { found.day } else { date.day };
            }
        }
        // Without a year, PostgreSQL lets a day beyond the month's end roll over.
        let has_year = self.year != 0 || self.century != 0 || self.julian != 0;
        let last_day = if has_year { days_in_month(date.year, date.month) } else { 31 };
        if !(1..=12).contains(&date.month) || !(1..=last_day).contains(&date.day) {
            return Err(out_of_range(input));
        }
        Ok(days_of(date.year, date.month, date.day))
    }
}
