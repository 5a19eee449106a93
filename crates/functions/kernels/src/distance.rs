//! The single implementation of vector distances.
//!
//! Operators, shard searches and merges must get bit-identical distances on every machine. Every
//! sum therefore uses a fixed order with `LANES` parallel lanes, and no fused multiply-add, which
//! some CPUs lack. The results are the same with and without AVX2.
//!
//! The functions take slices of elements, from values or stored rows. `kernels::vector` handles
//! types, NULLs and errors, and `cortex_exec::lower::distance` handles columns.

use cortex_shard_api::value::SparseVector;
use half::f16;

/// Number of parallel sums: four AVX2 registers, enough to hide the latency of an addition.
const LANES: usize = 32;

/// A vector element, either a number or its stored little-endian bytes.
pub trait Element: Copy + Sealed {}

impl<E: Sealed> Element for E {}

/// How two vectors are compared. The names are those of the SQL functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Distance {
    L2,
    L2Squared,
    InnerProduct,
    NegativeInnerProduct,
    Cosine,
    /// The angle of unit vectors, in half turns.
    Spherical,
    L1,
}

impl Distance {
    /// Returns the distance of two vectors. If their lengths differ, only the common prefix counts.
    pub fn of<E: Element>(self, a: &[E], b: &[E]) -> f64 {
        self.to(b).of(a)
    }

    /// Prepares distance computations to one target, precomputing the terms that depend only on it.
    pub fn to<E: Element>(self, target: &[E]) -> To<'_, E> {
        let norm = if self == Distance::Cosine { E::dot(target, target) } else { 0.0 };
        To { distance: self, target, norm }
    }
}

/// A prepared target vector.
#[derive(Clone, Copy, Debug)]
pub struct To<'a, E> {
    distance: Distance,
    target: &'a [E],
    /// Σ x² of the target, for cosine alone.
    norm: f32,
}

impl<E: Element> To<'_, E> {
    pub fn of(&self, vector: &[E]) -> f64 {
        let dot = || f64::from(E::dot(vector, self.target));
        match self.distance {
            Distance::L2 => f64::from(E::l2_squared(vector, self.target)).sqrt(),
            Distance::L2Squared => f64::from(E::l2_squared(vector, self.target)),
            Distance::InnerProduct => dot(),
            Distance::NegativeInnerProduct => -dot(),
            Distance::Cosine => cosine(dot(), E::dot(vector, vector), self.norm),
            Distance::Spherical => angle(dot()),
            Distance::L1 => f64::from(E::l1(vector, self.target)),
        }
    }
}

/// The distance of two sparse vectors of the same dimensions.
pub fn sparse(distance: Distance, a: &SparseVector, b: &SparseVector) -> f64 {
    let dot =
        |a: &SparseVector, b: &SparseVector| pairs(a, b).fold(0f32, |sum, (a, b)| sum + a * b);
    let l2_squared = || f64::from(pairs(a, b).fold(0f32, |sum, (a, b)| sum + (a - b) * (a - b)));
    match distance {
        Distance::L2 => l2_squared().sqrt(),
        Distance::L2Squared => l2_squared(),
        Distance::InnerProduct => f64::from(dot(a, b)),
        Distance::NegativeInnerProduct => -f64::from(dot(a, b)),
        Distance::Cosine => cosine(f64::from(dot(a, b)), dot(a, a), dot(b, b)),
        Distance::Spherical => angle(f64::from(dot(a, b))),
        Distance::L1 => f64::from(pairs(a, b).fold(0f32, |sum, (a, b)| sum + (a - b).abs())),
    }
}

/// The elements that are not zero in both, with those of the other vector at the same place.
fn pairs(a: &SparseVector, b: &SparseVector) -> impl Iterator<Item = (f32, f32)> {
    let (mut a, mut b) = (a.elements().peekable(), b.elements().peekable());
    std::iter::from_fn(move || {
        let place = |next: Option<&(u32, f32)>| next.map_or(u32::MAX, |(index, _)| *index);
        let (at_a, at_b) = (place(a.peek()), place(b.peek()));
        let take = |is_next: bool, from: &mut dyn Iterator<Item = (u32, f32)>| {
            if is_next { from.next().map_or(0.0, |(_, value)| value) } else { 0.0 }
        };
        (at_a.min(at_b) != u32::MAX)
            .then(|| (take(at_a <= at_b, &mut a), take(at_b <= at_a, &mut b)))
    })
}

/// The angle of unit vectors in half turns, from Σ ab.
fn angle(dot: f64) -> f64 {
    dot.clamp(-1.0, 1.0).acos() / std::f64::consts::PI
}

