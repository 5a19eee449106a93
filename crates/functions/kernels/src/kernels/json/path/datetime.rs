//! The dates and times that the `jsonpath` method `datetime()` reads from strings.

use std::cmp::Ordering;

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind as Kind,
    value::{ValueSettings, text},
};

use super::evaluate::{Failure, Outcome, fail};
use crate::{kernels::compare::compare, scalar, session::EvalContext};

/// The fields of a template, each with its index in `Fields` and its greatest number of digits.
const FIELDS: [(&str, usize, usize); 16] = [
    ("YYYY", 0, 7),
    ("MM", 1, 2),
    ("DD", 2, 2),
    ("HH24", 3, 2),
    ("MI", 4, 2),
    ("SS", 5, 2),
    ("MS", 6, 3),
    ("US", 6, 6),
    ("FF1", 6, 1),
    ("FF2", 6, 2),
    ("FF3", 6, 3),
    ("FF4", 6, 4),
    ("FF5", 6, 5),
    ("FF6", 6, 6),
    ("TZH", 7, 2),
    ("TZM", 8, 2),
];
const ZONE_HOUR: usize = 7;
const SEPARATORS: &str = "-./,':; ";

/// The digits of the year, month, day, hour, minute, second, fraction, zone hour and zone minute.
type Fields<'a> = [Option<&'a str>; 9];

/// A date, a time or a timestamp.
#[derive(Clone)]
pub(super) struct Moment {
    pub ty: SqlType,
    value: Datum,
    /// The form of ISO 8601, in the time zone that the input had.
    pub text: String,
}

fn field_at(template: &str) -> Option<(&'static str, usize, usize)> {
    FIELDS
        .into_iter()
        .find(|it| template.get(..it.0.len()).is_some_and(|start| start.eq_ignore_ascii_case(it.0)))
}

/// Returns the fields, and whether the zone is negative. Returns `None` if the input does not fit.
fn read<'a>(mut input: &'a str, mut template: &str) -> Outcome<Option<(Fields<'a>, bool)>> {
    let (mut fields, mut is_west) = (Fields::default(), false);
    while let Some(next) = template.chars().next() {
        if let Some((name, place, n_digits_max)) = field_at(template) {
            (template, input) = (&template[name.len()..], input.trim_start());
            if place == ZONE_HOUR {
                is_west = input.starts_with('-');
                input = input.strip_prefix(['+', '-']).unwrap_or(input);
            }
            let n_digits_max = if field_at(template).is_some() {
                n_digits_max.min(if place == 0 { 4 } else { 6 })
            } else {
                n_digits_max
            };
            let (digits, rest) = input
                .split_at(input.bytes().take(n_digits_max).take_while(u8::is_ascii_digit).count());
            if digits.is_empty() {
                return Ok(None);
            }
            (fields[place], input) = (Some(digits), rest);
            continue;
        }
        let literal;
        (literal, template) = match template[next.len_utf8()..].split_once('"') {
            Some(quoted) if next == '"' => quoted,
            _ if SEPARATORS.contains(next) => template.split_at(1),
            _ => {
                let error = ValueError::new(
                    Kind::InvalidDatetime,
                    format!("invalid datetime format separator: \"{next}\""),
                );
                return Err(Failure::Fatal(error.with_hint(
                    "Use the fields YYYY, MM, DD, HH24, MI, SS, MS, US, FF1 to FF6, TZH and TZM.",
                )));
            }
        };
        let Some(rest) = input.strip_prefix(literal) else { return Ok(None) };
        input = rest;
    }
    Ok(input.trim().is_empty().then_some((fields, is_west)))
}

