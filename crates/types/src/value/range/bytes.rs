//! The wire, stored and key forms of ranges and multiranges (docs/format/rows.md, keys.md).

use super::{Bound, RangeValue, Span};
use crate::{
    error::ValueError,
    key::{KeyOrder, decode_datum, encode_datum, malformed},
    row::{read_value, write_value},
    types::{RangeType, SqlType},
    value::{
        Datum,
        binary::{self, reader::Reader},
    },
};

// The flags that begin a range in PostgreSQL's wire format.
const EMPTY: u8 = 1;
const INCLUSIVE: [u8; 2] = [2, 4];
const ABSENT: [u8; 2] = [8, 16];

/// In a key, each span begins with this byte, and `KEY_END` follows the last.
const KEY_SPAN: u8 = 1;
const KEY_END: u8 = 0;

/// Appends what `write` appends, after its length.
fn with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    write(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn counted<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], ValueError> {
    let length = u32::from_be_bytes(reader.take()?);
    reader.slice(length as usize)
}

fn write_span(span: &Span, out: &mut Vec<u8>, write: fn(&Bound, &mut Vec<u8>)) {
    let flags = out.len();
    out.push(0);
    for (side, bound) in [&span.lower, &span.upper].into_iter().enumerate() {
        if bound.value.is_null() {
            out[flags] |= ABSENT[side];
        } else {
            out[flags] |= INCLUSIVE[side] * u8::from(bound.is_inclusive);
            with_length(out, |out| write(bound, out));
        }
    }
}

fn read_span(
    reader: &mut Reader<'_>,
    ty: SqlType,
    read: fn(&[u8], SqlType) -> Result<Datum, ValueError>,
) -> Result<Option<Span>, ValueError> {
    let [flags] = reader.take()?;
    if flags & EMPTY != 0 {
        return Ok(None);
    }
    let mut bound = |side: usize| {
        let is_absent = flags & ABSENT[side] != 0;
        let value = if is_absent { Datum::Null } else { read(counted(reader)?, ty)? };
        Ok::<_, ValueError>((value, flags & INCLUSIVE[side] != 0))
    };
    Ok(Some(Span::new(ty, bound(0)?, bound(1)?)))
}

pub(crate) fn write_stored(value: &RangeValue, out: &mut Vec<u8>) {
    for span in &value.spans {
        write_span(span, out, |bound, out| write_value(out, &bound.value));
    }
}

pub(crate) fn read_stored(bytes: &[u8], ty: RangeType) -> Result<Datum, ValueError> {
    let (mut reader, mut spans) = (Reader(bytes), Vec::new());
    while !reader.0.is_empty() {
        let span = read_span(&mut reader, ty.subtype(), read_value);
        spans.extend(span.map_err(|_| crate::row::malformed())?);
    }
    Ok(RangeValue { is_multirange: ty.is_multirange(), spans }.into())
}

pub(crate) fn encode_binary(value: &RangeValue, out: &mut Vec<u8>) {
    let write = |span: &Span, out: &mut Vec<u8>| {
        write_span(span, out, |bound, out| binary::encode(&bound.value, bound.ty, out));
    };
    match (value.is_multirange, value.spans.first()) {
        (false, None) => out.push(EMPTY),
        (false, Some(span)) => write(span, out),
        (true, _) => {
            out.extend((value.spans.len() as u32).to_be_bytes());
            value.spans.iter().for_each(|span| with_length(out, |out| write(span, out)));
        }
    }
}

pub(crate) fn decode_binary(bytes: &[u8], ty: RangeType) -> Result<Datum, ValueError> {
    let range = |bytes: &[u8]| {
        let mut reader = Reader(bytes);
        let span = read_span(&mut reader, ty.subtype(), |bytes, ty| binary::decode(ty, bytes))?;
        reader.end()?;
        span.map_or(Ok(None), |it| it.checked(ty))
    };
    let mut spans = Vec::new();
    if ty.is_multirange() {
        let mut reader = Reader(bytes);
        for _ in 0..u32::from_be_bytes(reader.take()?) {
            spans.extend(range(counted(&mut reader)?)?);
        }
        reader.end()?;
    } else {
        spans.extend(range(bytes)?);
    }
    Ok(RangeValue::union(ty.is_multirange(), spans).into())
}

/// An absent lower bound sorts first, and an absent upper bound last.
const fn order_of(is_lower: bool) -> KeyOrder {
    KeyOrder { descending: false, nulls_first: is_lower }
}

pub(crate) fn encode_key(value: &RangeValue, out: &mut Vec<u8>) {
    for bound in value.bounds() {
        out.extend(bound.is_lower.then_some(KEY_SPAN));
        encode_datum(out, &bound.value, bound.ty, order_of(bound.is_lower));
        out.push(u8::from(bound.is_inclusive != bound.is_lower));
    }
    out.push(KEY_END);
}

/// Decodes the ascending key that `bytes` start with, and returns its length too.
pub(crate) fn decode_key(bytes: &[u8], ty: RangeType) -> Result<(Datum, usize), ValueError> {
    let (mut at, mut spans) = (0, Vec::new());
    while *bytes.get(at).ok_or_else(malformed)? != KEY_END {
        at += 1;
        let mut bound = |is_lower: bool| {
            let (value, length) = decode_datum(&bytes[at..], ty.subtype(), order_of(is_lower))?;
            let is_after = *bytes.get(at + length).ok_or_else(malformed)? != 0;
            at += length + 1;
            Ok::<_, ValueError>((value, is_after != is_lower))
        };
        spans.push(Span::new(ty.subtype(), bound(true)?, bound(false)?));
    }
    Ok((RangeValue { is_multirange: ty.is_multirange(), spans }.into(), at + 1))
}
