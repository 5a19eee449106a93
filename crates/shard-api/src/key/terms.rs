//! The entries of inverted indexes, and searches in them (docs/format/keys.md).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{KeyOrder, STORAGE_LEN, datum_len, encode_datum, malformed, storage_prefix};
use crate::{Datum, SqlType, ValueError, descriptor::IndexDescriptor};

/// A longer term is stored as this many bytes and a hash of the rest.
pub const TERM_BYTES_MAX: usize = 120;
/// The bytes that end a term.
const END_LEN: usize = 2;

/// The entries of one term, or of all terms that begin alike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term {
    /// The bytes that the keys of the entries begin with.
    pub start: Bytes,
    /// False if the row key follows `start` directly.
    pub is_prefix: bool,
}

/// A condition on a row: it has at least `n_needed` of the terms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clause {
    pub terms: Vec<Term>,
    pub n_needed: usize,
}

/// Continues a hash with more bytes. The results are stored.
pub fn hash(seed: u64, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, seed)
}

/// Appends the bytes that the entries of a term begin with.
fn push_start(out: &mut Vec<u8>, index: &IndexDescriptor, place: usize, term: &[u8]) {
    let stored = match term.split_at(term.len().min(TERM_BYTES_MAX)) {
        (head, []) => head.to_vec(),
        (head, rest) => [head, &hash(0, rest).to_be_bytes()].concat(),
    };
    out.extend(storage_prefix(index.storage));
    out.push(place as u8);
    encode_datum(out, &Datum::Bytea(stored.into()), SqlType::Bytea, KeyOrder::default());
}

/// Replaces `key` with the key of a row's entry for a term of the index key at `place`.
pub fn write_entry(
    key: &mut Vec<u8>,
    index: &IndexDescriptor,
    place: usize,
    term: &[u8],
    row_key: &[u8],
) {
    key.clear();
    push_start(key, index, place, term);
    key.extend_from_slice(row_key.get(STORAGE_LEN..).unwrap_or_default());
}

impl Term {
    /// Returns a term of the key at `place` in an index.
    pub fn new(index: &IndexDescriptor, place: usize, term: &[u8], is_prefix: bool) -> Term {
        let term = if is_prefix { &term[..term.len().min(TERM_BYTES_MAX)] } else { term };
        let mut start = Vec::new();
        push_start(&mut start, index, place, term);
        start.truncate(start.len() - if is_prefix { END_LEN } else { 0 });
        Term { start: start.into(), is_prefix }
    }

    /// Returns the key of this term's entry for a row.
    pub fn entry(&self, row_key: &[u8]) -> Bytes {
        [&self.start, row_key.get(STORAGE_LEN..).unwrap_or_default()].concat().into()
    }
}

/// Returns the offset in an entry's key at which the row key begins.
pub fn end_of_term(key: &[u8]) -> Result<usize, ValueError> {
    let term = key.get(STORAGE_LEN + 1..).ok_or_else(malformed)?;
    Ok(STORAGE_LEN + 1 + datum_len(term, SqlType::Bytea, KeyOrder::default())?)
}