/// 1 − cos, from Σ ab, Σ a² and Σ b²; NaN for a vector of zeros.
fn cosine(dot: f64, norm_a: f32, norm_b: f32) -> f64 {
    let similarity = dot / (f64::from(norm_a) * f64::from(norm_b)).sqrt();
    1.0 - similarity.clamp(-1.0, 1.0)
}

/// Returns the number of differing bits in two strings of equal length.
pub fn hamming(a: &[u8], b: &[u8]) -> u64 {
    count_ones(a, b, |a, b| a ^ b)
}

/// Returns 1 − |intersection| / |union| of the set bits, or 1 if the intersection is empty.
pub fn jaccard(a: &[u8], b: &[u8]) -> f64 {
    let common = count_ones(a, b, |a, b| a & b);
    match common {
        0 => 1.0,
        common => 1.0 - common as f64 / count_ones(a, b, |a, b| a | b) as f64,
    }
}

fn count_ones(a: &[u8], b: &[u8], merge: impl Fn(u64, u64) -> u64) -> u64 {
    let ((words_a, rest_a), (words_b, rest_b)) = (a.as_chunks::<8>(), b.as_chunks::<8>());
    let words = words_a.iter().zip(words_b);
    let words = words.map(|(a, b)| merge(u64::from_le_bytes(*a), u64::from_le_bytes(*b)));
    let rest = rest_a.iter().zip(rest_b).map(|(a, b)| merge(u64::from(*a), u64::from(*b)));
    words.chain(rest).map(|bits| u64::from(bits.count_ones())).sum()
}

use sealed::Sealed;

mod sealed {
    /// The three sums behind all distances, over two slices of the same length.
    pub trait Sealed: Copy {
        /// Σ ab.
        fn dot(a: &[Self], b: &[Self]) -> f32;
        /// Σ (a−b)².
        fn l2_squared(a: &[Self], b: &[Self]) -> f32;
        /// Σ |a−b|.
        fn l1(a: &[Self], b: &[Self]) -> f32;
    }
}

