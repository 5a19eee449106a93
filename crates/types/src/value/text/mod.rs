//! Text input and output of every type, matching PostgreSQL's input and output functions.
//!
//! This module dispatches by type and implements the simple types (bool, strings, uuid). Other type
//! families have submodules. `reg*` values are plain numbers here, and the catalog resolves their
//! names. Casts are in the crate `functions`.

use std::fmt::Write;

use cortex_text_search::characters::lower_char;
use datetime::DateStyle;

use self::spaces::trim;
use super::{
    Datum, Numeric, ValueSettings,
    enumerated::label,
    json, modules, range,
    row_type::{self, RowTypeId},
    tid,
};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::{SqlType, TypeMod},
};

pub mod acl;

pub(super) mod array;

mod bytea;

pub mod datetime;

mod float;

mod integer;

mod money;

pub mod single_byte;

mod typmod;

pub(super) use float::parse_f64;
pub use float::{format_f32, format_f64};
pub use integer::parse_integer;
pub use typmod::{apply_typmod, interval_typmod, type_name};

pub(crate) mod spaces;
mod vector;

/// Maximum bytes of a `name`, without its terminator: `NAMEDATALEN - 1`.
pub const NAME_LEN_MAX: usize = 63;

/// Parses a type's text form, as the type's input function in PostgreSQL does. No modifier is applied.
pub fn parse(ty: SqlType, text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    cortex_limits::poll();
    Ok(match ty {
        SqlType::Bool => Datum::Bool(parse_bool(text)?),
        SqlType::Int2 => Datum::Int2(parse_integer(text, "smallint")?),
        SqlType::Int4 => Datum::Int4(parse_integer(text, "integer")?),
        SqlType::Int8 => Datum::Int8(parse_integer(text, "bigint")?),
        SqlType::Float4 => Datum::Float4(float::parse_f32(text)?),
        SqlType::Float8 => Datum::Float8(float::parse_f64(text)?),
        SqlType::Numeric => Datum::Numeric(Numeric::parse(text)?),
        SqlType::Text
        | SqlType::Varchar
        | SqlType::Bpchar
        | SqlType::Citext
        | SqlType::PgNodeTree
        | SqlType::Refcursor
        | SqlType::Unknown => Datum::Text(text.into()),
        SqlType::Aclitem => acl::Grant::parse(text).map(|_| Datum::Text(text.into()))?,
        SqlType::Name => Datum::Text(clip_name(text).into()),
        SqlType::Char => single_byte::parse(text),
        SqlType::Bytea => Datum::Bytea(bytea::parse(text)?),
        SqlType::Uuid => Datum::Uuid(parse_uuid(text)?),
        SqlType::Json => {
            json::validate(text)?;
            Datum::Json(text.into())
        }
        SqlType::Jsonb => Datum::Jsonb(json::canonical(text)?),
        SqlType::Hstore
        | SqlType::Inet
        | SqlType::Cidr
        | SqlType::Macaddr
        | SqlType::Macaddr8
        | SqlType::PgLsn
        | SqlType::Xid8
        | SqlType::Tsvector
        | SqlType::Tsquery
        | SqlType::Point
        | SqlType::Ltree
        | SqlType::Cube
        | SqlType::Earth
        | SqlType::Lquery
        | SqlType::Ltxtquery
        | SqlType::Jsonpath => modules::required(ty)?.parse(ty, text)?,
        SqlType::Range(ty) => range::text::parse(ty, text, settings)?,
        SqlType::Tid => tid::parse(text, settings)?,
        SqlType::Bit | SqlType::Varbit => vector::parse_bits(text)?,
        SqlType::Vector => vector::parse_vector(text)?,
        SqlType::Halfvec => vector::parse_halfvec(text)?,
        SqlType::Sparsevec => vector::parse_sparsevec(text)?,
        SqlType::Array(element) => Datum::Array(Box::new(array::parse(*element, text, settings)?)),
        SqlType::Oid => Datum::Oid(integer::parse_oid(text, "oid")?),
        SqlType::Regclass
        | SqlType::Regtype
        | SqlType::Regproc
        | SqlType::Regnamespace
        | SqlType::Regrole
        | SqlType::Regprocedure
        | SqlType::Regoper
        | SqlType::Regoperator
        | SqlType::Regcollation
        | SqlType::Regconfig
        | SqlType::Regdictionary
        | SqlType::Cid
        | SqlType::Xid => match text {
            "-" => Datum::Oid(0),
            _ => Datum::Oid(integer::parse_oid(text, ty.sql_name())?),
        },
        SqlType::Enum(ty) => match settings.enums.get(&ty.oid) {
            Some(values) => Datum::Enum(values.value(text)?.into()),
            None => {
                let message = format!("the values of enum type {} are not available", ty.name);
                return Err(ValueError::new(ValueErrorKind::Internal, message));
            }
        },
        SqlType::Void => Datum::Text("".into()),
        SqlType::Record => {
            return Err(ValueError::new(
                ValueErrorKind::Unsupported,
                "input of anonymous composite types is not implemented",
            ));
        }
        SqlType::Date => datetime::parse_date(text, settings)?,
        SqlType::Money => Datum::Money(money::parse(text)?),
        SqlType::Timetz => datetime::parse_timetz(text, settings)?,
        SqlType::Time => datetime::parse_time(text, settings)?,
        SqlType::Timestamp => datetime::parse_timestamp(text, settings)?,
        SqlType::Timestamptz => datetime::parse_timestamptz(text, settings)?,
        SqlType::Interval => datetime::parse_interval(text, -1, settings)?,
    })
}

