//! The lists as searches see them. A change copies what it touches, and is published as a whole.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    block::Blocks, centroids::Centroids, record::Irregular, segment::Segment, shared::Training,
};
use crate::Result;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct List {
    /// The offset and the size of its full blocks in the segment.
    pub extent: (u64, usize),
    /// The entries after those of the extent.
    pub tail: Blocks,
    /// Includes the entries that were deleted or assigned to other lists since it was written.
    pub n_entries: usize,
}

impl List {
    /// Returns the extent, followed by its checksum.
    pub fn read(&self, segment: &Segment, is_cached: bool) -> Result<Bytes> {
        match self.extent {
            (_, 0) => Ok(Bytes::new()),
            (offset, size) if is_cached => segment.read_cached(offset, size, 1),
            (offset, size) => segment.read(offset, size, 1),
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Lists {
    pub centroids: Arc<Centroids>,
    pub lists: Vec<Arc<List>>,
    /// The slots below this number are in lists or in `irregular`.
    pub n_listed: usize,
    pub irregular: Arc<Vec<(u32, Irregular)>>,
    pub training: Training,
}

impl Lists {
    pub fn memory_bytes(&self) -> usize {
        let lists = self.lists.iter().map(|it| size_of::<List>() + it.tail.bytes.capacity());
        lists.sum::<usize>() + self.centroids.memory_bytes() + size_of_val(&self.irregular[..])
    }
}
