//! Parses inet and cidr input, accepting every form that PostgreSQL's input functions accept.

use super::{Family, Inet};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
    value::Datum,
};

/// Parses forms such as `10.1.2.3`, `10.1.2.3/8` and `::1`, and for cidr also `10.1`, `10` and
/// `0x0a01`.
pub fn parse(ty: SqlType, text: &str) -> Result<Datum, ValueError> {
    let is_cidr = ty == SqlType::Cidr;
    let inet = read(text, is_cidr).ok_or_else(|| ValueError::invalid_text(ty.sql_name(), text))?;
    if is_cidr && inet.address != inet.network() {
        let message = format!("invalid cidr value: \"{text}\"");
        return Err(ValueError::new(ValueErrorKind::InvalidText, message)
            .with_detail("Value has bits set to right of mask."));
    }
    Ok(inet.datum(ty))
}

pub(super) fn read(text: &str, is_cidr: bool) -> Option<Inet> {
    if text.contains(':') {
        let (address, bits) = v6(text.as_bytes())?;
        return Some(Inet { family: Family::V6, bits, address });
    }
    let (octets, bits) = if is_cidr { v4_network(text)? } else { v4(text)? };
    Some(Inet { family: Family::V4, bits, address: octets.address().into() })
}

/// The first bytes of an address of IPv4.
#[derive(Default)]
struct Octets {
    bytes: [u8; 4],
    count: usize,
}

impl Octets {
    fn push(&mut self, byte: u8) -> Option<()> {
        *self.bytes.get_mut(self.count)? = byte;
        self.count += 1;
        Some(())
    }

    /// Returns the address, with zeros for missing bytes.
    fn address(&self) -> u32 {
        u32::from_be_bytes(self.bytes)
    }

    fn bits(&self) -> u8 {
        self.count as u8 * 8
    }
}

/// Parses a number that consists only of digits, allowing leading zeros.
fn number(digits: &str) -> Option<u8> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let significant = digits.trim_start_matches('0');
    match significant {
        "" if is_number => Some(0),
        _ => significant.parse().ok().filter(|_| is_number),
    }
}

/// Splits the text into the address and the prefix length after the slash.
fn split(text: &str) -> Option<(&str, Option<u8>)> {
    match text.split_once('/') {
        Some((address, bits)) => {
            Some((address, Some(number(bits).filter(|bits| *bits <= Family::V4.width())?)))
        }
        None => Some((text, None)),
    }
}

/// Parses a host address. It must be complete, or have a prefix length that the given bytes cover.
fn v4(text: &str) -> Option<(Octets, u8)> {
    let (address, bits) = split(text)?;
    let mut octets = Octets::default();
    // PostgreSQL does not mind a dot at the end.
    for digits in address.strip_suffix('.').unwrap_or(address).split('.') {
        octets.push(number(digits)?)?;
    }
    match bits {
        Some(bits) => (bits / 8 * 8 <= octets.bits()).then_some((octets, bits)),
        None => (octets.count == 4).then_some((octets, 32)),
    }
}

/// Parses a network, which may omit trailing bytes. Without a prefix length, the address class
/// determines it.
fn v4_network(text: &str) -> Option<(Octets, u8)> {
    let (address, bits) = split(text)?;
    let mut octets = Octets::default();
    let hex = address.strip_prefix("0x").or_else(|| address.strip_prefix("0X"));
    if let Some(digits) = hex.filter(|digits| !digits.is_empty()) {
        for pair in digits.as_bytes().chunks(2) {
            let digit = |at: usize| {
                let digit = pair.get(at).map_or(Some(0), |byte| char::from(*byte).to_digit(16));
                digit.map(|digit| digit as u8)
            };
            octets.push(digit(0)? << 4 | digit(1)?)?;
        }
    } else {
        for digits in address.split('.') {
            octets.push(number(digits)?)?;
        }
    }
    let by_class = match octets.bytes[0] {
        240.. => 32,
        // All of multicast.
        224 if octets.count == 1 => 4,
        224.. => 8,
        192.. => 24,
        128.. => 16,
        _ => 8,
    };
    let bits = bits.unwrap_or_else(|| match by_class {
        4 => 4,
        bits => octets.bits().max(bits),
    });
    Some((octets, bits))
}

/// Groups of hex digits, `::` for zeros, an address of IPv4 at the end.
fn v6(text: &[u8]) -> Option<(u128, u8)> {
    const GROUPS: usize = 8;
    let mut groups = Vec::with_capacity(GROUPS);
    // Where `::` stands.
    let mut gap = None;
    let mut bits = Family::V6.width();
    let mut at = match text {
        [b':', b':', ..] => 1,
        [b':', ..] => return None,
        _ => 0,
    };
    let (mut start, mut group, mut n_digits) = (at, 0_u16, 0);
    while let Some(&byte) = text.get(at) {
        at += 1;
        if let Some(digit) = char::from(byte).to_digit(16) {
            group = group << 4 | digit as u16;
            n_digits += 1;
            if n_digits > 4 {
                return None;
            }
            continue;
        }
        match byte {
            b':' if n_digits == 0 => {
                if gap.replace(groups.len()).is_some() {
                    return None;
                }
                start = at;
            }
            b':' if at < text.len() => {
                groups.push(group);
                (start, group, n_digits) = (at, 0, 0);
            }
            b'.' => {
                let (octets, length) = v4_in_v6(&text[start..])?;
                groups.extend([(octets >> 16) as u16, octets as u16]);
                n_digits = 0;
                bits = length.unwrap_or(bits);
                break;
            }
            b'/' => {
                bits = length(&text[at..])?;
                break;
            }
            _ => return None,
        }
    }
    if n_digits > 0 {
        groups.push(group);
    }
    let missing = GROUPS.checked_sub(groups.len())?;
    match gap {
        Some(gap) if missing > 0 => {
            groups.splice(gap..gap, std::iter::repeat_n(0, missing));
        }
        None if missing == 0 => {}
        _ => return None,
    }
    let address = groups.iter().fold(0, |address, group| address << 16 | u128::from(*group));
    Some((address, bits))
}

/// Parses the prefix length of an IPv6 address, without leading zeros.
fn length(digits: &[u8]) -> Option<u8> {
    if digits.len() > 1 && digits[0] == b'0' {
        return None;
    }
    number(std::str::from_utf8(digits).ok()?).filter(|bits| *bits <= Family::V6.width())
}

/// Parses the IPv4 tail of an IPv6 address, and the prefix length after it. Missing or empty parts
/// are zero.
fn v4_in_v6(text: &[u8]) -> Option<(u32, Option<u8>)> {
    let mut parts = text.splitn(2, |byte| *byte == b'/');
    let (address, bits) = (parts.next()?, parts.next());
    let mut octets = Octets::default();
    let mut digits = address.split(|byte| *byte == b'.').peekable();
    while let Some(octet) = digits.next() {
        let is_last = digits.peek().is_none() && bits.is_none();
        octets.push(match octet {
            [] if !is_last => 0,
            [b'0', _, ..] => return None,
            octet => number(std::str::from_utf8(octet).ok()?)?,
        })?;
    }
    let bits = match bits {
        Some(digits) => Some(length(digits)?),
        None => None,
    };
    Some((octets.address(), bits))
}
