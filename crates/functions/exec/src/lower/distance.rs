//! Vectorized distances, which read the elements in place from the column's bytes.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, Float64Array};
use cortex_kernels::{
    distance,
    distance::{Distance, Element},
    kernels::{
        bits::different_lengths,
        vector::{different_dimensions, distance_named},
    },
    registry::BoundCall,
};
use cortex_shard_api::{SqlType, ValueError};
use datafusion::{common::ScalarValue, error::Result, logical_expr::ColumnarValue};

use crate::failure::external;

/// One side of a call.
enum Side<'a> {
    Constant(&'a [u8]),
    Column(&'a BinaryArray),
}

impl<'a> Side<'a> {
    /// `None` for what is not the plain form of a vector column: NULL as a constant, a view.
    fn new(arg: &'a ColumnarValue) -> Option<Side<'a>> {
        match arg {
            ColumnarValue::Scalar(ScalarValue::Binary(Some(bytes))) => Some(Side::Constant(bytes)),
            ColumnarValue::Scalar(_) => None,
            ColumnarValue::Array(array) => array.as_binary_opt().map(Side::Column),
        }
    }

    fn value(&self, row: usize) -> Option<&'a [u8]> {
        match self {
            Side::Constant(bytes) => Some(bytes),
            Side::Column(column) => column.is_valid(row).then(|| column.value(row)),
        }
    }
}

/// The distances of a batch, if the call is one that has this form.
pub(super) fn compute(
    call: &BoundCall,
    args: &[ColumnarValue],
    n_rows: usize,
) -> Option<Result<ArrayRef>> {
    let ([left, right], [ty, _]) = (args, &call.args[..]) else { return None };
    let (left, right) = (Side::new(left)?, Side::new(right)?);
    let distances = match (ty, distance_named(call.name)) {
        (SqlType::Vector, Some(distance)) => dense::<4>(*ty, distance, &left, &right, n_rows),
        (SqlType::Halfvec, Some(distance)) => dense::<2>(*ty, distance, &left, &right, n_rows),
        (SqlType::Bit, None) if call.name == "hamming_distance" => {
            bits(|a, b| distance::hamming(a, b) as f64, &left, &right, n_rows)
        }
        (SqlType::Bit, None) if call.name == "jaccard_distance" => {
            bits(distance::jaccard, &left, &right, n_rows)
        }
        _ => return None,
    };
    Some(distances.map(|distances| Arc::new(distances) as ArrayRef).map_err(external))
}

/// Distances of vectors whose elements are N bytes wide.
fn dense<const N: usize>(
    ty: SqlType,
    distance: Distance,
    left: &Side<'_>,
    right: &Side<'_>,
    n_rows: usize,
) -> Result<Float64Array, ValueError>
where
    [u8; N]: Element,
{
    let checked = |a: &[[u8; N]], b: &[[u8; N]]| match a.len() == b.len() {
        true => Ok(()),
        false => Err(different_dimensions(ty, a.len(), b.len())),
    };
    match (left, right) {
        (column, Side::Constant(constant)) => {
            let (target, to) = (elements(constant), distance.to(elements(constant)));
            rows(column, right, n_rows, |vector, _| {
                checked(elements(vector), target)?;
                Ok(to.of(elements(vector)))
            })
        }
        // Distances are symmetric, to the last bit.
        (Side::Constant(constant), column) => {
            let (target, to) = (elements(constant), distance.to(elements(constant)));
            rows(left, column, n_rows, |_, vector| {
                checked(target, elements(vector))?;
                Ok(to.of(elements(vector)))
            })
        }
        (left, right) => rows(left, right, n_rows, |a, b| {
            checked(elements(a), elements(b))?;
            Ok(distance.of(elements(a), elements(b)))
        }),
    }
}

fn elements<const N: usize>(bytes: &[u8]) -> &[[u8; N]] {
    bytes.as_chunks::<N>().0
}

/// Distances of stored bit strings: unused bits of the last byte, then the bytes.
fn bits(
    distance: fn(&[u8], &[u8]) -> f64,
    left: &Side<'_>,
    right: &Side<'_>,
    n_rows: usize,
) -> Result<Float64Array, ValueError> {
    let len = |stored: &[u8]| {
        let n_unused = stored.first().copied().unwrap_or_default();
        (stored.len().saturating_sub(1) * 8) as u32 - u32::from(n_unused)
    };
    rows(left, right, n_rows, |a, b| {
        if len(a) != len(b) {
            return Err(different_lengths(len(a), len(b)));
        }
        Ok(distance(a.get(1..).unwrap_or_default(), b.get(1..).unwrap_or_default()))
    })
}

/// NULL where one side is.
fn rows(
    left: &Side<'_>,
    right: &Side<'_>,
    n_rows: usize,
    compute: impl Fn(&[u8], &[u8]) -> Result<f64, ValueError>,
) -> Result<Float64Array, ValueError> {
    (0..n_rows)
        .map(|row| left.value(row).zip(right.value(row)).map(|(a, b)| compute(a, b)).transpose())
        .collect()
}