/// `sum` in one fixed order: lane by lane, the rest in the first lanes, then the lanes pairwise.
#[inline(always)]
fn sums<E: Copy>(
    a: &[E],
    b: &[E],
    widen: impl Fn(E) -> f32,
    step: impl Fn(f32, f32) -> f32,
) -> f32 {
    let mut sums = [0f32; LANES];
    let ((blocks_a, rest_a), (blocks_b, rest_b)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    for (a, b) in blocks_a.iter().zip(blocks_b) {
        for lane in 0..LANES {
            sums[lane] += step(widen(a[lane]), widen(b[lane]));
        }
    }
    for ((sum, a), b) in sums.iter_mut().zip(rest_a).zip(rest_b) {
        *sum += step(widen(*a), widen(*b));
    }
    let mut width = LANES / 2;
    while width > 0 {
        for lane in 0..width {
            sums[lane] += sums[lane + width];
        }
        width /= 2;
    }
    sums[0]
}

/// A finite half as an f32. In a loop this becomes vector instructions, which the library's conversion does not.
#[inline(always)]
fn widen_half(half: u16) -> f32 {
    // The exponents' biases differ by 112; the product is exact, also for subnormal halves.
    const SCALE: f32 = f32::from_bits((127 + 112) << 23);
    let magnitude = f32::from_bits(u32::from(half & 0x7fff) << 13) * SCALE;
    f32::from_bits(magnitude.to_bits() | u32::from(half & 0x8000) << 16)
}

macro_rules! element {
    ($element:ty, $widen:expr) => {
        impl Sealed for $element {
            fn dot(a: &[Self], b: &[Self]) -> f32 {
                fast!(a, b, $element, $widen, |a, b| a * b)
            }

            fn l2_squared(a: &[Self], b: &[Self]) -> f32 {
                fast!(a, b, $element, $widen, |a, b| (a - b) * (a - b))
            }

            fn l1(a: &[Self], b: &[Self]) -> f32 {
                fast!(a, b, $element, $widen, |a: f32, b: f32| (a - b).abs())
            }
        }
    };
}

/// The same sum compiled with AVX2, where the machine has it.
macro_rules! fast {
    ($a:ident, $b:ident, $element:ty, $widen:expr, $step:expr) => {{
        #[cfg(target_arch = "x86_64")]
        {
            #[target_feature(enable = "avx2")]
            fn with_avx2(a: &[$element], b: &[$element]) -> f32 {
                sums(a, b, $widen, $step)
            }
            if is_x86_feature_detected!("avx2") {
                #[expect(unsafe_code, reason = "the CPU feature was detected")]
                // SAFETY: as the reason says.
                return unsafe { with_avx2($a, $b) };
            }
        }
        sums($a, $b, $widen, $step)
    }};
}

element!(f32, |x| x);
element!([u8; 4], f32::from_le_bytes);
element!(f16, |x: f16| widen_half(x.to_bits()));
element!([u8; 2], |x| widen_half(u16::from_le_bytes(x)));

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    const ALL: [Distance; 7] = [
        Distance::L2,
        Distance::L2Squared,
        Distance::InnerProduct,
        Distance::NegativeInnerProduct,
        Distance::Cosine,
        Distance::Spherical,
        Distance::L1,
    ];

    fn random(rng: &mut StdRng, n: usize) -> Vec<f32> {
        (0..n).map(|_| rng.random_range(-1.0..1.0)).collect()
    }

    #[test]
    fn every_form_gives_the_same_bits() {
        let mut rng = StdRng::seed_from_u64(1);
        for n in (1..100).chain([384, 1536, 16_000]) {
            let (a, b) = (random(&mut rng, n), random(&mut rng, n));
            let stored = |v: &[f32]| v.iter().map(|x| x.to_le_bytes()).collect::<Vec<_>>();
            let halves = |v: &[f32]| v.iter().map(|x| f16::from_f32(*x)).collect::<Vec<_>>();
            let (half_a, half_b) = (halves(&a), halves(&b));
            let stored_halves = |v: &[f16]| v.iter().map(|x| x.to_le_bytes()).collect::<Vec<_>>();
            let wide = |v: &[f16]| v.iter().map(|x| x.to_f32()).collect::<Vec<_>>();
            for distance in ALL {
                let expected = distance.of(&a, &b).to_bits();
                assert_eq!(distance.of(&stored(&a), &stored(&b)).to_bits(), expected);
                let expected = distance.of(&wide(&half_a), &wide(&half_b)).to_bits();
                assert_eq!(distance.of(&half_a, &half_b).to_bits(), expected);
                let bytes = (stored_halves(&half_a), stored_halves(&half_b));
                assert_eq!(distance.of(&bytes.0, &bytes.1).to_bits(), expected);
            }
            // Without AVX2, as on another machine.
            let plain = sums(&a, &b, |x| x, |a, b| (a - b) * (a - b));
            assert_eq!(<f32 as Sealed>::l2_squared(&a, &b).to_bits(), plain.to_bits());
            let plain = sums(&a, &b, |x| x, |a, b| a * b);
            assert_eq!(<f32 as Sealed>::dot(&a, &b).to_bits(), plain.to_bits());
        }
    }

    #[test]
    fn sums_are_right() {
        let mut rng = StdRng::seed_from_u64(2);
        for n in [1, 31, 33, 384] {
            let (a, b) = (random(&mut rng, n), random(&mut rng, n));
            let pairs = || a.iter().zip(&b).map(|(a, b)| (f64::from(*a), f64::from(*b)));
            let close = |distance: Distance, expected: f64| {
                let found = distance.of(&a, &b);
                assert!((found - expected).abs() < 1e-4, "{distance:?}: {found} {expected}");
            };
            let dot: f64 = pairs().map(|(a, b)| a * b).sum();
            let norm = |v: &[f32]| v.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>().sqrt();
            close(Distance::L2, pairs().map(|(a, b)| (a - b).powi(2)).sum::<f64>().sqrt());
            close(Distance::L1, pairs().map(|(a, b)| (a - b).abs()).sum());
            close(Distance::NegativeInnerProduct, -dot);
            close(Distance::Cosine, 1.0 - dot / (norm(&a) * norm(&b)));
        }
        assert!(Distance::Cosine.of(&[0f32, 0.0], &[1.0, 0.0]).is_nan());
        assert_eq!(Distance::Cosine.of(&[1e-3f32, 3e-3], &[1e-3, 3e-3]), 0.0);
        assert_eq!((hamming(&[0xff; 9], &[0x0f; 9]), jaccard(&[0xff; 9], &[0x0f; 9])), (36, 0.5));
        assert_eq!(jaccard(&[0], &[0]), 1.0);
    }

    #[test]
    fn finite_halves_widen_exactly() {
        for bits in 0..=u16::MAX {
            let half = f16::from_bits(bits);
            if half.is_finite() {
                assert_eq!(widen_half(bits).to_bits(), half.to_f32().to_bits());
            }
        }
    }
}
