//! Chooses the next compaction of a tree.
//!
//! A compaction merges one key range of adjacent runs into the oldest of them. All tables of a
//! shard share the tree, so each range is judged by its own files. There are three reasons:
//!
//! - **Height.** Each run over a range slows its reads. The higher the stack, the more unequal the
//!   runs that are merged.
//! - **Garbage.** Updates and deletes may have replaced a large share of a range.
//! - **Small files.** Many of them are neighbors in one run.

use std::{ops::Range, sync::Arc};

use smallvec::SmallVec;

use super::{
    Sizes,
    runs::{Bounds, Run, height, overlapping},
};
use crate::storage::sources::{File, prefix_of};

/// At this height, runs are merged if the largest is no larger than the others together. Each
/// further run doubles the size that it may have.
const BALANCED_HEIGHT: i32 = 5;

/// The share of a range that newer entries must cover before it is merged to reclaim space.
pub(in crate::storage) const GARBAGE_SHARE: f64 = 0.5;
pub(in crate::storage) const GARBAGE_SHARE_ON_FULL_DISK: f64 = 0.02;

/// A newer entry may be an insert, but a tombstone certainly replaces something. So it counts this
/// much more, and deleting a fifth of a range reaches `GARBAGE_SHARE`.
const TOMBSTONE_BONUS: f64 = 1.5;

const NEIGHBORS_MIN: usize = 8;
const NEIGHBORS_MAX: usize = 256;

/// From this height on, small files wait for the other compactions.
const URGENT_HEIGHT: usize = 8;

/// A file with less than this part of the entries below it reaches no share of garbage.
const SPARSE_PART: u64 = 256;

/// The files that a compaction takes from one run. Their keys outside `bounds` stay in that run.
#[derive(Clone)]
pub(super) struct Input<'r> {
    pub run: usize,
    pub files: &'r [Arc<File>],
    pub bounds: Bounds<'r>,
}

/// The inputs of a compaction, the newest first. The bounds of each contain those before it.
pub(super) type Compaction<'r> = SmallVec<Input<'r>, 8>;

/// Limits the choice to compactions that include an accepted file and reach the oldest run.
pub(super) type Wanted<'a> = Option<&'a dyn Fn(&File) -> bool>;

/// The sums over some files.
#[derive(Clone, Copy, Default)]
struct Weight {
    bytes: u64,
    entries: u64,
    tombstones: u64,
    damaged: u64,
}

impl Weight {
    fn of(file: &File) -> Weight {
        let metadata = &file.table.metadata;
        Weight {
            bytes: file.bytes,
            entries: metadata.item_count,
            tombstones: metadata.tombstone_count,
            damaged: file.is_frozen().into(),
        }
    }

    fn combine(self, other: Weight, with: fn(u64, u64) -> u64) -> Weight {
        Weight {
            bytes: with(self.bytes, other.bytes),
            entries: with(self.entries, other.entries),
            tombstones: with(self.tombstones, other.tombstones),
            damaged: with(self.damaged, other.damaged),
        }
    }
}

/// Where the search for a compaction starts.
#[derive(Clone, Copy)]
struct Seed<'r> {
    bounds: Bounds<'r>,
    run: usize,
    height: usize,
}

struct Search<'r> {
    runs: &'r [Run],
    /// For each run, the weight of its first files, from none to all.
    sums: Vec<Vec<Weight>>,
    sizes: Sizes,
    bytes_max: u64,
    garbage_share: f64,
    needs_oldest_run: bool,
    has_damage: bool,
    best: (f64, Compaction<'r>),
}

/// Returns the most urgent compaction that reads at most `bytes_max` and no damaged file.
pub(super) fn choose<'r>(
    runs: &'r [Run],
    sizes: Sizes,
    bytes_max: u64,
    garbage_share: f64,
    wanted: Wanted<'_>,
) -> Option<Compaction<'r>> {
    let sums = runs.iter().map(|run| {
        let mut sums = vec![Weight::default()];
        for (at, file) in run.iter().enumerate() {
            sums.push(sums[at].combine(Weight::of(file), u64::saturating_add));
        }
        sums
    });
    let mut search = Search {
        runs,
        sums: sums.collect(),
        sizes,
        bytes_max,
        garbage_share,
        needs_oldest_run: wanted.is_some(),
        has_damage: runs.iter().flatten().any(|file| file.is_frozen()),
        best: Default::default(),
    };
    let neighbors =
        (0..runs.len()).filter(|_| wanted.is_none()).find_map(|run| search.small_neighbors(run));
    let neighbors = neighbors.map(|input| Compaction::from_iter([input]));
    if neighbors.is_some() && runs.len() < URGENT_HEIGHT {
        return neighbors;
    }
    for (run, files) in runs.iter().enumerate() {
        let files = files.iter().filter(|file| wanted.is_none_or(|it| it(file)));
        for bounds in files.map(|file| file.bounds()) {
            let seed = Seed { bounds, run, height: height(runs, bounds) };
            for top in run..seed.height {
                search.descend(seed, top, false);
                search.descend(seed, top, true);
            }
        }
    }
    Some(search.best.1).filter(|inputs| !inputs.is_empty()).or(neighbors)
}

