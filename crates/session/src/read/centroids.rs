//! Passes centroids between the shards of an IVF index, and ranks them for its searches.
//!
//! The set that most shards use is offered to the others. A shard with another set ranks its own,
//! so a failed request is only repeated in the next round.

use std::{
    cmp::Reverse,
    collections::HashMap,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use cortex_cluster::catalog::CatalogStore;
use cortex_limits::{
    budget::{Charge, Part},
    process,
};
use cortex_planner::operators::nearest::Ranker;
use cortex_shard_api::{
    ShardId, StorageId, TableDescriptor,
    centroids::{CentroidRequest, CentroidStatus, RankedLists, SINCE},
    vector::SearchEffort,
};
use cortex_vector_index::ivf::CentroidSet;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

/// The pause between rounds for an index that is being searched.
const PAUSE: Duration = Duration::from_secs(5);

/// The centroids are dropped after so many pauses without a search.
const IDLE_PAUSES_MAX: usize = 120;

const ANSWER_WAIT: Duration = Duration::from_secs(30);

/// The sets take at most this part of the process's memory.
const MEMORY_PART: usize = 16;

/// The storages of a table and of its index.
type IndexId = (StorageId, StorageId);

fn id_of((table, index): (&TableDescriptor, usize)) -> IndexId {
    (table.storage, table.indexes[index].storage)
}

#[derive(Default)]
struct Searched {
    /// The shards of the table, if it was searched since the last round.
    shards: Option<Vec<ShardId>>,
    /// The last fetched set. It is not fetched again if there was no memory for it.
    fetched: Option<u64>,
    set: Option<(Arc<CentroidSet>, Charge)>,
}

type Indexes = Mutex<HashMap<IndexId, Searched>>;

pub(crate) struct SharedCentroids {
    store: Weak<CatalogStore>,
    indexes: Arc<Indexes>,
}

impl fmt::Debug for SharedCentroids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCentroids").finish_non_exhaustive()
    }
}

impl SharedCentroids {
    pub(crate) fn new(store: &Arc<CatalogStore>) -> Arc<SharedCentroids> {
        Arc::new(SharedCentroids { store: Arc::downgrade(store), indexes: Arc::default() })
    }
}

impl Ranker for SharedCentroids {
    fn rank(
        &self,
        index: (&TableDescriptor, usize),
        query: &[f32],
        effort: SearchEffort,
    ) -> Option<RankedLists> {
        index.0.indexes[index.1].vector().filter(|it| it.has_lists() && !effort.exact)?;
        let set = self.indexes.lock().get(&id_of(index))?.set.as_ref()?.0.clone();
        let lists = set.rank(query, effort.of_default());
        Some(RankedLists { set: set.id(), lists: lists.into() })
    }

    fn note_search(&self, index: (&TableDescriptor, usize)) {
        let (id, mut indexes) = (id_of(index), self.indexes.lock());
        let searched = indexes.entry(id).or_insert_with(|| {
            tokio::spawn(follow(self.store.clone(), self.indexes.clone(), id));
            Searched::default()
        });
        searched.shards.get_or_insert_with(|| index.0.shards());
    }
}

/// Runs rounds for an index until it is no longer searched.
async fn follow(store: Weak<CatalogStore>, indexes: Arc<Indexes>, id: IndexId) {
    let mut n_idle = 0;
    while n_idle < IDLE_PAUSES_MAX {
        n_idle += 1;
        let due = indexes.lock().get_mut(&id).and_then(|it| Some((it.shards.take()?, it.fetched)));
        if let Some((shards, fetched)) = due
            && let Some(store) = store.upgrade()
        {
            n_idle = 0;
            let round = Round::begin(&store, id, &shards).await;
            if let Some(bytes) = round.spread(|set| Some(set) != fetched).await
                && let Ok(Ok(set)) =
                    cortex_cluster::blocking(move || CentroidSet::decode(&bytes)).await
            {
                keep(&mut indexes.lock(), id, set);
            }
        }
        sleep(PAUSE).await;
    }
    indexes.lock().remove(&id);
}

fn keep(indexes: &mut HashMap<IndexId, Searched>, id: IndexId, set: CentroidSet) {
    let others = indexes.iter().filter(|it| *it.0 != id).filter_map(|it| it.1.set.as_ref());
    let bytes = set.memory_bytes() + others.map(|it| it.1.bytes()).sum::<usize>();
    let (searched, charge) = (indexes.entry(id).or_default(), Charge::new(Part::VectorIndexes));
    charge.set(set.memory_bytes());
    searched.fetched = Some(set.id());
    searched.set = (bytes <= process::share(MEMORY_PART)).then(|| (Arc::new(set), charge));
}

