//! Values of macaddr and macaddr8: MAC addresses of six and eight bytes.
//!
//! A value is stored as its output text, such as `08:00:2b:01:02:03`. All values of one type have
//! the same length, so the text sorts like the bytes.

use std::fmt::Write;

use super::{Datum, binary::reader::fixed, module::TypeModule, text::spaces::is_space};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// The bytes inserted in the middle to widen a six-byte address to eight.
const MIDDLE: [u8; 2] = [0xff, 0xfe];

/// The bytes of a value.
pub fn bytes(value: &str) -> Vec<u8> {
    value.split(':').map(|byte| u8::from_str_radix(byte, 16).unwrap_or_default()).collect()
}

/// The value with these bytes, six or eight.
pub fn of_bytes(bytes: &[u8]) -> Datum {
    let mut text = String::with_capacity(3 * bytes.len());
    for byte in bytes {
        let colon = if text.is_empty() { "" } else { ":" };
        // Writing to a String cannot fail.
        _ = write!(text, "{colon}{byte:02x}");
    }
    Datum::Text(text.into())
}

/// Converts a six-byte address to eight bytes.
pub fn widened([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    [a, b, c, MIDDLE[0], MIDDLE[1], d, e, f]
}

/// Converts an eight-byte address to six bytes. Fails unless it was widened from six bytes.
pub fn narrowed(bytes: &[u8]) -> Result<[u8; 6], ValueError> {
    match *bytes {
        [a, b, c, 0xff, 0xfe, d, e, f] => Ok([a, b, c, d, e, f]),
        _ => Err(ValueError::new(
            ValueErrorKind::OutOfRange,
            "macaddr8 data out of range to convert to macaddr",
        )
        .with_hint(
            "Only addresses that have FF and FE as values in the 4th and 5th bytes from the left, \
             for example xx:xx:xx:ff:fe:xx:xx:xx, are eligible to be converted from macaddr8 to macaddr.",
        )),
    }
}

/// Parses input text.
pub fn parse(ty: SqlType, text: &str) -> Result<Datum, ValueError> {
    let invalid = || ValueError::invalid_text(ty.sql_name(), text);
    if ty == SqlType::Macaddr8 {
        return of_eight(text.as_bytes()).map(|bytes| of_bytes(&bytes)).ok_or_else(invalid);
    }
    let numbers =
        FORMS.iter().find_map(|form| of_six(text.as_bytes(), form)).ok_or_else(invalid)?;
    let bytes = numbers.map(|number| u8::try_from(number).ok());
    if bytes.contains(&None) {
        let message = format!("invalid octet value in \"macaddr\" value: \"{text}\"");
        return Err(ValueError::new(ValueErrorKind::OutOfRange, message));
    }
    Ok(of_bytes(&bytes.map(Option::unwrap_or_default)))
}

/// Accepted formats of six numbers: the separator after each of the first five, and the maximum
/// digits per number.
const FORMS: [([&str; 5], usize); 7] = [
    ([":", ":", ":", ":", ":"], usize::MAX),
    (["-", "-", "-", "-", "-"], usize::MAX),
    (["", "", ":", "", ""], 2),
    (["", "", "-", "", ""], 2),
    (["", ".", "", ".", ""], 2),
    (["", "-", "", "-", ""], 2),
    (["", "", "", "", ""], 2),
];

fn of_six(text: &[u8], (between, digits_max): &([&str; 5], usize)) -> Option<[u32; 6]> {
    let mut rest = text;
    let mut numbers = [0_u32; 6];
    for (place, number) in numbers.iter_mut().enumerate() {
        rest = rest.trim_ascii_start();
        let digits = rest.iter().take(*digits_max).take_while(|it| it.is_ascii_hexdigit()).count();
        if digits == 0 {
            return None;
        }
        for digit in &rest[..digits] {
            let digit = char::from(*digit).to_digit(16)?;
            *number = number.saturating_mul(16).saturating_add(digit);
        }
        rest = &rest[digits..];
        if let Some(between) = between.get(place) {
            rest = rest.strip_prefix(between.as_bytes())?;
        }
    }
    rest.iter().all(|byte| is_space(*byte)).then_some(numbers)
}

/// Parses pairs of digits with no separator or one consistent separator. Six pairs are widened to
/// eight.
fn of_eight(text: &[u8]) -> Option<[u8; 8]> {
    let mut rest = text;
    while let [first, after @ ..] = rest
        && is_space(*first)
    {
        rest = after;
    }
    let (mut bytes, mut spacer) = (Vec::with_capacity(8), None);
    while let [high, low, after @ ..] = rest {
        let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
        bytes.push(digit(high)? << 4 | digit(low)?);
        rest = after;
        if let [sign @ (b':' | b'-' | b'.'), after @ ..] = rest {
            if *spacer.get_or_insert(*sign) != *sign {
                return None;
            }
            rest = after;
        }
        let is_whole = matches!(bytes.len(), 6 | 8);
        if is_whole && !rest.is_empty() && rest.iter().all(|byte| is_space(*byte)) {
            break;
        }
        if bytes.len() > 8 {
            return None;
        }
    }
    match bytes.len() {
        6 => Some(widened(bytes.try_into().ok()?)),
        _ => bytes.try_into().ok(),
    }
}

/// The module of macaddr and macaddr8.
pub(super) struct MacAddresses;

impl TypeModule for MacAddresses {
    fn parse(&self, ty: SqlType, text: &str) -> Result<Datum, ValueError> {
        parse(ty, text)
    }

    fn encode_binary(&self, _ty: SqlType, value: &str, out: &mut Vec<u8>) {
        out.extend(bytes(value));
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        Ok(match (ty, <[u8; 6]>::try_from(bytes)) {
            (SqlType::Macaddr, _) => of_bytes(&fixed::<6>(bytes)?),
            (_, Ok(bytes)) => of_bytes(&widened(bytes)),
            (_, Err(_)) => of_bytes(&fixed::<8>(bytes)?),
        })
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        out.extend(bytes(value));
    }

    fn key_len(&self, ty: SqlType, _bytes: &[u8], _flip: u8) -> Result<usize, ValueError> {
        Ok(if ty == SqlType::Macaddr { 6 } else { 8 })
    }

    fn decode_key(&self, _ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        Ok(of_bytes(bytes))
    }
}
