//! Validates setting values and converts them to their stored form.

use std::fmt::Display;

use cortex_cluster::standby_names::Standbys;
use cortex_errors::{PgError, SqlState};
use cortex_functions::encoding::Encoding;
use cortex_shard_api::{
    Datum, SqlType,
    value::{Interval, ValueSettings, text, zone},
};

use super::{Definition, Kind, Mode, definitions::RESTRICTED_KINDS, modes::isolation};

/// Validates a value and returns its stored form. `current` is the value that it replaces.
pub(super) fn accept(
    definition: &Definition,
    value: &str,
    current: &str,
) -> Result<String, PgError> {
    let invalid = || {
        PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"{}\": \"{value}\"", definition.name),
        )
    };
    match definition.kind {
        Kind::Isolation | Kind::Mode(Mode::Isolation) => isolation(definition, value),
        Kind::Bool | Kind::Mode(Mode::ReadOnly | Mode::Deferrable) => {
            boolean(value).ok_or_else(|| {
                PgError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("parameter \"{}\" requires a Boolean value", definition.name),
                )
            })
        }
        Kind::Integer(min, max) => {
            let number: i64 = value.trim().parse().map_err(|_| invalid())?;
            in_range(definition, number, min, max)?;
            Ok(number.to_string())
        }
        Kind::Real(min, max) => {
            let number: f64 = value.trim().parse().map_err(|_| invalid())?;
            in_range(definition, number, min, max)?;
            Ok(number.to_string())
        }
        Kind::Milliseconds(min, max) => {
            let number = parse_milliseconds(value).ok_or_else(invalid)?;
            in_range(definition, number, min, max)?;
            Ok(print_milliseconds(number))
        }
        Kind::FractionalMilliseconds(max) => {
            let number = parse_fractional_milliseconds(value).ok_or_else(invalid)?;
            in_range(definition, number, 0.0, max)?;
            let micros = (number * 1_000.0).round() as i64;
            Ok(match micros % 1_000 {
                0 => print_milliseconds(micros / 1_000),
                _ => format!("{micros}us"),
            })
        }
        Kind::Bytes(unit, min) => {
            let bytes = parse_bytes(value, unit).filter(|bytes| *bytes >= min);
            bytes.map(print_bytes).ok_or_else(invalid)
        }
        Kind::Text => Ok(value.to_owned()),
        Kind::Standbys => match Standbys::parse(value) {
            Ok(_) => Ok(value.to_owned()),
            Err(why) => Err(invalid().with_detail(why)),
        },
        Kind::RelationKinds => {
            let unknown = |kind: &String| !RESTRICTED_KINDS.contains(&kind.as_str());
            match split_list(value).into_iter().find(unknown) {
                Some(kind) => {
                    Err(invalid().with_detail(format!("Unrecognized key word: \"{kind}\".")))
                }
                None => Ok(value.to_owned()),
            }
        }
        Kind::Enum(words) => words
            .iter()
            .find(|word| word.eq_ignore_ascii_case(value))
            .map(|word| (*word).to_owned())
            .ok_or_else(|| invalid().with_hint(format!("Available values: {}.", words.join(", ")))),
        Kind::TimeZone => time_zone(value).ok_or_else(invalid),
        Kind::TextSearchConfig => cortex_shard_api::value::text_search::config_named(value)
            .map(|it| format!("pg_catalog.{}", it.name))
            // SET looks up a user's configuration. A default can name one of another database.
            .or_else(|| {
                cortex_planner::catalog::naming::split_qualified(value).map(|_| value.to_owned())
            })
            .ok_or_else(invalid),
        Kind::Encoding => match Encoding::by_name(value) {
            Some(encoding) if encoding.is_supported() => Ok(encoding.name().to_owned()),
            Some(encoding) => {
                let name = encoding.name();
                let detail = format!("Conversion between {name} and UTF8 is not supported.");
                let mut error = invalid().with_detail(detail);
                error.code = SqlState::FEATURE_NOT_SUPPORTED;
                Err(error)
            }
            None => Err(invalid()),
        },
        Kind::DateStyle => {
            date_style(value, current).map_err(|detail| invalid().with_detail(detail))
        }
        // `Settings::set` handles roles, because it has the session user.
        Kind::OwnRole(_) | Kind::ReadOnly(_) => Err(PgError::new(
            SqlState::CANT_CHANGE_RUNTIME_PARAM,
            format!("parameter \"{}\" cannot be changed", definition.name),
        )),
        Kind::Only(values, why) => {
            let as_boolean = boolean(value);
            let accepted = values.iter().find(|accepted| {
                accepted.eq_ignore_ascii_case(value) || as_boolean.as_deref() == Some(**accepted)
            });
            accepted.and(values.first()).map(|first| (*first).to_owned()).ok_or_else(|| {
                PgError::new(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    format!("{} = \"{value}\" is not supported", definition.name),
                )
                .with_hint(why)
            })
        }
    }
}

