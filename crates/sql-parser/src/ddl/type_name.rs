//! Type names with modifiers: `varchar(20)`, `numeric(10, 2)`, `timestamp(3) with time zone`, `int[]`.

use cortex_shard_api::{
    SqlType, TypeMod,
    types::SCALARS,
    value::{bits::length_typmod, text, vector::dimensions_typmod},
};
use sqlparser::tokenizer::Token;

use super::{
    NamedType, QualifiedName,
    cursor::{Cursor, Parsed},
};
use crate::{ParseError, ParseErrorKind, database_names::DatabaseName};

/// A column's type. A serial type is an integer with a sequence.
pub struct ParsedType {
    pub ty: TypeMod,
    pub serial: bool,
    /// A name to look up in the catalog. If set, `ty` is meaningless.
    pub named: Option<NamedType>,
}

/// Digits of numeric at most.
const NUMERIC_PRECISION_MAX: i64 = 1000;
/// Characters of `varchar(n)` at most.
const CHAR_LENGTH_MAX: i64 = 10_485_760;
/// Digits of fractional seconds.
const TIME_PRECISION_MAX: i64 = 6;

impl Cursor<'_, '_> {
    pub fn type_name(&mut self) -> Parsed<ParsedType> {
        let position = self.position();
        let scalar = self.scalar_type(position)?;
        let array = self.array_suffix()?;
        if !array {
            return Ok(scalar);
        }
        if let Some(named) = scalar.named {
            return Ok(ParsedType { named: Some(NamedType { is_array: true, ..named }), ..scalar });
        }
        if scalar.serial {
            return Err(ParseError::unsupported(
                "array of serial is not implemented",
                "Use an integer array.",
            )
            .at(position));
        }
        let ty = scalar.ty.ty.array().ok_or_else(|| {
            ParseError::new(
                ParseErrorKind::UndefinedObject,
                format!("could not find array type for data type {}", scalar.ty.ty.sql_name()),
            )
            .at(position)
        })?;
        Ok(ParsedType { ty: TypeMod { ty, typmod: scalar.ty.typmod }, serial: false, named: None })
    }

    /// Reads a built-in type. Fails with 42704 for other types.
    pub fn built_in_type(&mut self) -> Parsed<TypeMod> {
        let position = self.position();
        let parsed = self.type_name()?;
        match parsed.named {
            Some(named) => Err(undefined_type(&named.name.to_string()).at(position)),
            None => Ok(parsed.ty),
        }
    }

    /// `[]`, `[3]`, `ARRAY`, `ARRAY[4]`; the number of dimensions does not matter, as in PostgreSQL, but we have one.
    fn array_suffix(&mut self) -> Parsed<bool> {
        let mut dimensions = 0;
        if self.eat("array") {
            dimensions += 1;
            if self.eat_token(&Token::LBracket) {
                self.integer()?;
                self.expect_token(&Token::RBracket)?;
            }
        }
        while self.eat_token(&Token::LBracket) {
            if !self.at_token(&Token::RBracket) {
                self.integer()?;
            }
            self.expect_token(&Token::RBracket)?;
            dimensions += 1;
        }
        Ok(dimensions > 0)
    }

