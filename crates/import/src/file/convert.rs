//! Converts values to COPY text for the columns of a table.
//!
//! The server rejects most values that do not fit. This module rejects those that the server would
//! accept with a change: it rounds digits, and drops times and offsets.

use std::borrow::Cow;

use serde_json::Value;

use super::{
    read::{Cell, Kind},
    survey::FRACTION_DIGITS,
    table::Column,
    values::{
        container::{self, Token},
        datetime, number,
    },
};
use crate::{
    options::{DateOrder, Decimal},
    sql::{push_copy_value, shown},
};

/// The conversion for an SQL type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Class {
    Text {
        length: Option<usize>,
    },
    /// Text that the server cuts after a number of bytes.
    Name {
        n_bytes: usize,
    },
    Integer,
    Numeric {
        scale: Option<i64>,
    },
    Float {
        is_double: bool,
    },
    Date,
    Timestamp {
        has_zone: bool,
        digits: usize,
    },
    Time {
        has_zone: bool,
        digits: usize,
    },
    Json,
    Money,
    /// `has_fields` is true for a type such as `interval day`, which drops smaller units.
    Interval {
        digits: usize,
        has_fields: bool,
    },
    Vector,
    HalfVector,
    Other,
}

impl Class {
    /// Classifies a type, or the elements of an array type, by its name as `format_type` prints it.
    pub fn of(name: &str) -> Class {
        let name = name.trim_end_matches("[]");
        let modifiers = name.split(['(', ')']).nth(1).unwrap_or_default();
        let modifier = |at| modifiers.split(',').nth(at).and_then(|it| it.parse::<i64>().ok());
        let length = modifier(0).map(|it| it.unsigned_abs() as usize);
        let (has_zone, digits) =
            (name.ends_with("with time zone"), length.unwrap_or(FRACTION_DIGITS));
        let word = name.split(['(', ' ']).next().unwrap_or_default();
        match word.rsplit('.').next().unwrap_or_default() {
            "text" | "character" | "bpchar" | "citext" => Class::Text { length },
            "name" => Class::Name { n_bytes: 63 },
            "\"char\"" => Class::Name { n_bytes: 1 },
            "money" => Class::Money,
            "interval" => Class::Interval {
                digits,
                has_fields: name.contains(' ') && !name.contains("second"),
            },
            "smallint" | "integer" | "bigint" => Class::Integer,
            "numeric" => Class::Numeric { scale: length.map(|_| modifier(1).unwrap_or(0)) },
            "real" | "double" => Class::Float { is_double: word == "double" },
            "date" => Class::Date,
            "timestamp" => Class::Timestamp { has_zone, digits },
            "time" => Class::Time { has_zone, digits },
            "json" | "jsonb" => Class::Json,
            "vector" => Class::Vector,
            "halfvec" => Class::HalfVector,
            _ => Class::Other,
        }
    }
}

/// The structure of an SQL type.
#[derive(Clone, Debug)]
pub enum Shape {
    Scalar(Class),
    Array(Box<Shape>),
    Row(Vec<Shape>),
}

impl Shape {
    pub fn of(sql_type: &str, fields: &[Column]) -> Shape {
        match sql_type.strip_suffix("[]") {
            Some(element) => Shape::Array(Box::new(Shape::of(element, fields))),
            None if fields.is_empty() => Shape::Scalar(Class::of(sql_type)),
            None => {
                Shape::Row(fields.iter().map(|it| Shape::of(&it.sql_type, &it.fields)).collect())
            }
        }
    }

    /// Returns the classes of all scalar values in the type.
    pub fn classes(&self) -> Vec<Class> {
        match self {
            Shape::Scalar(class) => vec![*class],
            Shape::Array(element) => element.classes(),
            Shape::Row(fields) => fields.iter().flat_map(Shape::classes).collect(),
        }
    }
}

/// Converts one column of the file for one column of the table.
#[derive(Clone, Debug)]
pub struct Converter {
    /// The position of the column in the file.
    pub source: usize,
    pub name: String,
    pub shape: Shape,
    pub decimal: Decimal,
    pub order: DateOrder,
    pub may_round: bool,
}

const ROUNDED: &str = "has more digits than the column stores; --round allows rounding";
const TOO_LONG: &str = "is longer than the column allows";
const OFFSET_DROPPED: &str = "has a time zone offset, which the column does not store";

