//! A row key without its storage prefix, in a form that is cheap to compare and to copy.

use bytes::Bytes;

use crate::storage::key_word::word_at;

/// Enough for a slot and a UUID.
const INLINE_BYTES: usize = 23;

/// Ordered like the key's bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Posting {
    /// The first bytes, padded with zeros, and then their number.
    words: (u64, u64, u64),
    rest: Option<Box<[u8]>>,
}

impl Posting {
    /// Like `new`, but faster. Returns `None` for more than 16 bytes, and for a very short key.
    #[inline(always)]
    pub fn short(key: &[u8], at: usize) -> Option<Posting> {
        let (bytes, last) = (key.get(at..)?, u64::from_be_bytes(*key.last_chunk()?));
        let length = bytes.len() as u64;
        let words = match length {
            1..=8 => (last << (8 * (8 - length)), 0, length),
            9..=16 => {
                (u64::from_be_bytes(*bytes.first_chunk()?), last << (8 * (16 - length)), length)
            }
            _ => return None,
        };
        Some(Posting { words, rest: None })
    }

    /// Takes the bytes of `key` from `at` on.
    pub fn new(key: &[u8], at: usize) -> Posting {
        let length = key.len().saturating_sub(at);
        let last = word_at(key, at + 16) & !0xff | length.min(INLINE_BYTES) as u64;
        Posting {
            words: (word_at(key, at), word_at(key, at + 8), last),
            rest: (length > INLINE_BYTES).then(|| key[at + INLINE_BYTES..].into()),
        }
    }

    fn n_inline(&self) -> usize {
        usize::from(self.words.2 as u8)
    }

    fn rest(&self) -> &[u8] {
        self.rest.as_deref().unwrap_or_default()
    }

    #[inline]
    pub fn memory(&self) -> usize {
        size_of::<Posting>() + self.rest().len()
    }

    /// Returns the key that has these bytes after `prefix`.
    pub fn to_key(&self, prefix: &[u8]) -> Bytes {
        let words = <[u64; 3]>::from(self.words).map(u64::to_be_bytes);
        [prefix, &words.as_flattened()[..self.n_inline()], self.rest()].concat().into()
    }

    /// Changes to the least greater key.
    pub fn advance(&mut self) {
        if self.n_inline() < INLINE_BYTES {
            self.words.2 += 1;
        } else {
            self.rest = Some([self.rest(), &[0]].concat().into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postings_keep_the_bytes_and_the_order_of_keys() {
        let mut keys = vec![vec![7]];
        for (length, at) in (2..28).flat_map(|length| (1..length).map(move |at| (length, at))) {
            for byte in [0, 255] {
                let mut key = vec![0; length];
                (key[0], key[at]) = (7, byte);
                keys.push(key);
            }
        }
        for key in &keys {
            let mut posting = Posting::new(key, 1);
            assert_eq!(posting.to_key(&[7]), key);
            assert_eq!(
                Posting::short(key, 1).as_ref(),
                (8..=17).contains(&key.len()).then_some(&posting)
            );
            for other in &keys {
                assert_eq!(posting.cmp(&Posting::new(other, 1)), key.cmp(other));
            }
            posting.advance();
            assert_eq!(posting, Posting::new(&[&key[..], &[0]].concat(), 1));
        }
    }
}
