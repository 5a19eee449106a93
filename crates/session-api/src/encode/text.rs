//! Encodes length-prefixed values in text format.
//!
//! Common types are written without allocating. Other types go through `value::text::format` and a
//! reused string.

use cortex_shard_api::{
    Datum, SqlType,
    value::{self, ArrayValue, ValueSettings},
};

/// Session state needed to format values.
pub struct TextContext<'a> {
    pub settings: &'a ValueSettings,
    /// Maps an OID to its name for the `reg*` types (`SqlSession::object_name`).
    pub object_name: &'a dyn Fn(SqlType, u32) -> Option<String>,
    /// Reused by every value that is formatted.
    pub scratch: &'a mut String,
}

/// NULL: a length of -1 and nothing else.
#[inline]
pub(crate) fn null(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0xff; 4]);
}

/// Writes bytes unchanged.
#[inline]
pub(crate) fn raw(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

#[inline]
pub(crate) fn integer(out: &mut Vec<u8>, value: impl itoa::Integer) {
    raw(out, itoa::Buffer::new().format(value).as_bytes());
}

#[inline]
pub(crate) fn boolean(out: &mut Vec<u8>, value: bool) {
    raw(out, if value { b"t" } else { b"f" });
}

/// Writes a bytea as `\x0102`, unless the session uses the escape format.
pub(crate) fn bytea(out: &mut Vec<u8>, bytes: &[u8], context: &mut TextContext<'_>) {
    if context.settings.bytea_escape {
        return formatted(out, SqlType::Bytea, &Datum::Bytea(bytes.into()), context);
    }
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    out.reserve(bytes.len() * 2 + 6);
    out.extend_from_slice(&(bytes.len() as u32 * 2 + 2).to_be_bytes());
    out.extend_from_slice(b"\\x");
    for byte in bytes {
        let (high, low) = (usize::from(byte >> 4), usize::from(byte & 15));
        out.extend_from_slice(&[DIGITS[high], DIGITS[low]]);
    }
}

/// An OID: a number, or the object's name for the `reg*` types.
pub(crate) fn oid(out: &mut Vec<u8>, ty: SqlType, oid: u32, context: &mut TextContext<'_>) {
    if !ty.names_object() {
        return integer(out, oid);
    }
    if oid == 0 {
        return raw(out, ty.no_object().as_bytes());
    }
    match (context.object_name)(ty, oid) {
        Some(name) => raw(out, name.as_bytes()),
        None => integer(out, oid),
    }
}

/// An array of `reg*` values: `{integer,"character varying"}`.
fn object_array(
    out: &mut Vec<u8>,
    element: SqlType,
    array: &ArrayValue,
    context: &mut TextContext<'_>,
) {
    let name = |value: &Datum| match value {
        Datum::Oid(0) => Datum::Text(element.no_object().into()),
        Datum::Oid(oid) => {
            let name = (context.object_name)(element, *oid);
            Datum::Text(name.unwrap_or_else(|| oid.to_string()).into())
        }
        other => other.clone(),
    };
    let elements = array.elements.iter().map(name).collect();
    let names = array.with_elements(SqlType::Text, elements);
    formatted(out, SqlType::Array(&SqlType::Text), &Datum::Array(Box::new(names)), context);
}

/// Any value but NULL, through the value's own formatter.
pub(crate) fn formatted(
    out: &mut Vec<u8>,
    ty: SqlType,
    datum: &Datum,
    context: &mut TextContext<'_>,
) {
    context.scratch.clear();
    value::text::format(datum, ty, context.settings, context.scratch);
    raw(out, context.scratch.as_bytes());
}

/// An int2vector or oidvector: `1 2`.
pub fn vector(out: &mut Vec<u8>, ty: SqlType, datum: &Datum, context: &mut TextContext<'_>) {
    if matches!(datum, Datum::Null) {
        return null(out);
    }
    context.scratch.clear();
    value::text::format(datum, ty, context.settings, context.scratch);
    // Strip the leading array bounds.
    let list = context.scratch.split_once('=').map_or(&**context.scratch, |(_, list)| list);
    let elements = list.trim_matches(['{', '}']).replace(',', " ");
    raw(out, elements.as_bytes());
}

/// One value in text.
#[inline]
pub fn datum(out: &mut Vec<u8>, ty: SqlType, datum: &Datum, context: &mut TextContext<'_>) {
    match datum {
        Datum::Null => null(out),
        Datum::Int4(value) => integer(out, *value),
        Datum::Int8(value) => integer(out, *value),
        Datum::Int2(value) => integer(out, *value),
        Datum::Bool(value) => boolean(out, *value),
        Datum::Text(_) | Datum::Array(_) if value::record::is_in(ty) => {
            context.scratch.clear();
            value::record::format(
                datum,
                ty,
                context.settings,
                context.object_name,
                context.scratch,
            );
            raw(out, context.scratch.as_bytes());
        }
        Datum::Text(text) | Datum::Json(text) | Datum::Jsonb(text) => raw(out, text.as_bytes()),
        Datum::Bytea(_) if ty == SqlType::Tid => formatted(out, ty, datum, context),
        Datum::Bytea(bytes) => bytea(out, bytes, context),
        Datum::Oid(value) => oid(out, ty, *value, context),
        Datum::Array(array)
            if let SqlType::Array(element) = ty
                && element.names_object() =>
        {
            object_array(out, *element, array, context);
        }
        Datum::Float4(_)
        | Datum::Float8(_)
        | Datum::Numeric(_)
        | Datum::Date(_)
        | Datum::Money(_)
        | Datum::Time(_)
        | Datum::Timetz(_)
        | Datum::Timestamp(_)
        | Datum::Timestamptz(_)
        | Datum::Interval(_)
        | Datum::Uuid(_)
        | Datum::Array(_)
        | Datum::Vector(_)
        | Datum::Halfvec(_)
        | Datum::Sparsevec(_)
        | Datum::Bit(_)
        | Datum::Range(_)
        | Datum::Enum(_) => formatted(out, ty, datum, context),
    }
}