    fn scalar_type(&mut self, position: Option<usize>) -> Parsed<ParsedType> {
        let plain = |ty| Ok(ParsedType { ty: TypeMod::plain(ty), serial: false, named: None });
        let quoted = self.peek_word().is_none();
        let mut name = self.name()?;
        if self.eat_token(&Token::Period) {
            let mut last = self.name_or_word()?;
            if self.eat_token(&Token::Period) {
                let parts = [name, last, self.name_or_word()?];
                self.database_names.extend(DatabaseName::new(&parts, 2));
                [_, name, last] = parts;
            }
            let is_ours = |ty: &&SqlType| ty.is_of_extension() && ty.catalog_name() == last;
            match (name.as_str(), SCALARS.iter().find(is_ours)) {
                ("public", Some(ty)) if ty.is_vector() => return self.vector_type(*ty),
                ("public", Some(ty)) if !ty.yields_to_users() => return plain(*ty),
                ("pg_catalog", None) => name = last,
                _ => return Ok(of_catalog(Some(name), last, position)),
            }
        }
        if SCALARS.iter().any(|ty| ty.yields_to_users() && ty.catalog_name() == name) {
            return Ok(of_catalog(None, name, position));
        } else if quoted {
            return match SCALARS.iter().find(|ty| ty.catalog_name() == name) {
                Some(ty) if ty.is_vector() => self.vector_type(*ty),
                Some(ty) => plain(*ty),
                None => Ok(of_catalog(None, name, position)),
            };
        }
        let serial = |ty| Ok(ParsedType { ty: TypeMod::plain(ty), serial: true, named: None });
        match name.as_str() {
            "serial" | "serial4" => serial(SqlType::Int4),
            "bigserial" | "serial8" => serial(SqlType::Int8),
            "smallserial" | "serial2" => serial(SqlType::Int2),
            "int" | "integer" => plain(SqlType::Int4),
            "bigint" => plain(SqlType::Int8),
            "smallint" => plain(SqlType::Int2),
            "boolean" => plain(SqlType::Bool),
            "real" => plain(SqlType::Float4),
            "double" => {
                self.expect("precision")?;
                plain(SqlType::Float8)
            }
            "float" => self.float_type(),
            "decimal" | "dec" | "numeric" => self.numeric_type(),
            "varchar" => self.char_type(SqlType::Varchar, -1),
            "national" => {
                if !self.eat("character") {
                    self.expect("char")?;
                }
                self.character_type()
            }
            "character" | "char" | "nchar" => self.character_type(),
            "bpchar" => self.char_type(SqlType::Bpchar, -1),
            "timestamp" => self.time_type(SqlType::Timestamp, SqlType::Timestamptz),
            "timestamptz" => self.precision(SqlType::Timestamptz),
            "time" => self.time_type(SqlType::Time, SqlType::Timetz),
            "timetz" => self.precision(SqlType::Timetz),
            "interval" => self.interval_type(),
            "bit" if !self.eat("varying") => self.bit_type(SqlType::Bit, 1),
            "bit" | "varbit" => self.bit_type(SqlType::Varbit, -1),
            "vector" => self.vector_type(SqlType::Vector),
            "halfvec" => self.vector_type(SqlType::Halfvec),
            "sparsevec" => self.vector_type(SqlType::Sparsevec),
            _ => match SCALARS.iter().find(|ty| ty.catalog_name() == name && **ty != SqlType::Char)
            {
                Some(ty) => plain(*ty),
                None => match name.strip_prefix('_').and_then(|element| {
                    SCALARS.iter().find(|ty| ty.catalog_name() == element)?.array()
                }) {
                    Some(ty) => plain(ty),
                    None => Ok(of_catalog(None, name, position)),
                },
            },
        }
    }

    fn modifiers(&mut self) -> Parsed<Option<Vec<i64>>> {
        if !self.eat_token(&Token::LParen) {
            return Ok(None);
        }
        let values = self.list(Self::integer)?;
        self.expect_token(&Token::RParen)?;
        Ok(Some(values))
    }

    fn character_type(&mut self) -> Parsed<ParsedType> {
        if self.eat("varying") {
            self.char_type(SqlType::Varchar, -1)
        } else {
            self.char_type(SqlType::Bpchar, 5)
        }
    }

    fn char_type(&mut self, ty: SqlType, default: i32) -> Parsed<ParsedType> {
        let typmod = match self.modifiers()?.as_deref() {
            None => default,
            Some([length]) if *length < 1 => {
                return Err(bad_modifier(format!(
                    "length for type {} must be at least 1",
                    short(ty)
                )));
            }
            Some([length]) if *length > CHAR_LENGTH_MAX => {
                return Err(bad_modifier(format!(
                    "length for type {} cannot exceed {CHAR_LENGTH_MAX}",
                    short(ty)
                )));
            }
            Some([length]) => *length as i32 + 4,
            Some(_) => return Err(bad_modifier("invalid type modifier".to_owned())),
        };
        Ok(ParsedType { ty: TypeMod { ty, typmod }, serial: false, named: None })
    }

    fn bit_type(&mut self, ty: SqlType, default: i32) -> Parsed<ParsedType> {
        let typmod = match self.modifiers()?.as_deref() {
            None => default,
            Some([length]) => length_typmod(ty.catalog_name(), *length)?,
            Some(_) => return Err(bad_modifier("invalid type modifier".to_owned())),
        };
        Ok(ParsedType { ty: TypeMod { ty, typmod }, serial: false, named: None })
    }

    fn vector_type(&mut self, ty: SqlType) -> Parsed<ParsedType> {
        let typmod = match self.modifiers()?.as_deref() {
            None => -1,
            Some([dimensions]) => dimensions_typmod(ty, *dimensions)?,
            Some(_) => return Err(bad_modifier("invalid type modifier".to_owned())),
        };
        Ok(ParsedType { ty: TypeMod { ty, typmod }, serial: false, named: None })
    }

