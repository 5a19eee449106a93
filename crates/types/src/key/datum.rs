//! Encodes single values in keys (docs/format/keys.md).
//!
//! A NULL marker is followed by bytes that sort like the values. Equal values have equal bytes, so
//! details that comparisons ignore are lost: a numeric's display scale, the case of citext, the
//! sign of zero, trailing spaces of `char(n)`, and the form of an interval. The row stores the
//! original value.

use super::{
    KeyOrder,
    floats::{f32_of_ordered, ordered_f32},
    jsonb, malformed,
    strings::{bytes_len, decode_bytes, encode_bytes},
    vector,
};
use crate::{
    error::ValueError,
    types::SqlType,
    value::{
        ArrayValue, Datum, Dimension, Interval, Numeric, TimeTz, array::DIMENSIONS_MAX, json,
        modules, numeric, range, text::fold_case,
    },
};

const NULL_FIRST: u8 = 0x00;
const VALUE: u8 = 0x01;
const NULL_LAST: u8 = 0x02;

/// The first byte of every encoded value except NULL lies in this range, in any key order.
pub const NOT_NULL_MARKERS: std::ops::Range<u8> = VALUE..NULL_LAST;

/// Ends the elements of an array; below the markers, so that a shorter array is less.
const ARRAY_END: u8 = 0x00;

/// Follows `ARRAY_END` in place of the lower bound to mark a multidimensional array. It sorts above
/// one-dimensional arrays, because no array starts at the highest subscript.
const MORE_DIMENSIONS: [u8; 4] = [0xff; 4];

/// Added to the number of dimensions. Any other data after an array starts with a lower byte, or a
/// higher one if inverted. This distinguishes keys from a release that let arrays start at the
/// highest subscript.
const N_DIMENSIONS: u8 = 0x80;

const MICROS_PER_DAY: i128 = 86_400_000_000;
const DAYS_PER_MONTH: i128 = 30;

/// Appends one value. Self-delimiting; NULL sorts as `order` says (last by default). Strings in C order; bpchar
/// without trailing blanks; numeric by value; -0 = 0, NaN highest.
///
/// `nulls_first` is where NULLs stand in the key, also in a descending column.
pub fn encode_datum(out: &mut Vec<u8>, value: &Datum, ty: SqlType, order: KeyOrder) {
    if matches!(value, Datum::Null) {
        out.push(if order.nulls_first { NULL_FIRST } else { NULL_LAST });
        return;
    }
    out.push(VALUE);
    let start = out.len();
    encode_value(out, value, ty);
    if order.descending {
        out[start..].iter_mut().for_each(|byte| *byte = !*byte);
    }
}

fn encode_value(out: &mut Vec<u8>, value: &Datum, ty: SqlType) {
    match value {
        Datum::Null => {}
        Datum::Bool(value) => out.push(u8::from(*value)),
        Datum::Int2(value) => out.extend_from_slice(&((*value as u16) ^ 0x8000).to_be_bytes()),
        Datum::Int4(value) | Datum::Date(value) => {
            out.extend_from_slice(&((*value as u32) ^ 0x8000_0000).to_be_bytes());
        }
        Datum::Int8(value)
        | Datum::Money(value)
        | Datum::Time(value)
        | Datum::Timestamp(value)
        | Datum::Timestamptz(value) => {
            out.extend_from_slice(&((*value as u64) ^ (1 << 63)).to_be_bytes());
        }
        Datum::Timetz(value) => encode_value(out, &Datum::Int8(value.to_bits()), SqlType::Int8),
        Datum::Float4(value) => {
            out.extend_from_slice(&ordered_f32(*value).to_be_bytes());
        }
        Datum::Float8(value) => {
            let bits = (if value.is_nan() { f64::NAN.abs() } else { *value + 0.0 }).to_bits();
            let ordered = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
            out.extend_from_slice(&ordered.to_be_bytes());
        }
        Datum::Numeric(value) => value.write_key(out),
        Datum::Text(text) if ty == SqlType::Bpchar => {
            encode_bytes(out, text.trim_end_matches(' ').as_bytes());
        }
        Datum::Text(text) if ty == SqlType::Citext => {
            encode_bytes(out, fold_case(text).as_bytes());
        }
        Datum::Text(text) if ty == SqlType::Record => crate::value::record::encode_key(text, out),
        Datum::Text(text) => match modules::of(ty) {
            Some(module) => module.encode_key(text, out),
            None => encode_bytes(out, text.as_bytes()),
        },
        Datum::Json(text) | Datum::Enum(text) => encode_bytes(out, text.as_bytes()),
        Datum::Jsonb(text) => jsonb::encode(out, text),
        Datum::Bytea(bytes) => encode_bytes(out, bytes),
        Datum::Interval(interval) => {
            let total = interval_total(interval);
            out.extend_from_slice(&((total as u128) ^ (1 << 127)).to_be_bytes());
        }
        Datum::Uuid(bytes) => out.extend_from_slice(bytes),
        Datum::Oid(value) => out.extend_from_slice(&value.to_be_bytes()),
        Datum::Array(array) => {
            for element in &array.elements {
                encode_datum(out, element, array.element, KeyOrder::default());
            }
            out.push(ARRAY_END);
            encode_dimensions(out, array);
        }
        Datum::Vector(values) => vector::encode_vector(out, values),
        Datum::Halfvec(values) => vector::encode_halfvec(out, values),
        Datum::Sparsevec(values) => vector::encode_sparsevec(out, values),
        Datum::Bit(bits) => vector::encode_bits(out, bits),
        Datum::Range(value) => range::bytes::encode_key(value, out),
    }
}

