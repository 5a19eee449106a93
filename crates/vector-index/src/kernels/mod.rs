//! Distance kernels, selected at run time.
//!
//! This module has inner products and squared distances over padded slices, in portable and x86-64
//! SIMD forms, and prefetching. Norms and scales are in `quantize` and `store`. Every slice is
//! padded with zeros to whole cache lines, so no kernel needs a remainder loop.

pub(crate) mod lookup;
mod portable;
#[cfg(target_arch = "x86_64")]
mod x86;

use std::sync::LazyLock;

/// Σ |a−b|: plain on all machines, for few indexes are by this distance.
pub(crate) use portable::l1_f32;

/// Slices of codes are whole multiples of this many bytes.
pub(crate) const CODE_LANES: usize = 32;

/// Slices of 4-bit codes hold whole multiples of this many codes.
pub(crate) const NIBBLE_LANES: usize = 2 * CODE_LANES;

/// Slices of f32 values are whole multiples of this many.
pub(crate) const F32_LANES: usize = 16;

/// Slices of f16 values are whole multiples of this many.
pub(crate) const F16_LANES: usize = 16;

type Pair<A, B, R> = unsafe fn(&[A], &[B]) -> R;

/// Takes codes, remainders, the value of one unit, and the other vector.
type Fixed = unsafe fn(&[i8], &[i16], f32, &[f32]) -> f32;

/// One set of kernels. Built by [`best`] and [`portable`] alone, which check that the machine can run them.
pub(crate) struct Kernels {
    pub(crate) name: &'static str,
    dot_f32: Pair<f32, f32, f32>,
    l2_f32: Pair<f32, f32, f32>,
    dot_f16: Pair<u16, f32, f32>,
    l2_f16: Pair<u16, f32, f32>,
    dot_halves: Pair<u16, u16, f32>,
    dot_i8: unsafe fn(&[i8], &[i8], i32) -> i32,
    dot_u4_i8: Pair<u8, i8, i32>,
    dot_u4: Pair<u8, u8, i32>,
    dot_fixed: Fixed,
    l2_fixed: Fixed,
}

static BEST: LazyLock<Kernels> = LazyLock::new(|| {
    #[cfg(target_arch = "x86_64")]
    if let Some(kernels) = x86::detect() {
        return kernels;
    }
    portable::kernels()
});

static PORTABLE: LazyLock<Kernels> = LazyLock::new(portable::kernels);

/// The fastest kernels this machine runs.
pub(crate) fn best() -> &'static Kernels {
    &BEST
}

/// Returns the name of the kernels that this machine uses, for logs and benchmarks.
#[must_use]
pub fn kernel_name() -> &'static str {
    best().name
}

/// Kernels for any machine, against which the others are tested.
#[cfg_attr(not(test), expect(dead_code, reason = "what tests compare with"))]
pub(crate) fn portable() -> &'static Kernels {
    &PORTABLE
}

#[expect(unsafe_code, reason = "calls of functions whose CPU features were detected")]
impl Kernels {
    /// Σ a·b.
    #[inline]
    pub(crate) fn dot_f32(&self, a: &[f32], b: &[f32]) -> f32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(F32_LANES));
        // SAFETY: the constructor detected the CPU features; lengths are equal and whole lanes.
        unsafe { (self.dot_f32)(a, b) }
    }

    /// Σ (a−b)².
    #[inline]
    pub(crate) fn l2_f32(&self, a: &[f32], b: &[f32]) -> f32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(F32_LANES));
        // SAFETY: as above.
        unsafe { (self.l2_f32)(a, b) }
    }

    /// Σ a·b of halves (as bits) and f32.
    #[inline]
    pub(crate) fn dot_f16(&self, a: &[u16], b: &[f32]) -> f32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(F16_LANES));
        // SAFETY: as above.
        unsafe { (self.dot_f16)(a, b) }
    }

    /// Σ (a−b)² of halves (as bits) and f32.
    #[inline]
    pub(crate) fn l2_f16(&self, a: &[u16], b: &[f32]) -> f32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(F16_LANES));
        // SAFETY: as above.
        unsafe { (self.l2_f16)(a, b) }
    }

    /// Σ a·b of halves (as bits).
    #[inline]
    pub(crate) fn dot_halves(&self, a: &[u16], b: &[u16]) -> f32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(F16_LANES));
        // SAFETY: as above.
        unsafe { (self.dot_halves)(a, b) }
    }

    /// Σ a·b of codes in −127..=127; `sum_b` is Σ b, which some kernels need.
    #[inline]
    pub(crate) fn dot_i8(&self, a: &[i8], b: &[i8], sum_b: i32) -> i32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(CODE_LANES));
        // SAFETY: as above.
        unsafe { (self.dot_i8)(a, b, sum_b) }
    }

    /// Σ a·b of 4-bit codes, packed as in `int4::Nibbles`, and 8-bit codes.
    #[inline]
    pub(crate) fn dot_u4_i8(&self, a: &[u8], b: &[i8]) -> i32 {
        assert!(2 * a.len() == b.len() && a.len().is_multiple_of(CODE_LANES));
        // SAFETY: the constructor detected the CPU features.
        unsafe { (self.dot_u4_i8)(a, b) }
    }

    /// Σ a·b of packed 4-bit codes.
    #[inline]
    pub(crate) fn dot_u4(&self, a: &[u8], b: &[u8]) -> i32 {
        assert!(a.len() == b.len() && a.len().is_multiple_of(CODE_LANES));
        // SAFETY: the constructor detected the CPU features.
        unsafe { (self.dot_u4)(a, b) }
    }

    /// Σ x·b for x = unit·(65536·code + rest).
    #[inline]
    pub(crate) fn dot_fixed(&self, codes: &[i8], rests: &[i16], unit: f32, b: &[f32]) -> f32 {
        assert!(codes.len() == b.len() && rests.len() == b.len());
        assert!(b.len().is_multiple_of(F32_LANES));
        // SAFETY: as above.
        unsafe { (self.dot_fixed)(codes, rests, unit, b) }
    }

    /// Σ (x−b)² for the same x, rounded to an f32 first: 0 where b was made of the same codes and rests.
    #[inline]
    pub(crate) fn l2_fixed(&self, codes: &[i8], rests: &[i16], unit: f32, b: &[f32]) -> f32 {
        assert!(codes.len() == b.len() && rests.len() == b.len());
        assert!(b.len().is_multiple_of(F32_LANES));
        // SAFETY: as above.
        unsafe { (self.l2_fixed)(codes, rests, unit, b) }
    }
}

