//! Handlers of the requests that store and report the outcomes of commits (docs/adr/0042).

use cortex_shard_api::{
    LogIndex, ShardError, TxnId,
    commits::{CommitNote, Receipt, Resolution},
};

use super::gate::Admitted;
use crate::txn::{receipts, request::Request};

impl Admitted<'_> {
    pub(super) async fn commit_noted(
        &self,
        txn: TxnId,
        note: CommitNote,
    ) -> Result<LogIndex, ShardError> {
        let found = self.forget(txn).ok_or(ShardError::TransactionLost { shard: self.core.id })?;
        found.state.lock().note = note;
        self.commit_txn(found, &Default::default()).await
    }

    pub(super) async fn resolve_receipt(&self, receipt: Receipt) -> Result<Resolution, ShardError> {
        self.ask(|reply| Request::Abort { tenure: self.tenure, receipt, reply }).await?;
        let found = receipts::resolution(&*self.core.published.load().snapshot, receipt);
        let found = found.map_err(|error| self.core.storage_error(error))?;
        found.ok_or(ShardError::OutcomeUnknown { shard: self.core.id })
    }
}
