//! Exchanges the centroids of an IVF index with gateways, which pass them between shards.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use cortex_shard_api::{
    ShardError, StorageId,
    centroids::{CentroidRequest, CentroidStatus},
};
use cortex_vector_index::ivf::CentroidSet;
use tokio::time::Instant;

use super::index::{Built, Index, IndexId};
use crate::shard::Shard;

/// A gateway repeats `CentroidRequest::Wait` within this time, unless it has failed.
const WAIT: Duration = Duration::from_secs(3);

/// A set is sent whole, and every gateway keeps it.
const SET_BYTES_MAX: usize = 64 << 20;

/// Answers `share_centroids`.
pub(crate) async fn share_centroids(
    shard: &Shard,
    table: StorageId,
    index: StorageId,
    request: CentroidRequest,
) -> Result<CentroidStatus, ShardError> {
    let Some(index) = shard.core.vectors.find(|it| *it == IndexId { table, index }).pop() else {
        return Ok(CentroidStatus::default());
    };
    let (is_offer, own) = (matches!(request, CentroidRequest::Offer(_)), index.clone());
    let status = crate::blocking(move || own.share_centroids(&request)).await;
    if is_offer {
        shard.core.vectors.wake(&index);
    }
    status.map_err(|_| shard.stopped())?
}

impl Index {
    fn share_centroids(&self, request: &CentroidRequest) -> Result<CentroidStatus, ShardError> {
        if matches!(request, CentroidRequest::Wait) {
            *self.trains_after.lock() = Some(Instant::now() + WAIT);
        }
        let built = self.built.load_full();
        let Some(lists) = built.as_ref().and_then(|it| it.contents.engine.lists()) else {
            return Ok(CentroidStatus { is_loading: built.is_none(), ..CentroidStatus::default() });
        };
        let (ivf, mut encoded) = (&lists.ivf, None);
        match request {
            CentroidRequest::Status | CentroidRequest::Wait => {}
            CentroidRequest::Export => {
                encoded = ivf.export_centroids(SET_BYTES_MAX).map(Into::into)
            }
            CentroidRequest::Offer(bytes) => {
                ivf.offer_centroids(
                    CentroidSet::decode(bytes).map_err(|error| self.graph_error(error))?,
                );
                *self.trains_after.lock() = None;
            }
        }
        let needs_set = ivf.n_listed() + ivf.n_unlisted() > 0;
        Ok(CentroidStatus {
            is_loading: false,
            needs_set,
            set: ivf.centroid_set(),
            next_set: ivf.next_centroid_set(),
            declined: ivf.declined_centroids(),
            encoded,
        })
    }

    /// True if there are entries to link, and they do not wait for another shard's centroids.
    pub(super) fn can_link(&self, built: &Built) -> bool {
        let engine = &built.contents.engine;
        let waits = !built.is_complete.load(Relaxed)
            && engine.lists().is_some_and(|it| it.ivf.centroid_set().is_none())
            && self.replacement.load().is_none()
            && self.trains_after.lock().is_some_and(|it| Instant::now() < it);
        engine.has_work() && !waits
    }
}
