//! Converts outgoing messages to the client encoding.
//!
//! All messages are written in UTF-8. For any other client encoding, their strings are converted in
//! the output buffer before sending. COPY data is not converted, because COPY has its own encoding.

use cortex_catalog::OutputColumn;
use cortex_errors::PgError;
use cortex_session_api::message::Formats;
use cortex_shard_api::encoding::{Encoding, TextConversion, convert_value};

/// The types and formats of a DataRow's fields.
#[derive(Clone, Copy)]
pub(crate) struct Columns<'a> {
    pub columns: &'a [OutputColumn],
    pub formats: &'a Formats,
}

/// Handling of a character that the client encoding cannot represent.
#[derive(Clone, Copy)]
pub(crate) enum Unconvertible<'a> {
    /// An error in rows and row descriptions. Other messages get a question mark, so that error
    /// messages are always delivered.
    Refuse(Option<Columns<'a>>),
    /// A question mark everywhere.
    Replace,
}

/// Converts the messages from byte `from` on. After an error, the buffer ends before the message
/// that could not be converted.
pub(crate) fn translate(
    out: &mut Vec<u8>,
    from: usize,
    encoding: Encoding,
    unfit: Unconvertible<'_>,
) -> Result<(), PgError> {
    if out[from..].is_ascii() {
        return Ok(());
    }
    let source = out.split_off(from);
    let mut rest = &source[..];
    while let Some((&head, after)) = rest.split_first_chunk::<5>() {
        let [kind, length @ ..] = head;
        let length = (u32::from_be_bytes(length) as usize).saturating_sub(4).min(after.len());
        let (body, next) = after.split_at(length);
        rest = next;
        let start = out.len();
        out.extend_from_slice(&head);
        let done = match (kind, unfit) {
            (b'D', Unconvertible::Refuse(Some(columns))) => row(body, columns, encoding, out),
            (b'T', _) => {
                description(body, encoding, matches!(unfit, Unconvertible::Refuse(_)), out)
            }
            // A process ID, then two strings.
            (b'A', _) if let Some((process_id, strings)) = body.split_first_chunk::<4>() => {
                out.extend_from_slice(process_id);
                encoding.encode_lossy(&String::from_utf8_lossy(strings), out);
                Ok(())
            }
            // These hold only NUL-terminated strings and ASCII bytes.
            (b'E' | b'N' | b'S' | b'C', _) => {
                encoding.encode_lossy(&String::from_utf8_lossy(body), out);
                Ok(())
            }
            _ => {
                out.extend_from_slice(body);
                Ok(())
            }
        };
        if let Err(error) = done {
            out.truncate(start);
            return Err(error);
        }
        let length = (out.len() - start - 1) as u32;
        out[start + 1..start + 5].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

/// Converts a DataRow: the field count, then length-prefixed fields.
fn row(
    body: &[u8],
    Columns { columns, formats }: Columns<'_>,
    encoding: Encoding,
    out: &mut Vec<u8>,
) -> Result<(), PgError> {
    let conversion = TextConversion::ToClient(encoding);
    let (count, mut rest) = body.split_at(2);
    out.extend_from_slice(count);
    for (index, column) in columns.iter().enumerate() {
        let Some((length, after)) = rest.split_first_chunk::<4>() else { break };
        out.extend_from_slice(length);
        // NULL is a length of -1.
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0);
        let (field, after) = after.split_at(length);
        rest = after;
        let start = out.len();
        if formats.is_binary(index) {
            convert_value(column.ty.ty, field, conversion, out)?;
        } else {
            conversion.apply(field, out)?;
        }
        if !field.is_empty() {
            let length = (out.len() - start) as u32;
            out[start - 4..start].copy_from_slice(&length.to_be_bytes());
        }
    }
    Ok(())
}

/// RowDescription: the number of columns, each a name and numbers.
fn description(
    body: &[u8],
    encoding: Encoding,
    refuses: bool,
    out: &mut Vec<u8>,
) -> Result<(), PgError> {
    /// Bytes after a name: table, column, type, length, modifier, format.
    const NUMBERS: usize = 18;
    let (count, mut rest) = body.split_at(2);
    out.extend_from_slice(count);
    while let Some(end) = memchr::memchr(0, rest) {
        let name = String::from_utf8_lossy(&rest[..end]);
        if refuses {
            encoding.encode(&name, out)?;
        } else {
            encoding.encode_lossy(&name, out);
        }
        let next = (end + 1 + NUMBERS).min(rest.len());
        out.extend_from_slice(&rest[end..next]);
        rest = &rest[next..];
    }
    Ok(())
}
