//! Kernels in plain Rust. Sixteen independent sums let the compiler vectorize for any target.

use super::{CODE_LANES, F32_LANES, Kernels, NIBBLE_LANES};
use crate::quantize::fixed;

const LANES: usize = F32_LANES;

pub(super) fn kernels() -> Kernels {
    Kernels {
        name: "portable",
        dot_f32,
        l2_f32,
        dot_f16,
        l2_f16,
        dot_halves,
        dot_i8,
        dot_u4_i8,
        dot_u4,
        dot_fixed,
        l2_fixed,
    }
}

fn dot_f32(a: &[f32], b: &[f32]) -> f32 {
    sums(a, b, |sum, x, y| sum + x * y)
}

fn l2_f32(a: &[f32], b: &[f32]) -> f32 {
    sums(a, b, |sum, x, y| sum + (x - y) * (x - y))
}

/// Σ |a−b| of slices that are whole multiples of `F32_LANES`.
pub(crate) fn l1_f32(a: &[f32], b: &[f32]) -> f32 {
    sums(a, b, |sum, x, y| sum + (x - y).abs())
}

fn dot_f16(a: &[u16], b: &[f32]) -> f32 {
    sums(a, b, |sum, x, y| sum + widen(x) * y)
}

fn l2_f16(a: &[u16], b: &[f32]) -> f32 {
    sums(a, b, |sum, x, y| {
        let d = widen(x) - y;
        sum + d * d
    })
}

fn dot_halves(a: &[u16], b: &[u16]) -> f32 {
    sums(a, b, |sum, x, y| sum + widen(x) * widen(y))
}

fn dot_i8(a: &[i8], b: &[i8], _sum_b: i32) -> i32 {
    a.iter().zip(b).map(|(&x, &y)| i32::from(i16::from(x) * i16::from(y))).sum()
}

fn dot_u4_i8(a: &[u8], b: &[i8]) -> i32 {
    let mut sum = 0;
    for (a, b) in a.as_chunks::<CODE_LANES>().0.iter().zip(b.as_chunks::<NIBBLE_LANES>().0) {
        let (low, high) = b.split_at(CODE_LANES);
        for ((&x, &low), &high) in a.iter().zip(low).zip(high) {
            sum +=
                i32::from(i16::from(x & 15) * i16::from(low) + i16::from(x >> 4) * i16::from(high));
        }
    }
    sum
}

fn dot_u4(a: &[u8], b: &[u8]) -> i32 {
    let pair =
        |(&x, &y): (&u8, &u8)| i32::from((x & 15) * (y & 15)) + i32::from((x >> 4) * (y >> 4));
    a.iter().zip(b).map(pair).sum()
}

fn dot_fixed(codes: &[i8], rests: &[i16], unit: f32, b: &[f32]) -> f32 {
    fixed_sums(codes, rests, unit, b, |sum, x, y| sum + x * y)
}

fn l2_fixed(codes: &[i8], rests: &[i16], unit: f32, b: &[f32]) -> f32 {
    fixed_sums(codes, rests, unit, b, |sum, x, y| sum + (x - y) * (x - y))
}

#[inline(always)]
fn fixed_sums(
    codes: &[i8],
    rests: &[i16],
    unit: f32,
    b: &[f32],
    step: impl Fn(f32, f32, f32) -> f32,
) -> f32 {
    let mut sums = [0f32; LANES];
    let chunks = codes.as_chunks::<LANES>().0.iter().zip(rests.as_chunks::<LANES>().0);
    for ((codes, rests), b) in chunks.zip(b.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            let x = fixed(codes[lane], rests[lane]) as f32 * unit;
            sums[lane] = step(sums[lane], x, b[lane]);
        }
    }
    total(sums)
}

fn widen(bits: u16) -> f32 {
    half::f16::from_bits(bits).to_f32_const()
}

#[inline(always)]
fn sums<A: Copy, B: Copy>(a: &[A], b: &[B], step: impl Fn(f32, A, B) -> f32) -> f32 {
    let mut sums = [0f32; LANES];
    for (x, y) in a.as_chunks::<LANES>().0.iter().zip(b.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            sums[lane] = step(sums[lane], x[lane], y[lane]);
        }
    }
    total(sums)
}

fn total(mut sums: [f32; LANES]) -> f32 {
    let mut width = LANES / 2;
    while width > 0 {
        for lane in 0..width {
            sums[lane] += sums[lane + width];
        }
        width /= 2;
    }
    sums[0]
}
