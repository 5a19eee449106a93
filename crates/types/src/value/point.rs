//! Values of point: two float8 coordinates, stored as their output text, such as `(1,2.5)`.

use super::{
    Datum,
    binary::reader::fixed,
    module::TypeModule,
    text::{format_f64, parse_f64, spaces::trim},
};
use crate::{
    error::{ValueError, ValueErrorKind},
    key::{
        malformed,
        strings::{bytes_len, decode_bytes, encode_bytes},
    },
    types::SqlType,
};

/// The value of `extra_float_digits` that prints the shortest exact text.
pub(super) const EXACT_DIGITS: i32 = 1;

/// Returns the point with these coordinates.
pub fn of_coordinates([x, y]: [f64; 2]) -> Datum {
    let mut text = "(".to_owned();
    format_f64(x, EXACT_DIGITS, &mut text);
    text.push(',');
    format_f64(y, EXACT_DIGITS, &mut text);
    text.push(')');
    Datum::Text(text.into())
}

/// Reads `(x,y)` or `x,y`.
pub fn coordinates(text: &str) -> Result<[f64; 2], ValueError> {
    let invalid = || ValueError::invalid_text("point", text);
    let pair = match trim(text).strip_prefix('(') {
        Some(rest) => rest.strip_suffix(')').ok_or_else(invalid)?,
        None => text,
    };
    let number = |part: &str| {
        parse_f64(part)
            .map_err(|it| if it.kind == ValueErrorKind::OutOfRange { it } else { invalid() })
    };
    let (x, y) = pair.split_once(',').ok_or_else(invalid)?;
    Ok([number(x)?, number(y)?])
}

/// The module of point. Points have no order, so their keys only serve internal tables.
pub(super) struct Points;

impl TypeModule for Points {
    fn parse(&self, _: SqlType, text: &str) -> Result<Datum, ValueError> {
        coordinates(text).map(of_coordinates)
    }

    fn encode_binary(&self, _: SqlType, value: &str, out: &mut Vec<u8>) {
        out.extend(coordinates(value).unwrap_or_default().into_iter().flat_map(f64::to_be_bytes));
    }

    fn decode_binary(&self, _: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        let both = u128::from_be_bytes(fixed(bytes)?);
        Ok(of_coordinates([(both >> 64) as u64, both as u64].map(f64::from_bits)))
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        encode_bytes(out, value.as_bytes());
    }

    fn key_len(&self, _: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        bytes_len(bytes, flip)
    }

    fn decode_key(&self, _: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        Ok(Datum::Text(String::from_utf8(decode_bytes(bytes)?.0).map_err(|_| malformed())?.into()))
    }
}