/// Lets one shard of a new index train for all. It must be repeated until the index is ready.
pub(crate) async fn share_training(store: &CatalogStore, table: &TableDescriptor, index: usize) {
    let shards = table.shards();
    if shards.len() < 2 || !table.indexes[index].vector().is_some_and(|it| it.has_lists()) {
        return;
    }
    let round = Round::begin(store, id_of((table, index)), &shards).await;
    round.spread(|_| false).await;
    let is_trained = common(&round.statuses).is_some();
    let untrained =
        round.statuses.iter().filter(|it| it.1.is_loading || it.1.needs_set && !is_trained);
    let waiting = Vec::from_iter(untrained.skip(usize::from(!is_trained)).map(|it| it.0));
    join_all(waiting.into_iter().map(|it| round.ask(it, CentroidRequest::Wait))).await;
}

struct Round<'a> {
    store: &'a CatalogStore,
    id: IndexId,
    statuses: Vec<(ShardId, CentroidStatus)>,
}

impl Round<'_> {
    async fn begin<'a>(store: &'a CatalogStore, id: IndexId, shards: &[ShardId]) -> Round<'a> {
        let round = Round { store, id, statuses: Vec::new() };
        let answers =
            join_all(shards.iter().map(|it| round.ask(*it, CentroidRequest::Status))).await;
        let statuses = shards.iter().zip(answers).filter_map(|(shard, it)| Some((*shard, it?)));
        Round { statuses: statuses.collect(), ..round }
    }

    async fn ask(&self, shard: ShardId, request: CentroidRequest) -> Option<CentroidStatus> {
        let client =
            self.store.shard(shard).ok().filter(|_| self.store.cluster().supports(SINCE))?;
        let answer = timeout(ANSWER_WAIT, client.share_centroids(self.id.0, self.id.1, request))
            .await
            .ok()?;
        answer
            .inspect_err(|error| tracing::debug!(%shard, %error, "could not share centroids"))
            .ok()
    }

    /// Offers the common set to the shards that may adopt it, and returns it if it `is_wanted`.
    async fn spread(&self, is_wanted: impl Fn(u64) -> bool) -> Option<Bytes> {
        let (set, source) = common(&self.statuses)?;
        let may_adopt = |it: &CentroidStatus| {
            it.needs_set && it.set != Some(set) && !it.declined.contains(&set)
        };
        let targets =
            Vec::from_iter(self.statuses.iter().filter(|it| may_adopt(&it.1)).map(|it| it.0));
        if targets.is_empty() && !is_wanted(set) {
            return None;
        }
        let bytes = self.ask(source, CentroidRequest::Export).await?.encoded?;
        // One at a time, because each request holds a copy.
        for shard in targets {
            self.ask(shard, CentroidRequest::Offer(bytes.clone())).await;
        }
        is_wanted(set).then_some(bytes)
    }
}

/// Returns the set that most shards use or adopt, and a shard that has it. Among equals, a set that
/// was declined yields to one that has not been offered yet.
fn common(statuses: &[(ShardId, CentroidStatus)]) -> Option<(u64, ShardId)> {
    let sets = statuses.iter().filter_map(|(shard, it)| Some((it.set?, *shard)));
    sets.rev().max_by_key(|(set, _)| {
        let others = || statuses.iter().filter(|it| it.1.next_set != Some(*set));
        Reverse((others().count(), others().filter(|it| it.1.declined.contains(set)).count()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declined_set_yields_and_a_set_in_adoption_stays() {
        let chosen = |next: [u64; 3]| {
            let status = |(shard, next)| {
                let set = Some(u64::from(shard));
                let declined = Vec::from_iter((shard > 1).then_some(1));
                (
                    ShardId(shard),
                    CentroidStatus { set, next_set: Some(next), declined, ..Default::default() },
                )
            };
            common(&Vec::from_iter((1..).zip(next).map(status)))
        };
        assert_eq!(chosen([1, 2, 3]), Some((2, ShardId(2))));
        assert_eq!(chosen([1, 2, 1]), Some((1, ShardId(1))));
    }
}