impl Converter {
    /// Returns the text for the server, `None` for NULL, or the reason to reject the value.
    fn convert<'a>(&self, cell: &'a Cell) -> Result<Option<Cow<'a, str>>, &'static str> {
        let is_text = matches!(self.shape, Shape::Scalar(Class::Text { .. } | Class::Name { .. }));
        if cell.kind == Kind::Null || (cell.is_blank() && !is_text) {
            return Ok(None);
        }
        self.value(&self.shape, cell).map(Some)
    }

    fn value<'a>(&self, shape: &Shape, cell: &'a Cell) -> Result<Cow<'a, str>, &'static str> {
        let part = |shape: &Shape, cell: &Cell, null: &str| match cell.kind {
            Kind::Null => Ok(null.to_owned()),
            _ => self.value(shape, cell).map(|it| container::quoted(&it)),
        };
        match shape {
            Shape::Scalar(class) => self.scalar(*class, cell),
            Shape::Array(element) => {
                let mut literal = String::new();
                for token in container::array(&cell.text).ok_or("is not an array")? {
                    match token {
                        Token::Mark(mark) => literal.push(mark),
                        Token::Element(cell) => literal += &part(element, &cell, "NULL")?,
                    }
                }
                Ok(literal.into())
            }
            Shape::Row(shapes) => {
                let cells = container::row(&cell.text).filter(|it| it.len() == shapes.len());
                let cells = cells.ok_or("is not a row of the column's type")?;
                let fields = shapes.iter().zip(&cells).map(|(shape, cell)| part(shape, cell, ""));
                Ok(format!("({})", fields.collect::<Result<Vec<_>, _>>()?.join(",")).into())
            }
        }
    }

    fn scalar<'a>(&self, class: Class, cell: &'a Cell) -> Result<Cow<'a, str>, &'static str> {
        let text = cell.text.as_str();
        if text.contains('\0') {
            return Err("contains a NUL character");
        }
        Ok(match class {
            Class::Name { n_bytes } if text.len() > n_bytes => return Err(TOO_LONG),
            // The server would cut off trailing spaces without an error.
            Class::Text { length: Some(n) } if text.chars().count() > n => {
                return Err(TOO_LONG);
            }
            Class::Integer | Class::Numeric { .. } | Class::Float { .. } => {
                self.number(class, cell)?
            }
            Class::Money => {
                let amount = Cell { kind: cell.kind, text: number::without_symbol(text).into() };
                self.number(Class::Numeric { scale: Some(2) }, &amount)?.into_owned().into()
            }
            Class::Interval { digits, .. } => self.interval(cell, digits)?.into(),
            Class::Date | Class::Timestamp { .. } => self.moment(class, text)?,
            Class::Time { has_zone, digits } if text.trim() != "24:00:00" => {
                let time = datetime::parse_time(text).ok_or("is not a time of day")?;
                self.check_time(&time, has_zone, digits)?;
                time.to_string().into()
            }
            Class::Json if cell.kind == Kind::String => Value::from(text).to_string().into(),
            _ => text.into(),
        })
    }

    fn interval(&self, cell: &Cell, digits: usize) -> Result<String, &'static str> {
        let decimal = if cell.kind == Kind::Number { Decimal::Point } else { self.decimal };
        let mut words = Vec::new();
        for word in cell.text.split_whitespace() {
            words.push(match number::parse(word, decimal) {
                Some(number) => number.text,
                None if !word.trim_end_matches(',').contains(',') => word.into(),
                None if word.contains(':') || decimal == Decimal::Comma => {
                    word.replace(',', ".").into()
                }
                // The server reads a comma as a space.
                None => return Err("has a comma in a number; see --decimal"),
            });
        }
        let text = words.join(" ");
        if datetime::interval_digits(&text) > digits && !self.may_round {
            Err(ROUNDED)
        } else {
            Ok(text)
        }
    }

    fn number<'a>(&self, class: Class, cell: &'a Cell) -> Result<Cow<'a, str>, &'static str> {
        let text = match cell.kind {
            Kind::Number => cell.text.as_str().into(),
            _ => number::parse(&cell.text, self.decimal).ok_or("is not a number")?.text,
        };
        let is_rounded = match class {
            // Spreadsheets and data frames write 5.0 for 5.
            Class::Integer => match text.split_once('.') {
                Some((whole, zeros)) if zeros.bytes().all(|it| it == b'0') => {
                    return Ok(whole.to_owned().into());
                }
                _ => false,
            },
            Class::Numeric { scale: Some(scale) } => number::places(&text) > scale,
            // A float approximates fractions by its nature, but a changed integer is a changed ID.
            Class::Float { is_double } => text
                .parse::<i128>()
                .is_ok_and(|n| n != if is_double { n as f64 as i128 } else { n as f32 as i128 }),
            _ => false,
        };
        if is_rounded && !self.may_round { Err(ROUNDED) } else { Ok(text) }
    }

    fn moment<'a>(&self, class: Class, text: &'a str) -> Result<Cow<'a, str>, &'static str> {
        let text = text.trim();
        let is_compact = text.len() == 8 && text.bytes().all(|it| it.is_ascii_digit());
        if is_compact || ["infinity", "-infinity"].contains(&text) {
            return Ok(text.into());
        }
        let moment = datetime::parse(text, self.order).ok_or("is not a valid date")?;
        match (class, &moment.time) {
            (Class::Timestamp { has_zone, digits }, Some(time)) => {
                self.check_time(time, has_zone, digits)?;
            }
            (_, Some(time)) if time.seconds > 0 || !time.fraction.is_empty() => {
                return Err("has a time of day, which the column does not store");
            }
            (_, Some(time)) if time.offset.is_some_and(|it| it != 0) => return Err(OFFSET_DROPPED),
            _ => {}
        }
        Ok(moment.to_string().into())
    }

    fn check_time(
        &self,
        time: &datetime::Time,
        has_zone: bool,
        digits: usize,
    ) -> Result<(), &'static str> {
        if time.offset.is_some() && !has_zone {
            return Err(OFFSET_DROPPED);
        }
        if time.fraction.len() > digits && !self.may_round { Err(ROUNDED) } else { Ok(()) }
    }
}

