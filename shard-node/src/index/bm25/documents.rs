//! Assigns dense IDs to row keys, so that a search works on integers.

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

/// An ID belongs to its key for good, also after the row is deleted. So all snapshots share the IDs.
#[derive(Default)]
pub(super) struct Documents {
    keys: Keys,
    ids: HashTable<u32>,
}

#[derive(Default)]
struct Keys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Keys {
    fn get(&self, id: u32) -> &[u8] {
        let start = (id as usize).checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[id as usize]]
    }
}

impl Documents {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn bytes(&self) -> usize {
        self.keys.bytes.len() + size_of_val(&self.keys.ends[..]) + self.ids.allocation_size()
    }

    pub fn key(&self, id: u32) -> &[u8] {
        self.keys.get(id)
    }

    pub fn find(&self, key: &[u8]) -> Option<u32> {
        self.ids.find(xxh3_64(key), |id| self.key(*id) == key).copied()
    }

    /// Returns the ID of a key, or `None` if the IDs are used up.
    pub fn insert(&mut self, key: &[u8]) -> Option<u32> {
        self.find(key).or_else(|| {
            let id = u32::try_from(self.len()).ok()?;
            self.keys.bytes.extend_from_slice(key);
            self.keys.ends.push(self.keys.bytes.len());
            self.ids.insert_unique(xxh3_64(key), id, |id| xxh3_64(self.keys.get(*id)));
            Some(id)
        })
    }
}