impl Moment {
    /// Reads a string by a template or, without one, in a format of ISO 8601.
    pub fn parse(input: &str, template: Option<&str>) -> Outcome<Moment> {
        if let Some(template) = template {
            let Some((fields, is_west)) = read(input, template)? else {
                return fail(
                    Kind::InvalidDatetime,
                    format!(
                        "input string \"{input}\" does not match datetime format \"{template}\""
                    ),
                );
            };
            return Moment::of(fields, is_west).map_err(Failure::Item);
        }
        let times = ["", "YYYY-MM-DD ", "YYYY-MM-DD\"T\""]
            .into_iter()
            .flat_map(|date| ["", ".US"].map(|fraction| format!("{date}HH24:MI:SS{fraction}")));
        let templates =
            times.flat_map(|time| ["", "TZH", "TZH:TZM"].map(|zone| format!("{time}{zone}")));
        let found = ["YYYY-MM-DD".to_owned()]
            .into_iter()
            .chain(templates)
            .find_map(|it| Moment::parse(input, Some(&it)).ok());
        let error = || {
            ValueError::new(
                Kind::JsonDatetime,
                format!("datetime format is not recognized: \"{input}\""),
            )
        };
        found.ok_or_else(|| {
            Failure::Item(
                error().with_hint(
                    "Use a datetime template argument to specify the input data format.",
                ),
            )
        })
    }

    fn of(fields: Fields<'_>, is_west: bool) -> Result<Moment, ValueError> {
        let has = |places: std::ops::Range<usize>| fields[places].iter().any(Option::is_some);
        let [year, month, day] = [0, 1, 2].map(|it| fields[it].unwrap_or("1"));
        let [hour, minute, second, fraction, zone_hour, zone_minute] =
            [3, 4, 5, 6, 7, 8].map(|it| fields[it].unwrap_or("0"));
        let fraction = Some(fraction.trim_end_matches('0'))
            .filter(|it| !it.is_empty())
            .map_or(String::new(), |it| format!(".{it}"));
        let (date, time) = (
            format!("{year:0>4}-{month:0>2}-{day:0>2}"),
            format!("{hour:0>2}:{minute:0>2}:{second:0>2}{fraction}"),
        );
        let zone = format!("{}{zone_hour:0>2}:{zone_minute:0>2}", if is_west { '-' } else { '+' });
        let (ty, text) = match (has(0..3), has(3..7), has(7..9)) {
            (true, true, true) => (SqlType::Timestamptz, format!("{date}T{time}{zone}")),
            (true, true, false) => (SqlType::Timestamp, format!("{date}T{time}")),
            (true, false, false) => (SqlType::Date, date),
            (false, true, true) => (SqlType::Timetz, time + &zone),
            (false, true, false) => (SqlType::Time, time),
            _ => {
                return Err(ValueError::new(
                    Kind::InvalidDatetime,
                    "datetime format has no date or time, or a zone without a time",
                ));
            }
        };
        Ok(Moment { ty, value: text::parse(ty, &text, &ValueSettings::default())?, text })
    }

    /// Returns `None` if only one of the values has a date.
    pub fn compare(
        &self,
        other: &Moment,
        uses_zone: bool,
        context: &EvalContext,
    ) -> Result<Option<Ordering>, ValueError> {
        let is_time = |it: &Moment| matches!(it.ty, SqlType::Time | SqlType::Timetz);
        let is_zoned = |it: &Moment| matches!(it.ty, SqlType::Timestamptz | SqlType::Timetz);
        if is_time(self) != is_time(other) {
            return Ok(None);
        } else if is_zoned(self) != is_zoned(other) && !uses_zone {
            let [from, to] = if is_zoned(other) { [self, other] } else { [other, self] }
                .map(|it| it.ty.catalog_name());
            return Err(ValueError::new(
                Kind::Unsupported,
                format!("cannot convert value from {from} to {to} without time zone usage"),
            )
            .with_hint("Use *_tz() function for time zone support."));
        }
        let operand = |it: &Moment| match it.ty {
            SqlType::Time if self.ty != other.ty => {
                scalar::cast(it.value.clone(), it.ty.into(), SqlType::Timetz.into(), true, context)
            }
            _ => Ok(it.value.clone()),
        };
        Ok(Some(compare(&operand(self)?, self.ty, &operand(other)?, other.ty, context)))
    }
}
