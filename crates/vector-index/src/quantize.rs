//! Converts a vector to its stored form: padding, int8 codes, norms, and the error bound of the
//! codes.
//!
//! A code represents `scale · code`, and the residual is the length of the quantization error. By
//! the triangle inequality, it bounds the difference between a product of codes and the product of
//! the vectors. That makes scans over codes exact.
//!
//! An f32 vector with codes is not stored a second time. Each code has a 16-bit remainder, and
//! together they form the value as a 24-bit number in units of `scale / 65536`. Every incoming
//! vector, including queries, is rounded this way. The error is at most 2^-24 of its largest value,
//! the same as f32 rounding of that value.

use half::f16;

use crate::{
    direct::{self, Sparse},
    error::{Error, Result},
    int4::Nibbles,
    kernels::{self, CODE_LANES, F32_LANES},
    options::{Element, Metric, Options, Quantization},
    vector::Vector,
};

/// Codes range from −127 to 127, so that they can be negated.
pub(crate) const CODE_MAX: i8 = 127;

/// The unit of a remainder, as a fraction of a code.
pub(crate) const REST: f32 = 1.0 / 65536.0;

/// Squared norms above this could overflow in a sum of two.
const NORM2_MAX: f32 = 1e37;

/// A prepared vector: padded, with its codes, norms and factors.
#[derive(Default)]
pub(crate) struct Probe {
    /// The values as stored (rounded to halves for `F16`, see the module for `F32` with codes), padded with zeros.
    pub(crate) values: Vec<f32>,
    /// Empty without quantization. With int4, the 8-bit codes of the rotated vector.
    pub(crate) codes: Vec<i8>,
    /// The remainders that the codes omit. Empty if the values themselves are stored.
    pub(crate) rests: Vec<i16>,
    /// The stored form with int4, which has its own factor and residual.
    pub(crate) nibbles: Nibbles,
    /// Instead of values for `Sparse`, and the words of `Bit`.
    pub(crate) sparse: Sparse,
    pub(crate) bits: Vec<u64>,
    /// What a product of codes (or, unquantized, of values) is multiplied with on this side.
    pub(crate) factor: f32,
    /// Σ values²; of bits the number of ones.
    pub(crate) norm2: f32,
    /// Length of `values − scale · codes`, rounded up; in units of the norm for cosine.
    pub(crate) residual: f32,
    /// Σ codes.
    pub(crate) code_sum: i32,
    /// True if the vector cannot be in a graph: its norm overflows, or it is zero and the metric is
    /// undefined for zero vectors.
    pub(crate) loose: bool,
}

impl Probe {
    pub(crate) fn new(options: &Options, vector: Vector<'_>) -> Result<Self> {
        match (options.element, vector) {
            (Element::F32 | Element::F16, Vector::Dense(values)) => {
                Self::of_values(options, values.to_vec())
            }
            (Element::F32 | Element::F16, Vector::Halves(halves)) => {
                Self::of_values(options, halves.iter().map(|half| half.to_f32()).collect())
            }
            (Element::Sparse, Vector::Sparse { places, values }) => {
                let sparse = Sparse { places: places.to_vec(), values: values.to_vec() };
                Self::of_sparse(options, sparse)
            }
            (Element::Bit, Vector::Bits(bytes)) => {
                Self::of_bits(options, direct::words(options.dim, bytes)?)
            }
            (Element::F32 | Element::F16 | Element::Sparse | Element::Bit, _) => {
                Err(Error::OtherElement)
            }
        }
    }

    fn of_values(options: &Options, mut values: Vec<f32>) -> Result<Self> {
        if values.len() != options.dim {
            return Err(Error::DimMismatch { expected: options.dim, found: values.len() });
        }
        if options.element == Element::F16 {
            values.iter_mut().for_each(|x| *x = f16::from_f32(*x).to_f32());
        }
        if let Some(position) = values.iter().position(|x| !x.is_finite()) {
            return Err(Error::NotFinite { position });
        }
        values.resize(options.dim.next_multiple_of(F32_LANES), 0.0);
        let mut probe = Self { values, ..Self::default() };
        let scale = match options.quantization {
            Quantization::Int8 => probe.quantize(options),
            Quantization::None | Quantization::Int4 => 1.0,
        };
        probe.norm2 = kernels::best().dot_f32(&probe.values, &probe.values);
        probe.loose = is_loose(options.metric, probe.norm2);
        if options.quantization == Quantization::Int4 {
            probe.quantize_rotated(options);
            return Ok(probe);
        }
        probe.factor = scale / probe.unit_length(options.metric);
        probe.measure_codes(scale);
        Ok(probe)
    }

    /// A vector from what is stored of it: codes and rests, its factor and norm.
    pub(crate) fn restored(
        options: &Options,
        codes: &[i8],
        rests: &[i16],
        factor: f32,
        norm2: f32,
    ) -> Self {
        let mut probe = Self {
            codes: codes.to_vec(),
            rests: rests.to_vec(),
            factor,
            norm2,
            loose: is_loose(options.metric, norm2),
            ..Self::default()
        };
        let n_codes = options.dim.next_multiple_of(CODE_LANES);
        probe.codes.resize(n_codes, 0);
        probe.rests.resize(n_codes, 0);
        let scale = factor * probe.unit_length(options.metric);
        probe.values = vec![0.0; options.dim.next_multiple_of(F32_LANES)];
        probe.round_values(scale * REST);
        probe.measure_codes(scale);
        probe
    }

    /// What lengths are measured in: the vector's own length for cosine.
    pub(crate) fn unit_length(&self, metric: Metric) -> f32 {
        if metric == Metric::Cosine && !self.loose { self.norm2.sqrt() } else { 1.0 }
    }

