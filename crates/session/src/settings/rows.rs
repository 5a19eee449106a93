//! Builds the rows of `pg_settings`, which shows numbers and their units in separate columns.

use super::{
    DEFINITIONS, Definition, Kind, Mode, Settings,
    values::{in_units, parse_bytes, parse_fractional_milliseconds, parse_milliseconds},
};
use crate::catalog::SettingRow;

impl Settings {
    /// A row for each definition.
    pub fn rows(&self) -> Vec<SettingRow> {
        DEFINITIONS.iter().map(|definition| self.row(definition)).collect()
    }

    fn row(&self, definition: &Definition) -> SettingRow {
        let value = self.get(definition.name).unwrap_or_default();
        let lower = definition.name.to_ascii_lowercase();
        let initial = self.initial.get(&lower);
        let is_internal = matches!(definition.kind, Kind::ReadOnly(_));
        let source = match self.values.get(&lower) {
            None => "default",
            Some(_) if is_internal => "command line",
            Some(value) if initial == Some(value) => {
                self.sources.get(&lower).copied().unwrap_or("client")
            }
            Some(_) => "session",
        };
        let reset = initial.map_or(definition.default, String::as_str);
        let range = |min: i64, max: i64| (Some(min.to_string()), Some(max.to_string()));
        let (min, max) = match definition.kind {
            Kind::Integer(min, max) | Kind::Milliseconds(min, max) => range(min, max),
            Kind::Bytes(unit, min) => {
                range(min as i64, if unit == "B" { i64::MAX } else { i32::MAX.into() })
            }
            Kind::Real(min, max) => (Some(min.to_string()), Some(max.to_string())),
            Kind::FractionalMilliseconds(max) => (Some("0".to_owned()), Some(max.to_string())),
            _ => (None, None),
        };
        SettingRow {
            name: definition.name.to_owned(),
            setting: bare(definition, &value),
            unit: unit(definition).map(str::to_owned),
            category: "CortexDB".to_owned(),
            description: definition.description.to_owned(),
            context: if is_internal {
                "internal"
            } else if super::roles::is_for_superusers(definition.name) {
                "superuser"
            } else {
                "user"
            }
            .to_owned(),
            kind: type_name(definition).to_owned(),
            source: source.to_owned(),
            min,
            max,
            choices: choices(definition),
            boot: Some(bare(definition, definition.default)),
            reset: Some(bare(definition, reset)),
        }
    }
}

/// Converts a value to its base unit, for example `1min` to `60000`.
fn bare(definition: &Definition, value: &str) -> String {
    match definition.kind {
        Kind::Milliseconds(..) => {
            parse_milliseconds(value).map_or_else(|| value.to_owned(), |it| it.to_string())
        }
        Kind::FractionalMilliseconds(_) => parse_fractional_milliseconds(value)
            .map_or_else(|| value.to_owned(), |it| it.to_string()),
        Kind::Bytes(unit, _) => {
            let bytes = parse_bytes(value, unit);
            bytes.map_or_else(|| value.to_owned(), |it| in_units(it, unit).to_string())
        }
        _ => value.to_owned(),
    }
}

fn unit(definition: &Definition) -> Option<&'static str> {
    match definition.kind {
        Kind::Milliseconds(..) | Kind::FractionalMilliseconds(_) => Some("ms"),
        Kind::Bytes(unit, _) => Some(unit),
        _ => None,
    }
}

/// `bool`, `integer`, `real`, `enum` or `string`
fn type_name(definition: &Definition) -> &'static str {
    match definition.kind {
        Kind::Bool | Kind::Mode(Mode::ReadOnly | Mode::Deferrable) => "bool",
        Kind::Integer(..) | Kind::Milliseconds(..) | Kind::Bytes(..) => "integer",
        Kind::Real(..) | Kind::FractionalMilliseconds(_) => "real",
        Kind::Enum(_) | Kind::Isolation | Kind::Mode(Mode::Isolation) => "enum",
        Kind::Only(words, _) => match words.first() {
            Some(&("on" | "off")) => "bool",
            Some(word) if word.parse::<i64>().is_ok() => "integer",
            _ => "enum",
        },
        Kind::Text
        | Kind::Standbys
        | Kind::RelationKinds
        | Kind::TimeZone
        | Kind::TextSearchConfig
        | Kind::Encoding
        | Kind::DateStyle
        | Kind::OwnRole(_) => "string",
        Kind::ReadOnly(name) => name,
    }
}

fn choices(definition: &Definition) -> Option<Vec<String>> {
    let words = match definition.kind {
        Kind::Enum(words) | Kind::Only(words, _) => words,
        Kind::Isolation | Kind::Mode(Mode::Isolation) => {
            &["serializable", "repeatable read", "read committed", "read uncommitted"]
        }
        _ => return None,
    };
    let is_enum = type_name(definition) == "enum";
    is_enum.then(|| words.iter().map(|word| (*word).to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monitoring tools parse these values as numbers.
    #[test]
    fn numbers_are_bare() {
        let set = [("work_mem", "5MB"), ("statement_timeout", "1min")];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let rows = Settings::new("postgres", &set).expect("good settings").rows();
        for row in &rows {
            let values = [Some(&row.setting), row.boot.as_ref(), row.reset.as_ref()];
            let is_number = |value: &String| value.parse::<f64>().is_ok();
            let is_right = match row.kind.as_str() {
                "integer" | "real" => values.into_iter().flatten().all(is_number),
                "bool" => values.into_iter().flatten().all(|it| ["on", "off"].contains(&&**it)),
                _ => row.unit.is_none(),
            };
            assert!(is_right, "{row:?}");
        }
        let shown = |name: &str| {
            let row = rows.iter().find(|row| row.name == name).expect("a setting");
            (row.setting.clone(), row.unit.clone().unwrap_or_default())
        };
        assert_eq!(shown("work_mem"), ("5120".to_owned(), "kB".to_owned()));
        assert_eq!(shown("statement_timeout"), ("60000".to_owned(), "ms".to_owned()));
        assert_eq!(shown("min_parallel_table_scan_size"), ("1024".to_owned(), "8kB".to_owned()));
    }
}
