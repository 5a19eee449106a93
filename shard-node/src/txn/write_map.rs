//! The ordered map of a write set's keys, optimized for ascending inserts.
//!
//! ```text
//!  tree (any order)            tail (ascending)
//!  [ every key below ] ...  <  [ k1 < k2 < k3 ... ]  ◄── a greater key is pushed
//! ```
//!
//! Bulk loads, table rewrites and sequence keys insert each key above the last. That costs one
//! comparison instead of a tree descent. A key that falls inside the tail moves the tail into the
//! tree, which happens at most once per key.
//!
//! Each index, and each slot of a hash table, has its own tree and tail, because keys often ascend
//! within each of them.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

use super::write_set::Written;

/// Keys that share so many leading bytes share a part: the storage id and the slot.
const PART_BYTES: usize = 6;

/// Parts are in the order of their keys.
fn part_of(key: &[u8]) -> u64 {
    let mut head = [0; 8];
    head.iter_mut().zip(key).take(PART_BYTES).for_each(|(head, byte)| *head = *byte);
    u64::from_be_bytes(head)
}

#[derive(Default)]
pub(super) struct WriteMap {
    parts: BTreeMap<u64, Part>,
    n_keys: usize,
}

impl WriteMap {
    pub(super) fn len(&self) -> usize {
        self.n_keys
    }

    pub(super) fn is_empty(&self) -> bool {
        self.n_keys == 0
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Written> {
        self.parts.get(&part_of(key))?.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Written> {
        self.parts.get_mut(&part_of(key))?.get_mut(key)
    }

    /// Adds a key that is not there.
    pub(super) fn insert(&mut self, key: Bytes, written: Written) {
        self.n_keys += 1;
        self.parts.entry(part_of(&key)).or_default().insert(key, written);
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let is_removed = self.parts.get_mut(&part_of(key)).is_some_and(|part| part.remove(key));
        self.n_keys -= usize::from(is_removed);
    }

    /// Iterates in key order. The bounds must not be reversed.
    pub(super) fn range<'a>(
        &'a self,
        start: Bound<&Bytes>,
        end: Bound<&Bytes>,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Written)> {
        let part = |bound: Bound<&Bytes>| match bound {
            Bound::Included(key) | Bound::Excluded(key) => Bound::Included(part_of(key)),
            Bound::Unbounded => Bound::Unbounded,
        };
        self.parts.range((part(start), part(end))).flat_map(move |(_, part)| part.range(start, end))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Written)> {
        self.parts.values().flat_map(|part| part.range(Bound::Unbounded, Bound::Unbounded))
    }
}

#[derive(Default)]
struct Part {
    tree: BTreeMap<Bytes, Written>,
    tail: Vec<(Bytes, Written)>,
}

impl Part {
    fn get(&self, key: &[u8]) -> Option<&Written> {
        if self.is_below_tail(key) {
            return self.tree.get(key);
        }
        let position = self.position(key)?;
        self.tail.get(position).map(|(_, written)| written)
    }

    fn get_mut(&mut self, key: &[u8]) -> Option<&mut Written> {
        if self.is_below_tail(key) {
            return self.tree.get_mut(key);
        }
        let position = self.position(key)?;
        self.tail.get_mut(position).map(|(_, written)| written)
    }

    fn insert(&mut self, key: Bytes, written: Written) {
        let greatest = match self.tail.last() {
            Some((last, _)) => Some(last),
            None => self.tree.last_key_value().map(|(last, _)| last),
        };
        if greatest.is_none_or(|greatest| *greatest < key) {
            self.tail.push((key, written));
            return;
        }
        if !self.is_below_tail(&key) {
            self.tree.extend(std::mem::take(&mut self.tail));
        }
        self.tree.insert(key, written);
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        if self.is_below_tail(key) {
            return self.tree.remove(key).is_some();
        }
        // An undo removes the newest key, which is at the end.
        self.position(key).map(|position| self.tail.remove(position)).is_some()
    }

