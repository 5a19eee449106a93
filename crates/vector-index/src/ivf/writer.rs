//! Puts vectors into lists, and splits, merges and rewrites the lists, after SPFresh (Xu and
//! others, 2023).
//!
//! A vector that moves leaves its old entries behind until their lists are rewritten. They are
//! still valid, and a search scores each slot once.

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::{
    Ivf, TRAINED_SLOTS_MIN,
    block::{Block, Blocks, Entry, block_bytes},
    centroids::Centroids,
    lists::{List, Lists},
    record::{Irregular, Record, dot},
    segment::Segment,
    shared::{CentroidSet, FIT_SAMPLE, Training},
    train::shuffled,
    versions::NONE,
};
use crate::{
    Metric, Result,
    kernels::lookup::LANES,
    parallel::{cores, in_parallel},
};

/// Rows of the whole table for each list. So N shards together scan as many entries as one shard.
const ROWS_PER_LIST: usize = 224;

/// With fewer rows of a shard, opening a list costs more than scanning it.
const ROWS_PER_LIST_MIN: usize = 56;

/// Every query is compared with all centroids. So there are at most this many times the root of
/// the rows.
const LISTS_PER_ROOT: usize = 9;

/// An adopted set has up to this many times more or fewer lists than a training would give.
const ADOPTED_RATIO_MAX: f32 = 1.6;

/// A list splits at this multiple of the target size, and merges at this part of it.
const SPLIT_FACTOR: usize = 3;
const MERGE_PART: usize = 8;

/// Every search compares the outliers, so there are at most this many times the root of the rows.
const OUTLIERS_PER_ROOT: usize = 2;
const OUTLIER_FACTOR: f32 = 2.0;

/// Slots that one step puts into lists, and the least number for each thread.
const STEP_SLOTS: usize = 4_096;
const THREAD_SLOTS: usize = 2_048;

/// A segment is rewritten when it has this many unused bytes, and more than it has in use.
const UNUSED_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Size {
    n_members: usize,
    /// The members after the last split. Equal vectors cannot be split, so the next try must wait.
    n_after_split: usize,
    /// True after a delete. Merging a list that was always small would undo a split.
    has_shrunk: bool,
}

/// The state that only the writer needs.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Members {
    /// The two lists of each slot.
    homes: Vec<[u32; 2]>,
    sizes: Vec<Size>,
    /// The slots at the last training.
    n_trained: usize,
}

impl Members {
    fn set(&mut self, slot: u32, homes: [u32; 2]) -> [u32; 2] {
        let old = std::mem::replace(&mut self.homes[slot as usize], homes);
        distinct(old).for_each(|list| self.sizes[list].n_members -= 1);
        distinct(homes).for_each(|list| self.sizes[list].n_members += 1);
        old
    }

    /// True if the centroids were trained without two fifths of the vectors. New topics can spread
    /// over many lists without splitting any.
    pub fn is_outdated(&self, n_open: usize) -> bool {
        self.homes.len() > self.n_trained + TRAINED_SLOTS_MIN.max(2 * n_open / 5)
    }

    pub fn remove(&mut self, slot: u32) {
        if (slot as usize) < self.homes.len() {
            distinct(self.set(slot, [NONE; 2])).for_each(|list| self.sizes[list].has_shrunk = true);
        }
    }
}

fn distinct(homes: [u32; 2]) -> impl Iterator<Item = usize> {
    homes
        .into_iter()
        .skip(usize::from(homes[0] == homes[1]))
        .filter(|it| *it != NONE)
        .map(|it| it as usize)
}

pub(super) struct Writer<'a> {
    pub index: &'a Ivf,
    pub members: &'a mut Members,
    pub lists: Lists,
    pub segment: Arc<Segment>,
}

