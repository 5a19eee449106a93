//! The built-in engine: a hierarchical navigable small world graph (Malkov and Yashunin) in flat
//! arrays.
//!
//! ```text
//! layer 2        o───────────────o           few nodes, m links each
//! layer 1    o───o───────o───────o───o
//! layer 0  o─o─o─o─o─o─o─o─o─o─o─o─o─o─o     every node, 2·m links each
//! ```
//!
//! `insert` links a node, `traverse` searches, `collect` removes ended entries, and `cursor`
//! resumes a search. Differences from the paper:
//!
//! - **A tree inside the lowest layer.** Each node and its parent link to each other, and pruning
//!   never drops these links. So every node stays reachable from every other node.
//! - **Twins.** An entry with the same vector as an existing node is chained to that node and has no
//!   links. So a thousand equal vectors do not form a clique, and their ties are broken by key.
//! - **Levels by slot.** A node's level is a hash of its slot number, so a reused slot keeps its
//!   position in the upper layers.
//!
//! Links are atomics, which searches read without locks. A writer holds the stripe lock of the node
//! whose list it changes, and only one such lock at a time.

mod anchor;
mod candidates;
mod collect;
mod cursor;
mod insert;
mod succession;
#[cfg(test)]
mod tests;
mod traverse;
mod unlinked;
mod visited;

use std::{
    collections::VecDeque,
    io::Write,
    sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::*},
};

use parking_lot::{Mutex, RwLock};

use self::{traverse::Walk, unlinked::Unlinked, visited::Pool};
use crate::{
    error::Result,
    flat::{self, Matcher, Scan},
    index::{
        Answer, Applied, Collected, Cost, Counts, Cursor, Filter, Request, Statistics, Strategy,
        VectorIndex,
    },
    make::copy_entries,
    options::{Options, Quantization},
    plan,
    quantize::Probe,
    snapshot,
    store::{
        Store,
        slots::{Kind, NONE, Slots},
    },
    vector::Vector,
};

/// Locks for lists of links: enough that writers on all cores seldom meet.
const STRIPES: usize = 1024;

/// Layers above the lowest: with m = 2, 2^12 nodes of the highest one stand for 16 million.
const LEVEL_MAX: usize = 12;

/// No entry point: the graph is empty.
const NO_ENTRY: u64 = u64::MAX;

/// The engine `graph`.
pub(crate) struct Graph {
    pub(crate) store: Store,
    /// Level and id of the node where searches begin.
    entry: AtomicU64,
    /// Held to change `entry`.
    entry_lock: Mutex<()>,
    /// Root of the tree in the lowest layer.
    root: AtomicU32,
    stripes: Box<[Mutex<()>]>,
    pool: Pool,
    /// Inserts hold this lock shared. Taking it exclusively waits for them.
    writes: RwLock<()>,
    /// Serializes collections and snapshots. Holds the removed slots that a cursor may still refer
    /// to.
    maintenance: Mutex<Vec<u32>>,
    n_cursors: AtomicUsize,
    /// Where the next collection begins to look whether nodes find themselves.
    next_anchor: AtomicU32,
    /// The sum of the shares of the lowest layer's links that each collection has removed.
    lost_links: Mutex<f64>,
    /// Entries outside of the graph: see [`Probe::loose`].
    loose: RwLock<Vec<u32>>,
    unlinked: Mutex<Unlinked>,
    /// Held shared to link an appended entry, whose slot a snapshot may be writing.
    late_links: RwLock<()>,
    /// The nodes of `share_node`, each with the log index of its new twin.
    successions: Mutex<VecDeque<(u64, u32)>>,
}

impl Graph {
    pub(crate) fn new(options: Options) -> Result<Self> {
        Ok(Self {
            store: Store::new(options, true)?,
            entry: AtomicU64::new(NO_ENTRY),
            entry_lock: Mutex::new(()),
            root: AtomicU32::new(NONE),
            stripes: (0..STRIPES).map(|_| Mutex::new(())).collect(),
            pool: Pool::default(),
            writes: RwLock::new(()),
            maintenance: Mutex::default(),
            n_cursors: AtomicUsize::new(0),
            next_anchor: AtomicU32::new(0),
            lost_links: Mutex::new(0.0),
            loose: RwLock::default(),
            unlinked: Mutex::default(),
            late_links: RwLock::default(),
            successions: Mutex::default(),
        })
    }

    /// The graph of a snapshot, and the log index up to which it is whole.
    pub(crate) fn open(options: Options, from: &mut dyn std::io::Read) -> Result<(Self, u64)> {
        let graph = Self::new(options)?;
        let opened = snapshot::read(from, &graph.store, Some(&|id: u32| level(id, options.m)))?;
        graph.set_entry(opened.entry.map(|id| (id, level(id, options.m))));
        graph.root.store(opened.root, Release);
        {
            let slots = graph.store.slots.read();
            let loose = (0..graph.store.n_slots()).filter(|&id| slots.kind(id) == Kind::Loose);
            *graph.loose.write() = loose.collect();
            let placed = (0..graph.store.n_slots()).filter(|&id| slots.kind(id) == Kind::Placed);
            graph.unlinked.lock().waiting = placed.collect();
        }
        Ok((graph, opened.applied))
    }

