//! Encodes vectors and bit strings in keys, in the btree order of pgvector and PostgreSQL.
//!
//! Elements are finite, so no element has the bytes `00 00`. These bytes terminate a dense vector,
//! so a prefix sorts before a longer vector. A sparse vector sorts like its dense equivalent.

use half::f16;

use super::{
    floats::{f32_of_ordered, ordered_f32},
    malformed, strings,
};
use crate::{
    error::ValueError,
    value::{BitString, SparseVector},
};

/// Marks what follows a run of zeros in a sparse vector: a negative element (or the end), or a
/// positive one.
const BELOW: u8 = 0x01;
const ABOVE: u8 = 0x02;

/// `[BELOW or ABOVE][index u32][value u32]`
const SPARSE_ELEMENT: usize = 9;

pub(super) fn encode_vector(out: &mut Vec<u8>, values: &[f32]) {
    for value in values {
        out.extend_from_slice(&ordered_f32(*value).to_be_bytes());
    }
    out.extend_from_slice(&[0; 4]);
}

pub(super) fn encode_halfvec(out: &mut Vec<u8>, values: &[f16]) {
    for value in values {
        let bits = if *value == f16::ZERO { 0 } else { value.to_bits() };
        let ordered = if bits >> 15 == 1 { !bits } else { bits | 1 << 15 };
        out.extend_from_slice(&ordered.to_be_bytes());
    }
    out.extend_from_slice(&[0; 2]);
}

pub(super) fn encode_sparsevec(out: &mut Vec<u8>, vector: &SparseVector) {
    for (is_above, index, value) in vector.order() {
        out.push(if is_above { ABOVE } else { BELOW });
        out.extend_from_slice(&index.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}

/// The bytes, then how many bits of the last one count.
pub(super) fn encode_bits(out: &mut Vec<u8>, bits: &BitString) {
    strings::encode_bytes(out, bits.bytes());
    out.push(8 - bits.n_unused());
}

pub(super) fn vector_len(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    dense_len::<4>(bytes, flip)
}

pub(super) fn halfvec_len(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    dense_len::<2>(bytes, flip)
}

fn dense_len<const N: usize>(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    let n_elements = bytes.as_chunks::<N>().0.iter().position(|element| *element == [flip; N]);
    Ok((n_elements.ok_or_else(malformed)? + 1) * N)
}

pub(super) fn sparsevec_len(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    let elements = bytes.as_chunks::<SPARSE_ELEMENT>().0;
    let n_elements = elements.iter().position(|element| element[5..] == [flip; 4]);
    Ok((n_elements.ok_or_else(malformed)? + 1) * SPARSE_ELEMENT)
}

/// `bytes` is exactly one ascending value, here and below.
pub(super) fn decode_vector(bytes: &[u8]) -> Result<Box<[f32]>, ValueError> {
    let (_end, elements) = bytes.as_chunks::<4>().0.split_last().ok_or_else(malformed)?;
    Ok(elements.iter().map(|element| f32_of_ordered(u32::from_be_bytes(*element))).collect())
}

pub(super) fn decode_halfvec(bytes: &[u8]) -> Result<Box<[f16]>, ValueError> {
    let (_end, elements) = bytes.as_chunks::<2>().0.split_last().ok_or_else(malformed)?;
    let half = |ordered: u16| if ordered >> 15 == 1 { ordered & !(1 << 15) } else { !ordered };
    Ok(elements.iter().map(|element| f16::from_bits(half(u16::from_be_bytes(*element)))).collect())
}

pub(super) fn decode_sparsevec(bytes: &[u8]) -> Result<SparseVector, ValueError> {
    let word = |bytes: &[u8]| bytes.first_chunk::<4>().map_or(0, |word| u32::from_be_bytes(*word));
    let elements = bytes.as_chunks::<SPARSE_ELEMENT>().0;
    let (end, elements) = elements.split_last().ok_or_else(malformed)?;
    let elements = elements.iter().map(|element| {
        let index = word(&element[1..]);
        (if element[0] == BELOW { index } else { !index }, f32_of_ordered(word(&element[5..])))
    });
    SparseVector::new(word(&end[1..]), elements)
}

pub(super) fn decode_bits(bytes: &[u8]) -> Result<BitString, ValueError> {
    let (decoded, end) = strings::decode_bytes(bytes)?;
    let n_unused = bytes
        .get(end)
        .and_then(|n_used| 8u32.checked_sub(u32::from(*n_used)))
        .ok_or_else(malformed)?;
    let len = (decoded.len() as u32 * 8).checked_sub(n_unused).ok_or_else(malformed)?;
    Ok(BitString::new(len, decoded))
}
