//! Conversions between bytes and text: hex, base64, escapes, character sets and digests.

use cortex_shard_api::{Datum, ValueError, ValueErrorKind, encoding::Encoding};

use crate::kernels::{
    call::{Call, Result, error, invalid_parameter},
    values::{bytes, int, make_text, text},
};

pub(crate) fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut out = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        out.push(char::from(DIGITS[usize::from(byte >> 4)]));
        out.push(char::from(DIGITS[usize::from(byte & 15)]));
    }
    out
}

pub(super) fn md5(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    use md5::Digest;
    Ok(make_text(hex(&md5::Md5::digest(input_bytes(&args[0])?))))
}

pub(super) fn sha<D: sha2::Digest>(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bytea(D::digest(bytes(&args[0])?).as_slice().into()))
}

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// PostgreSQL breaks base64 lines as MIME does.
const BASE64_LINE: usize = 76;

pub(super) fn encode(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = bytes(&args[0])?;
    let format = text(&args[1])?.to_ascii_lowercase();
    Ok(make_text(match format.as_str() {
        "hex" => hex(value),
        "base64" => encode_base64(value),
        "escape" => {
            let mut out = String::new();
            for byte in value {
                match byte {
                    b'\\' => out.push_str("\\\\"),
                    0 | 0x80.. => out.push_str(&format!("\\{byte:03o}")),
                    byte => out.push(char::from(*byte)),
                }
            }
            out
        }
        _ => return unrecognized_encoding(text(&args[1])?),
    }))
}

fn encode_base64(value: &[u8]) -> String {
    let mut out = String::with_capacity(value.len() * 4 / 3 + 4);
    let mut column = 0;
    for chunk in value.chunks(3) {
        if column == BASE64_LINE {
            out.push('\n');
            column = 0;
        }
        let group = u32::from(chunk[0]) << 16
            | u32::from(chunk.get(1).copied().unwrap_or(0)) << 8
            | u32::from(chunk.get(2).copied().unwrap_or(0));
        for position in 0..4 {
            if position <= chunk.len() {
                out.push(char::from(BASE64[(group >> (18 - 6 * position)) as usize & 63]));
            } else {
                out.push('=');
            }
        }
        column += 4;
    }
    out
}

fn unrecognized_encoding<T>(name: &str) -> Result<T> {
    invalid_parameter(format!("unrecognized encoding: \"{name}\""))
}

pub(super) fn decode(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = text(&args[0])?;
    let format = text(&args[1])?.to_ascii_lowercase();
    let decoded = match format.as_str() {
        "hex" => decode_hex(value)?,
        "base64" => decode_base64(value)?,
        "escape" => decode_escape(value)?,
        _ => return unrecognized_encoding(text(&args[1])?),
    };
    Ok(Datum::Bytea(decoded.into()))
}

pub(crate) fn decode_hex(value: &str) -> Result<Vec<u8>> {
    let mut digits = Vec::new();
    for c in value.chars().filter(|c| !c.is_ascii_whitespace()) {
        match c.to_digit(16) {
            Some(digit) => digits.push(digit as u8),
            None => return invalid_parameter(format!("invalid hexadecimal digit: \"{c}\"")),
        }
    }
    if digits.len() % 2 == 1 {
        return invalid_parameter("invalid hexadecimal data: odd number of digits");
    }
    Ok(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

fn decode_base64(value: &str) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    let (mut group, mut n, mut padding) = (0u32, 0, 0);
    for c in value.bytes().filter(|c| !c.is_ascii_whitespace()) {
        let six = if c == b'=' {
            padding += 1;
            if padding > 2 || n < 2 {
                return invalid_parameter("unexpected \"=\" while decoding base64 sequence");
            }
            0
        } else {
            match BASE64.iter().position(|candidate| *candidate == c) {
                Some(six) if padding == 0 => six as u32,
                _ => {
                    return invalid_parameter(format!(
                        "invalid symbol \"{}\" found while decoding base64 sequence",
                        char::from(c)
                    ));
                }
            }
        };
        group = group << 6 | six;
        n += 1;
        if n == 4 {
            out.extend_from_slice(&group.to_be_bytes()[1..4 - padding]);
            (group, n) = (0, 0);
        }
    }
    if n != 0 {
        return Err(ValueError::new(
            ValueErrorKind::InvalidParameter,
            "invalid base64 end sequence",
        )
        .with_hint("Input data is missing padding, is truncated, or is otherwise corrupted."));
    }
    Ok(out)
}

fn decode_escape(value: &str) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    let mut rest = value.as_bytes();
    while let Some((first, tail)) = rest.split_first() {
        if *first != b'\\' {
            out.push(*first);
            rest = tail;
        } else if tail.first() == Some(&b'\\') {
            out.push(b'\\');
            rest = &tail[1..];
        } else {
            let octal = tail
                .get(..3)
                .and_then(|digits| std::str::from_utf8(digits).ok())
                .and_then(|digits| u8::from_str_radix(digits, 8).ok());
            match octal {
                Some(byte) => out.push(byte),
                None => {
                    return error(
                        ValueErrorKind::InvalidText,
                        "invalid input syntax for type bytea",
                    );
                }
            }
            rest = &tail[3..];
        }
    }
    Ok(out)
}

