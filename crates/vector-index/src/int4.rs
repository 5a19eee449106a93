//! Four-bit codes, after RaBitQ (Gao and Long, 2024), without a trained centre.
//!
//! A fixed rotation makes the values of a vector approximately normal, so 16 evenly spaced levels
//! suit all data. Code `c` represents `factor · (2c − 15)`. A query is rotated too, but keeps eight
//! bits per value. The vector itself is not stored: `graph::candidates` bounds its distance, and the
//! caller computes the distance from the row.

use crate::{
    kernels::{CODE_LANES, NIBBLE_LANES},
    options::Options,
    quantize::{CODE_MAX, Probe, is_loose, nearest_integer},
};

/// The levels are the odd numbers from −15 to 15.
const LEVEL_MAX: i32 = 15;

/// Spacing of 16 levels with the least squared error on normal values, in standard deviations.
const STEP: f64 = 0.3352;

/// Rounds of the rotation. Every value takes part in at least two Hadamard transforms.
const ROUNDS: usize = 4;

/// Seed of the rotation. Snapshots hold rotated codes, so the rotation is part of their format.
const SEED: u64 = 0x9e37_79b9_7f4a_7c15;

/// The stored form of a vector.
#[derive(Default)]
pub(crate) struct Nibbles {
    /// In each group of 32 bytes, the low halves hold 32 codes and the high halves the next 32.
    pub(crate) bytes: Vec<u8>,
    /// The value of level 1; in units of the norm for cosine.
    pub(crate) factor: f32,
    /// Length of the quantization error, in the same units.
    pub(crate) residual: f32,
}

impl Nibbles {
    /// Returns the levels in the order of their dimensions.
    pub(crate) fn levels(&self) -> Vec<i8> {
        let level = |code: u8| (2 * i32::from(code) - LEVEL_MAX) as i8;
        let mut levels = Vec::with_capacity(2 * self.bytes.len());
        for group in self.bytes.as_chunks::<CODE_LANES>().0 {
            levels.extend(group.iter().map(|byte| level(byte & 15)));
            levels.extend(group.iter().map(|byte| level(byte >> 4)));
        }
        levels
    }

    pub(crate) fn level_sum(&self) -> i32 {
        sum(&self.levels())
    }
}

/// Returns the bytes of a vector's codes, with padding.
pub(crate) fn n_bytes(dim: usize) -> usize {
    dim.next_multiple_of(NIBBLE_LANES) / 2
}

/// Converts Σ code·query to Σ level·query.
#[inline]
pub(crate) fn dot_with_query(dot_of_codes: i32, query_sum: i32) -> i32 {
    2 * dot_of_codes - LEVEL_MAX * query_sum
}

/// Converts Σ code·code to Σ level·level. `level_sum` is the sum of both vectors' levels.
#[inline]
pub(crate) fn dot_between(dot_of_codes: i32, level_sum: i32, n_codes: usize) -> i32 {
    4 * dot_of_codes - LEVEL_MAX * (level_sum + LEVEL_MAX * n_codes as i32)
}

impl Probe {
    /// Computes the rotated codes from the values: four bits to store and eight bits to search with.
    pub(crate) fn quantize_rotated(&mut self, options: &Options) {
        let unit = f64::from(self.unit_length(options.metric)).recip();
        let mut values: Vec<f64> = self.values.iter().map(|&x| f64::from(x) * unit).collect();
        values.resize(2 * n_bytes(options.dim), 0.0);
        rotate(&mut values);
        let norm2: f64 = values.iter().map(|x| x * x).sum();
        let inverse = |step: f64| if step > 0.0 { step.recip() } else { 0.0 };

        let largest = values.iter().fold(0f64, |most, x| most.max(x.abs()));
        let scale = inverse(largest / f64::from(CODE_MAX));
        self.codes = values.iter().map(|x| nearest_integer(x * scale) as i8).collect();
        self.code_sum = sum(&self.codes);
        (self.factor, self.residual) = fit(&values, norm2, &self.codes);

        let scale = inverse(STEP * (norm2 / values.len() as f64).sqrt());
        let code = |x: &f64| nearest_integer(x * scale + 7.5).clamp(0, 15) as u8;
        let nibbles = &mut self.nibbles;
        for group in values.as_chunks::<NIBBLE_LANES>().0 {
            let (low, high) = group.split_at(CODE_LANES);
            nibbles.bytes.extend(low.iter().zip(high).map(|(a, b)| code(a) | code(b) << 4));
        }
        (nibbles.factor, nibbles.residual) = fit(&values, norm2, &nibbles.levels());
    }

    /// Restores a stored vector. The result has no values, and searches with its levels.
    pub(crate) fn of_nibbles(options: &Options, nibbles: Nibbles, norm2: f32) -> Self {
        let codes = nibbles.levels();
        Self {
            code_sum: sum(&codes),
            codes,
            factor: nibbles.factor,
            residual: nibbles.residual,
            nibbles,
            norm2,
            loose: is_loose(options.metric, norm2),
            ..Self::default()
        }
    }
}