    fn numeric_type(&mut self) -> Parsed<ParsedType> {
        let (precision, scale) = match self.modifiers()?.as_deref() {
            None => {
                return Ok(ParsedType {
                    ty: TypeMod::plain(SqlType::Numeric),
                    serial: false,
                    named: None,
                });
            }
            Some([precision]) => (*precision, 0),
            Some([precision, scale]) => (*precision, *scale),
            Some(_) => return Err(bad_modifier("invalid NUMERIC type modifier".to_owned())),
        };
        if !(1..=NUMERIC_PRECISION_MAX).contains(&precision) {
            return Err(bad_modifier(format!(
                "NUMERIC precision {precision} must be between 1 and {NUMERIC_PRECISION_MAX}"
            )));
        }
        if !(-NUMERIC_PRECISION_MAX..=NUMERIC_PRECISION_MAX).contains(&scale) {
            return Err(bad_modifier(format!(
                "NUMERIC scale {scale} must be between -{NUMERIC_PRECISION_MAX} and {NUMERIC_PRECISION_MAX}"
            )));
        }
        let typmod = ((precision as i32) << 16 | (scale as i32 & 0x7ff)) + 4;
        Ok(ParsedType { ty: TypeMod { ty: SqlType::Numeric, typmod }, serial: false, named: None })
    }

    fn float_type(&mut self) -> Parsed<ParsedType> {
        let ty = match self.modifiers()?.as_deref() {
            None => SqlType::Float8,
            Some([bits]) if *bits < 1 => {
                return Err(bad_modifier(
                    "precision for type float must be at least 1 bit".to_owned(),
                ));
            }
            Some([bits]) if *bits <= 24 => SqlType::Float4,
            Some([bits]) if *bits <= 53 => SqlType::Float8,
            Some(_) => {
                return Err(bad_modifier(
                    "precision for type float must be less than 54 bits".to_owned(),
                ));
            }
        };
        Ok(ParsedType { ty: TypeMod::plain(ty), serial: false, named: None })
    }

    fn precision(&mut self, ty: SqlType) -> Parsed<ParsedType> {
        let typmod = match self.modifiers()?.as_deref() {
            None => -1,
            Some([digits]) if *digits < 0 => {
                return Err(bad_modifier(format!(
                    "{}({digits}) precision must not be negative",
                    short(ty)
                )));
            }
            // Postgres warns and uses the largest; so do we, without the warning.
            Some([digits]) => (*digits).min(TIME_PRECISION_MAX) as i32,
            Some(_) => return Err(bad_modifier("invalid type modifier".to_owned())),
        };
        Ok(ParsedType { ty: TypeMod { ty, typmod }, serial: false, named: None })
    }

    fn time_type(&mut self, without: SqlType, with: SqlType) -> Parsed<ParsedType> {
        let parsed = self.precision(without)?;
        if self.eat("with time zone") {
            return Ok(ParsedType {
                ty: TypeMod { ty: with, ..parsed.ty },
                serial: false,
                named: None,
            });
        }
        self.eat("without time zone");
        Ok(parsed)
    }

    /// `interval`, `interval(3)`, `interval day to second(3)`.
    fn interval_type(&mut self) -> Parsed<ParsedType> {
        const FIELDS: &[&str] = &["year", "month", "day", "hour", "minute", "second"];
        let position = self.position();
        let mut fields = None;
        if let Some(first) = FIELDS.iter().find(|field| self.eat(field)) {
            let last = FIELDS.iter().find(|last| self.eat(&format!("to {last}")));
            fields = Some(match last {
                Some(last) => format!("{first} to {last}"),
                None => (*first).to_owned(),
            });
        }
        // Checked and rounded down like that of a time.
        let digits =
            Some(self.precision(SqlType::Interval)?.ty.typmod).filter(|digits| *digits >= 0);
        match text::interval_typmod(fields.as_deref(), digits) {
            Some(typmod) => Ok(ParsedType {
                ty: TypeMod { ty: SqlType::Interval, typmod },
                serial: false,
                named: None,
            }),
            None => {
                Err(ParseError::new(ParseErrorKind::Syntax, "invalid interval fields or precision")
                    .at(position))
            }
        }
    }
}

/// A type that only the catalog can know.
fn of_catalog(schema: Option<String>, name: String, position: Option<usize>) -> ParsedType {
    let name = QualifiedName { schema, name, position };
    let named = Some(NamedType { name, is_array: false });
    ParsedType { ty: TypeMod::plain(SqlType::Text), serial: false, named }
}

/// The name that messages about modifiers use.
fn short(ty: SqlType) -> &'static str {
    match ty {
        SqlType::Bpchar => "char",
        SqlType::Timestamp => "TIMESTAMP",
        SqlType::Timestamptz => "TIMESTAMP WITH TIME ZONE",
        SqlType::Time => "TIME",
        SqlType::Timetz => "TIME WITH TIME ZONE",
        other => other.catalog_name(),
    }
}

fn bad_modifier(message: String) -> ParseError {
    ParseError::new(ParseErrorKind::InvalidParameterValue, message)
}

fn undefined_type(name: &str) -> ParseError {
    ParseError::new(ParseErrorKind::UndefinedObject, format!("type \"{name}\" does not exist"))
}
