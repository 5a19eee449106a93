//! Reads a part of a key as an integer with the same order.

/// Returns the eight bytes from `at` on, padded with zeros.
#[inline(always)]
pub(crate) fn word_at(key: &[u8], at: usize) -> u64 {
    let rest = key.get(at..).unwrap_or_default();
    match (rest.first_chunk(), key.last_chunk()) {
        (Some(whole), _) => u64::from_be_bytes(*whole),
        (_, Some(last)) => u64::from_be_bytes(*last).unbounded_shl(8 * (8 - rest.len() as u32)),
        _ => rest.iter().rfold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
    }
}

/// Returns the length of the common start of two keys.
#[inline]
pub(crate) fn shared_len(left: &[u8], right: &[u8]) -> usize {
    let words = left.as_chunks::<8>().0.iter().zip(right.as_chunks::<8>().0);
    let at = 8 * words.take_while(|(a, b)| a == b).count();
    at + left[at..].iter().zip(&right[at..]).take_while(|(a, b)| a == b).count()
}