fn boolean(value: &str) -> Option<String> {
    match value.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" | "t" | "y" => Some("on".to_owned()),
        "off" | "false" | "no" | "0" | "f" | "n" => Some("off".to_owned()),
        _ => None,
    }
}

fn in_range<T: PartialOrd + Display + Copy>(
    definition: &Definition,
    value: T,
    min: T,
    max: T,
) -> Result<(), PgError> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(PgError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!(
            "{value} is outside the valid range for parameter \"{}\" ({min} .. {max})",
            definition.name
        ),
    ))
}

/// `250`, `5s`, `1 min`, `2h`, `1d`; a bare number is milliseconds.
pub(super) fn parse_milliseconds(text: &str) -> Option<i64> {
    parse_fractional_milliseconds(text).map(|number| number.round() as i64)
}

/// Parses a duration as `parse_milliseconds` does, without rounding.
pub(super) fn parse_fractional_milliseconds(text: &str) -> Option<f64> {
    let (number, unit) = split_unit(text);
    let factor = match unit {
        "" | "ms" => 1.0,
        "us" => 0.001,
        "s" => 1_000.0,
        "min" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        _ => return None,
    };
    let value: f64 = number.parse().ok()?;
    Some(value * factor)
}

/// Formats a duration in the largest unit that divides it, as PostgreSQL does.
fn print_milliseconds(value: i64) -> String {
    const UNITS: [(i64, &str); 4] =
        [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];
    if value <= 0 {
        return value.to_string();
    }
    UNITS
        .iter()
        .find(|(size, _)| value % size == 0)
        .map_or_else(|| format!("{value}ms"), |(size, unit)| format!("{}{unit}", value / size))
}

const BYTE_UNITS: [(&str, usize); 6] = [
    ("TB", 1 << 40),
    ("GB", 1 << 30),
    ("MB", 1 << 20),
    ("8kB", 8 << 10),
    ("kB", 1 << 10),
    ("B", 1),
];

fn bytes_of(unit: &str) -> Option<usize> {
    BYTE_UNITS.iter().find(|(name, _)| *name == unit).map(|(_, bytes)| *bytes)
}

/// Parses a size such as `64MB` into bytes. A bare number is in `bare_unit`.
pub fn parse_bytes(text: &str, bare_unit: &str) -> Option<usize> {
    let (number, unit) = split_unit(text);
    let factor = bytes_of(if unit.is_empty() { bare_unit } else { unit })?;
    if let Ok(whole) = number.parse::<usize>() {
        return whole.checked_mul(factor);
    }
    let bytes = number.parse::<f64>().ok()? * factor as f64;
    (1.0..1e18).contains(&bytes).then_some(bytes as usize)
}

/// Converts bytes to the unit, rounding up.
pub(super) fn in_units(bytes: usize, unit: &str) -> usize {
    bytes.div_ceil(bytes_of(unit).unwrap_or(1))
}

/// Formats a size in the largest unit that divides it.
fn print_bytes(bytes: usize) -> String {
    if bytes == 0 {
        return "0".to_owned();
    }
    let units = BYTE_UNITS.iter().filter(|(name, _)| *name != "8kB");
    let found = units.into_iter().find(|(_, size)| bytes.is_multiple_of(*size));
    found.map_or_else(|| bytes.to_string(), |(name, size)| format!("{}{name}", bytes / size))
}

fn split_unit(text: &str) -> (&str, &str) {
    let text = text.trim();
    let is_digit = |c: char| c.is_ascii_digit() || c == '.' || c == '-';
    let (number, unit) = text.split_at(text.find(|c| !is_digit(c)).unwrap_or(text.len()));
    (number, unit.trim())
}