/// Appends the lower bound alone, or the number of dimensions, their lengths and their lower
/// bounds. They break ties in this order if all elements are equal.
fn encode_dimensions(out: &mut Vec<u8>, array: &ArrayValue) {
    let lower_bound = |bound: i32| ((bound as u32) ^ 0x8000_0000).to_be_bytes();
    if array.inner.is_empty() {
        out.extend_from_slice(&lower_bound(array.lower_bound));
        return;
    }
    out.extend_from_slice(&MORE_DIMENSIONS);
    out.push(N_DIMENSIONS + array.n_dimensions() as u8);
    array.dimensions().for_each(|it| out.extend_from_slice(&it.length.to_be_bytes()));
    array.dimensions().for_each(|it| out.extend_from_slice(&lower_bound(it.lower_bound)));
}

/// Reads the number of dimensions after the elements. Returns 1 if there is only a lower bound.
fn n_dimensions(bytes: &[u8]) -> usize {
    let n = match bytes.strip_prefix(&MORE_DIMENSIONS) {
        Some([n, ..]) => usize::from(n.wrapping_sub(N_DIMENSIONS)),
        _ => 1,
    };
    if (2..=DIMENSIONS_MAX).contains(&n) { n } else { 1 }
}

/// The array whose elements are followed by exactly these bytes.
fn decode_array(
    element: SqlType,
    elements: Vec<Datum>,
    bytes: &[u8],
) -> Result<ArrayValue, ValueError> {
    let n = n_dimensions(bytes);
    if n == 1 {
        let flat = ArrayValue::flat(element, elements);
        return Ok(ArrayValue { lower_bound: int4(bytes)?, ..flat });
    }
    let numbers = bytes.get(MORE_DIMENSIONS.len() + 1..).ok_or_else(malformed)?;
    let (lengths, lower_bounds) = numbers.split_at_checked(4 * n).ok_or_else(malformed)?;
    let dimension = |(length, lower_bound): (&[u8], &[u8])| {
        let length = u32::from_be_bytes(fixed(length)?);
        Ok(Dimension { length, lower_bound: int4(lower_bound)? })
    };
    let dimensions = lengths.chunks(4).zip(lower_bounds.chunks(4)).map(dimension);
    ArrayValue::known(element, &dimensions.collect::<Result<Vec<_>, ValueError>>()?, elements)
}

/// Returns the comparison value of an interval, with 30-day months and 24-hour days.
fn interval_total(interval: &Interval) -> i128 {
    (i128::from(interval.months) * DAYS_PER_MONTH + i128::from(interval.days)) * MICROS_PER_DAY
        + i128::from(interval.micros)
}

