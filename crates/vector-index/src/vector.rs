//! The vector type that callers pass in.

use half::f16;

/// A vector to store or to search for. It must have the index's element type and dimensions.
#[derive(Debug, Clone, Copy)]
pub enum Vector<'a> {
    /// A value for each dimension.
    Dense(&'a [f32]),
    /// A half-precision value for each dimension.
    Halves(&'a [f16]),
    /// The non-zero values and their dimension indices, ascending from 0.
    Sparse {
        /// The dimension index of each value.
        places: &'a [u32],
        /// The values, which must be finite.
        values: &'a [f32],
    },
    /// One bit per dimension, eight per byte. Bits after the last dimension are 0.
    Bits(&'a [u8]),
}
