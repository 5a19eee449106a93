//! Encodes an hstore value in a key, in the order of PostgreSQL's btree operator class.
//!
//! The encoding is the concatenation of all keys and values as one string, then the number of
//! pairs. For each pair, it then has the end offsets of key and value, and whether the value is
//! NULL.

use crate::{
    error::ValueError,
    key::{
        malformed,
        strings::{bytes_len, decode_bytes, encode_bytes},
    },
    value::{
        Datum,
        hstore::{of_pairs, pairs},
    },
};

/// Two four-byte end offsets and the NULL flag.
const PAIR_BYTES: usize = 9;

pub(super) fn encode(out: &mut Vec<u8>, value: &str) {
    let (mut string, mut ends, mut count) = (Vec::new(), Vec::new(), 0_u32);
    for (key, value) in pairs(value) {
        string.extend_from_slice(key.as_bytes());
        ends.extend_from_slice(&(string.len() as u32).to_be_bytes());
        string.extend_from_slice(value.as_deref().unwrap_or_default().as_bytes());
        ends.extend_from_slice(&(string.len() as u32).to_be_bytes());
        ends.push(u8::from(value.is_none()));
        count += 1;
    }
    encode_bytes(out, &string);
    out.extend_from_slice(&count.to_be_bytes());
    out.extend_from_slice(&ends);
}

/// Returns the length of an ascending encoded value.
pub(super) fn len(bytes: &[u8]) -> Result<usize, ValueError> {
    let string = bytes_len(bytes, 0)?;
    let count =
        bytes.get(string..).and_then(|rest| rest.first_chunk::<4>()).ok_or_else(malformed)?;
    Ok(string + 4 + u32::from_be_bytes(*count) as usize * PAIR_BYTES)
}

/// `bytes` is exactly one ascending value.
pub(super) fn decode(bytes: &[u8]) -> Result<Datum, ValueError> {
    let (string, length) = decode_bytes(bytes)?;
    let string = String::from_utf8(string).map_err(|_| malformed())?;
    let ends = bytes.get(length + 4..).ok_or_else(malformed)?;
    let (ends, []) = ends.as_chunks::<PAIR_BYTES>() else { return Err(malformed()) };
    let number =
        |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte));
    let mut start = 0;
    let mut pairs = Vec::with_capacity(ends.len());
    for pair in ends {
        let (key_end, end) = (number(&pair[..4]), number(&pair[4..8]));
        let key = string.get(start..key_end).ok_or_else(malformed)?;
        let value = string.get(key_end..end).ok_or_else(malformed)?;
        pairs.push((key.into(), (pair[8] == 0).then(|| value.into())));
        start = end;
    }
    of_pairs(pairs)
}

#[cfg(test)]
mod tests {
    use crate::{
        key::{KeyOrder, datum_len, decode_datum, encode_datum},
        types::SqlType,
        value::{Datum, hstore::parse},
    };

    /// Values in PostgreSQL's ORDER BY order.
    const ASCENDING: [&str; 12] = [
        "",
        "\"\"=>NULL",
        "\"\"=>a",
        "a=>\"\"",
        "a=>NULL",
        "a=>b",
        "ab=>\"\"",
        "a=>NULL,b=>NULL",
        "a=>bc",
        "ab=>c",
        "a=>b,c=>d",
        "b=>a",
    ];

    #[test]
    fn keys_order_as_postgres_does_and_read_back() {
        for descending in [false, true] {
            let order = KeyOrder { descending, nulls_first: descending };
            let keys = ASCENDING.map(|text| {
                let value = parse(text).expect("a value");
                let mut key = Vec::new();
                encode_datum(&mut key, &value, SqlType::Hstore, order);
                assert_eq!(datum_len(&key, SqlType::Hstore, order).expect("whole"), key.len());
                let (back, _) = decode_datum(&key, SqlType::Hstore, order).expect("well-formed");
                let (Datum::Text(back), Datum::Text(value)) = (back, value) else {
                    panic!("both are texts")
                };
                assert_eq!(back, value);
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
}
