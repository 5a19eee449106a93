//! Takes sequence values that no promotion repeats.
//!
//! A commit waits only for the followers of the shards that it wrote. The sequence may be on
//! another shard, so its values wait for that shard's followers before they are used. Without
//! synchronous followers, the meta shard stores the reservations that no follower has.

use std::{collections::HashMap, sync::Arc};

use cortex_shard_api::{
    ShardError, ShardId, StorageId,
    client::{SequenceSpec, SequenceValues, ShardClient},
    replica::{ConfirmRequest, Confirmers},
    takeover::Reservation,
};

use crate::{
    Cluster,
    dependencies::{is_asynchronous, store_reservation},
    elections::RetryingMeta,
    standby_names::Standbys,
};

/// First protocol version with `sequence_next_confirmed` and `sequence_next_reserved`.
const SINCE: u32 = 14;

/// The last reservation of each sequence that this gateway has stored in the meta shard.
pub(crate) type StoredReservations = tokio::sync::Mutex<HashMap<StorageId, Reservation>>;

impl Cluster {
    /// Returns up to `count` values whose reservation the synchronous followers have stored.
    /// Returns `None` if they have not stored it within a few seconds.
    pub async fn sequence_values(
        self: &Arc<Cluster>,
        shard: &dyn ShardClient,
        spec: &SequenceSpec,
        count: u32,
        standbys: Option<&Standbys>,
    ) -> Result<Option<SequenceValues>, ShardError> {
        let request = |count| self.request_values(shard, spec, count, standbys);
        if standbys.is_some() || !shard.is_remote() {
            return request(count).await;
        }
        self.sequence_queues.of(shard.id(), spec).take(count, request).await
    }

    async fn request_values(
        self: &Arc<Cluster>,
        shard: &dyn ShardClient,
        spec: &SequenceSpec,
        count: u32,
        standbys: Option<&Standbys>,
    ) -> Result<Option<SequenceValues>, ShardError> {
        match standbys.and_then(|it| self.confirmation(shard.id(), it)) {
            Some(confirm) => shard.sequence_next_confirmed(spec.clone(), count, confirm).await,
            None if is_asynchronous(self, shard.id()) && self.members().version >= SINCE => {
                let (values, reservation) =
                    shard.sequence_next_reserved(spec.clone(), count).await?;
                if let Some(reservation) = reservation {
                    Box::pin(self.store_once(shard.id(), reservation)).await?;
                }
                Ok(Some(values))
            }
            None => shard.sequence_next(spec, count).await.map(Some),
        }
    }

    async fn store_once(
        self: &Arc<Cluster>,
        shard: ShardId,
        reservation: Reservation,
    ) -> Result<(), ShardError> {
        let mut stored = self.reservations.lock().await;
        if stored.get(&reservation.storage) == Some(&reservation) {
            return Ok(());
        }
        let store =
            async { store_reservation(&*RetryingMeta::client(self)?, shard, reservation).await };
        store.await.map_err(|error| match error.leaderless {
            Some(shard) => ShardError::NotLeader { shard },
            None => ShardError::Unavailable {
                shard: ShardId::META,
                reason: format!(
                    "sequences need it while shard {shard} has no follower: {}",
                    error.message
                ),
            },
        })?;
        stored.insert(reservation.storage, reservation);
        Ok(())
    }

    /// Returns `None` under Raft, and if the setting names too few followers of this shard.
    pub(crate) fn confirmation(
        &self,
        shard: ShardId,
        standbys: &Standbys,
    ) -> Option<ConfirmRequest> {
        let (members, request) = (self.members(), standbys.request(shard));
        let named = members.replicas_of(shard).filter(|it| match &request.by {
            Confirmers::Any => !it.leads,
            Confirmers::Of(nodes) | Confirmers::First(nodes) => {
                !it.leads && nodes.contains(&it.node)
            }
        });
        let applies =
            named.count() >= request.count && members.version >= SINCE && !self.elects(shard);
        applies.then_some(ConfirmRequest { is_applied: false, ..request })
    }
}
