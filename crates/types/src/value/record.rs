//! Row values: `ROW(1, 'a b')`, or the whole row of a relation.
//!
//! A record is a `Datum::Text` that contains the name, type and value of each field, so it needs
//! no catalog to be printed, compared or sent. A column can store records of a named type
//! (`row_type`).
//!
//! The first character is the nesting depth, counted from `a`. Each field follows as
//! `OID:LENGTH:NAME` and one of `-` for NULL, `tLENGTH:TEXT` or `xLENGTH:HEX`. Values have the
//! form that they have in a stored row.
//!
//! Fragments from gateways before protocol version 11 create records as their output text,
//! `(1,"a b")`. Such a record has no fields here and prints unchanged.

use std::fmt::Write;

use super::{
    Datum, ValueSettings, binary,
    text::{self, spaces},
};
use crate::{
    error::{ValueError, ValueErrorKind},
    key::{KeyOrder, encode_datum},
    row::{read_value, write_value},
    types::SqlType,
};

/// Maximum nesting of records and arrays of records. Each level doubles the quotes in the output.
const DEPTH_MAX: u8 = 20;

/// Maximum size of a record, as for strings.
const BYTES_MAX: usize = 0x3fff_ffff;

/// Ends a record's key. It sorts before the first byte of every field.
const KEY_END: u8 = 0;

/// Returns the name of the object that a value of a `reg*` type refers to.
pub type ObjectNames<'a> = &'a dyn Fn(SqlType, u32) -> Option<String>;

/// One field of a record.
#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    pub name: &'a str,
    pub ty: SqlType,
    stored: Stored<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Stored<'a> {
    Null,
    Text(&'a str),
    Hex(&'a str),
}

impl Field<'_> {
    pub fn is_null(&self) -> bool {
        matches!(self.stored, Stored::Null)
    }

    /// Decodes the value. `build` has written it, so only a corrupt record yields NULL instead.
    pub fn value(&self) -> Datum {
        let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
        let value = match self.stored {
            Stored::Null => return Datum::Null,
            Stored::Text(text) => read_value(text.as_bytes(), self.ty),
            Stored::Hex(hex) => {
                let byte = |pair: &[u8]| pair.iter().fold(0, |byte, it| (byte << 4) | digit(*it));
                read_value(&hex.as_bytes().chunks(2).map(byte).collect::<Vec<u8>>(), self.ty)
            }
        };
        value.unwrap_or_default()
    }
}

/// Builds a record from the name, type and value of each field.
pub fn build<'a>(
    fields: impl IntoIterator<Item = (&'a str, SqlType, &'a Datum)>,
) -> Result<Datum, ValueError> {
    let too_large = |message| Err(ValueError::new(ValueErrorKind::LimitExceeded, message));
    let (mut record, mut bytes, mut deepest) = (String::from("a"), Vec::new(), 0);
    // Writing to a String cannot fail.
    for (name, ty, value) in fields {
        _ = write!(record, "{}:{}:{name}", ty.oid(), name.len());
        if value.is_null() {
            record.push('-');
            continue;
        }
        deepest = deepest.max(depth(value, ty));
        bytes.clear();
        write_value(&mut bytes, value);
        match std::str::from_utf8(&bytes) {
            Ok(text) if !bytes.contains(&0) => _ = write!(record, "t{}:{text}", text.len()),
            _ => {
                _ = write!(record, "x{}:", 2 * bytes.len());
                let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                record.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
            }
        }
        if record.len() > BYTES_MAX {
            return too_large(format!("row value is larger than {BYTES_MAX} bytes"));
        }
    }
    if deepest >= DEPTH_MAX {
        return too_large(format!("row values are nested more than {DEPTH_MAX} levels deep"));
    }
    record.replace_range(..1, char::from(b'a' + deepest).encode_utf8(&mut [0; 4]));
    Ok(Datum::Text(record.into()))
}

/// Counts the levels of records and arrays of records in a value.
fn depth(value: &Datum, ty: SqlType) -> u8 {
    match (value, ty) {
        (Datum::Text(record), SqlType::Record) => {
            record.bytes().next().map_or(0, |first| first.saturating_sub(b'a')) + 1
        }
        (Datum::Array(array), SqlType::Array(SqlType::Record)) => {
            array.elements.iter().map(|it| depth(it, SqlType::Record)).max().unwrap_or(0) + 1
        }
        _ => 0,
    }
}