impl Writer<'_> {
    /// Does the most urgent work. Returns false if there is none.
    pub fn step(
        &mut self,
        n_shards: usize,
        is_stopping: &(dyn Fn() -> bool + Sync),
    ) -> Result<bool> {
        let (n_stored, n_rows) = (self.index.n_stored(), self.rows_per_list(n_shards));
        let (n_listed, target) = (self.lists.n_listed, 2 * n_rows);
        if n_stored < TRAINED_SLOTS_MIN {
            return Ok(false);
        }
        // If most vectors are new, training again is cheaper than splitting.
        if n_stored > 2 * n_listed.max(self.members.n_trained) {
            return self.train(n_stored, n_rows, is_stopping).map(|()| true);
        }
        let sizes = || self.members.sizes.iter().enumerate();
        let is_large = |it: &Size| it.n_members > (SPLIT_FACTOR * target).max(2 * it.n_after_split);
        let large =
            sizes().filter(|it| is_large(it.1)).map(|(list, it)| (it.n_members, list)).max();
        // New vectors slow down every search, so they go first unless a list is far too large.
        if n_listed < n_stored && large.is_none_or(|it| it.0 < 2 * SPLIT_FACTOR * target) {
            self.lists.n_listed = n_stored.min(n_listed + STEP_SLOTS);
            self.members.homes.resize(self.lists.n_listed, [NONE; 2]);
            self.place(&self.used_slots(n_listed..self.lists.n_listed), true)?;
        } else if let Some((_, list)) = large {
            self.split(list)?;
        } else if let Some((list, _)) =
            sizes().find(|(_, it)| it.has_shrunk && it.n_members < target / MERGE_PART)
        {
            self.merge(list)?;
        } else {
            return self.reclaim();
        }
        self.maybe_compact().map(|()| true)
    }

    fn rows_per_list(&self, n_shards: usize) -> usize {
        (ROWS_PER_LIST / n_shards.max(1))
            .max(ROWS_PER_LIST_MIN)
            .max(self.index.counts().n_open.isqrt() / LISTS_PER_ROOT)
    }

    fn used_slots(&self, slots: std::ops::Range<usize>) -> Vec<u32> {
        let state = self.index.state.read();
        slots.map(|it| it as u32).filter(|it| !state.versions.is_free(*it)).collect()
    }

    fn train(
        &mut self,
        n_slots: usize,
        n_rows: usize,
        is_stopping: &(dyn Fn() -> bool + Sync),
    ) -> Result<()> {
        let slots = shuffled(self.used_slots(0..n_slots));
        let (tested, sample) = slots.split_at(FIT_SAMPLE.min(slots.len() / 4));
        if let Some((centroids, norm)) =
            self.index.train(sample, slots.len().div_ceil(n_rows), is_stopping)?
        {
            let training = Training::new(&centroids, norm, self.index.fit(&centroids, tested)?);
            let replaced = self.index.centroid_set();
            let sharing = &mut *self.index.sharing.lock();
            (sharing.accepted, sharing.declined) = (None, Vec::from_iter(replaced));
            self.start(Arc::new(centroids), training, n_slots);
        }
        Ok(())
    }

    /// Starts empty lists for the centroids of another index. Returns false if they do not fit.
    pub fn adopt(&mut self, set: CentroidSet, n_shards: usize) -> Result<bool> {
        let n_slots = self.index.n_stored();
        let slots = shuffled(self.used_slots(0..n_slots));
        let ratio =
            (set.centroids.len() * self.rows_per_list(n_shards)) as f32 / slots.len() as f32;
        let fits = slots.len() >= TRAINED_SLOTS_MIN
            && ratio.max(ratio.recip()) <= ADOPTED_RATIO_MAX
            && self.index.fit(&set.centroids, &slots[..FIT_SAMPLE])?.is_near(set.training.fit);
        self.index.sharing.lock().accepted = fits.then(|| set.id());
        if fits {
            self.start(set.centroids, set.training, n_slots);
        }
        Ok(fits)
    }

    fn start(&mut self, centroids: Arc<Centroids>, training: Training, n_trained: usize) {
        let (lists, sizes) =
            (vec![Arc::default(); centroids.len()], vec![Size::default(); centroids.len()]);
        self.lists = Lists { centroids, lists, training, ..Lists::default() };
        *self.members = Members { homes: Vec::new(), sizes, n_trained };
    }

    /// Assigns slots to their best lists.
    fn place(&mut self, slots: &[u32], are_new: bool) -> Result<()> {
        let (index, centroids) = (self.index, self.lists.centroids.clone());
        let placed = Vec::from_iter(slots.iter().map(|_| OnceLock::new()));
        let n_threads = if slots.len() > THREAD_SLOTS { cores() } else { 1 };
        in_parallel(slots.len(), n_threads, &|at| {
            let (slot, record) = (slots[at], index.record(slots[at])?);
            placed[at].get_or_init(|| {
                Record(&record).irregularity().map_or(Ok(()), Err)?;
                let values = Record(&record).values();
                let homes = centroids.assign(&values);
                let new = distinct(homes)
                    .filter(|it| !self.members.homes[slot as usize].contains(&(*it as u32)));
                let entry = |list| {
                    Entry::new(
                        slot,
                        index.space.metric,
                        &values,
                        &centroids.record(list).values(),
                        &centroids.center,
                    )
                };
                let is_outlier = are_new && self.is_outlier(&values, homes[0]);
                Ok((homes, Vec::from_iter(new.map(|list| (list, entry(list)))), is_outlier))
            });
            Ok(())
        })?;
        for (slot, placed) in slots.iter().zip(placed.into_iter().filter_map(OnceLock::into_inner))
        {
            match placed {
                Err(kind) => Arc::make_mut(&mut self.lists.irregular).push((*slot, kind)),
                Ok((.., true))
                    if self.lists.irregular.len()
                        < OUTLIERS_PER_ROOT * index.n_stored().isqrt() =>
                {
                    Arc::make_mut(&mut self.lists.irregular).push((*slot, Irregular::Extreme));
                }
                Ok((homes, entries, _)) => {
                    self.members.set(*slot, homes);
                    entries.iter().try_for_each(|(list, entry)| self.push(*list, entry))?;
                }
            }
        }
        Ok(())
    }

    /// True for a vector so long that it has large inner products where its centroid has none.
    fn is_outlier(&self, values: &[f32], list: u32) -> bool {
        let length = |it: &[f32]| dot(it, it).sqrt();
        let usual = || {
            length(&self.lists.centroids.record(list as usize).values())
                .max(self.lists.training.norm)
        };
        self.index.space.metric == Metric::InnerProduct && length(values) > OUTLIER_FACTOR * usual()
    }

    fn push(&mut self, number: usize, entry: &Entry) -> Result<()> {
        let list = Arc::make_mut(&mut self.lists.lists[number]);
        list.tail.set(list.tail.len, entry);
        list.n_entries += 1;
        // Each byte is written about five times, and a tenth of the entries is in memory.
        if list.tail.len.is_multiple_of(LANES) && 5 * list.tail.len > list.n_entries {
            let bytes =
                [&list.read(&self.segment, false)?[..list.extent.1], &list.tail.bytes].concat();
            let blocks = Blocks { bytes, len: list.n_entries };
            self.write(number, blocks)?;
        }
        Ok(())
    }

    fn write(&mut self, list: usize, Blocks { bytes, len }: Blocks) -> Result<()> {
        let (full, rest) = bytes.split_at(len / LANES * block_bytes(self.index.space.width()));
        let offset = if full.is_empty() { 0 } else { self.segment.append(full, full.len())? };
        let tail = Blocks { bytes: rest.to_vec(), len: len % LANES };
        self.lists.lists[list] =
            Arc::new(List { extent: (offset, full.len()), tail, n_entries: len });
        Ok(())
    }

    /// Returns one entry for each member of a list.
    fn entries(&self, number: usize) -> Result<Vec<Entry>> {
        let (list, size) = (&self.lists.lists[number], block_bytes(self.index.space.width()));
        let (stored, mut entries) = (list.read(&self.segment, false)?, Vec::new());
        for block in stored.chunks_exact(size).chain(list.tail.bytes.chunks_exact(size)).map(Block)
        {
            let homes = |lane: usize| self.members.homes.get(block.slot(lane) as usize);
            let lanes = (0..LANES)
                .filter(|lane| homes(*lane).is_some_and(|it| it.contains(&(number as u32))));
            entries.extend(lanes.map(|lane| block.entry(lane)));
        }
        entries.sort_by_key(|it| it.slot);
        entries.dedup_by_key(|it| it.slot);
        Ok(entries)
    }

    /// Empties a list, and returns its members.
    fn dissolve(&mut self, list: usize) -> Result<Vec<u32>> {
        let slots = Vec::from_iter(self.entries(list)?.iter().map(|it| it.slot));
        for slot in &slots {
            let others = self.members.homes[*slot as usize]
                .map(|it| if it == list as u32 { NONE } else { it });
            self.members.set(*slot, others);
        }
        (self.lists.lists[list], self.members.sizes[list]) = Default::default();
        Ok(slots)
    }

    /// The members include the nearest vectors of the neighboring lists, which are reassigned too.
    fn split(&mut self, list: usize) -> Result<()> {
        let slots = shuffled(self.dissolve(list)?);
        let mut parts = vec![list];
        if let Some((halves, _)) = self.index.train(&slots, 2, &|| false)? {
            let centroids = Arc::make_mut(&mut self.lists.centroids);
            centroids.remove(list);
            parts = halves.trained().iter().map(|it| centroids.add(it.clone())).collect();
            self.lists.lists.resize(centroids.len(), Arc::default());
            self.members.sizes.resize(centroids.len(), Size::default());
        }
        self.place(&slots, false)?;
        for part in parts {
            self.members.sizes[part].n_after_split = self.members.sizes[part].n_members;
        }
        Ok(())
    }

    fn merge(&mut self, list: usize) -> Result<()> {
        let slots = self.dissolve(list)?;
        if (0..self.lists.lists.len()).any(|it| it != list && self.lists.centroids.has(it)) {
            Arc::make_mut(&mut self.lists.centroids).remove(list);
        }
        self.place(&slots, false)
    }

    /// Rewrites some lists of which a fifth is outdated. Returns false if there are none.
    fn reclaim(&mut self) -> Result<bool> {
        let is_worn = |list: &usize| {
            4 * self.lists.lists[*list].n_entries > 5 * self.members.sizes[*list].n_members
        };
        let worn =
            Vec::from_iter((0..self.lists.lists.len()).filter(is_worn).take(STEP_SLOTS / LANES));
        for list in &worn {
            let mut blocks = Blocks::default();
            self.entries(*list)?.iter().for_each(|it| blocks.set(blocks.len, it));
            self.write(*list, blocks)?;
        }
        self.maybe_compact().map(|()| !worn.is_empty())
    }

    fn maybe_compact(&mut self) -> Result<()> {
        let used: u64 = self.lists.lists.iter().map(|it| it.extent.1 as u64).sum();
        if self.segment.len() > used + used.max(UNUSED_BYTES_MIN) {
            let new = Segment::new(&*self.index.store, self.index.store.new_segment());
            let old = std::mem::replace(&mut self.segment, new);
            for list in self.lists.lists.iter_mut().filter(|it| it.extent.1 > 0) {
                let size = list.extent.1;
                Arc::make_mut(list).extent.0 =
                    self.segment.append(&list.read(&old, false)?[..size], size)?;
            }
        }
        Ok(())
    }
}
