//! Binary wire formats, identical to PostgreSQL's send and recv functions.
//!
//! This module handles one value without its length prefix. `cortex_wire` handles messages
//! and COPY framing. The input is untrusted, so every read is checked, and malformed input fails
//! with 22P03.

use self::reader::{PREALLOCATE_MAX, Reader, fixed, insufficient, invalid, text};
use super::{
    ArrayValue, Datum, Dimension, Interval, TimeTz, ValueSettings,
    array::{DIMENSIONS_MAX, n_elements, too_many_dimensions},
    enumerated::label,
    json, modules, numeric, range, tid,
};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// PostgreSQL counts from 2000-01-01; we count from 1970-01-01.
#[doc(hidden)]
pub const EPOCH_2000_DAYS: i32 = 10_957;
#[doc(hidden)]
pub const EPOCH_2000_MICROS: i64 = 946_684_800_000_000;

const MICROS_PER_DAY: i64 = 86_400_000_000;

/// The version byte that precedes jsonb.
const JSONB_VERSION: u8 = 1;

pub(crate) mod reader;
mod row;

pub use row::decode_typed;
mod vector;

/// Decodes one value; `bytes` is the whole field.
pub fn decode(ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
    decode_with(ty, bytes, &ValueSettings::default())
}

/// Like `decode`, with enum types available.
pub fn decode_with(
    ty: SqlType,
    bytes: &[u8],
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    Ok(match ty {
        SqlType::Bool => Datum::Bool(fixed::<1>(bytes)?[0] != 0),
        SqlType::Int2 => Datum::Int2(i16::from_be_bytes(fixed(bytes)?)),
        SqlType::Int4 => Datum::Int4(i32::from_be_bytes(fixed(bytes)?)),
        SqlType::Int8 => Datum::Int8(i64::from_be_bytes(fixed(bytes)?)),
        SqlType::Float4 => Datum::Float4(f32::from_be_bytes(fixed(bytes)?)),
        SqlType::Float8 => Datum::Float8(f64::from_be_bytes(fixed(bytes)?)),
        SqlType::Numeric => Datum::Numeric(numeric::from_wire(bytes)?),
        SqlType::Bytea => Datum::Bytea(bytes.into()),
        SqlType::Date => match i32::from_be_bytes(fixed(bytes)?) {
            infinite @ (i32::MIN | i32::MAX) => Datum::Date(infinite),
            days => {
                Datum::Date(days.checked_add(EPOCH_2000_DAYS).ok_or_else(|| out_of_range("date"))?)
            }
        },
        SqlType::Time => match i64::from_be_bytes(fixed(bytes)?) {
            micros @ 0..=MICROS_PER_DAY => Datum::Time(micros),
            _ => return Err(out_of_range("time")),
        },
        SqlType::Money => Datum::Money(i64::from_be_bytes(fixed(bytes)?)),
        SqlType::Timetz => Datum::Timetz(timetz(bytes)?),
        SqlType::Timestamp => Datum::Timestamp(timestamp(bytes)?),
        SqlType::Timestamptz => Datum::Timestamptz(timestamp(bytes)?),
        SqlType::Interval => {
            let mut reader = Reader(bytes);
            let micros = i64::from_be_bytes(reader.take()?);
            let days = i32::from_be_bytes(reader.take()?);
            let months = i32::from_be_bytes(reader.take()?);
            reader.end()?;
            Datum::Interval(Interval { months, days, micros })
        }
        SqlType::Uuid => Datum::Uuid(fixed(bytes)?),
        SqlType::Json => {
            let text = text(bytes)?;
            json::validate(text)?;
            Datum::Json(text.into())
        }
        SqlType::Jsonb => match bytes {
            [JSONB_VERSION, rest @ ..] => Datum::Jsonb(json::canonical(text(rest)?)?),
            [version, ..] => {
                return Err(invalid(format!("unsupported jsonb version number {version}")));
            }
            [] => return Err(insufficient()),
        },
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
        | SqlType::Jsonpath => modules::required(ty)?.decode_binary(ty, bytes)?,
        SqlType::Range(ty) => range::bytes::decode_binary(bytes, ty)?,
        SqlType::Tid => tid::decode_binary(fixed(bytes)?, settings)?,
        SqlType::Vector => vector::decode_vector(bytes)?,
        SqlType::Halfvec => vector::decode_halfvec(bytes)?,
        SqlType::Sparsevec => vector::decode_sparsevec(bytes)?,
        SqlType::Bit | SqlType::Varbit => vector::decode_bits(bytes)?,
        SqlType::Array(element) => Datum::Array(Box::new(array(bytes, *element, settings)?)),
        SqlType::Void => Datum::Text("".into()),
        SqlType::Record => {
            return Err(ValueError::new(
                ValueErrorKind::Unsupported,
                "input of anonymous composite types is not implemented",
            ));
        }
        SqlType::Char => super::text::single_byte::from_byte(fixed::<1>(bytes)?[0]),
        SqlType::Enum(_) => super::text::parse(ty, text(bytes)?, settings)?,
        SqlType::Name => Datum::Text(super::text::clip_name(text(bytes)?).into()),
        SqlType::Text
        | SqlType::Varchar
        | SqlType::Bpchar
        | SqlType::Citext
        | SqlType::Aclitem
        | SqlType::PgNodeTree
        | SqlType::Refcursor
        | SqlType::Unknown => Datum::Text(text(bytes)?.into()),
        SqlType::Oid
        | SqlType::Regclass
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
        | SqlType::Xid => Datum::Oid(u32::from_be_bytes(fixed(bytes)?)),
    })
}

