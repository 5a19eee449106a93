//! Memory for vectors: cache lines that may be written while others are read.
//!
//! The memory consists of atomics, so writing is safe code. SIMD reads need plain slices, and that
//! cast is the module's only unsafe assumption. It is sound because a payload is written only while
//! its slot is unpublished. Such a slot is fresh, or was reclaimed after every search that could
//! refer to it had ended (`Store::allocate`, `collect`).

use std::sync::atomic::{AtomicU64, Ordering};

/// Eight words on one cache line.
#[derive(Default)]
#[repr(C, align(64))]
pub(crate) struct Line([AtomicU64; Line::WORDS]);

impl Line {
    pub(crate) const WORDS: usize = 8;
    pub(crate) const BYTES: usize = 64;

    /// Lines for so many bytes.
    pub(crate) fn count_for(bytes: usize) -> usize {
        bytes.div_ceil(Self::BYTES)
    }

    pub(crate) fn zeroed(n_lines: usize) -> Box<[Self]> {
        (0..n_lines).map(|_| Self::default()).collect()
    }
}

/// The word at a position counted over all lines.
#[inline]
pub(crate) fn word(lines: &[Line], at: usize) -> &AtomicU64 {
    &lines[at / Line::WORDS].0[at % Line::WORDS]
}

/// Writes values from the first line on. Only for a slot that no other thread can refer to.
pub(crate) fn write<T: Copy, const N: usize>(
    lines: &[Line],
    values: &[T],
    bytes_of: impl Fn(T) -> [u8; N],
) {
    for (at, values) in values.chunks(Line::BYTES / N).enumerate() {
        let mut bytes = [0; Line::BYTES];
        bytes.as_chunks_mut().0.iter_mut().zip(values).for_each(|(to, it)| *to = bytes_of(*it));
        let words = &bytes.as_chunks().0[..(values.len() * N).div_ceil(8)];
        for (to, word) in lines[at].0.iter().zip(words) {
            to.store(u64::from_ne_bytes(*word), Ordering::Relaxed);
        }
    }
}

macro_rules! plain {
    ($name:ident, $type:ty) => {
        /// The first `n` values, for a kernel to read.
        #[expect(unsafe_code, reason = "kernels read what is made of atomics")]
        #[inline]
        pub(crate) fn $name(lines: &[Line], n: usize) -> &[$type] {
            assert!(n * size_of::<$type>() <= size_of_val(lines));
            // SAFETY: in bounds by the assertion, aligned to a line, any bits are a value, and the payload of a
            // published slot is not written (module comment). Words behind it, which are, are not covered.
            unsafe { std::slice::from_raw_parts(lines.as_ptr().cast(), n) }
        }
    };
}

plain!(plain_i8, i8);
plain!(plain_u8, u8);
plain!(plain_i16, i16);
plain!(plain_u16, u16);
plain!(plain_f32, f32);
plain!(plain_u64, u64);
