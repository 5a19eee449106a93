//! Entries of one index in a single buffer, to be sorted.

use std::hint::black_box;

use cortex_shard_api::StorageId;

use crate::storage::key_word::word_at;

const PRELOADED_ENTRIES: usize = 64;

/// Where an entry is in the buffer.
struct Slot {
    /// The first bytes of the key after the storage id. They decide most comparisons.
    head: [u64; 2],
    start: u32,
    value_start: u32,
    end: u32,
}

impl Slot {
    fn key<'b>(&self, bytes: &'b [u8]) -> &'b [u8] {
        &bytes[self.start as usize..self.value_start as usize]
    }
}

#[derive(Default)]
pub(super) struct EntryBatch {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

impl EntryBatch {
    /// The batch must stay below 4 GB.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        let head = [0, 8].map(|at| word_at(key, size_of::<StorageId>() + at));
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        let (value_start, end) = (start + key.len() as u32, self.bytes.len() as u32);
        self.slots.push(Slot { head, start, value_start, end });
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes.len() + size_of_val(&self.slots[..])
    }

    pub(super) fn sort(&mut self) {
        let key = |slot: &Slot| slot.key(&self.bytes);
        self.slots
            .sort_unstable_by_key(|slot| u128::from(slot.head[0]) << 64 | u128::from(slot.head[1]));
        for alike in self.slots.chunk_by_mut(|left, right| left.head == right.head) {
            alike.sort_unstable_by(|left, right| key(left).cmp(key(right)));
        }
    }

    /// Removes the repeated keys of a sorted batch.
    pub(super) fn dedup(&mut self) {
        self.slots.dedup_by(|left, right| {
            left.head == right.head && left.key(&self.bytes) == right.key(&self.bytes)
        });
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.slots.iter().enumerate().map(|(at, Slot { start, value_start, end, .. })| {
            if at % PRELOADED_ENTRIES == 0 {
                // Sorted entries are scattered over the buffer. In this loop their cache misses overlap.
                let keys =
                    self.slots[at..].iter().take(PRELOADED_ENTRIES).map(|it| it.key(&self.bytes));
                keys.for_each(|key| _ = black_box((key.first().copied(), key.last().copied())));
            }
            self.bytes[*start as usize..*end as usize].split_at((value_start - start) as usize)
        })
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.slots.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sorts_like_whole_keys(
            tails in prop::collection::vec((0..20usize, prop::collection::vec(0..3u8, 0..4)), 0..50),
        ) {
            let key = |(n_zeros, tail): (usize, Vec<u8>)| [vec![9; 4], vec![0; n_zeros], tail].concat();
            let mut keys: Vec<Vec<u8>> = tails.into_iter().map(key).collect();
            let mut batch = EntryBatch::default();
            keys.iter().for_each(|key| batch.push(key, &key[4..]));
            batch.sort();
            keys.sort();
            prop_assert!(batch.iter().eq(keys.iter().map(|key| (&key[..], &key[4..]))));
            batch.dedup();
            keys.dedup();
            prop_assert!(batch.iter().map(|it| it.0).eq(keys.iter().map(|key| &key[..])));
        }
    }
}
