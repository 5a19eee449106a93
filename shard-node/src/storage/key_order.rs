//! Compares short keys as integers. A call of `memcmp` costs several times as much.

use std::cmp::Ordering;

/// A key that is prepared for comparisons with many other keys.
#[derive(Clone, Copy)]
pub(crate) struct Sought<'k> {
    key: &'k [u8],
    head: u128,
}

impl Sought<'_> {
    #[inline]
    pub fn new(key: &[u8]) -> Sought<'_> {
        Sought { key, head: head(key) }
    }

    /// Returns the order of `other` relative to this key.
    #[inline(always)]
    pub fn order_of(&self, other: &[u8]) -> Ordering {
        head(other).cmp(&self.head).then_with(|| match other.len().min(self.key.len()) {
            ..=16 => other.len().cmp(&self.key.len()),
            _ => other.cmp(self.key),
        })
    }
}

/// Returns the first 16 bytes, padded with zeros. Two overlapping reads cover a shorter key.
#[inline(always)]
fn head(key: &[u8]) -> u128 {
    if let Some(first) = key.first_chunk() {
        u128::from_be_bytes(*first)
    } else if let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) {
        let rest = u64::from_be_bytes(*last).unbounded_shl(8 * (16 - key.len() as u32));
        u128::from(u64::from_be_bytes(*first)) << 64 | u128::from(rest)
    } else if let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) {
        let rest = u64::from(u32::from_be_bytes(*last)) << (8 * (8 - key.len()));
        u128::from(u64::from(u32::from_be_bytes(*first)) << 32 | rest) << 64
    } else {
        key.iter().rfold(0, |head, byte| head >> 8 | u128::from(*byte) << 120)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_equals_the_order_of_slices() {
        let mut keys = vec![Vec::new()];
        for (length, at) in (1..20).flat_map(|length| (0..length).map(move |at| (length, at))) {
            for byte in [0, 1, 255] {
                keys.push(Vec::from_iter((0..length).map(|it| if it == at { byte } else { 0 })));
            }
        }
        for (left, right) in keys.iter().flat_map(|a| keys.iter().map(move |b| (a, b))) {
            assert_eq!(Sought::new(right).order_of(left), left.cmp(right), "{left:?} {right:?}");
        }
    }
}
