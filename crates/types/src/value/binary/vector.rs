//! Wire forms of vectors (as pgvector's) and bit strings (as PostgreSQL's).

use half::f16;

use super::reader::{Reader, invalid};
use crate::{
    error::ValueError,
    types::SqlType,
    value::{
        BitString, Datum, SparseVector, bits,
        vector::{self, SPARSE_ELEMENTS_MAX, check_dimensions, limit, refused},
    },
};

/// `[dimensions i16][0 i16][elements f32 each]`
pub(super) fn decode_vector(bytes: &[u8]) -> Result<Datum, ValueError> {
    let (mut reader, dimensions) = dense_header(bytes, SqlType::Vector)?;
    let values = (0..dimensions)
        .map(|_| Ok(f32::from_be_bytes(reader.take()?)))
        .collect::<Result<Box<[f32]>, ValueError>>()?;
    reader.end()?;
    vector::dense(values)
}

/// `[dimensions i16][0 i16][elements f16 each]`
pub(super) fn decode_halfvec(bytes: &[u8]) -> Result<Datum, ValueError> {
    let (mut reader, dimensions) = dense_header(bytes, SqlType::Halfvec)?;
    let values = (0..dimensions)
        .map(|_| Ok(f16::from_be_bytes(reader.take()?)))
        .collect::<Result<Box<[f16]>, ValueError>>()?;
    reader.end()?;
    vector::half(values)
}

fn dense_header(bytes: &[u8], ty: SqlType) -> Result<(Reader<'_>, usize), ValueError> {
    let mut reader = Reader(bytes);
    let dimensions = i16::from_be_bytes(reader.take()?);
    let unused = i16::from_be_bytes(reader.take()?);
    let dimensions = usize::try_from(dimensions).unwrap_or(0);
    check_dimensions(ty, dimensions)?;
    check_unused(i32::from(unused))?;
    Ok((reader, dimensions))
}

fn check_unused(unused: i32) -> Result<(), ValueError> {
    match unused {
        0 => Ok(()),
        _ => Err(refused(format!("expected unused to be 0, not {unused}"))),
    }
}

/// `[dimensions i32][elements i32][0 i32][indices from 0, i32 each][values f32 each]`
pub(super) fn decode_sparsevec(bytes: &[u8]) -> Result<Datum, ValueError> {
    let mut reader = Reader(bytes);
    let dimensions = u32::try_from(i32::from_be_bytes(reader.take()?)).unwrap_or(0);
    let count = i32::from_be_bytes(reader.take()?);
    let unused = i32::from_be_bytes(reader.take()?);
    // Report invalid dimensions first.
    SparseVector::new(dimensions, [])?;
    let count = usize::try_from(count)
        .map_err(|_| refused("sparsevec cannot have negative number of elements"))?;
    if count > SPARSE_ELEMENTS_MAX {
        return Err(vector::too_many_elements());
    }
    if count > dimensions as usize {
        return Err(limit("sparsevec cannot have more elements than dimensions"));
    }
    check_unused(unused)?;
    let indices = (0..count)
        // A negative index is out of bounds as an unsigned one.
        .map(|_| Ok(u32::from_be_bytes(reader.take()?)))
        .collect::<Result<Vec<u32>, ValueError>>()?;
    let mut elements = Vec::with_capacity(count);
    for index in indices {
        let value = f32::from_be_bytes(reader.take()?);
        if value == 0.0 {
            return Err(refused("binary representation of sparsevec cannot contain zero values"));
        }
        elements.push((index, value));
    }
    reader.end()?;
    Ok(Datum::Sparsevec(Box::new(SparseVector::new(dimensions, elements)?)))
}

/// `[length in bits i32][bytes]`
pub(super) fn decode_bits(bytes: &[u8]) -> Result<Datum, ValueError> {
    let mut reader = Reader(bytes);
    let length = u32::try_from(i32::from_be_bytes(reader.take()?))
        .ok()
        .filter(|length| *length <= bits::LENGTH_MAX)
        .ok_or_else(|| invalid("invalid length in external bit string".into()))?;
    let bytes = reader.slice(length.div_ceil(8) as usize)?;
    reader.end()?;
    Ok(Datum::Bit(Box::new(BitString::new(length, bytes))))
}

pub(super) fn encode(value: &Datum, out: &mut Vec<u8>) {
    match value {
        Datum::Vector(values) => {
            out.extend_from_slice(&(values.len() as i16).to_be_bytes());
            out.extend_from_slice(&[0; 2]);
            for value in values {
                out.extend_from_slice(&value.to_be_bytes());
            }
        }
        Datum::Halfvec(values) => {
            out.extend_from_slice(&(values.len() as i16).to_be_bytes());
            out.extend_from_slice(&[0; 2]);
            for value in values {
                out.extend_from_slice(&value.to_be_bytes());
            }
        }
        Datum::Sparsevec(vector) => {
            out.extend_from_slice(&vector.dimensions().to_be_bytes());
            out.extend_from_slice(&(vector.values().len() as i32).to_be_bytes());
            out.extend_from_slice(&[0; 4]);
            for index in vector.indices() {
                out.extend_from_slice(&index.to_be_bytes());
            }
            for value in vector.values() {
                out.extend_from_slice(&value.to_be_bytes());
            }
        }
        Datum::Bit(bits) => {
            out.extend_from_slice(&bits.len().to_be_bytes());
            out.extend_from_slice(bits.bytes());
        }
        _ => debug_assert!(false, "{} has no binary format", value.variant_name()),
    }
}
