//! Entries that are stored but not linked yet. Linking takes fifty times as long as storing, so a
//! load runs ahead of it, and searches compare the codes of these entries.

use std::collections::VecDeque;

use hashbrown::HashMap;

use super::{
    Graph,
    traverse::{Found, Results},
};
use crate::{
    error::Result,
    flat::{Matcher, PREFETCH_AHEAD, ordered},
    index::{Applied, Statistics},
    quantize::Probe,
    store::slots::Slots,
};

/// With fewer waiting entries, neighbors in their order have little in common.
const SORTED_MIN: usize = 8_192;

/// Searches wait while a batch is sorted.
const SORTED_MAX: usize = 1 << 17;

/// The nearest nodes of an entry in the layers 3, 2 and 1.
type Region = [u32; 3];

#[derive(Default)]
pub(super) struct Unlinked {
    /// Oldest first, apart from the order within the current batch.
    pub(super) waiting: VecDeque<u32>,
    /// The lengths of the current batch and of the next one, at the front of `waiting`.
    n_sorted: usize,
    n_located: usize,
    regions: HashMap<u32, Region>,
    /// The entries that threads are linking now.
    taken: Vec<u32>,
    /// Entries that ended before their turn, and are never linked. Later nodes would avoid them, so a
    /// twin of theirs would be hard to find.
    pub(super) ended: Vec<u32>,
    /// No reader at this log index or a later one sees any of `ended`.
    last_end: u64,
}

impl Unlinked {
    /// Returns the number of entries that are still to be linked.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.taken.len()
    }

    /// Returns the next entry to link, and the entries of the next batch to locate meanwhile.
    ///
    /// Linking a batch region by region gives a higher recall for the same work. Each batch is
    /// twice as long as the one before, so the graph still grows evenly.
    fn take(&mut self) -> Option<(u32, [Option<u32>; 2])> {
        if self.n_sorted == 0 && self.n_located > 0 {
            let regions = std::mem::take(&mut self.regions);
            self.n_sorted = std::mem::take(&mut self.n_located).min(self.waiting.len());
            let batch = &mut self.waiting.make_contiguous()[..self.n_sorted];
            batch.sort_by_cached_key(|id| regions.get(id).copied());
        }
        let id = self.waiting.pop_front()?;
        self.n_sorted = self.n_sorted.saturating_sub(1);
        let locates = self.waiting.len() >= SORTED_MIN && self.n_located < SORTED_MAX;
        let next = [(); 2].map(|()| {
            let id = self.waiting.get(self.n_sorted + self.n_located).filter(|_| locates);
            id.copied().inspect(|_| self.n_located += 1)
        });
        Some((id, next))
    }

    /// A search calls this before it walks the graph, so that it misses no entry that is linked
    /// meanwhile.
    pub(super) fn ids(&self, at: u64) -> Vec<u32> {
        let (first, second) = self.waiting.as_slices();
        let ended = if at < self.last_end { &self.ended[..] } else { &[] };
        [&self.taken[..], first, second, ended].concat()
    }
}

impl Graph {
    pub(super) fn append_probe(
        &self,
        key: u64,
        at: u64,
        probe: &Probe,
        previous: Option<u64>,
    ) -> Result<Applied> {
        let _write = self.writes.read();
        let Some(id) = self.store.place(key, at, probe, &|id| self.level(id))? else {
            return Ok(Applied::Repeated);
        };
        let slots = self.store.slots.read();
        if probe.loose {
            self.link(&slots, id, probe);
        } else if !previous.is_some_and(|it| self.share_node(&slots, id, it)) {
            self.unlinked.lock().waiting.push_back(id);
        }
        Ok(Applied::Done)
    }

    pub(super) fn link_oldest(&self) -> Result<bool> {
        let (_no_snapshot, _write) = (self.late_links.read(), self.writes.read());
        let (options, slots) = (&self.store.options, self.store.slots.read());
        let mut unlinked = self.unlinked.lock();
        let Some((id, next)) = unlinked.take() else { return Ok(false) };
        if !slots.is_open(id) {
            unlinked.ended.push(id);
            unlinked.last_end = unlinked.last_end.max(slots.to(id));
            return Ok(true);
        }
        unlinked.taken.push(id);
        drop(unlinked);
        self.link(&slots, id, &slots.stored(id, options.dim).probe(options)?);
        self.unlinked.lock().taken.retain(|it| *it != id);
        for id in next.into_iter().flatten() {
            let region = self.region_of(&slots, id);
            self.unlinked.lock().regions.insert(id, region);
        }
        Ok(true)
    }

    /// Descends greedily, and takes the first step that leads nearer.
    fn region_of(&self, slots: &Slots, id: u32) -> Region {
        let mut region = Region::default();
        let Some((entry, top)) = self.entry() else { return region };
        let ranked = |node| (slots.rank_between(id, node), node);
        let mut nearest = ranked(entry);
        for layer in (1..=top).rev() {
            while let Some(nearer) =
                slots.neighbours(nearest.1, layer).map(ranked).find(|it| it.0 < nearest.0)
            {
                nearest = nearer;
            }
            region = [region[1], region[2], nearest.1];
        }
        region
    }
}

/// Returns the `ef` nearest of the entries that match.
pub(super) fn nearest_of(
    slots: &Slots,
    ids: &[u32],
    probe: &Probe,
    matcher: &Matcher<'_>,
    ef: usize,
    spent: &mut Statistics,
) -> Vec<u32> {
    let mut results = Results::new(ef);
    spent.n_candidates += ids.len();
    // `Slots::prefetched` would fetch all headers first, and they may exceed the CPU's cache.
    for (at, &id) in ids.iter().enumerate() {
        ids.get(at + PREFETCH_AHEAD as usize).inspect(|it| slots.prefetch(**it));
        if matcher.passes(slots, id, spent) {
            spent.n_distances += 1;
            let rank = ordered(slots.rank(probe, id));
            if rank <= results.limit() {
                results.push(Found { rank, key: slots.key(id), id }, false);
            }
        }
    }
    results.into_ids()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_queue_returns_each_entry_once_and_groups_regions() {
        let all = 0..4 * SORTED_MIN as u32;
        let mut unlinked = Unlinked { waiting: all.clone().collect(), ..Unlinked::default() };
        let mut taken = Vec::new();
        while let Some((id, next)) = unlinked.take() {
            taken.push(id);
            unlinked.regions.extend(next.into_iter().flatten().map(|it| (it, [it % 2; 3])));
        }
        let n_runs = taken[..2 * SORTED_MIN].chunk_by(|a, b| a % 2 == b % 2).count();
        assert!(n_runs < 40, "{n_runs} runs");
        taken.sort_unstable();
        assert!(taken.into_iter().eq(all));
    }
}
