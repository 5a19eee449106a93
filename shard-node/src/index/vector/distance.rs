//! Computes distances to a request's query vectors with the kernels of the SQL operators. The
//! results are bit-identical to `SELECT e <=> $1`.

use cortex_functions::distance::{Distance, To, hamming, jaccard, sparse};
use cortex_shard_api::{
    Datum, ShardError, SqlType, ValueError, ValueErrorKind,
    value::{
        bits::BitString,
        vector::{SparseVector, to_half},
    },
    vector::{NearestQuery, VectorIndexSpec, VectorMetric},
};
use cortex_vector_index::Vector;
use half::f16;

/// Query vectors, converted to the column's type.
pub(super) enum Targets {
    Full(Vec<Box<[f32]>>),
    Half(Vec<Box<[f16]>>),
    Sparse(Vec<SparseVector>),
    Bits(Vec<BitString>),
}

/// One query vector, prepared for many comparisons.
pub(super) enum Target<'a> {
    Full(To<'a, f32>),
    Half(To<'a, f16>),
    Sparse(Distance, &'a SparseVector),
    Bits(VectorMetric, &'a BitString),
}

impl Targets {
    pub(super) fn new(
        spec: &VectorIndexSpec,
        queries: &[NearestQuery],
    ) -> Result<Targets, ShardError> {
        let is_unfit = |query: &&NearestQuery| !spec.fits(&query.vector, &query.other);
        if let Some(query) = queries.iter().find(is_unfit) {
            let (expected, found) = (spec.dimensions(), query.vector.len());
            let message = format!("different vector dimensions {expected} and {found}");
            return Err(ValueError::new(ValueErrorKind::DataException, message).into());
        }
        Ok(match spec.vector.ty().ty {
            SqlType::Halfvec => {
                let halves =
                    |query: &NearestQuery| query.vector.iter().copied().map(to_half).collect();
                Targets::Half(queries.iter().map(halves).collect::<Result<_, _>>()?)
            }
            SqlType::Sparsevec => {
                let sparse = |query: &NearestQuery| match &query.other {
                    Datum::Sparsevec(vector) => Some(SparseVector::clone(vector)),
                    _ => None,
                };
                Targets::Sparse(queries.iter().filter_map(sparse).collect())
            }
            SqlType::Bit => {
                let bits = |query: &NearestQuery| match &query.other {
                    Datum::Bit(bits) => Some(BitString::clone(bits)),
                    _ => None,
                };
                Targets::Bits(queries.iter().filter_map(bits).collect())
            }
            _ => Targets::Full(queries.iter().map(|query| (*query.vector).into()).collect()),
        })
    }

    pub(super) fn ready(&self, metric: VectorMetric) -> Vec<Target<'_>> {
        let distance = match metric {
            VectorMetric::L2 => Distance::L2,
            VectorMetric::InnerProduct => Distance::NegativeInnerProduct,
            VectorMetric::Cosine => Distance::Cosine,
            // Bits have functions of their own.
            VectorMetric::L1 | VectorMetric::Hamming | VectorMetric::Jaccard => Distance::L1,
        };
        match self {
            Targets::Full(all) => all.iter().map(|it| Target::Full(distance.to(it))).collect(),
            Targets::Half(all) => all.iter().map(|it| Target::Half(distance.to(it))).collect(),
            Targets::Sparse(all) => all.iter().map(|it| Target::Sparse(distance, it)).collect(),
            Targets::Bits(all) => all.iter().map(|it| Target::Bits(metric, it)).collect(),
        }
    }
}

impl Target<'_> {
    /// The distance of a row's vector; `None` if that is NULL.
    pub(super) fn of(&self, vector: &Datum) -> Result<Option<f64>, ShardError> {
        Ok(Some(match (self, vector) {
            (Target::Full(to), Datum::Vector(values)) => to.of(values),
            (Target::Half(to), Datum::Halfvec(values)) => to.of(values),
            (Target::Sparse(distance, to), Datum::Sparsevec(vector)) => {
                sparse(*distance, vector, to)
            }
            (Target::Bits(VectorMetric::Jaccard, to), Datum::Bit(bits)) => {
                jaccard(bits.bytes(), to.bytes())
            }
            (Target::Bits(_, to), Datum::Bit(bits)) => hamming(bits.bytes(), to.bytes()) as f64,
            (_, Datum::Null) => return Ok(None),
            (_, other) => {
                let message = format!("cannot compute the distance of a {}", other.variant_name());
                return Err(ValueError::new(ValueErrorKind::Internal, message).into());
            }
        }))
    }
}

/// A row's value as a graph takes it; `None` if it is no vector.
pub(super) fn vector_of(value: &Datum) -> Option<Vector<'_>> {
    Some(match value {
        Datum::Vector(values) => Vector::Dense(values),
        Datum::Halfvec(halves) => Vector::Halves(halves),
        Datum::Sparsevec(vector) => {
            Vector::Sparse { places: vector.indices(), values: vector.values() }
        }
        Datum::Bit(bits) => Vector::Bits(bits.bytes()),
        _ => return None,
    })
}

/// Returns a query's vector in the form that the graph takes.
pub(super) fn vector_of_query(query: &NearestQuery) -> Vector<'_> {
    vector_of(&query.other).unwrap_or(Vector::Dense(&query.vector))
}
