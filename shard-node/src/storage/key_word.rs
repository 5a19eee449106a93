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
