//! Encodes byte strings in keys, so that a prefix sorts before the longer string.

use super::malformed;
use crate::error::ValueError;

/// A zero byte in a string is followed by this, the end of a string by `STRING_END`.
const ZERO_ESCAPED: u8 = 0xff;

const STRING_END: u8 = 0x01;

pub(crate) fn encode_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 2);
    let mut rest = bytes;
    while let Some(zero) = memchr::memchr(0, rest) {
        out.extend_from_slice(&rest[..=zero]);
        out.push(ZERO_ESCAPED);
        rest = &rest[zero + 1..];
    }
    out.extend_from_slice(rest);
    out.extend_from_slice(&[0, STRING_END]);
}

/// The length of an encoded string with its end. `flip` is 0xff in descending columns.
pub(crate) fn bytes_len(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    let mut at = 0;
    loop {
        let zero = bytes.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == flip));
        at += zero.ok_or_else(malformed)?;
        match bytes.get(at + 1).map(|byte| byte ^ flip) {
            Some(ZERO_ESCAPED) => at += 2,
            Some(STRING_END) => return Ok(at + 2),
            _ => return Err(malformed()),
        }
    }
}

/// Decodes an ascending string and returns how many bytes it took.
pub(crate) fn decode_bytes(bytes: &[u8]) -> Result<(Vec<u8>, usize), ValueError> {
    let length = bytes_len(bytes, 0)?;
    let mut decoded = Vec::with_capacity(length);
    let mut rest = &bytes[..length - 2];
    while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
        decoded.extend_from_slice(&rest[..=zero]);
        rest = rest.get(zero + 2..).ok_or_else(malformed)?;
    }
    decoded.extend_from_slice(rest);
    Ok((decoded, length))
}
