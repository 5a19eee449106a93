//! Handlers of the requests that limit the damage of a promotion or a recovery (docs/adr/0038).

use std::time::Duration;

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, StorageId,
    client::{SequenceSpec, SequenceValues},
    descriptor::Fence,
    replica::{ConfirmRequest, Confirmers},
    takeover::{Reservation, Takeover},
};

use super::gate::Admitted;
use crate::{missing, replica::takeover, txn::request::Request};

impl Admitted<'_> {
    pub(super) async fn replica_scan(
        &self,
        prefix: Vec<u8>,
    ) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
        self.meta_scan(&prefix).await
    }

    pub(super) async fn prepare_takeover(&self, changes: Takeover) -> Result<(), ShardError> {
        self.check_open()?;
        let core = self.core.clone();
        crate::blocking(move || takeover::store(&core, &changes))
            .await
            .map_err(|_| self.stopped())?
    }

    pub(super) async fn sequence_next_reserved(
        &self,
        spec: SequenceSpec,
        count: u32,
    ) -> Result<(SequenceValues, Option<Reservation>), ShardError> {
        self.check_open()?;
        self.core.check_writable()?;
        let (values, reservation) = self.sequences.next(self, self.tenure, &spec, count).await?;
        let any = ConfirmRequest {
            count: 1,
            by: Confirmers::Any,
            is_applied: false,
            wait: Duration::ZERO,
        };
        let is_replicated = self.core.followers.have(reservation.position.index, &any);
        Ok((values, (!is_replicated).then_some(reservation)))
    }

    pub(super) async fn set_missing(
        &self,
        storages: Vec<StorageId>,
        is_missing: bool,
    ) -> Result<(), ShardError> {
        let ops = storages.into_iter().map(|storage| missing::op(storage, is_missing)).collect();
        let tenure = self.tenure;
        self.ask(|reply| Request::Write { tenure, guard: None, ops, reply }).await.map(drop)
    }

    pub(super) async fn fences(&self) -> Result<Vec<Fence>, ShardError> {
        Ok(self.core.fences.all())
    }

    pub(super) async fn missing_storages(&self) -> Result<Vec<StorageId>, ShardError> {
        Ok(self.core.fences.missing().all())
    }
}
