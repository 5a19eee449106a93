//! Entries that are stored but not linked yet. Linking takes fifty times as long as storing, so a
//! load runs ahead of it, and searches compare the codes of these entries.

use std::collections::VecDeque;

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

#[derive(Default)]
pub(super) struct Unlinked {
    /// Oldest first.
    pub(super) waiting: VecDeque<u32>,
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
        let Some(id) = unlinked.waiting.pop_front() else { return Ok(false) };
        if !slots.is_open(id) {
            unlinked.ended.push(id);
            unlinked.last_end = unlinked.last_end.max(slots.to(id));
            return Ok(true);
        }
        unlinked.taken.push(id);
        drop(unlinked);
        self.link(&slots, id, &slots.stored(id, options.dim).probe(options)?);
        self.unlinked.lock().taken.retain(|it| *it != id);
        Ok(true)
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