/// Appends one value without its length. The caller must handle `Null`.
pub fn encode(value: &Datum, ty: SqlType, out: &mut Vec<u8>) {
    match value {
        Datum::Null => {}
        Datum::Bool(value) => out.push(u8::from(*value)),
        Datum::Int2(value) => out.extend_from_slice(&value.to_be_bytes()),
        Datum::Int4(value) => out.extend_from_slice(&value.to_be_bytes()),
        Datum::Int8(value) | Datum::Time(value) | Datum::Money(value) => {
            out.extend_from_slice(&value.to_be_bytes());
        }
        Datum::Timetz(value) => {
            out.extend_from_slice(&value.micros().to_be_bytes());
            out.extend_from_slice(&(-value.offset()).to_be_bytes());
        }
        Datum::Float4(value) => out.extend_from_slice(&value.to_be_bytes()),
        Datum::Float8(value) => out.extend_from_slice(&value.to_be_bytes()),
        Datum::Numeric(value) => numeric::to_wire(value, out),
        Datum::Text(text) if ty == SqlType::Char => {
            out.push(super::text::single_byte::to_byte(text));
        }
        Datum::Text(text) if ty == SqlType::Record => super::record::encode_binary(text, out),
        Datum::Text(text) => match modules::of(ty) {
            Some(module) => module.encode_binary(ty, text, out),
            None => out.extend_from_slice(text.as_bytes()),
        },
        Datum::Json(text) => out.extend_from_slice(text.as_bytes()),
        Datum::Enum(value) => out.extend_from_slice(label(value).as_bytes()),
        Datum::Jsonb(text) => {
            out.push(JSONB_VERSION);
            out.extend_from_slice(text.as_bytes());
        }
        Datum::Range(value) => range::bytes::encode_binary(value, out),
        Datum::Bytea(bytes) if ty == SqlType::Tid => {
            let (block, offset) = tid::address(bytes, None);
            out.extend(block.to_be_bytes().into_iter().chain(offset.to_be_bytes()));
        }
        Datum::Bytea(bytes) => out.extend_from_slice(bytes),
        Datum::Date(days) => {
            let days = match *days {
                infinite @ (i32::MIN | i32::MAX) => infinite,
                days => days.saturating_sub(EPOCH_2000_DAYS),
            };
            out.extend_from_slice(&days.to_be_bytes());
        }
        Datum::Timestamp(micros) | Datum::Timestamptz(micros) => {
            let micros = match *micros {
                infinite @ (i64::MIN | i64::MAX) => infinite,
                micros => micros.saturating_sub(EPOCH_2000_MICROS),
            };
            out.extend_from_slice(&micros.to_be_bytes());
        }
        Datum::Interval(interval) => {
            out.extend_from_slice(&interval.micros.to_be_bytes());
            out.extend_from_slice(&interval.days.to_be_bytes());
            out.extend_from_slice(&interval.months.to_be_bytes());
        }
        Datum::Uuid(bytes) => out.extend_from_slice(bytes),
        Datum::Oid(value) => out.extend_from_slice(&value.to_be_bytes()),
        Datum::Array(array) => encode_array(array, out),
        Datum::Vector(_) | Datum::Halfvec(_) | Datum::Sparsevec(_) | Datum::Bit(_) => {
            vector::encode(value, out);
        }
    }
}

