//! A rotated vector with 16 bits per value. Records rescore candidates, and lists are made from
//! them.

use serde::{Deserialize, Serialize};

use crate::{Error, Metric, Result, Vector, int4, kernels::lookup::vectorized};

/// Squares of longer vectors could overflow.
const NORM_MAX: f64 = 1e15;

/// The properties that all vectors of an index share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Space {
    pub dim: usize,
    pub metric: Metric,
}

/// Why the index cannot estimate the distances of a vector.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Irregular {
    /// Its cosine distance is NaN, so it sorts last.
    Zero,
    /// It is extremely long or short, so every search must compare it.
    Extreme,
}

impl Space {
    /// Returns the number of rotated values.
    pub fn width(self) -> usize {
        2 * int4::n_bytes(self.dim)
    }

    pub fn record_bytes(self) -> usize {
        4 + 2 * self.width()
    }

    /// Also normalizes a vector for the cosine distance, which then follows from the l2 distance.
    pub fn rotate(self, vector: Vector<'_>) -> Result<std::result::Result<Vec<f32>, Irregular>> {
        let mut values = match vector {
            Vector::Dense(values) => Vec::from_iter(values.iter().map(|x| f64::from(*x))),
            Vector::Halves(values) => Vec::from_iter(values.iter().map(|x| x.to_f64())),
            _ => return Err(Error::OtherElement),
        };
        if values.len() != self.dim {
            return Err(Error::DimMismatch { expected: self.dim, found: values.len() });
        }
        let norm = values.iter().map(|x| x * x).sum::<f64>().sqrt();
        let factor = match self.metric {
            Metric::Cosine if norm == 0.0 => return Ok(Err(Irregular::Zero)),
            _ if norm != 0.0 && !(NORM_MAX.recip()..NORM_MAX).contains(&norm) => {
                return Ok(Err(Irregular::Extreme));
            }
            Metric::Cosine => norm.recip(),
            _ => 1.0,
        };
        values.resize(self.width(), 0.0);
        vectorized(
            #[inline(always)]
            || int4::rotate(&mut values),
        );
        Ok(Ok(values.iter().map(|x| (x * factor) as f32).collect()))
    }

    /// The order by inner product ignores the query's length, but the estimates' errors do not. So
    /// this gives such a query the length of the vectors. Returns the factor.
    pub fn stretch(self, query: &mut [f32], length: f32) -> f32 {
        if self.metric != Metric::InnerProduct {
            return 1.0;
        }
        let factor =
            Some(length / dot(query, query).sqrt()).filter(|it| it.is_normal()).unwrap_or(1.0);
        query.iter_mut().for_each(|x| *x *= factor);
        factor
    }

    pub fn encode(self, vector: Vector<'_>) -> Result<Vec<u8>> {
        let mut bytes = match self.rotate(vector)? {
            Ok(values) => encode(&values),
            Err(Irregular::Zero) => f32::NAN.to_le_bytes().to_vec(),
            Err(Irregular::Extreme) => f32::INFINITY.to_le_bytes().to_vec(),
        };
        bytes.resize(self.record_bytes(), 0);
        Ok(bytes)
    }
}

pub(super) fn encode(values: &[f32]) -> Vec<u8> {
    // Adding this number leaves a rounded value in the lowest bits. Unlike a cast, that vectorizes.
    const ROUNDER: f32 = 12_582_912.0;
    let largest =
        values.iter().fold(f32::MIN_POSITIVE.to_bits(), |most, x| most.max(x.abs().to_bits()));
    let limit = f32::from(i16::MAX);
    let unit = f32::from_bits(largest) / limit;
    let mut bytes = vec![0; 4 + 2 * values.len()];
    bytes[..4].copy_from_slice(&unit.to_le_bytes());
    for (place, x) in bytes[4..].as_chunks_mut().0.iter_mut().zip(values) {
        *place = (((x / unit).clamp(-limit, limit) + ROUNDER).to_bits() as u16).to_le_bytes();
    }
    bytes
}

/// The value of one unit as an f32, then the values as i16.
#[derive(Clone, Copy)]
pub(super) struct Record<'a>(pub &'a [u8]);

impl Record<'_> {
    fn unit(self) -> f32 {
        f32::from_le_bytes(self.0.as_chunks().0[0])
    }

    pub fn irregularity(self) -> Option<Irregular> {
        let kind = if self.unit().is_nan() { Irregular::Zero } else { Irregular::Extreme };
        (!self.unit().is_finite()).then_some(kind)
    }

    /// Returns a bound on the distance from the exact vector, with a margin for rounding.
    pub fn error(self) -> f32 {
        0.6 * self.unit() * (self.0.len() as f32 / 2.0).sqrt()
    }

    pub fn values(self) -> Vec<f32> {
        let unit = self.unit();
        self.0[4..].as_chunks().0.iter().map(|x| unit * f32::from(i16::from_le_bytes(*x))).collect()
    }

    pub fn squared_distance(self, other: &[f32]) -> f32 {
        self.sum(other, |x, y| (x - y) * (x - y))
    }

    /// Returns the number by which searches order vectors: |q − x|², or −2 q·x for the inner
    /// product.
    pub fn score(self, metric: Metric, query: &[f32]) -> f32 {
        match metric {
            Metric::InnerProduct => -2.0 * self.sum(query, |x, y| x * y),
            _ => self.squared_distance(query),
        }
    }

    fn sum(self, other: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
        vectorized(
            #[inline(always)]
            || {
                let (unit, mut sums) = (self.unit(), [0.0; 32]);
                let own = self.0[4..].as_chunks::<2>().0.as_chunks::<32>().0;
                for (own, other) in own.iter().zip(other.as_chunks::<32>().0) {
                    for lane in 0..32 {
                        sums[lane] +=
                            term(unit * f32::from(i16::from_le_bytes(own[lane])), other[lane]);
                    }
                }
                (0..16).map(|lane| sums[lane] + sums[lane + 16]).sum()
            },
        )
    }
}

pub(super) fn difference(left: &[f32], right: &[f32]) -> Vec<f32> {
    left.iter().zip(right).map(|(x, y)| x - y).collect()
}

pub(super) fn dot(left: &[f32], right: &[f32]) -> f32 {
    crate::kernels::best().dot_f32(left, right)
}
