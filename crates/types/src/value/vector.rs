//! Vector values: the sparse representation, validation with pgvector's limits and messages, and
//! serialization of `halfvec`.
//!
//! Text and wire formats are in `text` and `binary`. Distances and arithmetic are in the crate
//! `functions`.

use std::cmp::Ordering;

use half::f16;
use serde::{Deserialize, Serialize};

use super::Datum;
use crate::{
    error::{ValueError, ValueErrorKind},
    key::ordered_f32,
    row::malformed,
    types::SqlType,
};

/// Maximum dimensions of a dense vector, as in pgvector.
pub const DIMENSIONS_MAX: usize = 16_000;

/// Maximum dimensions of a sparse vector, as in pgvector.
pub const SPARSE_DIMENSIONS_MAX: u32 = 1_000_000_000;

/// Maximum non-zero elements of a sparse vector, as in pgvector.
pub const SPARSE_ELEMENTS_MAX: usize = 16_000;

/// A vector that stores only its non-zero elements.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "Vec<u8>", try_from = "Vec<u8>")]
pub struct SparseVector {
    dimensions: u32,
    /// Counted from 0, ascending; as many as values.
    indices: Box<[u32]>,
    values: Box<[f32]>,
}

impl SparseVector {
    /// Validates and creates a sparse vector. Zero values are dropped, not rejected.
    pub fn new(
        dimensions: u32,
        elements: impl IntoIterator<Item = (u32, f32)>,
    ) -> Result<SparseVector, ValueError> {
        if dimensions < 1 {
            return Err(refused("sparsevec must have at least 1 dimension"));
        }
        if dimensions > SPARSE_DIMENSIONS_MAX {
            return Err(limit(format!(
                "sparsevec cannot have more than {SPARSE_DIMENSIONS_MAX} dimensions"
            )));
        }
        let (indices, values): (Vec<u32>, Vec<f32>) =
            elements.into_iter().filter(|(_, value)| *value != 0.0).unzip();
        if values.len() > SPARSE_ELEMENTS_MAX {
            return Err(too_many_elements());
        }
        if indices.iter().any(|index| *index >= dimensions) {
            return Err(refused("sparsevec index out of bounds"));
        }
        for pair in indices.windows(2) {
            if pair[0] == pair[1] {
                return Err(refused("sparsevec indices must not contain duplicates"));
            }
            if pair[0] > pair[1] {
                return Err(refused("sparsevec indices must be in ascending order"));
            }
        }
        values.iter().try_for_each(|value| check_element(SqlType::Sparsevec, *value))?;
        Ok(SparseVector { dimensions, indices: indices.into(), values: values.into() })
    }

    pub const fn dimensions(&self) -> u32 {
        self.dimensions
    }

    /// Returns the zero-based indices of the values, ascending.
    pub const fn indices(&self) -> &[u32] {
        &self.indices
    }

    /// Returns the non-zero values.
    pub const fn values(&self) -> &[f32] {
        &self.values
    }

    /// (index from 0, value), ascending.
    pub fn elements(&self) -> impl Iterator<Item = (u32, f32)> {
        self.indices.iter().copied().zip(self.values.iter().copied())
    }

    /// Compares like the equivalent dense vectors.
    pub fn compare(&self, other: &SparseVector) -> Ordering {
        self.order().cmp(other.order())
    }

    /// Returns integer tuples (is positive, index, value) that sort like the dense vector. An
    /// earlier negative element makes the vector smaller, and an earlier positive one makes it
    /// larger. The last tuple marks the end and sorts below any element.
    pub fn order(&self) -> impl Iterator<Item = (bool, u32, u32)> {
        self.elements()
            .map(|(index, value)| match value > 0.0 {
                true => (true, !index, ordered_f32(value)),
                false => (false, index, ordered_f32(value)),
            })
            .chain([(false, self.dimensions, 0)])
    }

    /// `[dimensions u32][indices u32 each][values f32 each]`, little-endian.
    pub(crate) fn write_stored(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.dimensions.to_le_bytes());
        for index in &self.indices {
            out.extend_from_slice(&index.to_le_bytes());
        }
        for value in &self.values {
            out.extend_from_slice(&value.to_le_bytes());
        }
    }

    pub(crate) fn from_stored(bytes: &[u8]) -> Result<SparseVector, ValueError> {
        let (words, []) = bytes.as_chunks::<4>() else { return Err(malformed()) };
        let (dimensions, words) = words.split_first().ok_or_else(malformed)?;
        if words.len() % 2 != 0 {
            return Err(malformed());
        }
        let (indices, values) = words.split_at(words.len() / 2);
        let elements = indices
            .iter()
            .zip(values)
            .map(|(index, value)| (u32::from_le_bytes(*index), f32::from_le_bytes(*value)));
        SparseVector::new(u32::from_le_bytes(*dimensions), elements)
    }
}

