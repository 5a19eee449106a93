//! Reads the arguments of a kernel, and builds its result.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, Interval},
};

use super::call::{Result, error};

/// Returns the internal error for a value whose type does not match the signature.
pub(super) fn unexpected(wanted: &str, got: &Datum) -> ValueError {
    ValueError::new(ValueErrorKind::Internal, format!("expected {wanted}, got {got:?}"))
}

/// int2, int4, int8 or an OID as an i64.
pub fn int(value: &Datum) -> Result<i64> {
    match value {
        Datum::Int2(value) => Ok(i64::from(*value)),
        Datum::Int4(value) => Ok(i64::from(*value)),
        Datum::Int8(value) => Ok(*value),
        Datum::Oid(value) => Ok(i64::from(*value)),
        Datum::Date(value) => Ok(i64::from(*value)),
        other => Err(unexpected("an integer", other)),
    }
}

pub(crate) fn int4(value: &Datum) -> Result<i32> {
    i32::try_from(int(value)?).map_err(|_| ValueError::out_of_range("integer"))
}

pub fn float(value: &Datum) -> Result<f64> {
    match value {
        Datum::Float4(value) => Ok(f64::from(*value)),
        Datum::Float8(value) => Ok(*value),
        other => Err(unexpected("a float", other)),
    }
}

pub(crate) fn numeric(value: &Datum) -> Result<&cortex_shard_api::value::Numeric> {
    match value {
        Datum::Numeric(value) => Ok(value),
        other => Err(unexpected("a numeric", other)),
    }
}

pub fn text(value: &Datum) -> Result<&str> {
    match value {
        Datum::Text(value) | Datum::Json(value) | Datum::Jsonb(value) => Ok(value),
        other => Err(unexpected("text", other)),
    }
}

pub fn bytes(value: &Datum) -> Result<&[u8]> {
    match value {
        Datum::Bytea(value) => Ok(value),
        other => Err(unexpected("bytea", other)),
    }
}

pub(crate) fn boolean(value: &Datum) -> Result<bool> {
    match value {
        Datum::Bool(value) => Ok(*value),
        other => Err(unexpected("boolean", other)),
    }
}

pub(crate) fn interval(value: &Datum) -> Result<Interval> {
    match value {
        Datum::Interval(value) => Ok(*value),
        other => Err(unexpected("an interval", other)),
    }
}

/// Microseconds of a time, timestamp or timestamptz.
pub fn micros(value: &Datum) -> Result<i64> {
    match value {
        Datum::Time(value) | Datum::Timestamp(value) | Datum::Timestamptz(value) => Ok(*value),
        other => Err(unexpected("a time", other)),
    }
}

pub fn array(value: &Datum) -> Result<&ArrayValue> {
    match value {
        Datum::Array(value) => Ok(value),
        other => Err(unexpected("an array", other)),
    }
}

pub fn make_text(text: impl Into<Box<str>>) -> Datum {
    Datum::Text(text.into())
}

/// An array of a scalar type, its first subscript 1.
pub fn make_array(element: SqlType, elements: Vec<Datum>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(element, elements)))
}

/// An integer as the type the signature returns, or its "out of range".
pub fn make_int(value: i64, ty: SqlType) -> Result<Datum> {
    match ty {
        SqlType::Int2 => {
            i16::try_from(value).map(Datum::Int2).map_err(|_| ValueError::out_of_range("smallint"))
        }
        SqlType::Int4 => {
            i32::try_from(value).map(Datum::Int4).map_err(|_| ValueError::out_of_range("integer"))
        }
        SqlType::Int8 => Ok(Datum::Int8(value)),
        SqlType::Oid => {
            u32::try_from(value).map(Datum::Oid).map_err(|_| ValueError::out_of_range("OID"))
        }
        other => error(ValueErrorKind::Internal, format!("{} is not an integer", other.sql_name())),
    }
}
