//! Converts the encoding of text inside binary values, as PostgreSQL's send and recv functions do.

use crate::{SqlType, ValueError};

use super::Encoding;

/// Direction of a conversion.
#[derive(Clone, Copy, Debug)]
pub enum TextConversion {
    FromClient(Encoding),
    ToClient(Encoding),
}

impl TextConversion {
    /// Appends the converted text.
    pub fn apply(self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), ValueError> {
        match self {
            TextConversion::FromClient(encoding) => {
                out.extend_from_slice(encoding.decode(bytes)?.as_bytes());
                Ok(())
            }
            TextConversion::ToClient(encoding) => {
                encoding.encode(crate::value::binary::check_text(bytes)?, out)
            }
        }
    }
}

/// Appends a binary value with its text converted. Malformed bytes are appended unchanged, so that
/// the decoder reports the error.
pub fn convert_value(
    ty: SqlType,
    bytes: &[u8],
    conversion: TextConversion,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    match (ty, bytes) {
        (
            SqlType::Text
            | SqlType::Varchar
            | SqlType::Bpchar
            | SqlType::Name
            | SqlType::Citext
            | SqlType::Aclitem
            | SqlType::PgNodeTree
            | SqlType::Unknown
            | SqlType::Json,
            text,
        ) => conversion.apply(text, out),
        (SqlType::Jsonb | SqlType::Jsonpath, [version, text @ ..]) => {
            out.push(*version);
            conversion.apply(text, out)
        }
        (SqlType::Array(_) | SqlType::Hstore | SqlType::Record, _) => {
            let start = out.len();
            let converted = match ty {
                SqlType::Array(element) => convert_array(*element, bytes, conversion, out)?,
                SqlType::Record => convert_record(bytes, conversion, out)?,
                _ => convert_hstore(bytes, conversion, out)?,
            };
            if converted.is_none() {
                out.truncate(start);
                out.extend_from_slice(bytes);
            }
            Ok(())
        }
        _ => {
            out.extend_from_slice(bytes);
            Ok(())
        }
    }
}

/// Converts an array: dimensions, flags, element OID, each dimension's length and lower bound, then
/// length-prefixed elements. Returns `None` if the array is malformed.
fn convert_array(
    element: SqlType,
    bytes: &[u8],
    conversion: TextConversion,
    out: &mut Vec<u8>,
) -> Result<Option<()>, ValueError> {
    let Some(Some(dimensions)) = number(bytes) else { return Ok(None) };
    let head = dimensions.saturating_mul(8).saturating_add(12);
    let Some((head, rest)) = bytes.split_at_checked(head) else { return Ok(None) };
    out.extend_from_slice(head);
    convert_values(element, rest, conversion, out)
}

/// Converts the number of fields, followed by each field's type, length and value.
fn convert_record(
    bytes: &[u8],
    conversion: TextConversion,
    out: &mut Vec<u8>,
) -> Result<Option<()>, ValueError> {
    let Some((count, mut rest)) = bytes.split_at_checked(4) else { return Ok(None) };
    out.extend_from_slice(count);
    while let Some((oid, after)) = rest.split_first_chunk::<4>() {
        let length = number(after).flatten().unwrap_or(0);
        let Some((field, after)) = after.split_at_checked(4 + length) else { return Ok(None) };
        let ty = SqlType::from_stored_oid(u32::from_be_bytes(*oid)).unwrap_or(SqlType::Bytea);
        out.extend_from_slice(oid);
        convert_values(ty, field, conversion, out)?;
        rest = after;
    }
    Ok(Some(()))
}

/// Converts the number of pairs, followed by length-prefixed keys and values.
fn convert_hstore(
    bytes: &[u8],
    conversion: TextConversion,
    out: &mut Vec<u8>,
) -> Result<Option<()>, ValueError> {
    let Some((count, rest)) = bytes.split_at_checked(4) else { return Ok(None) };
    out.extend_from_slice(count);
    convert_values(SqlType::Text, rest, conversion, out)
}

/// Reads a length. The inner `None` is the length of NULL.
fn number(bytes: &[u8]) -> Option<Option<usize>> {
    let number = bytes.first_chunk::<4>().map(|bytes| i32::from_be_bytes(*bytes));
    number.map(|number| usize::try_from(number).ok())
}

/// Converts length-prefixed values up to the end of the input.
fn convert_values(
    ty: SqlType,
    mut rest: &[u8],
    conversion: TextConversion,
    out: &mut Vec<u8>,
) -> Result<Option<()>, ValueError> {
    while !rest.is_empty() {
        let Some(length) = number(rest) else { return Ok(None) };
        let Some(length) = length else {
            // NULL
            out.extend_from_slice(&rest[..4]);
            rest = &rest[4..];
            continue;
        };
        let Some((value, after)) = rest[4..].split_at_checked(length) else { return Ok(None) };
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        convert_value(ty, value, conversion, out)?;
        let length = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        rest = after;
    }
    Ok(Some(()))
}
