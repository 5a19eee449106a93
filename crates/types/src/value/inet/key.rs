//! Encodes a network address in a key, in PostgreSQL's btree order: a network sorts before its
//! contents.
//!
//! The encoding is `[family][first address of the network][prefix length]`, followed by the address
//! unless the network has only one. Equal inet and cidr values have the same bytes.

use crate::{
    error::ValueError,
    key::malformed,
    types::SqlType,
    value::{
        Datum,
        inet::{Family, Inet},
    },
};

const V4: u8 = 4;
const V6: u8 = 6;

pub(super) fn encode(out: &mut Vec<u8>, value: &str) {
    let Ok(inet) = Inet::of(value) else {
        // An invalid value sorts below all valid ones, and fails when decoded.
        return out.push(0);
    };
    let n_bytes = inet.family.bytes();
    let push = |out: &mut Vec<u8>, address: u128| {
        out.extend_from_slice(&address.to_be_bytes()[16 - n_bytes..]);
    };
    out.push(if inet.family == Family::V4 { V4 } else { V6 });
    push(out, inet.network());
    out.push(inet.bits);
    if inet.bits < inet.family.width() {
        push(out, inet.address);
    }
}

/// `flip` is 0xff in descending columns.
pub(super) fn len(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    let family = family(bytes, flip)?;
    let bits = bytes.get(1 + family.bytes()).ok_or_else(malformed)? ^ flip;
    let n_addresses = if bits < family.width() { 2 } else { 1 };
    Ok(2 + n_addresses * family.bytes())
}

fn family(bytes: &[u8], flip: u8) -> Result<Family, ValueError> {
    match bytes.first().map(|byte| byte ^ flip) {
        Some(V4) => Ok(Family::V4),
        Some(V6) => Ok(Family::V6),
        _ => Err(malformed()),
    }
}

/// `bytes` is exactly one ascending value.
pub(super) fn decode(bytes: &[u8], ty: SqlType) -> Result<Datum, ValueError> {
    let family = family(bytes, 0)?;
    let bits = bytes.get(1 + family.bytes()).filter(|bits| **bits <= family.width());
    let bits = *bits.ok_or_else(malformed)?;
    // The last address is the value's own, whether it is the only one or not.
    let address = match bits < family.width() {
        true => bytes.get(2 + family.bytes()..),
        false => bytes.get(1..1 + family.bytes()),
    };
    let address = address.filter(|it| it.len() == family.bytes()).ok_or_else(malformed)?;
    let address = address.iter().fold(0, |address, byte| address << 8 | u128::from(*byte));
    Ok(Inet { family, bits, address }.datum(ty))
}

#[cfg(test)]
mod tests {
    use crate::{
        key::{KeyOrder, datum_len, decode_datum, encode_datum},
        types::SqlType,
        value::{Datum, inet::parse},
    };

    /// Values in PostgreSQL's ORDER BY order.
    const ASCENDING: [&str; 16] = [
        "0.0.0.0/0",
        "1.2.3.4/0",
        "0.0.0.0",
        "10.0.0.0/8",
        "10.1.2.3/8",
        "10.0.0.0",
        "10.1.0.0/16",
        "10.1.2.3/16",
        "10.1.2.3",
        "192.168.1.5",
        "255.255.255.255",
        "::/0",
        "::1",
        "2001:db8::/32",
        "2001:db8::1",
        "ffff::",
    ];

    #[test]
    fn keys_order_as_postgres_does_and_read_back() {
        for descending in [false, true] {
            let order = KeyOrder { descending, nulls_first: descending };
            let keys = ASCENDING.map(|text| {
                let value = parse(SqlType::Inet, text).expect("a value");
                let mut key = Vec::new();
                encode_datum(&mut key, &value, SqlType::Inet, order);
                let whole = key.len();
                // Trailing bytes are not part of the value.
                key.push(7);
                assert_eq!(datum_len(&key, SqlType::Inet, order).expect("whole"), whole);
                key.pop();
                let (back, _) = decode_datum(&key, SqlType::Inet, order).expect("well-formed");
                assert!(matches!(back, Datum::Text(back) if &*back == text), "{text}");
                key
            });
            let mut sorted = keys.to_vec();
            sorted.sort();
            if descending {
                sorted.reverse();
            }
            assert_eq!(keys.to_vec(), sorted);
        }
    }

    #[test]
    fn inet_and_cidr_share_keys() {
        for text in ["10.0.0.0/8", "10.1.2.3", "2001:db8::/32", "::1"] {
            let [inet, cidr] = [SqlType::Inet, SqlType::Cidr].map(|ty| {
                let mut key = Vec::new();
                let value = parse(ty, text).expect("a value");
                encode_datum(&mut key, &value, ty, KeyOrder::default());
                key
            });
            assert_eq!(inet, cidr, "{text}");
        }
    }
}
