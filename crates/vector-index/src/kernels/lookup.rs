//! Sums table entries for 32 one-bit codes at a time, after FastScan (André and others, 2015).
//!
//! Each group of four dimensions has 16 bytes of codes and a table of 16 bytes. Byte `j` holds the
//! four bits of code `j` in its low half, and those of code `j + 16` in its high half.

#![expect(unsafe_code, reason = "SIMD intrinsics")]

/// The codes of one block.
pub(crate) const LANES: usize = 32;

/// The sums over this many bytes fit into 16 bits.
const RUN_BYTES: usize = 4_096;

/// Runs `work` with the widest instructions of the machine, if it is inlined.
#[inline(always)]
pub(crate) fn vectorized<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn wide<T>(work: impl FnOnce() -> T) -> T {
            work()
        }
        // SAFETY: the machine has AVX2.
        return unsafe { wide(work) };
    }
    work()
}

/// Returns the least value. The compiler does not vectorize this reliably.
#[inline(always)]
pub(crate) fn least(values: &[f32; LANES]) -> f32 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every such machine has SSE, and each load reads an array of four values.
    let values: &[f32; 4] = &unsafe {
        use std::arch::x86_64::*;
        let parts = values.as_chunks::<4>().0.iter().map(|it| _mm_loadu_ps(it.as_ptr()));
        let all = parts.fold(_mm_set1_ps(f32::INFINITY), |all, it| _mm_min_ps(it, all));
        std::mem::transmute::<__m128, [f32; 4]>(all)
    };
    values.iter().fold(f32::INFINITY, |least, it| if *it < least { *it } else { least })
}

/// Both slices have the same length, which is a multiple of 32. The codes in `next` are
/// prefetched meanwhile.
#[inline(always)]
pub(crate) fn sums(codes: &[u8], tables: &[u8], next: &[u8]) -> [i32; LANES] {
    let mut sums = [0; LANES];
    if codes.len() <= RUN_BYTES {
        let all = run(codes, tables, next);
        (0..LANES).for_each(|lane| sums[lane] = all[lane].into());
        return sums;
    }
    let runs = codes.chunks(RUN_BYTES).zip(tables.chunks(RUN_BYTES));
    for (at, (codes, tables)) in runs.enumerate() {
        let part = run(codes, tables, next.get(at * RUN_BYTES..).unwrap_or_default());
        (0..LANES).for_each(|lane| sums[lane] += i32::from(part[lane]));
    }
    sums
}

#[inline(always)]
fn run(codes: &[u8], tables: &[u8], next: &[u8]) -> [u16; LANES] {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the machine has AVX2.
        return unsafe { avx2(codes, tables, next.as_ptr()) };
    }
    super::prefetch_all(&next[..next.len().min(codes.len())]);
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: the machine has NEON.
        return unsafe { neon(codes, tables) };
    }
    portable(codes, tables)
}

fn portable(codes: &[u8], tables: &[u8]) -> [u16; LANES] {
    let mut sums = [0; LANES];
    for (codes, table) in codes.as_chunks::<16>().0.iter().zip(tables.as_chunks::<16>().0) {
        for (lane, code) in codes.iter().enumerate() {
            sums[lane] += u16::from(table[usize::from(code & 15)]);
            sums[lane + 16] += u16::from(table[usize::from(code >> 4)]);
        }
    }
    sums
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
#[inline]
fn avx2(codes: &[u8], tables: &[u8], mut next: *const u8) -> [u16; LANES] {
    use std::arch::x86_64::*;
    // Adding pairs of bytes as words saves a mask. The odd bytes are subtracted at the end.
    let (mut words, mut odd) = ([_mm256_setzero_si256(); 2], [_mm256_setzero_si256(); 2]);
    for (codes, table) in codes.as_chunks::<32>().0.iter().zip(tables.as_chunks::<32>().0) {
        _mm_prefetch::<_MM_HINT_T0>(next.cast());
        next = next.wrapping_add(32);
        // SAFETY: both arrays have 32 bytes.
        let (codes, table) = unsafe {
            (_mm256_loadu_si256(codes.as_ptr().cast()), _mm256_loadu_si256(table.as_ptr().cast()))
        };
        for (half, codes) in [codes, _mm256_srli_epi16::<4>(codes)].into_iter().enumerate() {
            let found = _mm256_shuffle_epi8(table, _mm256_and_si256(codes, _mm256_set1_epi8(15)));
            words[half] = _mm256_add_epi16(words[half], found);
            odd[half] = _mm256_add_epi16(odd[half], _mm256_srli_epi16::<8>(found));
        }
    }
    let fold = |x| _mm_add_epi16(_mm256_castsi256_si128(x), _mm256_extracti128_si256::<1>(x));
    let ordered = |half: usize| {
        let odd = fold(odd[half]);
        let even = _mm_sub_epi16(fold(words[half]), _mm_slli_epi16::<8>(odd));
        [_mm_unpacklo_epi16(even, odd), _mm_unpackhi_epi16(even, odd)]
    };
    // SAFETY: both types are 64 bytes of integers.
    unsafe { std::mem::transmute([ordered(0), ordered(1)]) }
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
#[inline]
fn neon(codes: &[u8], tables: &[u8]) -> [u16; LANES] {
    use std::arch::aarch64::*;
    let mut sums = [[vdupq_n_u16(0); 2]; 2];
    for (codes, table) in codes.as_chunks::<16>().0.iter().zip(tables.as_chunks::<16>().0) {
        // SAFETY: both arrays have 16 bytes.
        let (codes, table) = unsafe { (vld1q_u8(codes.as_ptr()), vld1q_u8(table.as_ptr())) };
        let halves = [vandq_u8(codes, vdupq_n_u8(15)), vshrq_n_u8::<4>(codes)];
        for (sums, codes) in sums.iter_mut().zip(halves) {
            let found = vqtbl1q_u8(table, codes);
            *sums = [vaddw_u8(sums[0], vget_low_u8(found)), vaddw_high_u8(sums[1], found)];
        }
    }
    // SAFETY: both types are 64 bytes of integers.
    unsafe { std::mem::transmute(sums) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_equal_those_of_the_portable_kernel() {
        for n_bytes in [32, 256, 1_536, RUN_BYTES as u32] {
            let bytes = |seed: u32| {
                Vec::from_iter((0..n_bytes).map(|at| ((at * at).wrapping_mul(seed) >> 24) as u8))
            };
            let (codes, tables) = (bytes(0x9e37_79b9), bytes(0x85eb_ca6b));
            assert_eq!(run(&codes, &tables, &[]), portable(&codes, &tables));
        }
    }

    #[test]
    fn largest_sums_do_not_overflow() {
        assert_eq!(sums(&[0x5a; 64_000], &[255; 64_000], &[]), [4_000 * 255; LANES]);
    }
}
