//! pgvector's functions, operators and casts, with pgvector's results, limits and messages.
//!
//! Distances are computed in `distance`, bit string functions in `bits`, and ordering in `compare`.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, BitString, SparseVector, vector},
};
use half::f16;

use super::{
    call::{Call, Result, error},
    table::{Entry, scalar},
    values::{float, int4, make_array, numeric, unexpected},
};
use crate::distance::{self, Distance};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["l2_distance"], |_, args| measure(Distance::L2, args)),
    scalar(&["inner_product"], |_, args| measure(Distance::InnerProduct, args)),
    scalar(&["cosine_distance"], |_, args| measure(Distance::Cosine, args)),
    scalar(&["l1_distance"], |_, args| measure(Distance::L1, args)),
    scalar(
        &[
            "halfvec_l2_squared_distance",
            "sparsevec_l2_squared_distance",
            "vector_l2_squared_distance",
        ],
        |_, args| measure(Distance::L2Squared, args),
    ),
    scalar(
        &[
            "halfvec_negative_inner_product",
            "sparsevec_negative_inner_product",
            "vector_negative_inner_product",
        ],
        |_, args| measure(Distance::NegativeInnerProduct, args),
    ),
    scalar(&["halfvec_spherical_distance", "vector_spherical_distance"], |_, args| {
        measure(Distance::Spherical, args)
    }),
    scalar(&["vector_dims"], dimensions),
    scalar(&["vector_norm", "l2_norm"], |_, args| Ok(Datum::Float8(norm(&args[0])?))),
    scalar(&["l2_normalize"], normalize),
    scalar(&["binary_quantize"], quantize),
    scalar(&["subvector"], subvector),
    scalar(&["vector_add", "halfvec_add"], |_, args| add(&args[0], &args[1])),
    scalar(&["vector_sub", "halfvec_sub"], |_, args| elementwise(&args[0], &args[1], |a, b| a - b)),
    scalar(&["vector_mul", "halfvec_mul"], multiply),
    scalar(&["vector_concat", "halfvec_concat"], concat),
    scalar(&["vector_cmp", "halfvec_cmp", "sparsevec_cmp"], super::compare::order),
];

/// The distance that a function of pgvector computes, whatever the type.
pub fn distance_named(name: &str) -> Option<Distance> {
    Some(match name {
        "l2_distance" => Distance::L2,
        "inner_product" => Distance::InnerProduct,
        "cosine_distance" => Distance::Cosine,
        "l1_distance" => Distance::L1,
        _ => match name.split_once('_')? {
            ("vector" | "halfvec" | "sparsevec", rest) => match rest {
                "l2_squared_distance" => Distance::L2Squared,
                "negative_inner_product" => Distance::NegativeInnerProduct,
                "spherical_distance" => Distance::Spherical,
                _ => return None,
            },
            _ => return None,
        },
    })
}

/// Returns the error 22000 with pgvector's message.
pub fn different_dimensions(ty: SqlType, left: usize, right: usize) -> ValueError {
    let name = ty.sql_name();
    ValueError::new(
        ValueErrorKind::DataException,
        format!("different {name} dimensions {left} and {right}"),
    )
}

fn same_dimensions(ty: SqlType, left: usize, right: usize) -> Result<()> {
    if left == right { Ok(()) } else { Err(different_dimensions(ty, left, right)) }
}

fn measure(distance: Distance, args: &[Datum]) -> Result<Datum> {
    let value = match (&args[0], &args[1]) {
        (Datum::Vector(a), Datum::Vector(b)) => {
            same_dimensions(SqlType::Vector, a.len(), b.len())?;
            distance.of(a, b)
        }
        (Datum::Halfvec(a), Datum::Halfvec(b)) => {
            same_dimensions(SqlType::Halfvec, a.len(), b.len())?;
            distance.of(a, b)
        }
        (Datum::Sparsevec(a), Datum::Sparsevec(b)) => {
            let dimensions = |vector: &SparseVector| vector.dimensions() as usize;
            same_dimensions(SqlType::Sparsevec, dimensions(a), dimensions(b))?;
            distance::sparse(distance, a, b)
        }
        (other, _) => return Err(unexpected("a vector", other)),
    };
    Ok(Datum::Float8(value))
}

fn dimensions(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match &args[0] {
        Datum::Vector(values) => Ok(Datum::Int4(values.len() as i32)),
        Datum::Halfvec(values) => Ok(Datum::Int4(values.len() as i32)),
        other => Err(unexpected("a vector", other)),
    }
}

/// The elements other than zero, at least.
fn values(vector: &Datum) -> Result<Vec<f32>> {
    match vector {
        Datum::Vector(values) => Ok(values.to_vec()),
        Datum::Halfvec(values) => Ok(values.iter().map(|value| value.to_f32()).collect()),
        Datum::Sparsevec(vector) => Ok(vector.values().to_vec()),
        other => Err(unexpected("a vector", other)),
    }
}

fn norm(vector: &Datum) -> Result<f64> {
    let squares = values(vector)?.into_iter().map(|value| f64::from(value) * f64::from(value));
    // An empty sum would be -0.
    Ok(squares.fold(0.0, |sum, square| sum + square).sqrt())
}

