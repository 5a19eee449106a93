//! Narrows the search in an index page.
//!
//! Such a page has thousands of keys, and each step of a binary search over them misses the
//! processor's cache twice. The directory keeps eight bytes of each key in one array.

use std::ops::Range;

use crate::storage::key_word::{shared_len, word_at};

/// Words for each entry of the top level, which is small enough to stay in the processor's cache.
const GROUP_WORDS: usize = 16;

pub(super) struct Directory {
    /// The bytes that all keys begin with.
    prefix: Box<[u8]>,
    /// The next bytes of each key.
    words: Box<[u64]>,
    /// The last word of each full group.
    top: Box<[u64]>,
}

impl Directory {
    /// The keys must be sorted. Returns `None` if there are none.
    pub(super) fn new<'k>(
        keys: impl DoubleEndedIterator<Item = &'k [u8]> + Clone,
    ) -> Option<Directory> {
        let (first, last) = (keys.clone().next()?, keys.clone().next_back()?);
        let n_common = shared_len(first, last);
        let words: Box<[u64]> = keys.map(|key| word_at(key, n_common)).collect();
        let top =
            words.as_chunks::<GROUP_WORDS>().0.iter().map(|group| group[GROUP_WORDS - 1]).collect();
        Some(Directory { prefix: first[..n_common].into(), words, top })
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Directory>()
            + self.prefix.len()
            + size_of_val(&*self.words)
            + size_of_val(&*self.top)
    }

    /// Returns the positions that may hold `key`. Earlier keys are less, and later keys greater.
    pub(super) fn candidates(&self, key: &[u8]) -> Range<usize> {
        if !key.starts_with(&self.prefix) {
            let edge = if *key < *self.prefix { 0 } else { self.words.len() };
            return edge..edge;
        }
        let word = word_at(key, self.prefix.len());
        let start = self.count(|it| *it < word);
        start..if self.words.get(start) == Some(&word) {
            self.count(|it| *it <= word)
        } else {
            start
        }
    }

    fn count(&self, is_before: impl Fn(&u64) -> bool) -> usize {
        let first = GROUP_WORDS * self.top.partition_point(&is_before);
        first + self.words[first..].iter().take(GROUP_WORDS).filter(|it| is_before(it)).count()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn candidates_separate_lesser_and_greater_keys(
            prefix in vec(0..2u8, 0..3),
            tails in vec(vec(0..2u8, 0..12), 1..80),
        ) {
            let mut keys = Vec::from_iter(tails.iter().map(|it| [&prefix[..], it].concat()));
            keys.sort();
            let directory = Directory::new(keys.iter().map(|it| &it[..])).expect("keys exist");
            for key in keys.iter().chain(&tails) {
                let Range { start, end } = directory.candidates(key);
                prop_assert!(keys[..start].iter().all(|it| it < key));
                prop_assert!(keys[end..].iter().all(|it| it > key));
            }
        }
    }
}