/// Appends a value in its text form. `Null` must be handled by the caller (it prints nothing).
/// Only records and `tid` need their type.
pub fn format(value: &Datum, ty: SqlType, settings: &ValueSettings, out: &mut String) {
    // Writing to a String cannot fail, hence the ignored results.
    match value {
        Datum::Null => {}
        Datum::Bool(value) => out.push(if *value { 't' } else { 'f' }),
        Datum::Int2(value) => _ = write!(out, "{value}"),
        Datum::Int4(value) => _ = write!(out, "{value}"),
        Datum::Int8(value) => _ = write!(out, "{value}"),
        Datum::Float4(value) => format_f32(*value, settings.extra_float_digits, out),
        Datum::Float8(value) => format_f64(*value, settings.extra_float_digits, out),
        Datum::Numeric(value) => _ = write!(out, "{value}"),
        Datum::Text(text) if ty == SqlType::Record => {
            super::record::format_fields(text, settings, &|_, _| None, out);
        }
        Datum::Text(text) | Datum::Json(text) | Datum::Jsonb(text) => out.push_str(text),
        Datum::Range(value) => range::text::format(value, settings, out),
        Datum::Bytea(bytes) if ty == SqlType::Tid => {
            let (block, offset) = tid::address(bytes, settings.row_handles.as_deref());
            _ = write!(out, "({block},{offset})");
        }
        Datum::Bytea(bytes) if settings.bytea_escape => bytea::format_escape(bytes, out),
        Datum::Bytea(bytes) => bytea::format_hex(bytes, out),
        Datum::Uuid(bytes) => {
            let mut buffer = [0; uuid::fmt::Hyphenated::LENGTH];
            out.push_str(uuid::Uuid::from_bytes(*bytes).hyphenated().encode_lower(&mut buffer));
        }
        Datum::Oid(value) => _ = write!(out, "{value}"),
        Datum::Array(array) => array::format(array, settings, out),
        Datum::Date(days) if settings.date_style != DateStyle::Iso => {
            datetime::write_date(*days, settings, out);
        }
        Datum::Timestamp(micros) | Datum::Timestamptz(micros)
            if settings.date_style != DateStyle::Iso =>
        {
            let zoned = matches!(value, Datum::Timestamptz(_));
            datetime::write_timestamp(*micros, zoned, settings, out);
        }
        Datum::Date(days) => datetime::format_date(*days, out),
        Datum::Money(cents) => money::format(*cents, out),
        Datum::Timetz(value) => datetime::format_timetz(*value, out),
        Datum::Time(micros) => datetime::format_time(*micros, out),
        Datum::Timestamp(micros) => datetime::format_timestamp(*micros, out),
        Datum::Timestamptz(micros) => {
            datetime::format_timestamptz(*micros, settings.zone(), out);
        }
        Datum::Interval(interval) => {
            datetime::write_interval(interval, settings.interval_style, out);
        }
        Datum::Vector(values) => vector::format_values(values.iter().copied(), out),
        Datum::Halfvec(values) => vector::format_values(values.iter().map(|x| x.to_f32()), out),
        Datum::Sparsevec(vector) => vector::format_sparsevec(vector, out),
        Datum::Bit(bits) => vector::format_bits(bits, out),
        Datum::Enum(value) => out.push_str(label(value)),
    }
}