/// Returns a vector of the same type with computed elements. An infinite element is an overflow.
fn with_values(like: &Datum, values: Vec<f32>) -> Result<Datum> {
    let overflow = || out_of_range("overflow");
    match like {
        Datum::Halfvec(_) => {
            let halves: Box<[f16]> = values.into_iter().map(f16::from_f32).collect();
            match halves.iter().any(|half| half.is_infinite()) {
                true => overflow(),
                false => vector::half(halves),
            }
        }
        _ if values.iter().any(|value| value.is_infinite()) => overflow(),
        Datum::Sparsevec(sparse) => {
            let elements = sparse.indices().iter().copied().zip(values);
            let sparse = SparseVector::new(sparse.dimensions(), elements)?;
            Ok(Datum::Sparsevec(Box::new(sparse)))
        }
        _ => vector::dense(values),
    }
}

fn out_of_range<T>(how: &str) -> Result<T> {
    error(ValueErrorKind::OutOfRange, format!("value out of range: {how}"))
}

fn normalize(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let norm = norm(&args[0])?;
    let scaled = |value: f32| if norm > 0.0 { (f64::from(value) / norm) as f32 } else { 0.0 };
    with_values(&args[0], values(&args[0])?.into_iter().map(scaled).collect())
}

fn quantize(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let bits = values(&args[0])?.into_iter().map(|value| value > 0.0);
    Ok(Datum::Bit(Box::new(BitString::from_bits(bits))))
}

fn subvector(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (start, count) = (i64::from(int4(&args[1])?), i64::from(int4(&args[2])?));
    let values = values(&args[0])?;
    let end = (start + count.max(0)).clamp(1, values.len() as i64 + 1) as usize - 1;
    let start = (start.max(1) as usize - 1).min(end);
    vector::check_dimensions(call.args[0], end - start)?;
    with_values(&args[0], values[start..end].to_vec())
}

fn elementwise(left: &Datum, right: &Datum, compute: fn(f32, f32) -> f32) -> Result<Datum> {
    let (a, b) = (values(left)?, values(right)?);
    let ty = if matches!(left, Datum::Halfvec(_)) { SqlType::Halfvec } else { SqlType::Vector };
    same_dimensions(ty, a.len(), b.len())?;
    with_values(left, a.into_iter().zip(b).map(|(a, b)| compute(a, b)).collect())
}

/// The sum of two dense vectors.
pub fn add(left: &Datum, right: &Datum) -> Result<Datum> {
    elementwise(left, right, |a, b| a + b)
}

fn multiply(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let product = elementwise(&args[0], &args[1], |a, b| a * b)?;
    let factors = values(&args[0])?.into_iter().zip(values(&args[1])?);
    let lost = |(value, (a, b)): (f32, (f32, f32))| value == 0.0 && a != 0.0 && b != 0.0;
    if values(&product)?.into_iter().zip(factors).any(lost) {
        return out_of_range("underflow");
    }
    Ok(product)
}

fn concat(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let joined = [values(&args[0])?, values(&args[1])?].concat();
    vector::check_dimensions(call.returns, joined.len())?;
    with_values(&args[0], joined)
}

/// A cast from a vector or to one; `None` if there is no such cast.
pub(crate) fn cast(value: &Datum, to: SqlType) -> Option<Result<Datum>> {
    let dense = match value {
        Datum::Array(array) if to.is_vector() => elements(array),
        Datum::Vector(_) | Datum::Halfvec(_) => values(value),
        Datum::Sparsevec(sparse) => spread(sparse, to),
        _ => return None,
    };
    Some(dense.and_then(|values| match to {
        SqlType::Vector => vector::dense(values),
        SqlType::Halfvec => {
            vector::check_dimensions(to, values.len())?;
            let halves = values.into_iter().map(|value| match value.is_finite() {
                true => vector::to_half(value),
                false => vector::check_element(to, value).map(|()| f16::ZERO),
            });
            Ok(Datum::Halfvec(halves.collect::<Result<_>>()?))
        }
        SqlType::Sparsevec => {
            let dimensions = u32::try_from(values.len()).unwrap_or(u32::MAX);
            let sparse = SparseVector::new(dimensions, (0..).zip(values))?;
            Ok(Datum::Sparsevec(Box::new(sparse)))
        }
        SqlType::Array(SqlType::Float4) => {
            Ok(make_array(SqlType::Float4, values.into_iter().map(Datum::Float4).collect()))
        }
        _ => error(
            ValueErrorKind::TypeMismatch,
            format!("cannot cast {} to type {}", value.variant_name(), to.sql_name()),
        ),
    }))
}

/// Numbers of an array as elements of a vector.
fn elements(array: &ArrayValue) -> Result<Vec<f32>> {
    if array.n_dimensions() > 1 {
        return error(ValueErrorKind::DataException, "array must be 1-D");
    }
    let element = |value: &Datum| match value {
        Datum::Null => error(ValueErrorKind::NullNotAllowed, "array must not contain nulls"),
        Datum::Int4(value) => Ok(*value as f32),
        Datum::Numeric(_) => Ok(numeric(value)?.to_f64() as f32),
        value => Ok(float(value)? as f32),
    };
    array.elements.iter().map(element).collect()
}

/// A sparse vector with its zeros, if it is not too long for that.
fn spread(sparse: &SparseVector, to: SqlType) -> Result<Vec<f32>> {
    let dimensions = sparse.dimensions() as usize;
    vector::check_dimensions(to, dimensions)?;
    let mut values = vec![0.0; dimensions];
    sparse.elements().for_each(|(index, value)| values[index as usize] = value);
    Ok(values)
}