/// Whether NULL is encoded at the start of `bytes`.
pub fn is_null(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(&NULL_FIRST | &NULL_LAST))
}

/// The length of a value encoded at the start of `bytes`.
pub fn datum_len(bytes: &[u8], ty: SqlType, order: KeyOrder) -> Result<usize, ValueError> {
    let length = match bytes.first() {
        Some(&VALUE) => 1 + value_len(&bytes[1..], ty, order.descending)?,
        Some(&NULL_FIRST | &NULL_LAST) => 1,
        _ => return Err(malformed()),
    };
    if length > bytes.len() { Err(malformed()) } else { Ok(length) }
}

fn value_len(bytes: &[u8], ty: SqlType, descending: bool) -> Result<usize, ValueError> {
    let flip = if descending { 0xff } else { 0 };
    Ok(match ty {
        SqlType::Bool => 1,
        SqlType::Int2 => 2,
        SqlType::Int4 | SqlType::Date | SqlType::Float4 => 4,
        SqlType::Int8
        | SqlType::Float8
        | SqlType::Money
        | SqlType::Time
        | SqlType::Timetz
        | SqlType::Timestamp
        | SqlType::Timestamptz => 8,
        SqlType::Interval | SqlType::Uuid => 16,
        SqlType::Void => 0,
        _ if ty.is_oid_like() => 4,
        SqlType::Numeric | SqlType::Jsonb | SqlType::Range(_) | SqlType::Array(_) if descending => {
            // Rare, and their ends are not found by one byte: decode.
            let inverted: Vec<u8> = bytes.iter().map(|byte| !*byte).collect();
            value_len(&inverted, ty, false)?
        }
        SqlType::Numeric => numeric::key_len(bytes)?,
        SqlType::Jsonb => jsonb::decode(bytes)?.1,
        SqlType::Range(ty) => range::bytes::decode_key(bytes, ty)?.1,
        SqlType::Array(element) => {
            let mut at = 0;
            while *bytes.get(at).ok_or_else(malformed)? != ARRAY_END {
                at += datum_len(&bytes[at..], *element, KeyOrder::default())?;
            }
            match n_dimensions(&bytes[at + 1..]) {
                1 => at + 5,
                n => at + 1 + MORE_DIMENSIONS.len() + 1 + 8 * n,
            }
        }
        SqlType::Vector => vector::vector_len(bytes, flip)?,
        SqlType::Halfvec => vector::halfvec_len(bytes, flip)?,
        SqlType::Sparsevec => vector::sparsevec_len(bytes, flip)?,
        SqlType::Bit | SqlType::Varbit => bytes_len(bytes, flip)? + 1,
        _ => match modules::of(ty) {
            Some(module) => module.key_len(ty, bytes, flip)?,
            None => bytes_len(bytes, flip)?,
        },
    })
}

/// Decodes one value and returns how many bytes it took.
pub fn decode_datum(
    bytes: &[u8],
    ty: SqlType,
    order: KeyOrder,
) -> Result<(Datum, usize), ValueError> {
    let length = datum_len(bytes, ty, order)?;
    if bytes[0] != VALUE {
        return Ok((Datum::Null, length));
    }
    let value = &bytes[1..length];
    if order.descending {
        let inverted: Vec<u8> = value.iter().map(|byte| !*byte).collect();
        return Ok((decode_value(&inverted, ty)?, length));
    }
    Ok((decode_value(value, ty)?, length))
}

