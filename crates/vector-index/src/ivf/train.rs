//! Trains centroids by k-means. The sample is read again in each round, so it needs no memory.

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::{Ivf, centroids::Centroids, record::dot};
use crate::{
    Metric, Result,
    parallel::{cores, in_parallel},
};

/// The sampled vectors for each centroid, by round. Early rounds move the centroids far, and need
/// less precision.
const SAMPLES: [usize; 5] = [16, 16, 24, 32, 64];

/// Returns the slots in an order that is independent of the order of the rows.
pub(super) fn shuffled(mut slots: Vec<u32>) -> Vec<u32> {
    slots.sort_unstable_by_key(|slot| xxh3_64(&slot.to_le_bytes()));
    slots
}

#[derive(Default)]
struct Mean {
    sums: Vec<f32>,
    norms: f32,
    count: f32,
}

impl Mean {
    fn add(&mut self, values: &[f32]) {
        self.sums.resize(values.len(), 0.0);
        self.sums.iter_mut().zip(values).for_each(|(sum, x)| *sum += x);
        (self.norms, self.count) = (self.norms + dot(values, values).sqrt(), self.count + 1.0);
    }

    fn values(&self) -> Vec<f32> {
        self.sums.iter().map(|sum| sum / self.count).collect()
    }

    /// The mean of a diffuse cluster is short, and would attract the vectors of all others. So it
    /// is stretched toward the length of its vectors.
    fn centroid(&self) -> Vec<f32> {
        let mean = self.values();
        let stretch = (self.norms / self.count / dot(&mean, &mean).sqrt()).min(4.0).powf(0.8);
        mean.iter().map(|x| x * stretch).collect()
    }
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
        let (mut seeds, mut all) = (Vec::new(), Mean::default());
        for values in slots.iter().filter_map(|slot| self.values(*slot).transpose()).take(n_lists) {
            let values = values?;
            all.add(&values);
            seeds.push(values);
        }
        if seeds.is_empty() {
            seeds.push(vec![0.0; self.space.width()]);
            all.add(&seeds[0]);
        }
        let collect = |values: &mut dyn Iterator<Item = Vec<f32>>| {
            let mut centroids = Centroids::new(all.values());
            values.for_each(|it| centroids.set(centroids.len(), Some(&it)));
            centroids
        };
        let mut centroids = collect(&mut seeds.into_iter());
        for n_each in SAMPLES {
            let means = Vec::from_iter((0..centroids.len()).map(|_| Mutex::<Mean>::default()));
            let n_threads = if n_lists > 2 { cores() } else { 1 };
            in_parallel(slots.len().min(n_each * n_lists.max(4)), n_threads, &|at| {
                if !is_stopping()
                    && let Some(values) = self.values(slots[at])?
                    && let Some((list, _)) = centroids.rank(Metric::L2, &values).next()
                {
                    means[list].lock().add(&values);
                }
                Ok(())
            })?;
            let used = means.into_iter().map(Mutex::into_inner).filter(|it| it.count > 0.0);
            centroids = Some(collect(&mut used.map(|it| it.centroid())))
                .filter(|it| it.len() > 0)
                .unwrap_or(centroids);
        }
        Ok((!is_stopping()).then_some((centroids, all.norms / all.count)))
    }
}
