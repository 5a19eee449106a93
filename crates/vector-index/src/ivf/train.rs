//! Trains centroids by k-means. The sample is read again in each round, so it needs no memory.

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Ivf,
    centroids::{Centroids, Ordered},
    record::{difference, dot, encode},
};
use crate::{
    Result,
    kernels::lookup::LANES,
    parallel::{cores, in_parallel},
};

/// For each round, the percentage of the centroids in use, and the sampled vectors for each.
/// The largest clusters are divided between rounds, which gives lists of similar sizes.
const ROUNDS: [(usize, usize); 5] = [(84, 12), (84, 16), (92, 20), (100, 28), (100, 56)];

/// The halves of a cluster start at this part of the distance to one of its vectors.
const DIVISION_STEP: f32 = 0.05;

const CENTER_SAMPLE: usize = 1_024;
const GROUPING_ROUNDS: usize = 8;

/// Returns the slots in an order that is independent of the order of the rows.
pub(super) fn shuffled(mut slots: Vec<u32>) -> Vec<u32> {
    for at in 1..slots.len() {
        let other = xxh3_64(&slots[at].to_le_bytes()) % (at as u64 + 1);
        slots.swap(at, other as usize);
    }
    slots
}

#[derive(Default)]
pub(super) struct Mean {
    sums: Vec<f32>,
    norms: f32,
    count: f32,
}

impl Mean {
    pub fn add(&mut self, values: &[f32]) {
        self.sums.resize(values.len(), 0.0);
        self.sums.iter_mut().zip(values).for_each(|(sum, x)| *sum += x);
        (self.norms, self.count) = (self.norms + dot(values, values).sqrt(), self.count + 1.0);
    }

    fn values(&self) -> Vec<f32> {
        self.sums.iter().map(|sum| sum / self.count).collect()
    }

    /// The mean of a diffuse cluster is short, and would attract the vectors of all others. So it
    /// is stretched toward the length of its vectors.
    pub fn centroid(&self) -> Vec<f32> {
        let mean = self.values();
        let stretch = (self.norms / self.count / dot(&mean, &mean).sqrt()).min(4.0).powf(0.8);
        mean.iter().map(|x| x * stretch).collect()
    }

    /// Returns the centroid moved toward one of its vectors, or away from it.
    fn shifted(&self, member: &[f32], step: f32) -> Vec<f32> {
        let offsets = member.iter().zip(self.values()).map(|(x, mean)| step * (x - mean));
        self.centroid().iter().zip(offsets).map(|(x, offset)| x + offset).collect()
    }
}

/// Returns the median of each dimension. A few far vectors would pull a mean away from all others,
/// and the codes lose precision with the distance from their center.
fn medians(vectors: &[Vec<f32>]) -> Vec<f32> {
    let median = |at: usize| {
        let mut column = Vec::from_iter(vectors.iter().map(|it| it[at]));
        *column.select_nth_unstable_by(vectors.len() / 2, f32::total_cmp).1
    };
    (0..vectors[0].len()).map(median).collect()
}

/// Orders centroids so that those of each block are similar, by repeated 2-means with equal sides.
fn group(centroids: &mut [Vec<f32>]) {
    let middle = centroids.len().div_ceil(LANES) / 2 * LANES;
    if middle == 0 {
        return;
    }
    for _ in 0..GROUPING_ROUNDS {
        let mut sides = [Mean::default(), Mean::default()];
        centroids.iter().enumerate().for_each(|(at, it)| sides[usize::from(at >= middle)].add(it));
        let direction = difference(&sides[1].values(), &sides[0].values());
        centroids.sort_by_cached_key(|it| Ordered::new(dot(it, &direction)));
    }
    let (left, right) = centroids.split_at_mut(middle);
    group(left);
    group(right);
}

impl Ivf {
    /// Returns 1 to `n_lists` centroids for shuffled slots, and the mean length of the vectors.
    /// Returns `None` if it is stopped.
    pub(super) fn train(
        &self,
        slots: &[u32],
        n_lists: usize,
        is_stopping: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<(Centroids, f32)>> {
        let n_in = |round: usize| {
            ROUNDS.get(round).map_or(0, |it| (n_lists * it.0 / 100).max(n_lists.min(8)))
        };
        let (mut seeds, mut all) = (Vec::new(), Mean::default());
        for values in slots.iter().filter_map(|slot| self.values(*slot).transpose()).take(n_in(0)) {
            let values = values?;
            all.add(&values);
            seeds.push(values);
        }
        if seeds.is_empty() {
            seeds.push(vec![0.0; self.space.width()]);
            all.add(&seeds[0]);
        }
        let center = medians(&seeds[..seeds.len().min(CENTER_SAMPLE)]);
        let collect = |mut values: Vec<Vec<f32>>| {
            group(&mut values);
            Centroids::new(center.clone(), values.into_iter().map(|it| encode(&it).into()))
        };
        let mut centroids = collect(seeds);
        for (round, (_, n_each)) in ROUNDS.into_iter().enumerate() {
            // Each has the slot of one member.
            let means =
                Vec::from_iter((0..centroids.len()).map(|_| Mutex::<(Mean, u32)>::default()));
            let n_threads = if n_lists > 2 { cores() } else { 1 };
            in_parallel(slots.len().min(n_each * n_in(round).max(4)), n_threads, &|at| {
                let slot = slots[(round * slots.len() / ROUNDS.len() + at) % slots.len()];
                if !is_stopping()
                    && let Some(values) = self.values(slot)?
                    && let Some((list, _)) = centroids.near(&values).next()
                {
                    let (mean, member) = &mut *means[list].lock();
                    mean.add(&values);
                    *member = slot;
                }
                Ok(())
            })?;
            let used = means.into_iter().map(Mutex::into_inner).filter(|it| it.0.count > 0.0);
            let mut used = Vec::from_iter(used);
            used.sort_by(|one, other| other.0.count.total_cmp(&one.0.count));
            let n_divided = n_in(round + 1).saturating_sub(used.len()).min(used.len());
            let mut next = Vec::with_capacity(used.len() + n_divided);
            for (at, (mean, member)) in used.into_iter().enumerate() {
                if at < n_divided
                    && let Some(member) = self.values(member)?
                {
                    next.extend(
                        [DIVISION_STEP, -DIVISION_STEP].map(|it| mean.shifted(&member, it)),
                    );
                } else {
                    next.push(mean.centroid());
                }
            }
            if !next.is_empty() {
                centroids = collect(next);
            }
        }
        Ok((!is_stopping()).then_some((centroids, all.norms / all.count)))
    }
}
