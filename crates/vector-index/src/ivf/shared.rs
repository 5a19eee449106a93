//! Lets the indexes of a table's shards use the same centroids, so that a query ranks them once.
//!
//! Any index may train a set, and any other may adopt it. An index declines a set that fits its
//! vectors worse than those of the trainer, as on shards that hold different tenants.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use hashbrown::HashSet;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::{Ivf, centroids::Centroids, record::Space};
use crate::{Error, Metric, Result, Vector};

/// The vectors on which a fit is measured.
pub(super) const FIT_SAMPLE: usize = 512;

/// A set is declined beyond these multiples of the trainer's `Fit`.
const ERROR_MAX: f32 = 1.1;
const TAIL_MAX: f32 = 1.2;
const SPREAD_MIN: f32 = 0.85;

/// The lists that are ranked in advance at an effort of 1, times the root of the number of lists.
const RANKED_PER_ROOT: f32 = 1.25;

/// An index remembers this many sets that it does not want.
const DECLINED_MAX: usize = 8;

/// How well centroids describe vectors on which they were not trained.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Fit {
    /// The median of the squared distances to the nearest centroid.
    error: f32,
    /// Their 96th percentile, which shows a minority of other topics.
    tail: f32,
    /// The number of different nearest centroids.
    spread: usize,
}

impl Fit {
    pub fn is_near(self, trained: Fit) -> bool {
        self.error <= ERROR_MAX * trained.error
            && self.tail <= TAIL_MAX * trained.tail
            && self.spread as f32 >= SPREAD_MIN * trained.spread as f32
    }
}

/// The results of a training besides its centroids.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Training {
    /// A hash of the centroids.
    pub id: u64,
    /// The mean length of the vectors.
    pub norm: f32,
    pub fit: Fit,
}

impl Training {
    pub fn new(centroids: &Centroids, norm: f32, fit: Fit) -> Training {
        let mut hash = Xxh3::with_seed(norm.to_bits().into());
        centroids.trained().iter().for_each(|it| hash.update(it));
        Training { id: hash.digest(), norm, fit }
    }
}

#[derive(Default)]
pub(super) struct Sharing {
    pub offered: Option<CentroidSet>,
    /// The last offered set, unless it was declined or a training followed.
    pub accepted: Option<u64>,
    /// The sets that were offered since the last training, and the set which that replaced.
    pub declined: Vec<u64>,
}

/// The dimensions, the metric, the training, the center and the records.
type Encoded = (usize, u8, Training, Vec<f32>, Vec<Bytes>);

/// The centroids of one training.
pub struct CentroidSet {
    space: Space,
    pub(super) centroids: Arc<Centroids>,
    pub(super) training: Training,
}

impl CentroidSet {
    /// Reads the result of `Ivf::export_centroids`.
    pub fn decode(bytes: &[u8]) -> Result<CentroidSet> {
        let invalid = || Error::Foreign { what: "format of centroids" };
        let (dim, metric, training, center, records): Encoded =
            postcard::from_bytes(bytes).map_err(|_| invalid())?;
        let metrics = [Metric::L2, Metric::InnerProduct, Metric::Cosine];
        let metric = metrics.into_iter().find(|it| *it as u8 == metric).ok_or_else(invalid)?;
        let space = Space { dim, metric };
        let is_valid = (1..=center.len()).contains(&dim)
            && center.len() == space.width()
            && !records.is_empty()
            && records.iter().all(|it| it.len() == space.record_bytes());
        let centroids = is_valid.then(|| Centroids::new(center, records)).ok_or_else(invalid)?;
        Ok(CentroidSet { space, centroids: Arc::new(centroids), training })
    }

    pub fn id(&self) -> u64 {
        self.training.id
    }

    pub fn memory_bytes(&self) -> usize {
        self.centroids.memory_bytes()
    }

    /// Returns the lists for `Search::ranked`. They suffice for most searches with this effort.
    pub fn rank(&self, query: &[f32], effort: f32) -> Vec<(u32, f32)> {
        let Ok(Ok(mut query)) = self.space.rotate(Vector::Dense(query)) else { return Vec::new() };
        self.space.stretch(&mut query, self.training.norm);
        let n_lists = RANKED_PER_ROOT * effort * (self.centroids.len() as f32).sqrt();
        let ranking = self.centroids.rank(self.space.metric, &query);
        ranking.take(n_lists as usize).map(|(list, score)| (list as u32, score)).collect()
    }
}

impl Ivf {
    /// Returns the `CentroidSet::id` that searches use, or `None` before the first training.
    pub fn centroid_set(&self) -> Option<u64> {
        let lists = &self.published.read().0;
        (!lists.lists.is_empty()).then_some(lists.training.id)
    }

    /// Encodes the centroids as they were trained, unless they are larger than `bytes_max`.
    pub fn export_centroids(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let (lists, space) = (self.published.read().0.clone(), self.space);
        let records = Some(lists.centroids.trained())
            .filter(|it| (1..=bytes_max / space.record_bytes()).contains(&it.len()))?;
        let encoded: Encoded = (
            space.dim,
            space.metric as u8,
            lists.training,
            lists.centroids.center.clone(),
            records.to_vec(),
        );
        postcard::to_vec(&encoded).ok()
    }

    /// Makes `maintain` move the vectors to these centroids, if they fit.
    pub fn offer_centroids(&self, set: CentroidSet) {
        let is_new = set.space == self.space && self.centroid_set() != Some(set.id());
        let mut sharing = self.sharing.lock();
        if is_new && !sharing.declined.contains(&set.id()) {
            sharing.declined.insert(0, set.id());
            sharing.declined.truncate(DECLINED_MAX);
            (sharing.accepted, sharing.offered) = (Some(set.id()), Some(set));
            self.has_work.store(true, Relaxed);
        }
    }

    /// Returns the set that searches will use once an adoption has ended.
    pub fn next_centroid_set(&self) -> Option<u64> {
        let accepted = self.sharing.lock().accepted;
        accepted.or_else(|| self.centroid_set())
    }

    /// Returns the sets whose offer would have no effect.
    pub fn declined_centroids(&self) -> Vec<u64> {
        self.sharing.lock().declined.clone()
    }

    pub(super) fn fit(&self, centroids: &Centroids, slots: &[u32]) -> Result<Fit> {
        let (mut errors, mut lists) = (Vec::new(), HashSet::new());
        for values in slots.iter().filter_map(|slot| self.values(*slot).transpose()) {
            if let Some((list, square)) = centroids.near(&values?).next() {
                errors.push(square);
                lists.insert(list);
            }
        }
        errors.sort_unstable_by(f32::total_cmp);
        let [error, tail] = [50, 96]
            .map(|percent| errors.get(errors.len() * percent / 100).copied().unwrap_or(0.0));
        Ok(Fit { error, tail, spread: lists.len() })
    }
}
