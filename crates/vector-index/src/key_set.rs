//! A bitmap of keys: the best form for a filter over many points.

use std::collections::BTreeSet;

/// Keys from here on are kept one by one, so that no number asks for more than 512 MB of bits.
const DENSE_END: u64 = 1 << 32;

const WORD_BITS: u64 = u64::BITS as u64;

/// A set of keys that are allocated densely from 0. It uses one bit per key up to the largest key.
#[derive(Debug, Clone, Default)]
pub struct KeySet {
    words: Vec<u64>,
    far: BTreeSet<u64>,
    n_keys: usize,
}

impl KeySet {
    /// Creates an empty set with capacity for keys below `end`.
    #[must_use]
    pub fn below(end: u64) -> Self {
        let n_words = end.min(DENSE_END).div_ceil(WORD_BITS);
        Self { words: vec![0; n_words as usize], ..Self::default() }
    }

    /// Creates a set from a bitmap: bit `n % 64` of word `n / 64` is key `n`. Pass at most as many
    /// words as `below` allocates.
    #[must_use]
    pub fn from_words(words: Vec<u64>) -> Self {
        let n_keys = words.iter().map(|word| word.count_ones() as usize).sum();
        Self { words, n_keys, ..Self::default() }
    }

    /// Adds a key. Returns true if it was new.
    pub fn insert(&mut self, key: u64) -> bool {
        let is_new = if key < DENSE_END {
            let at = (key / WORD_BITS) as usize;
            if at >= self.words.len() {
                self.words.resize(at + 1, 0);
            }
            let bit = 1 << (key % WORD_BITS);
            let is_new = self.words[at] & bit == 0;
            self.words[at] |= bit;
            is_new
        } else {
            self.far.insert(key)
        };
        self.n_keys += usize::from(is_new);
        is_new
    }

    /// Returns true if the set contains the key.
    #[inline]
    #[must_use]
    pub fn contains(&self, key: u64) -> bool {
        match self.words.get((key / WORD_BITS) as usize) {
            Some(word) => word >> (key % WORD_BITS) & 1 == 1,
            None => !self.far.is_empty() && self.far.contains(&key),
        }
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.n_keys
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.n_keys == 0
    }

    /// Returns the keys in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.split_at_word(0).1
    }

    /// Returns up to `n_words` words of the bitmap, and the keys after them.
    pub(crate) fn split_at_word(&self, n_words: usize) -> (&[u64], impl Iterator<Item = u64> + '_) {
        let dense = self.words.iter().enumerate().skip(n_words).flat_map(|(at, &word)| {
            let rest = |word: u64| Some(word & (word - 1)).filter(|&rest| rest != 0);
            let words =
                std::iter::successors(Some(word).filter(|&word| word != 0), move |&w| rest(w));
            words.map(move |word| at as u64 * WORD_BITS + u64::from(word.trailing_zeros()))
        });
        (&self.words[..n_words.min(self.words.len())], dense.chain(self.far.iter().copied()))
    }
}

impl FromIterator<u64> for KeySet {
    fn from_iter<T: IntoIterator<Item = u64>>(keys: T) -> Self {
        let mut set = Self::default();
        set.extend(keys);
        set
    }
}

impl Extend<u64> for KeySet {
    fn extend<T: IntoIterator<Item = u64>>(&mut self, keys: T) {
        for key in keys {
            self.insert(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_is_kept_once() {
        let keys = [u64::MAX, 0, 63, 64, 5_000, DENSE_END, 63, 0];
        let set: KeySet = keys.into_iter().collect();
        assert_eq!(set.len(), 6);
        assert_eq!(set.iter().collect::<Vec<u64>>(), [0, 63, 64, 5_000, DENSE_END, u64::MAX]);
        assert!(keys.iter().all(|&key| set.contains(key)));
        assert!([1, 62, 65, 4_999, 1 << 20, DENSE_END + 1].iter().all(|&key| !set.contains(key)));
        let words = KeySet::from_words(vec![1 << 63 | 1, 1]);
        assert_eq!((words.len(), words.iter().collect::<Vec<u64>>()), (3, vec![0, 63, 64]));
        assert!(KeySet::below(100).is_empty() && !KeySet::below(100).contains(99));
    }
}