    fn range(
        &self,
        start: Bound<&Bytes>,
        end: Bound<&Bytes>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Written)> {
        let first = match start {
            Bound::Included(start) => self.tail.partition_point(|(key, _)| key < start),
            Bound::Excluded(start) => self.tail.partition_point(|(key, _)| key <= start),
            Bound::Unbounded => 0,
        };
        let last = match end {
            Bound::Included(end) => self.tail.partition_point(|(key, _)| key <= end),
            Bound::Excluded(end) => self.tail.partition_point(|(key, _)| key < end),
            Bound::Unbounded => self.tail.len(),
        };
        let tail = self.tail.get(first..last).unwrap_or_default();
        let tree = self.tree.range::<Bytes, _>((start, end));
        tree.chain(tail.iter().map(|(key, written)| (key, written)))
    }

    /// Whether a key, if it is there, is in the tree.
    fn is_below_tail(&self, key: &[u8]) -> bool {
        self.tail.first().is_none_or(|(first, _)| *key < **first)
    }

    /// Where a key is in the tail.
    fn position(&self, key: &[u8]) -> Option<usize> {
        let (last, _) = self.tail.last()?;
        if **last < *key {
            return None;
        }
        self.tail.binary_search_by(|(other, _)| (**other).cmp(key)).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use smallvec::SmallVec;

    use super::*;

    /// What a write set does to its keys.
    #[derive(Clone, Debug)]
    enum Step {
        /// The next key above all others.
        Append,
        Insert(u8),
        Remove(u8),
        /// The last one that was added.
        Undo,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => Just(Step::Append),
            2 => any::<u8>().prop_map(Step::Insert),
            1 => any::<u8>().prop_map(Step::Remove),
            1 => Just(Step::Undo),
        ]
    }

    /// The keys fall into four parts.
    fn key_of(n: u8) -> Bytes {
        Bytes::from(vec![0, 0, 0, 0, 0, n / 64, n])
    }

    fn written(base: u64) -> Written {
        Written { base: Some(base), versions: SmallVec::new() }
    }

    proptest! {
        #[test]
        fn holds_what_a_tree_would(
            steps in prop::collection::vec(step(), 0..80),
            ends in any::<(u8, u8)>(),
        ) {
            let (mut map, mut tree) = (WriteMap::default(), BTreeMap::new());
            let mut added = Vec::new();
            for (n, step) in steps.into_iter().enumerate() {
                let gone = match step {
                    Step::Remove(key) => Some(key),
                    Step::Undo => added.pop(),
                    Step::Append | Step::Insert(_) => None,
                };
                if let Some(key) = gone {
                    map.remove(&key_of(key));
                    tree.remove(&key_of(key));
                    continue;
                }
                let next = tree.last_key_value().map_or(0, |(key, _): (&Bytes, _)| key[PART_BYTES].saturating_add(1));
                let key = if let Step::Insert(key) = step { key } else { next };
                let (bytes, value) = (key_of(key), n as u64);
                match map.get_mut(&bytes) {
                    Some(known) => known.base = Some(value),
                    None => {
                        map.insert(bytes.clone(), written(value));
                        added.push(key);
                    }
                }
                tree.insert(bytes, value);
            }
            let plain = |(key, written): (&Bytes, &Written)| (key.clone(), written.base.unwrap_or(0));
            let expected: Vec<(Bytes, u64)> = tree.clone().into_iter().collect();
            prop_assert_eq!(map.iter().map(plain).collect::<Vec<_>>(), expected);
            prop_assert_eq!((map.len(), map.is_empty()), (tree.len(), tree.is_empty()));
            for key in 0..=u8::MAX {
                let found = map.get(&key_of(key)).and_then(|written| written.base);
                prop_assert_eq!(found, tree.get(&key_of(key)).copied());
            }
            let (low, high) = (ends.0.min(ends.1), ends.0.max(ends.1));
            let (low, high) = (key_of(low), key_of(high));
            for (start, end) in [
                (Bound::Included(&low), Bound::Included(&high)),
                (Bound::Included(&low), Bound::Excluded(&high)),
                (Bound::Excluded(&low), Bound::Unbounded),
                (Bound::Unbounded, Bound::Excluded(&high)),
            ] {
                let expected = tree.range::<Bytes, _>((start, end)).rev().map(|(key, n)| (key.clone(), *n));
                let found = map.range(start, end).rev().map(plain);
                prop_assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
            }
        }
    }
}