/// Returns the name that `SHOW timezone` prints. A number or an interval counts hours east of
/// Greenwich. In a POSIX zone such as `+03:00`, the sign counts west.
fn time_zone(value: &str) -> Option<String> {
    let value = value.trim();
    let interval = value.get(..8).filter(|word| word.eq_ignore_ascii_case("interval"));
    let east = if interval.is_some() {
        let text = value[8..].trim().strip_prefix('\'')?.strip_suffix('\'')?;
        let offset = text::parse(SqlType::Interval, text, &ValueSettings::default()).ok()?;
        match offset {
            Datum::Interval(Interval { months: 0, days: 0, micros }) => Some(micros / 1_000_000),
            _ => return None,
        }
    } else {
        value
            .parse()
            .ok()
            .filter(|hours: &f64| hours.is_finite())
            .map(|hours| (hours * 3600.0) as i64)
    };
    let name = match east {
        Some(east) => zone::name_of_offset(i32::try_from(east).ok()?),
        None => value.to_owned(),
    };
    zone::by_full_name(&name).map(|(_, name)| name)
}

/// Parses a style, an order or both (`ISO, MDY`, `SQL`, `DMY`). An omitted part keeps its value
/// from `current`. `Err` is the error's DETAIL.
fn date_style(value: &str, current: &str) -> Result<String, String> {
    let (current_style, current_order) = current.split_once(", ").unwrap_or(("ISO", "MDY"));
    let (mut style, mut order) = (None, None);
    for word in value.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        let upper = word.to_ascii_uppercase();
        let (slot, meant) = match upper.as_str() {
            "ISO" => (&mut style, "ISO"),
            "SQL" => (&mut style, "SQL"),
            "GERMAN" => (&mut style, "German"),
            upper if upper.starts_with("POSTGRES") => (&mut style, "Postgres"),
            "YMD" => (&mut order, "YMD"),
            "MDY" | "US" => (&mut order, "MDY"),
            upper if upper.starts_with("NONEURO") => (&mut order, "MDY"),
            "DMY" => (&mut order, "DMY"),
            upper if upper.starts_with("EURO") => (&mut order, "DMY"),
            _ => return Err(format!("Unrecognized key word: \"{}\".", word.to_lowercase())),
        };
        if slot.replace(meant).is_some_and(|other| other != meant) {
            return Err("Conflicting \"datestyle\" specifications.".to_owned());
        }
    }
    // The German style implies DMY.
    let german = (style == Some("German")).then_some("DMY");
    let order = order.or(german).unwrap_or(current_order);
    Ok(format!("{}, {order}", style.unwrap_or(current_style)))
}

/// The items of `a, "B c", d`: folded unless quoted.
pub(super) fn split_list(text: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (item, tail) = match rest.strip_prefix('"') {
            Some(quoted) => {
                let (item, tail) = quoted.split_once('"').unwrap_or((quoted, ""));
                (item.to_owned(), tail.trim_start().trim_start_matches(','))
            }
            None => {
                let (item, tail) = rest.split_once(',').unwrap_or((rest, ""));
                (item.trim().to_lowercase(), tail)
            }
        };
        if !item.is_empty() {
            items.push(item);
        }
        rest = tail.trim_start();
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_print_in_their_largest_unit() {
        let print = |text| parse_milliseconds(text).map(print_milliseconds);
        assert_eq!(print("60000").as_deref(), Some("1min"));
        assert_eq!(print("1500").as_deref(), Some("1500ms"));
        assert_eq!(print("2 h").as_deref(), Some("2h"));
        assert_eq!(print("0").as_deref(), Some("0"));
        assert_eq!(print("5 parsecs"), None);
    }

    #[test]
    fn sizes_print_in_their_largest_unit() {
        let print = |text, unit| parse_bytes(text, unit).map(print_bytes);
        assert_eq!(print("4096", "kB").as_deref(), Some("4MB"));
        assert_eq!(print("1.5GB", "kB").as_deref(), Some("1536MB"));
        assert_eq!(print("1024", "8kB").as_deref(), Some("8MB"));
        assert_eq!(print("100", "B").as_deref(), Some("100B"));
        assert_eq!(print("0", "kB").as_deref(), Some("0"));
        assert_eq!(print("5 stones", "kB"), None);
    }

    #[test]
    fn lists_keep_quoted_names_and_fold_others() {
        assert_eq!(split_list("\"$user\", Public , \"A b\""), ["$user", "public", "A b"]);
        assert!(split_list("").is_empty());
    }
}
