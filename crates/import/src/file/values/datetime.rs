//! Dates and timestamps in common spellings.
//!
//! The server would guess the order of day and month, so it receives only the ISO form.

use std::fmt;

use chrono::{Datelike, Month, NaiveDate, Weekday};

use crate::options::DateOrder;

/// No date is longer, so most text is dismissed without parsing.
const LENGTH_MAX: usize = 64;

#[derive(Debug, PartialEq)]
pub struct Moment<'a> {
    pub date: NaiveDate,
    pub time: Option<Time<'a>>,
    /// True if the year has two digits. As in PostgreSQL, it lies between 1970 and 2069.
    pub has_short_year: bool,
}

#[derive(Debug, PartialEq)]
pub struct Time<'a> {
    pub seconds: u32,
    /// Digits after the decimal point, without trailing zeros.
    pub fraction: &'a str,
    /// Seconds east of UTC.
    pub offset: Option<i32>,
}

impl fmt::Display for Moment<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (is_ad, year) = self.date.year_ce();
        write!(f, "{year:04}-{:02}-{:02}", self.date.month(), self.date.day())?;
        if let Some(time) = &self.time {
            write!(f, " {time}")?;
        }
        f.write_str(if is_ad { "" } else { " BC" })
    }
}

impl fmt::Display for Time<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let clock = |n: u32| format!("{:02}:{:02}:{:02}", n / 3600, n / 60 % 60, n % 60);
        f.write_str(&clock(self.seconds))?;
        if !self.fraction.is_empty() {
            write!(f, ".{}", self.fraction)?;
        }
        let Some(offset) = self.offset else { return Ok(()) };
        let (sign, clock) = (if offset < 0 { '-' } else { '+' }, clock(offset.unsigned_abs()));
        write!(f, "{sign}{}", clock.strip_suffix(":00").unwrap_or(&clock))
    }
}

/// Parses a date with an optional time. `order` applies unless the date begins with its full year
/// or names its month.
pub fn parse(text: &str, order: DateOrder) -> Option<Moment<'_>> {
    let text = text.trim();
    if !(6..=LENGTH_MAX).contains(&text.len()) {
        return None;
    }
    let (text, is_bc) = text.strip_suffix(" BC").map_or((text, false), |it| (it, true));
    let mut rest = Cursor(text);
    let (year, month, day) = rest.date(order)?;
    let number: i32 = year.parse().ok()?;
    let number = match year.len() {
        2 => number + if number < 70 { 2000 } else { 1900 },
        4 if number > 0 => number,
        _ => return None,
    };
    let date = NaiveDate::from_ymd_opt(if is_bc { 1 - number } else { number }, month, day)?;
    let has_time = rest.eat("T") || !rest.take(|it| it == ',' || it.is_whitespace()).is_empty();
    let time = if has_time { Some(rest.time()?) } else { None };
    rest.0.is_empty().then_some(Moment { date, time, has_short_year: year.len() == 2 })
}

/// Parses a time of day.
pub fn parse_time(text: &str) -> Option<Time<'_>> {
    let mut rest = Cursor(text.trim());
    rest.time().filter(|_| rest.0.is_empty())
}

/// Returns the digits of the fraction of a second in an interval, without trailing zeros.
pub fn interval_digits(text: &str) -> usize {
    let Some((before, after)) = text.rsplit_once('.') else { return 0 };
    let mut rest = Cursor(after);
    let (fraction, unit) = (rest.digits(), rest.0.trim_start());
    let is_seconds = before.contains(':') || unit.is_empty() || unit.starts_with(['s', 'S']);
    if is_seconds { fraction.trim_end_matches('0').len() } else { 0 }
}

/// The text that is not yet parsed.
struct Cursor<'a>(&'a str);