    fn stripe(&self, id: u32) -> &Mutex<()> {
        &self.stripes[id as usize % STRIPES]
    }

    /// (id, level) of the entry point.
    fn entry(&self) -> Option<(u32, usize)> {
        let entry = self.entry.load(Acquire);
        (entry != NO_ENTRY).then_some((entry as u32, (entry >> 32) as usize))
    }

    fn set_entry(&self, entry: Option<(u32, usize)>) {
        let bits = entry.map_or(NO_ENTRY, |(id, level)| (level as u64) << 32 | u64::from(id));
        self.entry.store(bits, Release);
    }

    /// Returns the top layer of a slot: exponentially distributed, and unchanged when the slot is
    /// reused.
    fn level(&self, id: u32) -> usize {
        level(id, self.store.options.m)
    }

    fn answer(
        &self,
        slots: &Slots,
        probe: &Probe,
        request: &Request<'_>,
        spent: &mut Statistics,
    ) -> Answer {
        let Request { k, at, filter, .. } = *request;
        let hits = match self.try_traversal(slots, probe, request, spent) {
            Some(found) => {
                let mut nearest = Scan::new(&self.store, slots, probe, k);
                found.into_iter().for_each(|id| nearest.compare(id));
                nearest.finish(self.metric(), spent)
            }
            None => flat::search(&self.store, slots, probe, k, at, filter, spent),
        };
        Answer { hits, statistics: *spent }
    }

    /// Chooses the strategy. Returns the entries that a traversal found, or `None` if the caller must
    /// scan.
    fn try_traversal(
        &self,
        slots: &Slots,
        probe: &Probe,
        request: &Request<'_>,
        spent: &mut Statistics,
    ) -> Option<Vec<u32>> {
        let planned = self.cost(request);
        if !probe.loose && !planned.strategy.is_exact() {
            if let Some(found) = self.traverse(slots, probe, request, planned, spent) {
                return Some(found);
            }
            spent.gave_up = Some(spent.strategy);
            spent.is_cut_short = false;
        }
        spent.strategy = plan::exact(request.filter);
        None
    }

    /// Searches the graph. Returns nothing if a scan is allowed and the traversal found fewer than
    /// `k` or would cost more.
    fn traverse(
        &self,
        slots: &Slots,
        probe: &Probe,
        request: &Request<'_>,
        planned: Cost,
        spent: &mut Statistics,
    ) -> Option<Vec<u32>> {
        let matcher = Matcher::new(request.at, request.filter);
        let may_scan = plan::may_scan(request, self.store.n_open(), self.store.record_lines());
        let unlinked = self.unlinked.lock().ids(request.at);
        let mut found = self.find(slots, probe, request, planned, &matcher, may_scan, spent);
        if spent.is_cut_short && may_scan {
            return None;
        }
        if !unlinked.is_empty() {
            found.extend(unlinked::nearest_of(
                slots,
                &unlinked,
                probe,
                &matcher,
                plan::ef(request),
                spent,
            ));
            found.sort_unstable();
            found.dedup();
        }
        if !self.metric().has_no_zeros() {
            // Entries whose norms overflow. Zero vectors without a defined distance sort last, so
            // only a scan needs them.
            for &id in self.loose.read().iter() {
                if matcher.passes(slots, id, spent) {
                    found.push(id);
                }
            }
        }
        let is_short = found.len() < request.k;
        spent.is_cut_short |= is_short;
        (!is_short || !may_scan).then_some(found)
    }

    /// Finds the near entries of the graph that match.
    #[expect(clippy::too_many_arguments, reason = "one search's state, taken apart by its callers")]
    fn find(
        &self,
        slots: &Slots,
        probe: &Probe,
        request: &Request<'_>,
        planned: Cost,
        matcher: &Matcher<'_>,
        may_scan: bool,
        spent: &mut Statistics,
    ) -> Vec<u32> {
        let Some(entry) = self.entry() else { return Vec::new() };
        let starts = self.approach(slots, probe, entry, 0, &mut spent.n_distances);
        let n_open = self.store.n_open();
        let ef = plan::ef(request);
        let walk = |planned: &Cost, spent: &mut Statistics| {
            spent.strategy = planned.strategy;
            let visited = self.pool.take(slots.capacity());
            let mut walk = Walk { slots, probe, matcher, ef, visited, spent };
            let found = if planned.strategy == Strategy::InFilter {
                walk.over_matching(&starts, plan::tests_max(planned, n_open, request, may_scan))
            } else {
                walk.over_all(&starts, plan::visits_max(planned, request, may_scan))
            };
            self.pool.give(walk.visited);
            found
        };
        let found = walk(&planned, spent);
        let Filter::Test { test, n_estimated: None } = request.filter else { return found };
        if !spent.is_cut_short || !may_scan {
            return found;
        }
        // The first pass was a trial, which gives an estimate of the matching share near the query.
        let share = spent.n_passed as f64 / spent.n_tested.max(1) as f64;
        let n_estimated = Some((share * n_open as f64) as usize);
        let again = self.cost(&request.filtered(Filter::Test { test, n_estimated }));
        match again.strategy {
            Strategy::ExactAll | Strategy::ExactMatching => found,
            Strategy::Traversal | Strategy::PostFilter | Strategy::InFilter => {
                spent.is_cut_short = false;
                let found = walk(&again, spent);
                spent.gave_up = Some(planned.strategy);
                found
            }
        }
    }
}