/// Appends one line of COPY text. After an error, `out` is unchanged.
pub fn push_row(converters: &[Converter], cells: &[Cell], out: &mut Vec<u8>) -> Result<(), String> {
    let (start, null) = (out.len(), Cell::NULL);
    for (index, converter) in converters.iter().enumerate() {
        let cell = cells.get(converter.source).unwrap_or(&null);
        match converter.convert(cell) {
            Ok(Some(text)) => push_copy_value(out, &text),
            Ok(None) => out.extend_from_slice(b"\\N"),
            Err(reason) => {
                out.truncate(start);
                return Err(format!(
                    "column \"{}\": {} {reason}",
                    converter.name,
                    shown(&cell.text)
                ));
            }
        }
        out.push(if index + 1 == converters.len() { b'\n' } else { b'\t' });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(sql_type: &str, kind: Kind, text: &str) -> Result<Option<String>, &'static str> {
        let converter = Converter {
            source: 0,
            name: String::new(),
            shape: Shape::of(sql_type, &[]),
            decimal: Decimal::Comma,
            order: DateOrder::Dmy,
            may_round: false,
        };
        Ok(converter.convert(&Cell { kind, text: text.into() })?.map(Cow::into_owned))
    }

    #[test]
    fn values_get_the_spelling_of_sql() {
        for (sql_type, kind, text, expected) in [
            ("numeric(6,2)", Kind::Field, "1.234,500", Some("1234.500")),
            ("numeric", Kind::Number, "1.234", Some("1.234")),
            ("integer", Kind::Field, "5,0", Some("5")),
            ("integer", Kind::Field, "", None),
            ("text", Kind::Field, "", Some("")),
            ("date", Kind::Field, "01/02/2024", Some("2024-02-01")),
            ("money", Kind::Field, "-$1.234,50", Some("-1234.50")),
            ("interval", Kind::Field, "1,5 hours", Some("1.5 hours")),
            ("date[]", Kind::Field, r#"["01/02/03"]"#, Some(r#"{"2003-02-01"}"#)),
            ("numeric[]", Kind::Field, r#"{{"1,5", 1.250}}"#, Some(r#"{{"1.5","1.250"}}"#)),
            ("text[]", Kind::Field, r#"[0:2]={ a b ," ",null}"#, Some(r#"[0:2]={"a b"," ",NULL}"#)),
            ("jsonb", Kind::String, "1", Some("\"1\"")),
            ("text[]", Kind::Json, r#"["a\"",null,"NULL"]"#, Some(r#"{"a\"",NULL,"NULL"}"#)),
        ] {
            assert_eq!(convert(sql_type, kind, text), Ok(expected.map(Into::into)), "{text}");
        }
    }

    #[test]
    fn values_that_the_server_would_change_are_rejected() {
        for (sql_type, text) in [
            ("numeric(5,2)", "1,234"),
            ("numeric(5,0)", "1,5"),
            ("double precision", "9007199254740993"),
            ("date", "2024-01-01 10:00"),
            ("money", "1,234"),
            ("money", "12$50"),
            ("numeric(5,2)[]", "[1.234]"),
            ("date[]", "{2024-01-01 10:00}"),
            ("interval(0)", "00:00:01.5"),
            ("\"char\"", "ab"),
            ("date", "today"),
            ("timestamp without time zone", "2024-01-01 10:00+02"),
            ("timestamp(0) with time zone", "2024-01-01 10:00:00.5"),
            ("time without time zone", "10:00:00.1234567"),
            ("character varying(2)", "ab "),
        ] {
            assert!(convert(sql_type, Kind::Field, text).is_err(), "{sql_type}: {text}");
        }
    }
}