impl<'a> Cursor<'a> {
    fn take(&mut self, is_wanted: impl Fn(char) -> bool) -> &'a str {
        let end = self.0.find(|it| !is_wanted(it)).unwrap_or(self.0.len());
        let (taken, rest) = self.0.split_at(end);
        self.0 = rest;
        taken
    }

    fn digits(&mut self) -> &'a str {
        self.take(|it| it.is_ascii_digit())
    }

    fn eat(&mut self, word: &str) -> bool {
        let is_next = self.0.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
        if is_next {
            self.0 = &self.0[word.len()..];
        }
        is_next
    }

    /// Returns a number or a word.
    fn part(&mut self) -> &'a str {
        match self.digits() {
            "" => self.take(|it| it.is_ascii_alphabetic()),
            digits => digits,
        }
    }

    fn separator(&mut self) -> Option<&'a str> {
        Some(self.take(|it| "-/., ".contains(it))).filter(|it| (1..=2).contains(&it.len()))
    }

    /// Returns the digits of the year, the month and the day.
    fn date(&mut self, order: DateOrder) -> Option<(&'a str, u32, u32)> {
        let mut a = self.part();
        if a.parse::<Weekday>().is_ok() {
            self.separator()?;
            a = self.part();
        }
        let (first, b, second, c) =
            (self.separator()?, self.part(), self.separator()?, self.part());
        let small = |it: &str| it.parse::<u32>().ok().filter(|_| it.len() <= 2);
        let named = |it: &str| it.parse::<Month>().ok().map(|it| it.number_from_month());
        let is_year_first = a.len() == 4 || (order == DateOrder::Ymd && c.len() == 2);
        if let Some(month) = named(a) {
            return Some((c, month, small(b)?));
        }
        let is_numeric = first == second && matches!(first, "-" | "/" | "." | ". ");
        match named(b) {
            Some(month) if is_year_first => Some((a, month, small(c)?)),
            Some(month) => Some((c, month, small(a)?)),
            None if !is_numeric => None,
            None if is_year_first => Some((a, small(b)?, small(c)?)),
            None if order == DateOrder::Dmy => Some((c, small(b)?, small(a)?)),
            None if order == DateOrder::Mdy => Some((c, small(a)?, small(b)?)),
            None => None,
        }
    }

    /// Returns minutes or seconds.
    fn sixtieths(&mut self) -> Option<u32> {
        let digits = self.0.get(..2).filter(|it| it.bytes().all(|it| it.is_ascii_digit()))?;
        self.0 = &self.0[2..];
        digits.parse().ok().filter(|it| *it < 60)
    }

    fn time(&mut self) -> Option<Time<'a>> {
        let mut hour: u32 = self.digits().parse().ok().filter(|it| *it < 24)?;
        let minute = if self.eat(":") { self.sixtieths()? } else { return None };
        let (mut second, mut fraction) = (0, "");
        if self.eat(":") {
            second = self.sixtieths()?;
            if self.eat(".") || self.eat(",") {
                fraction = self.digits().trim_end_matches('0');
            }
        }
        self.take(char::is_whitespace);
        let is_pm = self.eat("PM");
        if is_pm || self.eat("AM") {
            hour = (hour <= 12).then_some(hour % 12 + if is_pm { 12 } else { 0 })?;
            self.take(char::is_whitespace);
        }
        let mut offset = (self.eat("Z") || self.eat("UTC") || self.eat("GMT")).then_some(0);
        let is_west = self.eat("-");
        if is_west || self.eat("+") {
            let mut seconds = self.sixtieths().filter(|it| *it < 16)? * 3600;
            for unit in [60, 1] {
                if self.eat(":") || !self.0.is_empty() {
                    seconds += self.sixtieths()? * unit;
                }
            }
            offset = Some(if is_west { -(seconds as i32) } else { seconds as i32 });
        }
        Some(Time { seconds: hour * 3600 + minute * 60 + second, fraction, offset })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn iso(text: &str, order: DateOrder) -> Option<String> {
        parse(text, order).map(|it| it.to_string())
    }

    #[test]
    fn unambiguous_spellings_ignore_the_order() {
        for (text, expected) in [
            ("2024/2/1", "2024-02-01"),
            ("1 Feb 2024", "2024-02-01"),
            ("June 1, 2024 12:05 am", "2024-06-01 00:05:00"),
            ("Thu, 01 Feb 2024 13:00:00 GMT", "2024-02-01 13:00:00+00:00"),
            ("2024-02-01T03:04:05.120-0330", "2024-02-01 03:04:05.12-03:30"),
            ("0044-03-15 BC", "0044-03-15 BC"),
        ] {
            for order in [DateOrder::Dmy, DateOrder::Mdy, DateOrder::Ymd] {
                assert_eq!(iso(text, order).as_deref(), Some(expected), "{text}");
            }
        }
    }

    #[test]
    fn numeric_dates_follow_the_order() {
        assert_eq!(iso("01.02.2024", DateOrder::Dmy).as_deref(), Some("2024-02-01"));
        assert_eq!(iso("1/2/2024", DateOrder::Mdy).as_deref(), Some("2024-01-02"));
        assert_eq!(iso("99/02/03", DateOrder::Ymd).as_deref(), Some("1999-02-03"));
        assert_eq!(iso("13/02/2024", DateOrder::Mdy), None);
    }

    #[test]
    fn other_text_is_no_date() {
        for text in ["2023-02-29", "today", "1.2.3", "2024-01-01 25:00", "2024-01-01 10:00 CST"] {
            assert_eq!(iso(text, DateOrder::Dmy), None, "{text}");
        }
    }
}
