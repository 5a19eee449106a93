//! Bitmaps of row numbers.

use arrow::buffer::{BooleanBuffer, Buffer};

const WORD: usize = u64::BITS as usize;

/// Numbers of row versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NumberSet {
    words: Vec<u64>,
}

impl NumberSet {
    /// Creates an empty set with capacity for numbers below `end`.
    pub(super) fn with_room(end: usize) -> NumberSet {
        NumberSet { words: vec![0; end.div_ceil(WORD)] }
    }

    pub fn contains(&self, number: u64) -> bool {
        usize::try_from(number).is_ok_and(|number| contains(&self.words, number))
    }

    /// The bits: bit `n % 64` of word `n / 64` is number `n`.
    pub fn into_words(self) -> Vec<u64> {
        self.words
    }

    pub(super) fn remove(&mut self, number: usize) {
        remove(&mut self.words, number);
    }

    /// The words of the numbers from `start` on, at most `len`. `start` is a multiple of 64.
    pub(super) fn part(&mut self, start: usize, len: usize) -> &mut [u64] {
        &mut self.words[start / WORD..(start + len).div_ceil(WORD)]
    }
}

pub(super) fn contains(words: &[u64], bit: usize) -> bool {
    words.get(bit / WORD).is_some_and(|word| word >> (bit % WORD) & 1 == 1)
}

/// Sets the first `len` bits.
pub(super) fn fill(words: &mut [u64], len: usize) {
    words[..len / WORD].fill(u64::MAX);
    if !len.is_multiple_of(WORD) {
        words[len / WORD] = (1 << (len % WORD)) - 1;
    }
}

pub(super) fn insert(words: &mut [u64], bit: usize) {
    words[bit / WORD] |= 1 << (bit % WORD);
}

pub(super) fn remove(words: &mut [u64], bit: usize) {
    if let Some(word) = words.get_mut(bit / WORD) {
        *word &= !(1 << (bit % WORD));
    }
}

/// The bits from `start` on.
pub(super) fn bits(words: &[u64], start: usize, len: usize) -> BooleanBuffer {
    let words = words[start / WORD..(start + len).div_ceil(WORD)].to_vec();
    BooleanBuffer::new(Buffer::from_vec(words), start % WORD, len)
}

/// Intersects the bits from `start` on with `mask`.
pub(super) fn retain(words: &mut [u64], start: usize, mask: &BooleanBuffer) {
    let (mut at, end) = (start, start + mask.len());
    for kept in mask.bit_chunks().iter_padded() {
        let len = (end - at).min(WORD);
        if len == 0 {
            break;
        }
        let gone = !kept & (u64::MAX >> (WORD - len));
        words[at / WORD] &= !(gone << (at % WORD));
        if at % WORD + len > WORD {
            words[at / WORD + 1] &= !(gone >> (WORD - at % WORD));
        }
        at += len;
    }
}

#[cfg(test)]
mod tests {
    use cortex_vector_index::KeySet;

    use super::*;

    #[test]
    fn parts_of_a_set_are_read_and_masked_at_any_bit() {
        for start in [0, 1, 63, 64, 70] {
            for len in [0, 1, 63, 64, 65, 130, 200] {
                let mut set = NumberSet::with_room(start + len + 10);
                fill(&mut set.words, start + len + 10);
                let mask = BooleanBuffer::collect_bool(len, |bit| bit % 3 != 0);
                retain(&mut set.words, start, &mask);
                let expected = (0..start + len + 10)
                    .filter(|n| *n < start || *n >= start + len || (n - start) % 3 != 0)
                    .map(|n| n as u64);
                let found = KeySet::from_words(set.words.clone());
                assert!(found.iter().eq(expected), "{start} {len}");
                assert_eq!(bits(&set.words, start, len), mask);
            }
        }
    }
}
