//! Templates of dates and times, such as `YYYY-MM-DD HH24:MI:SS`, and `to_char` by them.

use cortex_shard_api::value::Interval;

use super::{literals, ordinal, roman, spans::Span, starts_with_pattern};
use crate::kernels::{
    calendar::{DAY_MICROS, civil, days_of, iso_week},
    call::Result,
};

pub(super) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub(super) const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// Fields of a template, longest first where one begins another.
const FIELDS: &[&str] = &[
    "SSSSS", "SSSS", "Y,YYY", "IYYY", "YYYY", "MONTH", "IDDD", "HH24", "HH12", "A.D.", "B.C.",
    "A.M.", "P.M.", "IYY", "YYY", "DDD", "DAY", "MON", "FF1", "FF2", "FF3", "FF4", "FF5", "FF6",
    "TZH", "TZM", "AD", "BC", "AM", "PM", "CC", "DD", "DY", "HH", "ID", "IW", "IY", "YY", "MI",
    "FX", "MM", "MS", "OF", "RM", "SS", "TZ", "US", "WW", "D", "I", "J", "Q", "W", "Y",
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Field<'a> {
    /// Entry of `FIELDS`.
    pub name: &'static str,
    pub written: &'a str,
    /// False after the prefix FM.
    pub fill: bool,
    /// The suffix TH or th.
    pub ordinal: Option<&'a str>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Piece<'a> {
    Field(Field<'a>),
    /// Whitespace or punctuation outside of quotes.
    Separator(char),
    Literal(char),
}

const NAME_FIELDS: [&str; 4] = ["Month", "Mon", "Day", "Dy"];

/// True for fields whose text begins with a digit.
pub(super) fn is_numeric(name: &str) -> bool {
    let is_era_or_half_day = name.starts_with(['A', 'B', 'P']);
    !is_era_or_half_day
        && !matches!(name, "MONTH" | "MON" | "DAY" | "DY" | "RM" | "OF" | "TZ" | "TZH" | "FX")
}

pub(super) fn is_separator(c: char) -> bool {
    c.is_ascii_punctuation() || super::is_space(c)
}

pub(super) fn pieces(template: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut rest = template;
    while !rest.is_empty() {
        let prefix = ["FM", "TM"].into_iter().find(|prefix| starts_with_pattern(rest, prefix));
        rest = &rest[prefix.map_or(0, str::len)..];
        let capitalized = NAME_FIELDS.into_iter().find(|name| rest.starts_with(name));
        let found = FIELDS.iter().copied().find(|field| match capitalized {
            Some(name) => field.eq_ignore_ascii_case(name),
            None => starts_with_pattern(rest, field),
        });
        let Some(name) = found else {
            rest = literals(rest, |c, is_quoted| {
                let separates = !is_quoted && is_separator(c);
                pieces.push(if separates { Piece::Separator(c) } else { Piece::Literal(c) });
            });
            continue;
        };
        let (written, tail) = rest.split_at(name.len());
        let ordinal = starts_with_pattern(tail, "TH").then(|| &tail[..2]);
        rest = if ordinal.is_some() || tail.starts_with("SP") { &tail[2..] } else { tail };
        // TM asks for localized names, which are not padded.
        let fill = match prefix {
            Some("TM") => !matches!(name, "MONTH" | "DAY"),
            other => other.is_none(),
        };
        pieces.push(Piece::Field(Field { name, written, fill, ordinal }));
    }
    pieces
}

/// Upper, lower or capitalized as the field was written.
fn cased(word: &str, written: &str) -> String {
    let mut letters = written.chars().filter(|c| c.is_ascii_alphabetic());
    let first = letters.next().is_some_and(|c| c.is_ascii_uppercase());
    let second = letters.next().is_some_and(|c| c.is_ascii_uppercase());
    match (first, second) {
        (true, true) => word.to_ascii_uppercase(),
        (true, false) => word.to_owned(),
        _ => word.to_ascii_lowercase(),
    }
}

fn padded(value: i64, width: usize, fill: bool) -> String {
    if !fill {
        return value.to_string();
    }
    if value < 0 {
        return format!("-{:0width$}", value.unsigned_abs());
    }
    format!("{value:0width$}")
}

fn blank_padded(word: String, fill: bool) -> String {
    if fill { format!("{word:<9}") } else { word }
}

/// What the fields read: parts of a wall-clock time.
struct Parts {
    year: i64,
    month: i64,
    day: i64,
    /// Days since 1970.
    date: i64,
    hour: i64,
    minute: i64,
    second: i64,
    micros: i64,
    /// Seconds east and the zone's name.
    zone: Option<(i64, String)>,
}

/// A wall-clock time; `zone` has its seconds east of Greenwich and its name.
pub(super) fn format(local: i64, zone: Option<(i64, String)>, template: &str) -> Result<String> {
    let days = local.div_euclid(DAY_MICROS);
    let time = local.rem_euclid(DAY_MICROS);
    let date = civil(days);
    let parts = Parts {
        year: date.year,
        month: date.month,
        day: date.day,
        date: days,
        hour: time / 3_600_000_000,
        minute: time / 60_000_000 % 60,
        second: time / 1_000_000 % 60,
        micros: time % 1_000_000,
        zone,
    };
    show(template, |name, written, fill| Ok(field(&parts, name, written, fill)))
}

pub(super) fn format_interval(value: Interval, template: &str) -> Result<String> {
    let span = Span::new(value);
    show(template, |name, written, fill| span.field(name, written, fill))
}

/// Expands a template. `field` receives each field's name, its spelling, and whether it is padded.
fn show(template: &str, field: impl Fn(&str, &str, bool) -> Result<String>) -> Result<String> {
    let mut out = String::new();
    for piece in pieces(template) {
        match piece {
            Piece::Literal(c) | Piece::Separator(c) => out.push(c),
            Piece::Field(Field { name: "FX", .. }) => {}
            Piece::Field(Field { name, written, fill, ordinal: suffix }) => {
                let shown = field(name, written, fill)?;
                out.push_str(&shown);
                match suffix.filter(|_| is_numeric(name) && name != "TZM" && !shown.is_empty()) {
                    Some(suffix) if suffix.starts_with('T') => {
                        out.push_str(&ordinal(&shown).to_ascii_uppercase());
                    }
                    Some(_) => out.push_str(ordinal(&shown)),
                    None => {}
                }
            }
        }
    }
    Ok(out)
}

fn field(parts: &Parts, name: &str, written: &str, fill: bool) -> String {
    let number = |value: i64, width: usize| padded(value, width, fill);
    let days = parts.date;
    let weekday = (days + 4).rem_euclid(7);
    // BC years have no sign. The BC field marks them.
    let shown_year = if parts.year > 0 { parts.year } else { 1 - parts.year };
    let day_of_year = days - days_of(parts.year, 1, 1) + 1;
    let (iso_year, week) = iso_week(days);
    let iso_year = if iso_year > 0 { iso_year } else { 1 - iso_year };
    let hour12 = (parts.hour.rem_euclid(12) + 11) % 12 + 1;
    let month_name = |short: bool| {
        let name = MONTHS.get((parts.month - 1).max(0) as usize).copied().unwrap_or("");
        if parts.month < 1 {
            ""
        } else if short {
            &name[..3]
        } else {
            name
        }
    };
    match name {
        "YYYY" => number(shown_year, 4),
        "YYY" => number(shown_year % 1000, 3),
        "YY" => number(shown_year % 100, 2),
        "Y" => number(shown_year % 10, 1),
        "Y,YYY" => format!("{},{:03}", shown_year / 1000, shown_year % 1000),
        "IYYY" => number(iso_year, 4),
        "IYY" => number(iso_year % 1000, 3),
        "IY" => number(iso_year % 100, 2),
        "I" => number(iso_year % 10, 1),
        "MM" => number(parts.month, 2),
        "MONTH" => blank_padded(cased(month_name(false), written), fill),
        "MON" => cased(month_name(true), written),
        "RM" => {
            let numeral = roman(parts.month).unwrap_or_default();
            let numeral =
                if written.starts_with('R') { numeral } else { numeral.to_ascii_lowercase() };
            if fill { format!("{numeral:<4}") } else { numeral }
        }
        "DD" => number(parts.day, 2),
        "DDD" => number(day_of_year, 3),
        "IDDD" => number((week - 1) * 7 + (weekday + 6) % 7 + 1, 3),
        "D" => number(weekday + 1, 1),
        "ID" => number((weekday + 6) % 7 + 1, 1),
        "DAY" => blank_padded(cased(DAYS[weekday as usize], written), fill),
        "DY" => cased(&DAYS[weekday as usize][..3], written),
        "WW" => number((day_of_year - 1) / 7 + 1, 2),
        "W" => number((parts.day - 1) / 7 + 1, 1),
        "IW" => number(week, 2),
        "Q" => number((parts.month - 1).max(0) / 3 + 1, 1),
        "CC" => number((shown_year + 99) / 100 * if parts.year > 0 { 1 } else { -1 }, 2),
        "J" => number(days + 2_440_588, 1),
        "HH24" => number(parts.hour, 2),
        "HH12" | "HH" => number(hour12, 2),
        "MI" => number(parts.minute, 2),
        "SS" => number(parts.second, 2),
        "SSSS" | "SSSSS" => (parts.hour * 3600 + parts.minute * 60 + parts.second).to_string(),
        "MS" | "FF3" => format!("{:03}", parts.micros / 1000),
        "US" | "FF6" => format!("{:06}", parts.micros),
        "FF1" => format!("{:01}", parts.micros / 100_000),
        "FF2" => format!("{:02}", parts.micros / 10_000),
        "FF4" => format!("{:04}", parts.micros / 100),
        "FF5" => format!("{:05}", parts.micros / 10),
        "AM" | "PM" => half_day(parts.hour, "AM", "PM", written),
        "A.M." | "P.M." => half_day(parts.hour, "A.M.", "P.M.", written),
        "AD" | "BC" => era(parts.year, "AD", "BC", written),
        "A.D." | "B.C." => era(parts.year, "A.D.", "B.C.", written),
        "TZ" => {
            let name = parts.zone.as_ref().map(|(_, name)| name.clone()).unwrap_or_default();
            if written.starts_with('T') { name } else { name.to_ascii_lowercase() }
        }
        "OF" => {
            let east = parts.zone.as_ref().map_or(0, |(east, _)| *east);
            let (hours, minutes) = (east.abs() / 3600, east.abs() / 60 % 60);
            let sign = if east < 0 { '-' } else { '+' };
            if minutes == 0 {
                format!("{sign}{}", number(hours, 2))
            } else {
                format!("{sign}{}:{minutes:02}", number(hours, 2))
            }
        }
        "TZH" => {
            let east = parts.zone.as_ref().map_or(0, |(east, _)| *east);
            format!("{}{:02}", if east < 0 { '-' } else { '+' }, east.abs() / 3600)
        }
        "TZM" => {
            let east = parts.zone.as_ref().map_or(0, |(east, _)| *east);
            format!("{:02}", east.abs() / 60 % 60)
        }
        _ => String::new(),
    }
}

pub(super) fn half_day(hour: i64, am: &str, pm: &str, written: &str) -> String {
    let word = if hour.rem_euclid(24) < 12 { am } else { pm };
    if written.starts_with(|c: char| c.is_ascii_lowercase()) {
        word.to_ascii_lowercase()
    } else {
        word.to_owned()
    }
}

fn era(year: i64, ad: &str, bc: &str, written: &str) -> String {
    let word = if year > 0 { ad } else { bc };
    if written.starts_with(|c: char| c.is_ascii_lowercase()) {
        word.to_ascii_lowercase()
    } else {
        word.to_owned()
    }
}