/// The encoding that an argument names; `role` is PostgreSQL's word for it in the message.
fn encoding(name: &Datum, role: &str) -> Result<Encoding> {
    let name = text(name)?;
    match Encoding::by_name(name) {
        Some(encoding) if encoding.is_supported() => Ok(encoding),
        Some(encoding) => Err(ValueError::new(
            ValueErrorKind::Unsupported,
            format!("conversion between {} and UTF8 is not supported", encoding.name()),
        )),
        None => invalid_parameter(format!("invalid {role} encoding name \"{name}\"")),
    }
}

pub(super) fn convert_from(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    Ok(make_text(encoding(&args[1], "source")?.decode(bytes(&args[0])?)?))
}

pub(super) fn convert_to(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = Vec::new();
    encoding(&args[1], "destination")?.encode(text(&args[0])?, &mut out)?;
    Ok(Datum::Bytea(out.into()))
}

/// From one encoding to another, by way of Unicode.
pub(super) fn convert(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (from, to) = (encoding(&args[1], "source")?, encoding(&args[2], "destination")?);
    let mut out = Vec::new();
    to.encode(&from.decode(bytes(&args[0])?)?, &mut out)?;
    Ok(Datum::Bytea(out.into()))
}

fn byte_index(index: i64, n: usize) -> Result<usize> {
    usize::try_from(index).ok().filter(|index| *index < n).ok_or_else(|| {
        ValueError::new(
            ValueErrorKind::ArraySubscript,
            format!("index {index} out of valid range, 0..{}", n as i64 - 1),
        )
    })
}

pub(super) fn get_byte(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = bytes(&args[0])?;
    Ok(Datum::Int4(i32::from(value[byte_index(int(&args[1])?, value.len())?])))
}

pub(super) fn set_byte(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut value = bytes(&args[0])?.to_vec();
    let at = byte_index(int(&args[1])?, value.len())?;
    value[at] = int(&args[2])? as u8;
    Ok(Datum::Bytea(value.into()))
}

pub(super) fn get_bit(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = bytes(&args[0])?;
    let at = byte_index(int(&args[1])?, value.len() * 8)?;
    Ok(Datum::Int4(i32::from(value[at / 8] >> (at % 8) & 1)))
}

pub(super) fn set_bit(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut value = bytes(&args[0])?.to_vec();
    let at = byte_index(int(&args[1])?, value.len() * 8)?;
    let bit = int(&args[2])?;
    if !(0..=1).contains(&bit) {
        return error(ValueErrorKind::InvalidParameter, "new bit must be 0 or 1");
    }
    value[at / 8] = value[at / 8] & !(1 << (at % 8)) | (bit as u8) << (at % 8);
    Ok(Datum::Bytea(value.into()))
}

fn input_bytes(value: &Datum) -> Result<&[u8]> {
    match value {
        Datum::Bytea(bytes) => Ok(bytes),
        value => Ok(text(value)?.as_bytes()),
    }
}
