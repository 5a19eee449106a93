//! Strings of bits: `bit(n)` and `bit varying(n)`.

use serde::{Deserialize, Serialize};

use crate::{
    error::{ValueError, ValueErrorKind},
    row::malformed,
};

/// Maximum length of a bit string: PostgreSQL's limit for `bit(n)`.
pub const LENGTH_MAX: u32 = 83_886_080;

/// A bit string, starting at the highest bit of the first byte. Bits after the last one are zero.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "Vec<u8>", try_from = "Vec<u8>")]
pub struct BitString {
    // The order of the fields is Postgres's order of the values.
    bytes: Box<[u8]>,
    len: u32,
}

impl BitString {
    /// The first `len` bits of these bytes; missing ones are zero.
    pub fn new(len: u32, bytes: impl Into<Vec<u8>>) -> BitString {
        let mut bytes = bytes.into();
        bytes.resize(len.div_ceil(8) as usize, 0);
        if let Some(last) = bytes.last_mut().filter(|_| !len.is_multiple_of(8)) {
            *last &= 0xff << (8 - len % 8);
        }
        BitString { len, bytes: bytes.into() }
    }

    pub fn from_bits(bits: impl IntoIterator<Item = bool>) -> BitString {
        let mut bytes = Vec::new();
        let mut len = 0;
        for bit in bits {
            if len % 8 == 0 {
                bytes.push(0);
            }
            if bit && let Some(last) = bytes.last_mut() {
                *last |= 0x80 >> (len % 8);
            }
            len += 1;
        }
        BitString { len, bytes: bytes.into() }
    }

    #[expect(clippy::len_without_is_empty, reason = "no caller needs `is_empty`")]
    pub const fn len(&self) -> u32 {
        self.len
    }

    pub const fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn bits(&self) -> impl Iterator<Item = bool> {
        (0..self.len as usize).map(|at| self.bytes[at / 8] & (0x80 >> (at % 8)) != 0)
    }

    /// Truncates the string or pads it with zeros on the right.
    #[must_use]
    pub fn resized(self, len: u32) -> BitString {
        if len == self.len { self } else { BitString::new(len, self.bytes) }
    }

    /// Returns the number of unused bits in the last byte.
    pub(crate) const fn n_unused(&self) -> u8 {
        (self.bytes.len() * 8 - self.len as usize) as u8
    }

    /// `[unused bits of the last byte u8][bytes]`
    pub(crate) fn write_stored(&self, out: &mut Vec<u8>) {
        out.push(self.n_unused());
        out.extend_from_slice(&self.bytes);
    }

    pub(crate) fn from_stored(stored: &[u8]) -> Result<BitString, ValueError> {
        let (n_unused, bytes) = stored.split_first().ok_or_else(malformed)?;
        let len = u32::try_from(bytes.len() * 8)
            .ok()
            .and_then(|len| len.checked_sub(u32::from(*n_unused)))
            .filter(|_| *n_unused < 8)
            .ok_or_else(malformed)?;
        Ok(BitString::new(len, bytes))
    }
}

impl From<BitString> for Vec<u8> {
    fn from(bits: BitString) -> Vec<u8> {
        let mut stored = Vec::with_capacity(1 + bits.bytes.len());
        bits.write_stored(&mut stored);
        stored
    }
}

impl TryFrom<Vec<u8>> for BitString {
    type Error = ValueError;

    fn try_from(stored: Vec<u8>) -> Result<BitString, ValueError> {
        BitString::from_stored(&stored)
    }
}

/// The modifier of `bit(n)` and `bit varying(n)`.
pub fn length_typmod(type_name: &str, length: i64) -> Result<i32, ValueError> {
    let message = match i32::try_from(length) {
        Ok(typmod) if (1..=LENGTH_MAX as i32).contains(&typmod) => return Ok(typmod),
        _ if length < 1 => format!("length for type {type_name} must be at least 1"),
        _ => format!("length for type {type_name} cannot exceed {LENGTH_MAX}"),
    };
    Err(ValueError::new(ValueErrorKind::InvalidParameter, message))
}
