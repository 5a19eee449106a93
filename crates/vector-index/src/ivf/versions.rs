//! Maps keys to the slots of their vectors. Versions of a row with the same vector share a slot.

use serde::{Deserialize, Serialize};

use crate::{Counts, KeySet};

pub(super) const NONE: u32 = u32::MAX;

const OPEN: u64 = u64::MAX;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Version {
    since: u64,
    until: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Versions {
    /// By key. Keys are dense, and each names one version.
    versions: Vec<Version>,
    slots: Vec<u32>,
    /// By key: the earlier key of the same slot.
    previous: Vec<u32>,
    /// By slot: its last key, or `NONE` once no reader sees it.
    newest: Vec<u32>,
    /// By slot: see `Ivf::set_source`.
    sources: Vec<[u8; 8]>,
    n_open: usize,
    n_free: usize,
    /// The keys below this number equal their slots, as they do after a build.
    #[serde(skip)]
    n_aligned: usize,
}

impl Versions {
    pub fn n_slots(&self) -> usize {
        self.newest.len()
    }

    pub fn counts(&self) -> Counts {
        let Versions { n_open, n_free, .. } = *self;
        Counts { n_open, n_free, n_ended: self.n_slots() - n_open - n_free }
    }

    pub fn memory_bytes(&self) -> usize {
        self.versions.len() * (size_of::<Version>() + 8) + 12 * self.newest.len()
    }

    pub fn slot_of(&self, key: u64) -> Option<u32> {
        self.slots.get(key as usize).copied().filter(|it| *it != NONE)
    }

    pub fn count_aligned(&mut self) {
        while self.slots.get(self.n_aligned).is_some_and(|it| *it as usize == self.n_aligned) {
            self.n_aligned += 1;
        }
    }

    /// Returns a bit for each key's slot, unless that may take more than `lookups_max` lookups.
    pub fn mask_of(&self, keys: &KeySet, lookups_max: usize) -> Option<Vec<u64>> {
        if keys.len().min(self.slots.len() - self.n_aligned) > lookups_max {
            return None;
        }
        let (aligned, others) = keys.split_at_word(self.n_aligned / 64);
        let mut words = vec![0; self.n_slots().div_ceil(64) + 1];
        words[..aligned.len()].copy_from_slice(aligned);
        let slots = others.filter_map(|key| self.slot_of(key));
        slots.for_each(|slot| words[slot as usize / 64] |= 1 << (slot % 64));
        Some(words)
    }

    pub fn is_free(&self, slot: u32) -> bool {
        self.newest[slot as usize] == NONE
    }

    pub fn set_source(&mut self, key: u64, source: u64) {
        if let Some(slot) = self.slot_of(key) {
            self.sources.resize(self.n_slots(), [0; 8]);
            self.sources[slot as usize] = source.to_le_bytes();
        }
    }

    /// Returns `None` unless a new key could take over the slot.
    pub fn source_of(&self, key: u64) -> Option<u64> {
        self.sources.get(self.slot_held_by(key)? as usize).copied().map(u64::from_le_bytes)
    }

    fn slot_held_by(&self, key: u64) -> Option<u32> {
        self.slot_of(key).filter(|slot| u64::from(self.newest[*slot as usize]) == key)
    }

    /// Gives a key the slot of `previous` if no other key has taken it, or else the next slot.
    /// Returns true for a new slot.
    pub fn add(&mut self, key: u32, since: u64, previous: Option<u64>) -> bool {
        let shared = previous.and_then(|it| self.slot_held_by(it));
        match previous.filter(|_| shared.is_some()) {
            Some(previous) => self.end(previous, since),
            None => self.newest.push(NONE),
        }
        let (slot, at) = (shared.unwrap_or(self.n_slots() as u32 - 1), key as usize);
        let len = self.slots.len().max(at + 1);
        self.versions.resize(len, Version { since: 0, until: 0 });
        self.slots.resize(len, NONE);
        self.previous.resize(len, NONE);
        (self.versions[at], self.slots[at]) = (Version { since, until: OPEN }, slot);
        self.previous[at] = std::mem::replace(&mut self.newest[slot as usize], key);
        self.n_open += 1;
        self.count_aligned();
        shared.is_none()
    }

    pub fn end(&mut self, key: u64, at: u64) {
        if let Some(version) = self.versions.get_mut(key as usize).filter(|it| it.until == OPEN) {
            version.until = at;
            self.n_open -= 1;
        }
    }

    pub fn prefetch(&self, slot: u32) {
        let key = self.newest.get(slot as usize);
        key.and_then(|it| self.versions.get(*it as usize))
            .into_iter()
            .for_each(crate::kernels::prefetch);
    }

    /// Returns the slot's key for a reader.
    pub fn visible(&self, slot: u32, at: u64) -> Option<u64> {
        let mut key = *self.newest.get(slot as usize)?;
        while self.versions.get(key as usize)?.since > at {
            key = self.previous[key as usize];
        }
        (at < self.versions[key as usize].until).then_some(key.into())
    }

    /// Frees and returns the slots that have ended for all readers.
    pub fn collect(&mut self, oldest: u64) -> Vec<u32> {
        let mut freed = Vec::new();
        for (slot, key) in (0..).zip(&mut self.newest) {
            if self.versions.get(*key as usize).is_some_and(|it| it.until <= oldest) {
                *key = NONE;
                freed.push(slot);
            }
        }
        self.n_free += freed.len();
        freed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_has_the_slots_of_old_and_new_keys() {
        let mut versions = Versions::default();
        for key in 0..200 {
            versions.add(key, 1, (key == 130).then_some(5));
        }
        let keys = KeySet::from_iter([3, 127, 129, 130, 199, 500]);
        let mask = KeySet::from_words(versions.mask_of(&keys, 6).expect("a mask"));
        assert_eq!(Vec::from_iter(mask.iter()), [3, 5, 127, 129, 198]);
        assert_eq!(versions.mask_of(&keys, 5), None);
    }
}
