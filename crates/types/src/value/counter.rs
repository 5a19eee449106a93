//! Values of pg_lsn and xid8, which are unsigned 64-bit numbers.
//!
//! A value is stored as its output text, `16/B374D848` or `1234`. That text does not sort like the
//! number.

use super::{Datum, binary::reader::fixed, module::TypeModule};
use crate::{error::ValueError, types::SqlType};

/// Maximum number of digits on each side of the slash of an LSN.
const HALF_DIGITS_MAX: usize = 8;

/// Returns the pg_lsn value of a number.
pub fn lsn(number: u64) -> Datum {
    Datum::Text(format_lsn(number).into())
}

pub fn format_lsn(number: u64) -> String {
    format!("{:X}/{:X}", number >> 32, number as u32)
}

/// Returns the xid8 value of a number.
pub fn xid8(number: u64) -> Datum {
    Datum::Text(number.to_string().into())
}

/// Parses the input text of pg_lsn.
pub fn parse_lsn(text: &str) -> Result<u64, ValueError> {
    let half = |digits: &str| {
        let is_hex = digits.bytes().all(|it| it.is_ascii_hexdigit());
        u64::from_str_radix(digits, 16).ok().filter(|_| is_hex && digits.len() <= HALF_DIGITS_MAX)
    };
    let halves = text.split_once('/').and_then(|(high, low)| half(high).zip(half(low)));
    let (high, low) = halves.ok_or_else(|| ValueError::invalid_text("pg_lsn", text))?;
    Ok(high << 32 | low)
}

/// Returns the number of a value of either type.
pub fn number(value: &str) -> u64 {
    if value.contains('/') { parse_lsn(value).ok() } else { value.parse().ok() }.unwrap_or_default()
}

fn of_number(ty: SqlType, number: u64) -> Datum {
    if ty == SqlType::PgLsn { lsn(number) } else { xid8(number) }
}

/// The module of pg_lsn and xid8.
pub(super) struct Counters;

impl TypeModule for Counters {
    fn parse(&self, ty: SqlType, text: &str) -> Result<Datum, ValueError> {
        if ty == SqlType::PgLsn {
            return parse_lsn(text).map(lsn);
        }
        text.trim_ascii().parse().map(xid8).map_err(|_| ValueError::invalid_text("xid8", text))
    }

    fn encode_binary(&self, _ty: SqlType, value: &str, out: &mut Vec<u8>) {
        out.extend(number(value).to_be_bytes());
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        Ok(of_number(ty, u64::from_be_bytes(fixed(bytes)?)))
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        out.extend(number(value).to_be_bytes());
    }

    fn key_len(&self, _ty: SqlType, _bytes: &[u8], _flip: u8) -> Result<usize, ValueError> {
        Ok(size_of::<u64>())
    }

    fn decode_key(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        self.decode_binary(ty, bytes)
    }
}