/// Any unique beginning of true, false, yes, no, on, off; 1 and 0.
fn parse_bool(text: &str) -> Result<bool, ValueError> {
    let word = trim(text).to_ascii_lowercase();
    let begins = |full: &str, least: usize| word.len() >= least && full.starts_with(&word);
    if begins("true", 1) || begins("yes", 1) || word == "on" || word == "1" {
        Ok(true)
    } else if begins("false", 1) || begins("no", 1) || begins("off", 2) || word == "0" {
        Ok(false)
    } else {
        Err(ValueError::invalid_text("boolean", text))
    }
}

/// Parses 32 hex digits, with an optional hyphen after each group of four and optional braces.
fn parse_uuid(text: &str) -> Result<[u8; 16], ValueError> {
    let invalid = || ValueError::invalid_text("uuid", text);
    let body = match text.strip_prefix('{') {
        Some(rest) => rest.strip_suffix('}').ok_or_else(invalid)?,
        None => text,
    };
    let mut uuid = [0u8; 16];
    let mut rest = body.as_bytes();
    for (i, byte) in uuid.iter_mut().enumerate() {
        let [high, low, after @ ..] = rest else {
            return Err(invalid());
        };
        let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
        *byte =
            digit(high).zip(digit(low)).map(|(high, low)| high << 4 | low).ok_or_else(invalid)?;
        rest = match after {
            [b'-', after @ ..] if i % 2 == 1 && i < 15 => after,
            _ => after,
        };
    }
    if rest.is_empty() { Ok(uuid) } else { Err(invalid()) }
}

/// Returns the comparison form of a citext value: each letter in lower case, if that is a single
/// character.
pub fn fold_case(text: &str) -> String {
    // Only `İ` has a lower case of two characters.
    text.chars().map(|it| if it == 'İ' { it } else { lower_char(it) }).collect()
}

/// Truncates a name to 63 bytes at a character boundary.
pub fn clip_name(text: &str) -> &str {
    if text.len() <= NAME_LEN_MAX {
        return text;
    }
    let mut end = NAME_LEN_MAX;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Like `parse`, but the modifier determines the unit of a bare number in an interval:
/// `'5'::interval day`. The modifier is not applied.
pub fn parse_for(ty: TypeMod, text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    match ty.ty {
        SqlType::Interval => datetime::parse_interval(text, ty.typmod, settings),
        _ if RowTypeId::of(ty).is_some() => row_type::parse(ty, text, settings),
        _ => parse(ty.ty, text, settings),
    }
}

/// Calls `parse`, then `apply_typmod` as an assignment. Used for COPY and typed literals.
pub fn parse_with_typmod(
    ty: TypeMod,
    text: &str,
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    let value = match ty.ty {
        // As in PostgreSQL, the fields apply to the elements here, but not in an array literal.
        SqlType::Array(SqlType::Interval) if ty.typmod >= 0 => {
            let mut array = array::parse(SqlType::Text, text, settings)?;
            array.element = SqlType::Interval;
            for element in &mut array.elements {
                if let Datum::Text(written) = element {
                    *element = datetime::parse_interval(written, ty.typmod, settings)?;
                }
            }
            Datum::Array(Box::new(array))
        }
        _ => parse_for(ty, text, settings)?,
    };
    if ty.typmod < 0 { Ok(value) } else { apply_typmod(value, ty, false) }
}

#[cfg(test)]
mod tests;