/// Reads microseconds, then the offset in seconds west of UTC.
fn timetz(bytes: &[u8]) -> Result<TimeTz, ValueError> {
    let mut reader = Reader(bytes);
    let micros = i64::from_be_bytes(reader.take()?);
    let west = i32::from_be_bytes(reader.take()?);
    reader.end()?;
    if west.unsigned_abs() >= 16 * 3600 {
        return Err(super::zone::displacement_error("time zone displacement out of range".into()));
    }
    TimeTz::new(micros, -west).ok_or_else(|| out_of_range("time"))
}

fn timestamp(bytes: &[u8]) -> Result<i64, ValueError> {
    match i64::from_be_bytes(fixed(bytes)?) {
        infinite @ (i64::MIN | i64::MAX) => Ok(infinite),
        micros => micros.checked_add(EPOCH_2000_MICROS).ok_or_else(|| out_of_range("timestamp")),
    }
}

/// `[dimensions][has nulls][element OID]`, then for each dimension `[length][lower bound]`, then the elements.
fn array(
    bytes: &[u8],
    element: SqlType,
    settings: &ValueSettings,
) -> Result<ArrayValue, ValueError> {
    array_of(bytes, element, &|oid| oid == element.oid(), &|it| decode_with(element, it, settings))
}

/// Reads an array whose header has an accepted element type.
fn array_of(
    bytes: &[u8],
    element: SqlType,
    accepts: &dyn Fn(u32) -> bool,
    decode: &dyn Fn(&[u8]) -> Result<Datum, ValueError>,
) -> Result<ArrayValue, ValueError> {
    let mut reader = Reader(bytes);
    let dimensions = i32::from_be_bytes(reader.take()?);
    let flags = i32::from_be_bytes(reader.take()?);
    let oid = u32::from_be_bytes(reader.take()?);
    if !(0..=1).contains(&flags) {
        return Err(invalid("invalid array flags".into()));
    }
    if !accepts(oid) {
        let name = SqlType::from_oid(oid).map_or("???", SqlType::sql_name);
        return Err(ValueError::new(
            ValueErrorKind::TypeMismatch,
            format!(
                "binary data has array element type {oid} ({name}) instead of expected {} ({})",
                element.oid(),
                element.sql_name()
            ),
        ));
    }
    let n_dimensions = usize::try_from(dimensions)
        .map_err(|_| invalid(format!("invalid number of dimensions: {dimensions}")))?;
    if n_dimensions > DIMENSIONS_MAX {
        let message = too_many_dimensions(n_dimensions);
        return Err(ValueError::new(ValueErrorKind::LimitExceeded, message));
    }
    let mut lengths = Vec::with_capacity(n_dimensions);
    let mut dimensions = Vec::with_capacity(n_dimensions);
    for _ in 0..n_dimensions {
        let length = i32::from_be_bytes(reader.take()?);
        let lower_bound = i32::from_be_bytes(reader.take()?);
        lengths.push(i64::from(length));
        dimensions.push(Dimension { length: length.unsigned_abs(), lower_bound });
    }
    let count = n_elements(lengths.into_iter())?;
    let mut elements = Vec::with_capacity(count.min(PREALLOCATE_MAX));
    for _ in 0..count {
        let length = i32::from_be_bytes(reader.take()?);
        elements.push(match usize::try_from(length) {
            Ok(length) => decode(reader.slice(length)?)?,
            Err(_) if length == -1 => Datum::Null,
            Err(_) => return Err(insufficient()),
        });
    }
    reader.end()?;
    ArrayValue::shaped(element, &dimensions, elements)
}

fn encode_array(array: &ArrayValue, out: &mut Vec<u8>) {
    let has_null = array.elements.iter().any(Datum::is_null);
    out.extend_from_slice(&(array.n_dimensions() as i32).to_be_bytes());
    out.extend_from_slice(&i32::from(has_null).to_be_bytes());
    out.extend_from_slice(&array.element.oid().to_be_bytes());
    for dimension in array.dimensions() {
        out.extend_from_slice(&dimension.length.to_be_bytes());
        out.extend_from_slice(&dimension.lower_bound.to_be_bytes());
    }
    for element in &array.elements {
        if element.is_null() {
            out.extend_from_slice(&(-1i32).to_be_bytes());
            continue;
        }
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        encode(element, array.element, out);
        let length = (out.len() - start - 4) as i32;
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
}

/// Validates text from any client message as UTF-8. Fails with 22021 and PostgreSQL's message.
pub fn check_text(bytes: &[u8]) -> Result<&str, ValueError> {
    text(bytes)
}

fn out_of_range(type_name: &str) -> ValueError {
    ValueError::new(ValueErrorKind::DatetimeOverflow, format!("{type_name} out of range"))
}

#[cfg(test)]
mod tests;