/// Prefetches the cache line that holds `at`.
#[inline]
pub(crate) fn prefetch<T>(at: &T) {
    #[cfg(target_arch = "x86_64")]
    x86::prefetch(at);
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

#[inline(always)]
pub(crate) fn prefetch_all(bytes: &[u8]) {
    const LINE_BYTES: usize = 64;
    bytes.chunks(LINE_BYTES).for_each(|line| prefetch(&line[0]));
    bytes.last().into_iter().for_each(prefetch);
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn every_set() -> Vec<Kernels> {
        #[cfg(target_arch = "x86_64")]
        return x86::every_set();
        #[cfg(not(target_arch = "x86_64"))]
        Vec::new()
    }

    #[test]
    fn int4_simd_agrees_with_portable() {
        let mut rng = StdRng::seed_from_u64(8);
        for kernels in every_set() {
            for n in [1, 2, 6, 7, 250].map(|lanes| lanes * CODE_LANES) {
                let a: Vec<u8> = (0..n).map(|_| rng.random()).collect();
                let b: Vec<u8> = (0..n).map(|_| rng.random()).collect();
                let query: Vec<i8> = (0..2 * n).map(|_| rng.random()).collect();
                assert_eq!(kernels.dot_u4(&a, &b), portable().dot_u4(&a, &b));
                assert_eq!(kernels.dot_u4_i8(&a, &query), portable().dot_u4_i8(&a, &query));
                let extreme = kernels.dot_u4_i8(&vec![0xff; n], &vec![-127; 2 * n]);
                assert_eq!(extreme, -127 * 15 * 2 * n as i32);
            }
        }
    }

    #[test]
    fn simd_agrees_with_portable() {
        let mut rng = StdRng::seed_from_u64(7);
        for kernels in every_set().iter().chain([best()]) {
            for lanes in (1..40).chain([125, 500]) {
                let n = lanes * CODE_LANES;
                let a: Vec<f32> = (0..n).map(|_| rng.random_range(-1.0..1.0)).collect();
                let b: Vec<f32> = (0..n).map(|_| rng.random_range(-1.0..1.0)).collect();
                let h: Vec<u16> = a.iter().map(|&x| half::f16::from_f32(x).to_bits()).collect();
                let close = |x: f32, y: f32| (x - y).abs() <= 1e-5 * n as f32;
                let p = portable();
                assert!(close(kernels.dot_f32(&a, &b), p.dot_f32(&a, &b)), "{}", kernels.name);
                assert!(close(kernels.l2_f32(&a, &b), p.l2_f32(&a, &b)));
                assert!(close(kernels.dot_f16(&h, &b), p.dot_f16(&h, &b)));
                assert!(close(kernels.l2_f16(&h, &b), p.l2_f16(&h, &b)));
                let g: Vec<u16> = b.iter().map(|&x| half::f16::from_f32(x).to_bits()).collect();
                assert!(close(kernels.dot_halves(&h, &g), p.dot_halves(&h, &g)));
                let codes: Vec<i8> = (0..n).map(|_| rng.random_range(-127..=127)).collect();
                let rests: Vec<i16> = (0..n).map(|_| rng.random()).collect();
                let unit = 1.0 / 127.0 / 65536.0;
                let dot = |kernels: &Kernels| kernels.dot_fixed(&codes, &rests, unit, &b);
                assert!(close(dot(kernels), dot(p)));
                let l2 = |kernels: &Kernels, b: &[f32]| kernels.l2_fixed(&codes, &rests, unit, b);
                assert!(close(l2(kernels, &b), l2(p, &b)));
                let value = |(&c, &r): (&i8, &i16)| crate::quantize::fixed(c, r) as f32 * unit;
                let same: Vec<f32> = codes.iter().zip(&rests).map(value).collect();
                assert_eq!((l2(kernels, &same), l2(p, &same)), (0.0, 0.0));
                let mut x: Vec<i8> = (0..n).map(|_| rng.random_range(-127..=127)).collect();
                let mut y: Vec<i8> = (0..n).map(|_| rng.random_range(-127..=127)).collect();
                for _ in 0..3 {
                    let sum = y.iter().map(|&c| i32::from(c)).sum();
                    assert_eq!(kernels.dot_i8(&x, &y, sum), p.dot_i8(&x, &y, sum));
                    x.fill(127);
                    let turned = if y[0] == 127 { -127 } else { 127 };
                    y.fill(turned);
                }
            }
        }
    }
}
