//! Encodes length-prefixed values in binary format, as PostgreSQL's send functions do.

use cortex_shard_api::{Datum, SqlType, value};

use super::text::{null, raw};

/// Writes a fixed-width value that is already in network byte order.
#[inline]
pub(crate) fn fixed<const N: usize>(out: &mut Vec<u8>, bytes: [u8; N]) {
    out.extend_from_slice(&(N as u32).to_be_bytes());
    out.extend_from_slice(&bytes);
}

/// Writes a jsonb value: version 1, then the text.
pub(crate) fn jsonb(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as u32 + 1).to_be_bytes());
    out.push(1);
    out.extend_from_slice(text.as_bytes());
}

/// Writes one value in the binary format of the column's type. A value of another type goes through
/// `value::binary`, which uses the width of the column's type.
#[inline]
pub(crate) fn datum(
    out: &mut Vec<u8>,
    ty: SqlType,
    datum: &Datum,
    settings: &value::ValueSettings,
) {
    match (ty, datum) {
        (_, Datum::Null) => null(out),
        (SqlType::Int4, Datum::Int4(value)) => fixed(out, value.to_be_bytes()),
        (SqlType::Int8, Datum::Int8(value)) => fixed(out, value.to_be_bytes()),
        (SqlType::Text | SqlType::Varchar | SqlType::Bpchar, Datum::Text(text)) => {
            raw(out, text.as_bytes());
        }
        (_, _) => {
            let start = out.len();
            out.extend_from_slice(&[0; 4]);
            value::binary::encode(&value::tid::with_handles(datum, ty, settings), ty, out);
            let length = (out.len() - start - 4) as u32;
            out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        }
    }
}
