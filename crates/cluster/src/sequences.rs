//! Takes sequence values under `synchronous_standby_names`.
//!
//! A commit waits only for the followers of the shards that it wrote. The sequence may be on
//! another shard, so its values wait for that shard's followers before they are used.

use cortex_shard_api::{
    ShardError, ShardId,
    client::{SequenceSpec, SequenceValues, ShardClient},
    replica::{ConfirmRequest, Confirmers},
};

use crate::{Cluster, standby_names::Standbys};

/// First protocol version with `sequence_next_confirmed`.
const SINCE: u32 = 14;

impl Cluster {
    /// Returns up to `count` values whose reservation the synchronous followers have stored.
    /// Returns `None` if they have not stored it within a few seconds.
    pub async fn sequence_values(
        &self,
        shard: &dyn ShardClient,
        spec: &SequenceSpec,
        count: u32,
        standbys: Option<&Standbys>,
    ) -> Result<Option<SequenceValues>, ShardError> {
        match standbys.and_then(|it| self.confirmation(shard.id(), it)) {
            Some(confirm) => shard.sequence_next_confirmed(spec.clone(), count, confirm).await,
            None => shard.sequence_next(spec, count).await.map(Some),
        }
    }

    /// Returns `None` under Raft, and if the setting names too few followers of this shard.
    fn confirmation(&self, shard: ShardId, standbys: &Standbys) -> Option<ConfirmRequest> {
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