impl<'r> Search<'r> {
    fn weight(&self, run: usize, files: Range<usize>) -> Weight {
        self.sums[run][files.end].combine(self.sums[run][files.start], u64::saturating_sub)
    }

    fn weight_within(&self, run: usize, bounds: Bounds<'_>) -> Weight {
        self.weight(run, overlapping(&self.runs[run], bounds))
    }

    /// Finds neighbors that are all small, or of one storage and of similar, moderate size.
    fn small_neighbors(&self, run: usize) -> Option<Input<'r>> {
        let all = &self.runs[run];
        let joined = |positions: Range<usize>| {
            let files = all.get(positions.clone())?;
            let bounds = (files.first()?.bounds().0, files.last()?.bounds().1);
            let weight = self.weight(run, positions);
            let file_max = match prefix_of(bounds.0) == prefix_of(bounds.1) {
                true => {
                    (weight.bytes / 2).clamp(self.sizes.small_file(), self.sizes.large_storage())
                }
                false => self.sizes.small_file(),
            };
            // `part_above` would divide any other result again.
            let stays_whole = |below: Weight| {
                below.bytes <= self.bytes_max / 4 || weight.entries * SPARSE_PART < below.entries
            };
            let fits = weight.damaged == 0
                && weight.bytes <= self.bytes_max.min(self.sizes.file / 2)
                && files.iter().all(|file| file.bytes < file_max)
                && (0..run).all(|older| stays_whole(self.weight_within(older, bounds)));
            fits.then_some(Input { run, files, bounds })
        };
        (0..all.len()).find_map(|start| {
            (NEIGHBORS_MIN..=NEIGHBORS_MAX).map_while(|n| joined(start..start + n)).last()
        })
    }

    /// Estimates the part of some newer files that lies above the seed. Returns `None` if they
    /// cover so little of its run that they can be merged whole.
    fn part_above(&self, seed: Seed<'_>, files: Weight, bounds: Bounds<'_>) -> Option<Weight> {
        let covered = self.weight_within(seed.run, bounds);
        let share =
            self.weight_within(seed.run, seed.bounds).entries as f64 / covered.entries as f64;
        let [bytes, entries, tombstones] =
            [files.bytes, files.entries, files.tombstones].map(|it| (it as f64 * share) as u64);
        (covered.bytes > self.bytes_max / 2).then_some(Weight {
            bytes,
            entries,
            tombstones,
            damaged: 0,
        })
    }

    /// Rates the compactions from run `top` down to each older run. The range grows to whole files.
    /// With `splits`, it does so only in the runs of `top` and of the seed, because one sparse file
    /// in between could extend it to the whole table.
    fn descend(&mut self, seed: Seed<'r>, top: usize, splits: bool) {
        let (mut inputs, mut bounds, mut n_read) = (Compaction::new(), seed.bounds, 0);
        let [mut merged, mut largest, mut split] = [Weight::default(); 3];
        for run in (0..=top).rev() {
            let positions = overlapping(&self.runs[run], bounds);
            let (files, weight) = (&self.runs[run][positions.clone()], self.weight(run, positions));
            n_read += weight.bytes;
            if weight.damaged > 0 || n_read > self.bytes_max || files.is_empty() && run == top {
                return;
            }
            if let Some((first, last)) = files.first().zip(files.last()) {
                let whole = (bounds.0.min(first.bounds().0), bounds.1.max(last.bounds().1));
                if splits && run != top && run != seed.run && whole != bounds {
                    split = split.combine(weight, u64::saturating_add);
                } else if splits
                    && run != seed.run
                    && run == top
                    && let Some(part) = self.part_above(seed, weight, whole)
                {
                    (merged, largest) = (part, part);
                    split.bytes = weight.bytes - part.bytes;
                } else {
                    // Syncs dominate the cost of small files, so their sizes count as equal.
                    let weight =
                        Weight { bytes: weight.bytes.max(self.sizes.small_file()), ..weight };
                    merged = merged.combine(weight, u64::saturating_add);
                    largest = largest.combine(weight, u64::max);
                    bounds = whole;
                }
            }
            inputs.push(Input { run, files, bounds });
            let gain = merged.combine(largest, u64::saturating_sub);
            let cost = largest.combine(split, u64::saturating_add);
            let pressure = 2_f64.powi(seed.height as i32 - BALANCED_HEIGHT);
            let urgency = pressure * gain.bytes as f64 / cost.bytes as f64;
            let garbage = (gain.entries as f64 + TOMBSTONE_BONUS * merged.tombstones as f64)
                / cost.entries as f64;
            let score = if urgency >= 1.0 {
                urgency
            } else if run == 0 && garbage >= self.garbage_share && n_read >= self.sizes.small_file()
            {
                // Below 1, because height delays writers and garbage does not.
                garbage / (1.0 + garbage)
            } else if self.has_damage
                && run > 0
                && gain.entries as f64 >= self.garbage_share * cost.entries as f64
                && self.weight_within(run - 1, bounds).damaged > 0
            {
                // This run is the oldest that can be reached. Its tombstones may have to stay, so
                // they are no reason to merge it again.
                garbage / (1.0 + garbage)
            } else {
                0.0
            };
            if score > self.best.0 && (run == 0 || !self.needs_oldest_run) {
                self.best = (score, inputs.clone());
            }
        }
    }
}
