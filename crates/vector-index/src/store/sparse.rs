//! Stores sparse vectors, which vary in length, outside the records.
//!
//! A vector is written once per use of its slot, so reads take no lock. Freeing a slot requires
//! exclusive access to all slots.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::slots::CHUNK_SLOTS;
use crate::direct::Sparse;

/// The vector of a free slot.
static NOTHING: Sparse = Sparse { places: Vec::new(), values: Vec::new() };

#[derive(Default)]
pub(crate) struct SparseStore {
    chunks: Vec<Box<[OnceLock<Sparse>]>>,
    /// Memory of the vectors themselves.
    bytes: AtomicUsize,
}

impl SparseStore {
    pub(crate) fn grow(&mut self) {
        self.chunks.push((0..CHUNK_SLOTS).map(|_| OnceLock::new()).collect());
    }

    #[inline]
    pub(crate) fn get(&self, id: u32) -> &Sparse {
        self.chunks[id as usize / CHUNK_SLOTS][id as usize % CHUNK_SLOTS].get().unwrap_or(&NOTHING)
    }

    pub(crate) fn set(&self, id: u32, vector: Sparse) {
        self.bytes.fetch_add(size_of_values(&vector), Relaxed);
        let slot = &self.chunks[id as usize / CHUNK_SLOTS][id as usize % CHUNK_SLOTS];
        assert!(slot.set(vector).is_ok(), "a slot has one vector in each life");
    }

    /// Frees the vectors of slots that are no longer referenced.
    pub(crate) fn forget(&mut self, ids: &[u32]) {
        for &id in ids {
            let Some(chunk) = self.chunks.get_mut(id as usize / CHUNK_SLOTS) else { return };
            if let Some(vector) = chunk[id as usize % CHUNK_SLOTS].take() {
                self.bytes.fetch_sub(size_of_values(&vector), Relaxed);
            }
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let slots = self.chunks.len() * CHUNK_SLOTS * size_of::<OnceLock<Sparse>>();
        slots + self.bytes.load(Relaxed)
    }
}

fn size_of_values(vector: &Sparse) -> usize {
    size_of_val(&vector.places[..]) + size_of_val(&vector.values[..])
}
