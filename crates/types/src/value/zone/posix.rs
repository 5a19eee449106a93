//! POSIX time zone rules: `EST5EDT`, `<+03>-3`, `AEST-10AEDT,M10.1.0,M4.1.0/3`.
//!
//! As in POSIX, positive offsets are west of Greenwich: the unnamed zone `+03:00` is UTC-3. Like
//! PostgreSQL, the parser accepts a missing name and names of any length.

use serde::{Deserialize, Serialize};

use super::super::calendar::{
    MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil, days_in_month, is_leap,
    weekday,
};

/// Largest displacement of a zone, and time of a change, in hours.
const HOURS_MAX: u32 = 167;

/// Maximum bytes of an abbreviation, because the zone is copied with the settings.
const NAME_BYTES_MAX: usize = 15;

const HOUR: i32 = 3600;

/// Default daylight saving rules: those of the United States.
const DEFAULT_RULES: &str = "M3.2.0,M11.1.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PosixZone {
    standard: Period,
    summer: Option<Summer>,
}

/// A part of the year with an offset of its own, in seconds east of UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    offset: i32,
    name: Name,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Name {
    bytes: [u8; NAME_BYTES_MAX],
    length: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Summer {
    period: Period,
    start: Change,
    end: Change,
}

/// A day of each year, and seconds from its midnight on the clock that is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    day: Day,
    seconds: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Day {
    /// From 1, February 29 is not counted.
    Julian(u32),
    /// From 0, February 29 is counted.
    OfYear(u32),
    /// The n-th such day of the week (5: the last one); 0 is Sunday.
    OfMonth { month: u32, week: u32, weekday: u32 },
}

impl PosixZone {
    pub(super) fn parse(text: &str) -> Option<PosixZone> {
        let (name, rest) = take_name(text)?;
        let (offset, rest) = take_offset(rest)?;
        let standard = Period { offset: -offset, name };
        if rest.is_empty() {
            return Some(PosixZone { standard, summer: None });
        }
        let (name, rest) = take_name(rest).filter(|(name, _)| name.length > 0)?;
        let (offset, rest) = match rest.as_bytes().first() {
            None | Some(b',' | b';') => (standard.offset + HOUR, rest),
            Some(_) => {
                let (offset, rest) = take_offset(rest)?;
                (-offset, rest)
            }
        };
        let rules = if rest.is_empty() { DEFAULT_RULES } else { rest.strip_prefix([',', ';'])? };
        let (start, rest) = take_change(rules)?;
        let (end, rest) = take_change(rest.strip_prefix(',')?)?;
        let summer = Summer { period: Period { offset, name }, start, end };
        rest.is_empty().then_some(PosixZone { standard, summer: Some(summer) })
    }

    /// The offset and the zone's name at a moment in microseconds since 1970 UTC.
    pub(super) fn at(&self, utc_micros: i64) -> (i32, &str) {
        let period = match &self.summer {
            Some(summer) if summer.holds_at(utc_micros, self.standard.offset) => &summer.period,
            _ => &self.standard,
        };
        (period.offset, period.name.as_str())
    }

    pub(super) fn is_fixed(&self) -> bool {
        self.summer.is_none()
    }
}

impl Summer {
    fn holds_at(&self, utc_micros: i64, standard: i32) -> bool {
        let utc = utc_micros.div_euclid(MICROS_PER_SECOND);
        let local = utc + i64::from(standard);
        let (year, ..) = civil_from_days(local.div_euclid(MICROS_PER_DAY / MICROS_PER_SECOND));
        let start = self.start.in_year(year) - i64::from(standard);
        let end = self.end.in_year(year) - i64::from(self.period.offset);
        if start < end { (start..end).contains(&utc) } else { !(end..start).contains(&utc) }
    }
}

impl Change {
    /// Seconds since 1970 on the clock before the change.
    fn in_year(&self, year: i64) -> i64 {
        let first = days_from_civil(year, 1, 1);
        let days = match self.day {
            Day::OfYear(day) => first + i64::from(day),
            Day::Julian(day) => {
                let leap = is_leap(year) && day >= 60;
                first + i64::from(day) - 1 + i64::from(leap)
            }
            Day::OfMonth { month, week, weekday: wanted } => {
                let start = days_from_civil(year, month, 1);
                let mut day = (wanted + 7 - weekday(start)) % 7 + (week - 1) * 7;
                while day >= days_in_month(year, month) {
                    day -= 7;
                }
                start + i64::from(day)
            }
        };
        days * (MICROS_PER_DAY / MICROS_PER_SECOND) + i64::from(self.seconds)
    }
}

impl Name {
    fn new(text: &str) -> Option<Name> {
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        Some(Name { bytes, length: text.len() as u8 })
    }

    fn as_str(&self) -> &str {
        let bytes = self.bytes.get(..usize::from(self.length)).unwrap_or_default();
        std::str::from_utf8(bytes).unwrap_or_default()
    }
}

/// Letters, or anything in angle brackets.
fn take_name(text: &str) -> Option<(Name, &str)> {
    let (name, rest) = match text.strip_prefix('<') {
        Some(quoted) => quoted.split_once('>')?,
        None => {
            let ends = |c: char| c.is_ascii_digit() || matches!(c, ',' | '-' | '+');
            text.split_at(text.find(ends).unwrap_or(text.len()))
        }
    };
    Some((Name::new(&name.to_ascii_uppercase())?, rest))
}

fn take_number(text: &str, range: std::ops::RangeInclusive<u32>) -> Option<(u32, &str)> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let value = text[..digits].parse().ok().filter(|value| range.contains(value))?;
    Some((value, &text[digits..]))
}

/// `[+-]hh[:mm[:ss]]` in seconds, west of Greenwich where it is an offset.
fn take_offset(text: &str) -> Option<(i32, &str)> {
    let (sign, rest) = match text.as_bytes().first()? {
        b'-' => (-1, &text[1..]),
        b'+' => (1, &text[1..]),
        _ => (1, text),
    };
    let (hours, mut rest) = take_number(rest, 0..=HOURS_MAX)?;
    let mut seconds = hours * 3600;
    for unit in [60, 1] {
        let Some(after) = rest.strip_prefix(':') else { break };
        let (value, after) = take_number(after, 0..=59)?;
        seconds += value * unit;
        rest = after;
    }
    Some((sign * seconds as i32, rest))
}

/// `Jn`, `n` or `Mm.w.d`, perhaps with `/time`.
fn take_change(text: &str) -> Option<(Change, &str)> {
    let (day, rest) = if let Some(rest) = text.strip_prefix(['J', 'j']) {
        let (day, rest) = take_number(rest, 1..=365)?;
        (Day::Julian(day), rest)
    } else if let Some(rest) = text.strip_prefix(['M', 'm']) {
        let (month, rest) = take_number(rest, 1..=12)?;
        let (week, rest) = take_number(rest.strip_prefix('.')?, 1..=5)?;
        let (weekday, rest) = take_number(rest.strip_prefix('.')?, 0..=6)?;
        (Day::OfMonth { month, week, weekday }, rest)
    } else {
        let (day, rest) = take_number(text, 0..=365)?;
        (Day::OfYear(day), rest)
    };
    let (seconds, rest) = match rest.strip_prefix('/') {
        Some(time) => take_offset(time)?,
        None => (2 * HOUR, rest),
    };
    Some((Change { day, seconds }, rest))
}
