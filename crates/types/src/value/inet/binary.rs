//! The wire form of inet and cidr: `[family][length of the network][is cidr][bytes of the address][address]`.

use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
    value::{
        Datum,
        binary::reader::invalid,
        inet::{Family, Inet},
    },
};

/// PostgreSQL's fixed value of `AF_INET`. IPv6 uses this value plus 1.
const V4: u8 = 2;
const V6: u8 = 3;

pub(super) fn decode(ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
    let wrong = |what| invalid(format!("invalid {what} in external \"{}\" value", ty.sql_name()));
    // Which of the two types the sender had does not matter.
    let [family, bits, _, n_bytes, address @ ..] = bytes else {
        return Err(crate::value::binary::reader::insufficient());
    };
    let family = match *family {
        V4 => Family::V4,
        V6 => Family::V6,
        _ => return Err(wrong("address family")),
    };
    if *bits > family.width() {
        return Err(wrong("bits"));
    }
    if usize::from(*n_bytes) != family.bytes() {
        return Err(wrong("length"));
    }
    if address.len() != family.bytes() {
        let is_short = address.len() < family.bytes();
        return Err(if is_short {
            crate::value::binary::reader::insufficient()
        } else {
            crate::value::binary::reader::incorrect()
        });
    }
    let address = address.iter().fold(0, |address, byte| address << 8 | u128::from(*byte));
    let inet = Inet { family, bits: *bits, address };
    if ty == SqlType::Cidr && inet.address != inet.network() {
        let message = "invalid external \"cidr\" value";
        return Err(ValueError::new(ValueErrorKind::InvalidBinary, message)
            .with_detail("Value has bits set to right of mask."));
    }
    Ok(inet.datum(ty))
}

pub(super) fn encode(value: &str, ty: SqlType, out: &mut Vec<u8>) {
    let Ok(inet) = Inet::of(value) else { return };
    let n_bytes = inet.family.bytes();
    out.push(if inet.family == Family::V4 { V4 } else { V6 });
    out.extend([inet.bits, u8::from(ty == SqlType::Cidr), n_bytes as u8]);
    out.extend_from_slice(&inet.address.to_be_bytes()[16 - n_bytes..]);
}