impl From<SparseVector> for Vec<u8> {
    fn from(vector: SparseVector) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(4 + vector.values.len() * 8);
        vector.write_stored(&mut bytes);
        bytes
    }
}

impl TryFrom<Vec<u8>> for SparseVector {
    type Error = ValueError;

    fn try_from(bytes: Vec<u8>) -> Result<SparseVector, ValueError> {
        SparseVector::from_stored(&bytes)
    }
}

/// Validates the elements and returns a `vector`.
pub fn dense(values: impl Into<Box<[f32]>>) -> Result<Datum, ValueError> {
    let values = values.into();
    check_dimensions(SqlType::Vector, values.len())?;
    values.iter().try_for_each(|value| check_element(SqlType::Vector, *value))?;
    Ok(Datum::Vector(values))
}

/// Validates the elements and returns a `halfvec`.
pub fn half(values: impl Into<Box<[f16]>>) -> Result<Datum, ValueError> {
    let values = values.into();
    check_dimensions(SqlType::Halfvec, values.len())?;
    values.iter().try_for_each(|value| check_element(SqlType::Halfvec, value.to_f32()))?;
    Ok(Datum::Halfvec(values))
}

/// Converts to half precision. Fails with 22003 if a finite number would become infinite.
pub fn to_half(value: f32) -> Result<f16, ValueError> {
    let half = f16::from_f32(value);
    if half.is_infinite() && value.is_finite() {
        let mut text = String::new();
        super::text::format_f32(value, 1, &mut text);
        return Err(ValueError::new(
            ValueErrorKind::OutOfRange,
            format!("\"{text}\" is out of range for type halfvec"),
        ));
    }
    Ok(half)
}

pub fn check_dimensions(ty: SqlType, dimensions: usize) -> Result<(), ValueError> {
    let name = ty.sql_name();
    match dimensions {
        0 => Err(refused(format!("{name} must have at least 1 dimension"))),
        1..=DIMENSIONS_MAX => Ok(()),
        _ => Err(limit(format!("{name} cannot have more than {DIMENSIONS_MAX} dimensions"))),
    }
}

pub fn check_element(ty: SqlType, value: f32) -> Result<(), ValueError> {
    if value.is_finite() {
        return Ok(());
    }
    let what = if value.is_nan() { "NaN" } else { "infinite value" };
    Err(refused(format!("{what} not allowed in {}", ty.sql_name())))
}

/// Returns the modifier of `vector(n)`, `halfvec(n)` or `sparsevec(n)`.
pub fn dimensions_typmod(ty: SqlType, dimensions: i64) -> Result<i32, ValueError> {
    let name = ty.sql_name();
    let max = match ty {
        SqlType::Sparsevec => SPARSE_DIMENSIONS_MAX as i32,
        _ => DIMENSIONS_MAX as i32,
    };
    let message = match i32::try_from(dimensions) {
        Ok(typmod) if (1..=max).contains(&typmod) => return Ok(typmod),
        _ if dimensions < 1 => format!("dimensions for type {name} must be at least 1"),
        _ => format!("dimensions for type {name} cannot exceed {max}"),
    };
    Err(ValueError::new(ValueErrorKind::InvalidParameter, message))
}

/// Whether a vector has the dimensions that its column's modifier asks for.
pub(super) fn check_expected(value: &Datum, typmod: i32) -> Result<(), ValueError> {
    let found = match value {
        Datum::Vector(values) => values.len(),
        Datum::Halfvec(values) => values.len(),
        Datum::Sparsevec(vector) => vector.dimensions as usize,
        _ => return Ok(()),
    };
    if found == typmod as usize {
        return Ok(());
    }
    Err(refused(format!("expected {typmod} dimensions, not {found}")))
}

pub(super) fn too_many_elements() -> ValueError {
    limit(format!("sparsevec cannot have more than {SPARSE_ELEMENTS_MAX} non-zero elements"))
}

/// Returns the error 22000, `data_exception`.
pub(super) fn refused(message: impl Into<String>) -> ValueError {
    ValueError::new(ValueErrorKind::DataException, message)
}

/// Returns the error 54000, `program_limit_exceeded`.
pub(super) fn limit(message: impl Into<String>) -> ValueError {
    ValueError::new(ValueErrorKind::LimitExceeded, message)
}

/// Halves are serialized as their bits.
pub(super) mod halves {
    use half::f16;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(in crate::value) fn serialize<S: Serializer>(
        values: &[f16],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(values.iter().map(|value| value.to_bits()))
    }

    pub(in crate::value) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Box<[f16]>, D::Error> {
        let bits = Vec::<u16>::deserialize(deserializer)?;
        Ok(bits.into_iter().map(f16::from_bits).collect())
    }
}

#[cfg(test)]
mod tests;
