//! Estimates the scores of the entries in several lists.
//!
//! A scan mostly waits for memory. So it first finds the blocks that it needs, and then prefetches
//! exactly those.

use bytes::Bytes;

use super::{
    block::{Block, Tables},
    centroids::Ordered,
    lists::List,
    segment::Segment,
};
use crate::{
    Result,
    kernels::lookup::{LANES, vectorized},
};

/// The slots of a block are prefetched this many blocks before a mask tests them.
const SLOTS_AHEAD: usize = 6;

/// A slot, and `Probed::position`.
pub(super) type Found = (u32, u32);

pub(super) struct Candidate {
    pub bound: Ordered,
    pub found: Found,
}

/// A list that a search has opened.
pub(super) struct Probed<'a> {
    pub stored: Bytes,
    pub tail: &'a [u8],
    /// The score of its centroid.
    pub score: f32,
    pub margin: f32,
    /// The entries that the search has scanned at the end of this list.
    pub position: u32,
}

/// The slots that may pass a filter.
pub(super) struct Mask {
    /// Ends with a zero, which stands for all further slots.
    words: Vec<u64>,
    /// True if many blocks have no match.
    is_sparse: bool,
}

impl Mask {
    pub fn new(mut words: Vec<u64>, is_sparse: bool) -> Mask {
        if words.last() != Some(&0) {
            words.push(0);
        }
        Mask { words, is_sparse }
    }

    #[inline(always)]
    fn has(&self, slot: u32) -> bool {
        self.words[(slot as usize / 64).min(self.words.len() - 1)] >> (slot % 64) & 1 == 1
    }
}

#[inline(always)]
fn lanes_where(holds: impl Fn(usize) -> bool) -> u32 {
    (0..LANES).fold(0, |all, lane| all | u32::from(holds(lane)) << lane)
}

/// Estimates from a list's first block how many of its entries are within the limit, which leaves
/// out the centroid's score.
pub(super) fn count_within(
    list: &List,
    segment: &Segment,
    tables: &Tables,
    limit: f32,
) -> Result<f32> {
    let (stored, size) = (list.read(segment, true)?, tables.block_bytes());
    let first = stored.get(..size).or(list.tail.bytes.get(..size)).map(Block);
    let estimates = first.map(|block| {
        vectorized(
            #[inline(always)]
            || block.estimates(tables, 0.0, block),
        )
    });
    let n_within = estimates.iter().flatten().filter(|it| **it <= limit).count();
    Ok((n_within * list.n_entries.div_ceil(LANES)) as f32)
}

/// Adds the entries to `pool` that are in the mask and within the limit.
pub(super) fn scan_lists(
    lists: &[Probed<'_>],
    tables: &Tables,
    mask: Option<&Mask>,
    limit: f32,
    pool: &mut Vec<Candidate>,
) {
    let size = tables.block_bytes();
    let mut blocks =
        Vec::with_capacity(lists.iter().map(|it| (it.stored.len() + it.tail.len()) / size).sum());
    for list in lists {
        let own = list.stored.chunks_exact(size).chain(list.tail.chunks_exact(size));
        blocks.extend(own.map(|it| (Block(it), list, u32::MAX)));
    }
    vectorized(
        #[inline(always)]
        || {
            if let Some(mask) = mask.filter(|it| it.is_sparse) {
                blocks.iter().take(SLOTS_AHEAD).for_each(|it| it.0.prefetch_slots());
                for at in 0..blocks.len() {
                    blocks.get(at + SLOTS_AHEAD).inspect(|it| it.0.prefetch_slots());
                    let (block, _, lanes) = &mut blocks[at];
                    *lanes = lanes_where(|lane| mask.has(block.slot(lane)));
                }
                blocks.retain(|it| it.2 != 0);
            }
            for (at, &(block, list, mut lanes)) in blocks.iter().enumerate() {
                // This resolves the address of its page early.
                blocks.get(at + 2).inspect(|it| it.0.prefetch_slots());
                let next = blocks.get(at + 1).map_or(block, |it| it.0);
                let estimates = block.estimates(tables, list.margin, next);
                // Unused lanes have infinite estimates.
                let limit = (limit - list.score).min(f32::MAX);
                lanes &= lanes_where(|lane| estimates[lane] <= limit);
                while lanes != 0 {
                    let lane = lanes.trailing_zeros() as usize;
                    if mask.is_none_or(|it| it.has(block.slot(lane))) {
                        let bound = Ordered::new(list.score + estimates[lane]);
                        pool.push(Candidate { bound, found: (block.slot(lane), list.position) });
                    }
                    lanes &= lanes - 1;
                }
            }
        },
    );
}