/// See [`Graph::level`].
fn level(id: u32, m: usize) -> usize {
    let mut x = u64::from(id).wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^= x >> 31;
    let uniform = ((x >> 11) + 1) as f64 / (1u64 << 53) as f64;
    ((-uniform.ln() / (m as f64).ln()) as usize).min(LEVEL_MAX)
}

impl VectorIndex for Graph {
    fn options(&self) -> &Options {
        &self.store.options
    }

    fn insert(&self, key: u64, at: u64, vector: Vector<'_>) -> Result<Applied> {
        let probe = Probe::new(self.options(), vector)?;
        self.insert_probe(key, at, &probe)
    }

    fn append(
        &self,
        key: u64,
        at: u64,
        vector: Vector<'_>,
        previous: Option<u64>,
    ) -> Result<Applied> {
        self.append_probe(key, at, &Probe::new(self.options(), vector)?, previous)
    }

    fn link_next(&self) -> Result<bool> {
        self.link_oldest()
    }

    fn n_unlinked(&self) -> usize {
        self.unlinked.lock().len()
    }

    fn reclaim(&self, oldest: u64) {
        self.promote_recent(oldest);
    }

    fn remove(&self, key: u64, at: u64) -> Result<Applied> {
        Ok(self.store.remove(key, at))
    }

    fn search(&self, query: Vector<'_>, request: &Request<'_>) -> Result<Answer> {
        request.validate()?;
        let probe = Probe::new(self.options(), query)?;
        let mut spent = Statistics::default();
        if request.k == 0 {
            return Ok(Answer::default());
        }
        let slots = self.store.slots.read();
        Ok(self.answer(&slots, &probe, request, &mut spent))
    }

    fn candidates(&self, query: Vector<'_>, request: &Request<'_>) -> Result<Answer> {
        if self.options().quantization != Quantization::Int4 || request.k == 0 {
            return self.search(query, request);
        }
        request.validate()?;
        Ok(self.bounded_candidates(&Probe::new(self.options(), query)?, request))
    }

    fn cursor<'a>(
        &'a self,
        query: Vector<'_>,
        request: &Request<'a>,
    ) -> Result<Box<dyn Cursor + Send + 'a>> {
        request.validate()?;
        let probe = Probe::new(self.options(), query)?;
        Ok(Box::new(cursor::GraphCursor::new(self, probe, request)))
    }

    fn cost(&self, request: &Request<'_>) -> Cost {
        plan::choose(request, self.store.n_open(), self.store.record_lines())
    }

    fn collect(&self, oldest: u64) -> Result<Collected> {
        Ok(self.collect_entries(oldest))
    }

    fn settle(&self, is_stopping: &(dyn Fn() -> bool + Sync)) -> bool {
        self.anchor_all(is_stopping)
    }

    fn rebuilt(&self, oldest: u64) -> Result<Box<dyn VectorIndex>> {
        // A promotion would move an entry that is about to be copied.
        let _maintenance = self.maintenance.lock();
        let new = Self::new(*self.options())?;
        copy_entries(&self.store, oldest, &new, &|key, at, probe| {
            new.insert_probe(key, at, probe)
        })?;
        new.settle(&|| false);
        Ok(Box::new(new))
    }

    fn snapshot(&self, applied: u64, to: &mut dyn Write) -> Result<()> {
        let (_maintenance, _no_links) = (self.maintenance.lock(), self.late_links.write());
        let n_slots = {
            let _no_inserts = self.writes.write();
            self.store.keep_freed.store(true, Release);
            self.store.n_slots()
        };
        let links = snapshot::Links {
            entry: self.entry().filter(|&(id, _)| id < n_slots),
            root: self.root.load(Acquire),
            level: &|id| self.level(id),
            lock: &|id| self.stripe(id).lock(),
        };
        let written = snapshot::write(&self.store, n_slots, Some(&links), applied, to);
        self.store.keep_freed.store(false, Release);
        written
    }

    fn counts(&self) -> Counts {
        self.store.counts()
    }

    fn memory_bytes(&self) -> usize {
        self.store.memory_bytes() + self.pool.memory_bytes()
    }
}

/// Whether new links may lead to a node.
fn is_linkable(slots: &Slots, id: u32) -> bool {
    slots.kind(id) == Kind::Linked
}
