//! Builds the participant record, from which a partial commit is detected (docs/adr/0042).

use std::sync::Arc;

use cortex_cluster::clock::now_micros;
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    commits::{self, ParticipantRecord, RekeyedRow, TableWrites},
};
use futures::future::join;

use super::Transaction;
use crate::session::shared::Gateway;

/// The bytes of keys in a record. Its shards have equal shares.
const KEY_BYTES_MAX: u32 = 4096;

type Participant = (ShardId, Vec<TableWrites>);

/// The bytes of the rows that a record can restore.
const SAVED_BYTES_MAX: usize = 1 << 20;

impl Transaction {
    /// Keeps a moved row for the record, so that its delete may commit first. Returns false if the
    /// record is full.
    pub fn save_row(&mut self, row: RekeyedRow, n_bytes: usize) -> bool {
        let total = self.saved_rows.last().map_or(0, |it| it.1) + n_bytes;
        if total <= SAVED_BYTES_MAX {
            self.saved_rows.push((self.mark, total, row));
        }
        total <= SAVED_BYTES_MAX
    }

    /// Validates the commit on a shard. If other shards have writes too, the same round trip
    /// returns this shard's part of the record.
    pub(super) async fn validate_on(
        &self,
        gateway: &Gateway,
        client: &dyn ShardClient,
    ) -> Result<Option<Participant>, ShardError> {
        let takes_part =
            |shard: &ShardId| *shard != ShardId::TEMPORARY && self.has_writes_on(*shard);
        let (shard, n_shards) =
            (client.id(), self.touched.iter().copied().filter(takes_part).count());
        if n_shards < 2 || !takes_part(&shard) || !gateway.supports(commits::SINCE) {
            return client.validate(self.id).await.map(|()| None);
        }
        let described = client.describe_writes(self.id, KEY_BYTES_MAX / n_shards as u32);
        let (tables, validated) = join(described, client.validate(self.id)).await;
        let tables = validated.and(tables)?;
        Ok((!tables.is_empty() || self.carrier == Some(shard)).then_some((shard, tables)))
    }

    /// Returns `None` if the transaction cannot commit partly.
    pub(super) fn record(
        &self,
        mut participants: Vec<Participant>,
        has_ddl: bool,
    ) -> Option<Arc<ParticipantRecord>> {
        participants.sort_by_key(|it| self.stage(it.0, has_ddl));
        let moved =
            self.saved_rows.iter().map(|it| &it.2).filter(|it| it.from != it.to).cloned().collect();
        (participants.len() > 1).then(|| {
            Arc::new(ParticipantRecord { micros: now_micros(), has_ddl, participants, moved })
        })
    }
}