/// Iterates over the fields of a record.
pub fn fields(record: &str) -> impl Iterator<Item = Field<'_>> {
    fn counted(text: &str) -> Option<(&str, &str)> {
        let (length, rest) = text.split_once(':')?;
        rest.split_at_checked(length.parse().ok()?)
    }
    let mut rest = record.get(1..).filter(|_| !is_output_text(record)).unwrap_or_default();
    std::iter::from_fn(move || {
        let (oid, after) = rest.split_once(':')?;
        let ty = SqlType::from_stored_oid(oid.parse().ok()?)?;
        let (name, after) = counted(after)?;
        let (stored, after) = match after.split_at_checked(1)? {
            ("t", after) => counted(after).map(|(text, after)| (Stored::Text(text), after))?,
            ("x", after) => counted(after).map(|(hex, after)| (Stored::Hex(hex), after))?,
            (_, after) => (Stored::Null, after),
        };
        rest = after;
        Some(Field { name, ty, stored })
    })
}

fn is_output_text(record: &str) -> bool {
    record.starts_with('(')
}

/// True for records and arrays of records.
pub fn is_in(ty: SqlType) -> bool {
    matches!(ty, SqlType::Record | SqlType::Array(SqlType::Record))
}

/// Appends the output text of a value, with names for the `reg*` values in it.
pub fn format(
    value: &Datum,
    ty: SqlType,
    settings: &ValueSettings,
    names: ObjectNames<'_>,
    out: &mut String,
) {
    let shown = |value: &Datum, ty: SqlType| {
        let mut shown = String::new();
        format(value, ty, settings, names, &mut shown);
        shown
    };
    match (value, ty) {
        (Datum::Text(record), SqlType::Record) => format_fields(record, settings, names, out),
        (Datum::Oid(0), _) if ty.names_object() => out.push_str(ty.no_object()),
        (Datum::Oid(oid), _) if ty.names_object() => {
            out.push_str(&names(ty, *oid).unwrap_or_else(|| oid.to_string()));
        }
        (Datum::Array(array), SqlType::Array(element)) if is_in(ty) || element.names_object() => {
            let texts = array.elements.iter().map(|value| match value {
                Datum::Null => Datum::Null,
                value => Datum::Text(shown(value, *element).into()),
            });
            let texts = Datum::Array(Box::new(array.with_elements(SqlType::Text, texts.collect())));
            text::format(&texts, SqlType::Array(&SqlType::Text), settings, out);
        }
        _ => text::format(value, ty, settings, out),
    }
}

pub(super) fn format_fields(
    record: &str,
    settings: &ValueSettings,
    names: ObjectNames<'_>,
    out: &mut String,
) {
    if is_output_text(record) {
        return out.push_str(record);
    }
    let mut shown = String::new();
    out.push('(');
    for (index, field) in fields(record).enumerate() {
        if index > 0 {
            out.push(',');
        }
        if !field.is_null() {
            shown.clear();
            format(&field.value(), field.ty, settings, names, &mut shown);
            push_quoted(&shown, b"\"\\(),", out);
        }
    }
    out.push(')');
}

/// Appends a text, in quotes if it is empty or has a space or one of the `special` bytes.
pub(super) fn push_quoted(field: &str, special: &[u8], out: &mut String) {
    let is_special = |byte| special.contains(&byte) || spaces::is_space(byte);
    if !field.is_empty() && !field.bytes().any(is_special) {
        return out.push_str(field);
    }
    out.push('"');
    for c in field.chars() {
        if matches!(c, '"' | '\\') {
            out.push(c);
        }
        out.push(c);
    }
    out.push('"');
}

/// Appends the binary wire form: the number of fields, then each field's type, length and value.
pub(super) fn encode_binary(record: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(&(fields(record).count() as u32).to_be_bytes());
    for field in fields(record) {
        out.extend_from_slice(&field.ty.oid().to_be_bytes());
        let start = out.len();
        out.extend_from_slice(&(-1i32).to_be_bytes());
        if !field.is_null() {
            binary::encode(&field.value(), field.ty, out);
            let length = (out.len() - start - 4) as u32;
            out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        }
    }
}

/// Appends bytes that order records field by field, with NULL last. Names do not count.
pub(crate) fn encode_key(record: &str, out: &mut Vec<u8>) {
    if is_output_text(record) {
        encode_datum(out, &Datum::Text(record.into()), SqlType::Text, KeyOrder::default());
    }
    for field in fields(record) {
        encode_datum(out, &field.value(), field.ty, KeyOrder::default());
    }
    out.push(KEY_END);
}
