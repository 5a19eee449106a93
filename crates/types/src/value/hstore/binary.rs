//! The wire form of hstore: `[pairs i32]`, then key and value of each as `[length i32][text]`; -1 for NULL.

use std::borrow::Cow;

use crate::{
    error::ValueError,
    value::{
        Datum,
        binary::reader::{PREALLOCATE_MAX, Reader, text},
        hstore::{PAIRS_MAX, null_key, of_pairs, pairs, too_many},
    },
};

pub(super) fn decode(bytes: &[u8]) -> Result<Datum, ValueError> {
    let mut reader = Reader(bytes);
    let given = i32::from_be_bytes(reader.take()?);
    let count = usize::try_from(given).ok().filter(|count| *count <= PAIRS_MAX);
    let count = count.ok_or_else(|| too_many(given))?;
    let mut pairs = Vec::with_capacity(count.min(PREALLOCATE_MAX));
    for _ in 0..count {
        let key = string(&mut reader)?.ok_or_else(null_key)?;
        pairs.push((key, string(&mut reader)?));
    }
    reader.end()?;
    of_pairs(pairs)
}

fn string<'a>(reader: &mut Reader<'a>) -> Result<Option<Cow<'a, str>>, ValueError> {
    match usize::try_from(i32::from_be_bytes(reader.take()?)) {
        Ok(length) => Ok(Some(text(reader.slice(length)?)?.into())),
        Err(_) => Ok(None),
    }
}

pub(super) fn encode(value: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(&(pairs(value).count() as i32).to_be_bytes());
    for (key, value) in pairs(value) {
        for text in [Some(key), value] {
            match text {
                Some(text) => {
                    out.extend_from_slice(&(text.len() as i32).to_be_bytes());
                    out.extend_from_slice(text.as_bytes());
                }
                None => out.extend_from_slice(&(-1_i32).to_be_bytes()),
            }
        }
    }
}