    /// Computes the codes, and the remainders if they replace the values. Returns the scale of a
    /// code.
    fn quantize(&mut self, options: &Options) -> f32 {
        let largest = self.values.iter().fold(0f32, |most, x| most.max(x.abs()));
        let scale = largest / f32::from(CODE_MAX);
        let unit = scale * REST;
        let inverse = if unit > 0.0 { f64::from(unit).recip() } else { 0.0 };
        let most = f64::from(CODE_MAX) / f64::from(REST);
        let fixed = self.values.iter().map(|&x| {
            let fixed = nearest_integer((f64::from(x) * inverse).clamp(-most, most));
            let code = (fixed + (1 << 15)) >> 16;
            (code as i8, (fixed - (code << 16)) as i16)
        });
        let n_codes = options.dim.next_multiple_of(CODE_LANES);
        (self.codes, self.rests) = fixed.unzip();
        self.codes.resize(n_codes, 0);
        if options.element == Element::F32 {
            self.rests.resize(n_codes, 0);
            self.round_values(unit);
        } else {
            self.rests = Vec::new();
        }
        scale
    }

    /// Rounds the values to what codes and remainders represent, bit for bit as the kernels compute
    /// them.
    fn round_values(&mut self, unit: f32) {
        for ((x, &code), &rest) in self.values.iter_mut().zip(&self.codes).zip(&self.rests) {
            *x = fixed(code, rest) as f32 * unit;
        }
    }

    /// Computes the metadata of the codes.
    fn measure_codes(&mut self, scale: f32) {
        if self.codes.is_empty() {
            return;
        }
        self.code_sum = self.codes.iter().map(|&c| i32::from(c)).sum();
        let left = |(&x, &c): (&f32, &i8)| f64::from(x) - f64::from(scale) * f64::from(c);
        let mut sums = [0f64; F32_LANES];
        for (values, codes) in
            self.values.as_chunks::<F32_LANES>().0.iter().zip(self.codes.as_chunks::<F32_LANES>().0)
        {
            for (sum, pair) in sums.iter_mut().zip(values.iter().zip(codes)) {
                *sum += left(pair) * left(pair);
            }
        }
        let per_scale = if scale > 0.0 { f64::from(self.factor / scale) } else { 1.0 };
        let left = sums.iter().sum::<f64>().sqrt() * per_scale;
        self.residual = (left * (1.0 + 1e-6)) as f32;
    }

    /// Length of the vector in the units of `residual`: 1 for cosine.
    pub(crate) fn length(&self, metric: Metric) -> f32 {
        length(metric, self.norm2)
    }
}

/// See [`Probe::loose`].
pub(crate) fn is_loose(metric: Metric, norm2: f32) -> bool {
    let is_huge = norm2.is_nan() || norm2 > NORM2_MAX;
    is_huge || (metric.has_no_zeros() && norm2 < f32::MIN_POSITIVE)
}

/// Rounds a number that fits 32 bits: beside this constant a double has no room for fractions. Unlike `round` that is
/// done for several at once on any machine.
pub(crate) fn nearest_integer(x: f64) -> i32 {
    const NO_FRACTIONS: f64 = 1.5 * (1u64 << 52) as f64;
    (x + NO_FRACTIONS).to_bits() as i32
}

/// A value in units of `scale / 65536`.
#[inline]
pub(crate) fn fixed(code: i8, rest: i16) -> i32 {
    (i32::from(code) << 16) + i32::from(rest)
}

/// See [`Probe::length`].
pub(crate) fn length(metric: Metric, norm2: f32) -> f32 {
    match metric {
        Metric::Cosine => 1.0,
        Metric::L2 | Metric::InnerProduct | Metric::L1 | Metric::Hamming | Metric::Jaccard => {
            norm2.sqrt()
        }
    }
}

/// Returns the rank that orders answers, from full vectors, for metrics that are not `direct`. It
/// is NaN where the metric is undefined, which sorts last.
pub(crate) fn rank_of(
    metric: Metric,
    probe: &Probe,
    norm2: f32,
    dot: impl Fn() -> f32,
    l2: impl Fn() -> f32,
) -> f64 {
    let rank = match metric {
        Metric::L2 => f64::from(l2()),
        Metric::InnerProduct | Metric::L1 | Metric::Hamming | Metric::Jaccard => -f64::from(dot()),
        Metric::Cosine => {
            let norms = f64::from(norm2) * f64::from(probe.norm2);
            -(f64::from(dot()) / norms.sqrt()).clamp(-1.0, 1.0)
        }
    };
    nan_last(rank)
}

/// Returns a rank whose NaN sorts after all numbers.
pub(crate) fn nan_last(rank: f64) -> f64 {
    if rank.is_nan() { f64::NAN.abs() } else { rank }
}

/// Like `rank_of`, for a vector of codes and remainders with its factor and norm.
pub(crate) fn fixed_rank(
    metric: Metric,
    probe: &Probe,
    codes: &[i8],
    rests: &[i16],
    factor: f32,
    norm2: f32,
) -> f64 {
    let kernels = kernels::best();
    let unit = factor * REST;
    // For cosine the factor has the length in it.
    let norm2 = if metric == Metric::Cosine && !is_loose(metric, norm2) { 1.0 } else { norm2 };
    let dot = || kernels.dot_fixed(codes, rests, unit, &probe.values);
    let l2 = || kernels.l2_fixed(codes, rests, unit, &probe.values);
    rank_of(metric, probe, norm2, dot, l2)
}

/// How far rounding may move any of our sums over `dim` values, relative to the product of the lengths.
///
/// A sum runs in at least 16 lanes, so each lane adds `dim / 16` products, and the rest are a few operations.
pub(crate) fn rounding(dim: usize) -> f32 {
    (dim as f32 / 8.0 + 64.0) * f32::EPSILON
}
