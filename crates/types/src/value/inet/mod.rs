//! Values of inet and cidr: IPv4 and IPv6 addresses of hosts and networks.
//!
//! A value is stored as its output text, such as `10.0.0.1` or `10.0.0.0/8`. A cidr value always
//! includes the prefix length. Equal values of one type therefore have equal text. This module
//! converts between that text and `Inet`. User input is parsed in `inet::input`. The wire format is
//! in `binary`, the key encoding in `key`, and functions in the crate `functions`.

use std::{
    cmp::Ordering,
    fmt::Write,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use super::{Datum, module::TypeModule};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

mod binary;
mod input;
mod key;

pub use input::parse;

/// An address with its network prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inet {
    pub family: Family,
    /// Prefix length, at most the family's width.
    pub bits: u8,
    /// The address as a number. IPv4 uses the lower 32 bits.
    pub address: u128,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    /// Bits of an address.
    pub const fn width(self) -> u8 {
        match self {
            Family::V4 => 32,
            Family::V6 => 128,
        }
    }

    /// Bytes of an address.
    pub const fn bytes(self) -> usize {
        self.width() as usize / 8
    }

    /// The highest address.
    pub const fn last(self) -> u128 {
        u128::MAX >> (128 - self.width() as u32)
    }
}

impl Inet {
    /// Returns a host address. An IPv4-mapped IPv6 address is converted back to IPv4.
    pub fn host(address: IpAddr) -> Inet {
        match address.to_canonical() {
            IpAddr::V4(address) => {
                Inet { family: Family::V4, bits: 32, address: address.to_bits().into() }
            }
            IpAddr::V6(address) => {
                Inet { family: Family::V6, bits: 128, address: address.to_bits() }
            }
        }
    }

    /// Parses the stored text of an inet or cidr value.
    pub fn of(text: &str) -> Result<Inet, ValueError> {
        input::read(text, false).ok_or_else(|| {
            ValueError::new(ValueErrorKind::Internal, format!("invalid inet value: \"{text}\""))
        })
    }

    /// Returns the address as a value of type inet or cidr.
    pub fn datum(self, ty: SqlType) -> Datum {
        let mut text = self.address_text();
        if ty == SqlType::Cidr || self.bits < self.family.width() {
            // Writing to a String cannot fail.
            _ = write!(text, "/{}", self.bits);
        }
        Datum::Text(text.into())
    }

    /// Formats the address without the prefix length.
    pub fn address_text(self) -> String {
        match self.family {
            Family::V4 => Ipv4Addr::from_bits(self.address as u32).to_string(),
            // An IPv4-compatible address. Small addresses such as `::1` are excluded.
            Family::V6 if self.address >> 32 == 0 && self.address >> 16 != 0 => {
                format!("::{}", Ipv4Addr::from_bits(self.address as u32))
            }
            Family::V6 => Ipv6Addr::from_bits(self.address).to_string(),
        }
    }

    /// Returns the mask with ones in the host bits and zeros in the network bits.
    pub fn host_mask(self) -> u128 {
        self.family.last().checked_shr(self.bits.into()).unwrap_or_default()
    }

    /// The first address of the network.
    pub fn network(self) -> u128 {
        self.address & !self.host_mask()
    }

    /// Returns true if both addresses agree in the first `bits` bits.
    pub fn shares(self, bits: u8, other: Inet) -> bool {
        let differing = (self.address ^ other.address) & self.family.last();
        self.family == other.family
            && differing.checked_shr((self.family.width() - bits).into()).unwrap_or_default() == 0
    }
}

impl Ord for Inet {
    /// Compares in PostgreSQL's btree order: a network sorts before its contents.
    fn cmp(&self, other: &Inet) -> Ordering {
        let key = |it: &Inet| (it.family, it.network(), it.bits, it.address);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Inet {
    fn partial_cmp(&self, other: &Inet) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The module of inet and cidr.
pub(super) struct Networks;

impl TypeModule for Networks {
    fn parse(&self, ty: SqlType, text: &str) -> Result<Datum, ValueError> {
        parse(ty, text)
    }

    fn encode_binary(&self, ty: SqlType, value: &str, out: &mut Vec<u8>) {
        binary::encode(value, ty, out);
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        binary::decode(ty, bytes)
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        key::encode(out, value);
    }

    fn key_len(&self, _ty: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        key::len(bytes, flip)
    }

    fn decode_key(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        key::decode(bytes, ty)
    }
}
