//! `to_char`, `to_date`, `to_timestamp` and `to_number`: templates of numbers and times.

use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueErrorKind,
    value::{
        calendar::{DATE_MAX, DATE_MIN},
        text::apply_typmod,
        zone::Zone,
    },
};

use super::{
    calendar::DAY_MICROS,
    call::{Call, Result, error},
    datetime,
    table::{Entry, scalar},
    values::{make_text, micros, text},
};

mod number_input;
mod number_template;
mod numbers;
mod spans;
mod time_input;
mod time_parts;
mod times;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["to_char"], to_char),
    scalar(&["to_date"], to_date),
    scalar(&["to_timestamp"], to_timestamp).when(|args| args.len() == 2),
    scalar(&["to_number"], |_, args| match text(&args[1])? {
        "" => Ok(Datum::Null),
        template => number_input::parse(text(&args[0])?, template).map(Datum::Numeric),
    }),
];

fn to_date(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let input = text(&args[0])?;
    match i32::try_from(time_input::parse(input, text(&args[1])?)?.days) {
        Ok(days @ DATE_MIN..=DATE_MAX) => Ok(Datum::Date(days)),
        _ => error(ValueErrorKind::DatetimeOverflow, format!("date out of range: \"{input}\"")),
    }
}

fn to_timestamp(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let parsed = time_input::parse(text(&args[0])?, text(&args[1])?)?;
    let local = i128::from(parsed.days) * i128::from(DAY_MICROS) + i128::from(parsed.micros);
    let zone = parsed.offset.map_or_else(|| call.context.settings.zone(), Zone::Fixed);
    let utc = datetime::to_utc(zone, datetime::check_timestamp(local)?)?;
    let ty = TypeMod { ty: SqlType::Timestamptz, typmod: parsed.precision.map_or(-1, i32::from) };
    apply_typmod(Datum::Timestamptz(utc), ty, true)
}

fn to_char(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let template = text(&args[1])?;
    let shown = match &args[0] {
        value if call.args[0].is_number() => numbers::format(value, template)?,
        _ if template.is_empty() => return Ok(Datum::Null),
        Datum::Interval(value) => times::format_interval(*value, template)?,
        value => {
            let utc = micros(value)?;
            if utc == i64::MIN || utc == i64::MAX {
                return Ok(Datum::Null);
            }
            if call.args[0] == SqlType::Timestamptz {
                let zone = call.context.settings.zone();
                let (local, name) = (zone.to_local(utc), zone.abbreviation_at(utc));
                times::format(local, Some(((local - utc) / 1_000_000, name)), template)?
            } else {
                times::format(utc, None, template)?
            }
        }
    };
    Ok(make_text(shown))
}

/// True if a template begins with an upper-case pattern or its lower-case form.
fn starts_with_pattern(template: &str, pattern: &str) -> bool {
    let lower = pattern.bytes().map(|byte| byte.to_ascii_lowercase());
    template.starts_with(pattern) || template.bytes().take(pattern.len()).eq(lower)
}

/// Consumes one character or one quoted string of a template, and returns the rest.
///
/// `push` gets each character, and whether it was quoted.
fn literals(template: &str, mut push: impl FnMut(char, bool)) -> &str {
    let mut chars = template.chars();
    match chars.next() {
        Some('"') => {
            while let Some(c) = chars.next().filter(|c| *c != '"') {
                push(if c == '\\' { chars.next().unwrap_or(c) } else { c }, true);
            }
        }
        // Outside of quotes a backslash escapes only a quote.
        Some('\\') if chars.as_str().starts_with('"') => {
            chars.next();
            push('"', false);
        }
        Some(c) => push(c, false),
        None => {}
    }
    chars.as_str()
}

fn skip_chars(text: &str, count: usize) -> &str {
    text.char_indices().nth(count).map_or("", |(at, _)| &text[at..])
}

fn is_space(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\x0b'
}

/// Roman numerals of 1 to 3999.
fn roman(mut n: i64) -> Option<String> {
    if !(1..4000).contains(&n) {
        return None;
    }
    const STEPS: &[(i64, &str)] = &[
        (1000, "M"),
        (900, "CM"),
        (500, "D"),
        (400, "CD"),
        (100, "C"),
        (90, "XC"),
        (50, "L"),
        (40, "XL"),
        (10, "X"),
        (9, "IX"),
        (5, "V"),
        (4, "IV"),
        (1, "I"),
    ];
    let mut out = String::new();
    for (value, letters) in STEPS {
        while n >= *value {
            out.push_str(letters);
            n -= value;
        }
    }
    Some(out)
}

/// st, nd, rd or th for a number's last digits.
fn ordinal(digits: &str) -> &'static str {
    let bytes = digits.as_bytes();
    let tens = bytes.len().checked_sub(2).map(|at| bytes[at]);
    if tens == Some(b'1') {
        return "th";
    }
    match bytes.last() {
        Some(b'1') => "st",
        Some(b'2') => "nd",
        Some(b'3') => "rd",
        _ => "th",
    }
}