/// `bytes` is exactly one ascending value.
fn decode_value(bytes: &[u8], ty: SqlType) -> Result<Datum, ValueError> {
    Ok(match ty {
        SqlType::Bool => Datum::Bool(fixed::<1>(bytes)?[0] != 0),
        SqlType::Int2 => Datum::Int2((u16::from_be_bytes(fixed(bytes)?) ^ 0x8000) as i16),
        SqlType::Int4 => Datum::Int4(int4(bytes)?),
        SqlType::Date => Datum::Date(int4(bytes)?),
        SqlType::Int8 => Datum::Int8(int8(bytes)?),
        SqlType::Money => Datum::Money(int8(bytes)?),
        SqlType::Timetz => Datum::Timetz(TimeTz::from_bits(int8(bytes)?)),
        SqlType::Time => Datum::Time(int8(bytes)?),
        SqlType::Timestamp => Datum::Timestamp(int8(bytes)?),
        SqlType::Timestamptz => Datum::Timestamptz(int8(bytes)?),
        SqlType::Float4 => Datum::Float4(f32_of_ordered(u32::from_be_bytes(fixed(bytes)?))),
        SqlType::Float8 => {
            let ordered = u64::from_be_bytes(fixed(bytes)?);
            let bits = if ordered >> 63 == 1 { ordered & !(1 << 63) } else { !ordered };
            Datum::Float8(f64::from_bits(bits))
        }
        SqlType::Numeric => Datum::Numeric(Numeric::from_key(bytes)?.0),
        SqlType::Interval => Datum::Interval(interval_of_total(
            (u128::from_be_bytes(fixed(bytes)?) ^ (1 << 127)) as i128,
        )),
        SqlType::Uuid => Datum::Uuid(fixed(bytes)?),
        SqlType::Void => Datum::Null,
        SqlType::Enum(_) => Datum::Enum(text(bytes)?),
        _ if ty.is_oid_like() => Datum::Oid(u32::from_be_bytes(fixed(bytes)?)),
        SqlType::Range(ty) => range::bytes::decode_key(bytes, ty)?.0,
        SqlType::Bytea | SqlType::Tid => Datum::Bytea(decode_bytes(bytes)?.0.into_boxed_slice()),
        SqlType::Jsonb => Datum::Jsonb(jsonb::decode(bytes)?.0.to_string().into_boxed_str()),
        SqlType::Json => {
            let text = text(bytes)?;
            json::validate(&text)?;
            Datum::Json(text)
        }
        SqlType::Array(element) => {
            let mut elements = Vec::new();
            let mut at = 0;
            while *bytes.get(at).ok_or_else(malformed)? != ARRAY_END {
                let (value, n_bytes) = decode_datum(&bytes[at..], *element, KeyOrder::default())?;
                elements.push(value);
                at += n_bytes;
            }
            Datum::Array(Box::new(decode_array(*element, elements, &bytes[at + 1..])?))
        }
        SqlType::Vector => Datum::Vector(vector::decode_vector(bytes)?),
        SqlType::Halfvec => Datum::Halfvec(vector::decode_halfvec(bytes)?),
        SqlType::Sparsevec => Datum::Sparsevec(Box::new(vector::decode_sparsevec(bytes)?)),
        SqlType::Bit | SqlType::Varbit => Datum::Bit(Box::new(vector::decode_bits(bytes)?)),
        _ => match modules::of(ty) {
            Some(module) => module.decode_key(ty, bytes)?,
            None => Datum::Text(text(bytes)?),
        },
    })
}

fn text(bytes: &[u8]) -> Result<Box<str>, ValueError> {
    String::from_utf8(decode_bytes(bytes)?.0).map(String::into_boxed_str).map_err(|_| malformed())
}

fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N], ValueError> {
    bytes.try_into().map_err(|_| malformed())
}

fn int4(bytes: &[u8]) -> Result<i32, ValueError> {
    Ok((u32::from_be_bytes(fixed(bytes)?) ^ 0x8000_0000) as i32)
}

fn int8(bytes: &[u8]) -> Result<i64, ValueError> {
    Ok((u64::from_be_bytes(fixed(bytes)?) ^ (1 << 63)) as i64)
}

/// An interval equal to the one encoded: days and microseconds, months only where the days do not fit.
fn interval_of_total(total: i128) -> Interval {
    let micros = (total % MICROS_PER_DAY) as i64;
    let days = total / MICROS_PER_DAY;
    match i32::try_from(days) {
        Ok(days) => Interval { months: 0, days, micros },
        Err(_) => Interval {
            months: (days / DAYS_PER_MONTH).clamp(i32::MIN.into(), i32::MAX.into()) as i32,
            days: (days
                - (days / DAYS_PER_MONTH).clamp(i32::MIN.into(), i32::MAX.into()) * DAYS_PER_MONTH)
                .clamp(i32::MIN.into(), i32::MAX.into()) as i32,
            micros,
        },
    }
}