fn sum(levels: &[i8]) -> i32 {
    levels.iter().map(|&level| i32::from(level)).sum()
}

/// Returns the factor of the levels and the length of the remaining error, rounded up.
///
/// The factor makes the error orthogonal to the vector. So estimated products are unbiased, and are
/// most accurate for the nearest queries.
fn fit(values: &[f64], norm2: f64, levels: &[i8]) -> (f32, f32) {
    let pairs = || values.iter().zip(levels).map(|(&x, &level)| (x, f64::from(level)));
    let dot: f64 = pairs().map(|(x, level)| x * level).sum();
    let factor = if dot > 0.0 { (norm2 / dot) as f32 } else { 0.0 };
    let error2: f64 = pairs().map(|(x, level)| (x - f64::from(factor) * level).powi(2)).sum();
    (factor, (error2.sqrt() as f32).next_up())
}

/// Applies the orthogonal transform of `docs/format/vector-index.md`, in O(n log n).
#[inline(always)]
pub(crate) fn rotate(values: &mut [f64]) {
    let n = values.len();
    let n_block = 1 << n.ilog2();
    let mut signs = SEED;
    for round in 0..ROUNDS {
        for group in values.as_chunks_mut::<{ u64::BITS as usize }>().0 {
            signs ^= signs << 13;
            signs ^= signs >> 7;
            signs ^= signs << 17;
            for (bit, x) in group.iter_mut().enumerate() {
                *x = f64::from_bits(x.to_bits() ^ (signs >> bit) << 63);
            }
        }
        let begin = if round % 2 == 0 { 0 } else { n - n_block };
        // Fixed sizes let the compiler unroll the short levels.
        for group in values[begin..begin + n_block].as_chunks_mut::<16>().0 {
            group.as_chunks_mut::<2>().0.iter_mut().for_each(|it| butterfly(it));
            group.as_chunks_mut::<4>().0.iter_mut().for_each(|it| butterfly(it));
            group.as_chunks_mut::<8>().0.iter_mut().for_each(|it| butterfly(it));
            butterfly(group);
        }
        for level in 5..=n.ilog2() {
            values[begin..begin + n_block].chunks_exact_mut(1 << level).for_each(butterfly);
        }
        if n_block < n {
            // The first and the last block may overlap too little to mix the halves.
            butterfly(values);
        }
    }
}

/// Replaces the two halves with their sum and their difference, preserving the length.
#[inline(always)]
fn butterfly(values: &mut [f64]) {
    use std::f64::consts::FRAC_1_SQRT_2;
    let (low, high) = values.split_at_mut(values.len() / 2);
    for (a, b) in low.iter_mut().zip(high) {
        (*a, *b) = ((*a + *b) * FRAC_1_SQRT_2, (*a - *b) * FRAC_1_SQRT_2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Metric, Quantization, Vector, kernels};

    fn probe(values: &[f32]) -> Probe {
        let base = Options::new(values.len(), Metric::Cosine);
        let options = Options { quantization: Quantization::Int4, ..base };
        Probe::new(&options, Vector::Dense(values)).expect("is a vector")
    }

    fn sawtooth(period: usize) -> Probe {
        probe(&(0..384).map(|i| (i % period) as f32 - 3.0).collect::<Vec<f32>>())
    }

    #[test]
    fn vector_with_one_value_has_a_small_residual() {
        for dim in [1, 64, 100, 384, 960, 1_536, 16_000] {
            for at in [0, dim / 2, dim - 1] {
                let mut values = vec![0.0; dim];
                values[at] = 3.0;
                let residual = probe(&values).nibbles.residual;
                assert!(residual < 0.2, "{residual} at {at} of {dim}");
            }
        }
    }

    #[test]
    fn products_of_codes_equal_products_of_levels() {
        let (a, b, kernels) = (sawtooth(7), sawtooth(11), kernels::best());
        let (x, y) = (&a.nibbles, &b.nibbles);
        let expected = |other: &[i8]| kernels.dot_i8(other, &x.levels(), x.level_sum());
        let dot = kernels.dot_u4_i8(&x.bytes, &b.codes);
        assert_eq!(dot_with_query(dot, b.code_sum), expected(&b.codes));
        let dot = kernels.dot_u4(&x.bytes, &y.bytes);
        assert_eq!(dot_between(dot, x.level_sum() + y.level_sum(), 384), expected(&y.levels()));
    }

    /// A different rotation or packing needs a new quantization code in the snapshot header.
    #[test]
    fn codes_match_the_stored_format() {
        assert_eq!(
            xxhash_rust::xxh3::xxh3_64(&sawtooth(7).nibbles.bytes),
            18_023_489_592_692_881_244
        );
    }
}
