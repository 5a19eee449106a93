//! Handlers of the requests for commit markers (`txn::marker`).

use std::time::Duration;

use cortex_shard_api::{ShardError, TxnId};
use tokio::time::{Instant, sleep};

use super::gate::Admitted;
use crate::txn::{marker, request::Request, validated::Affected};

/// How long an open transaction gets to end. Its gateway may be alive, and committing on other
/// shards. The transactions of a dead gateway end with its connection.
const OPEN_WAIT: Duration = Duration::from_secs(2);

const POLL: Duration = Duration::from_millis(5);

impl Admitted<'_> {
    pub(super) async fn mark_commit(&self, txn: TxnId) -> Result<(), ShardError> {
        self.check_open()?;
        let found = self.transactions.lock().get(&txn).cloned();
        let found = found.ok_or(ShardError::TransactionLost { shard: self.core.id })?;
        found.state.lock().has_marker = true;
        Ok(())
    }

    pub(super) async fn resolve_commit(&self, txn: TxnId) -> Result<bool, ShardError> {
        self.check_open()?;
        let is_open = || {
            let is_listed = self.transactions.lock().contains_key(&txn);
            is_listed || self.core.locks.holds_any(txn)
        };
        let deadline = Instant::now() + OPEN_WAIT;
        while is_open() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        let _drain = self.core.validated.drain(Affected::Only(txn), None).await;
        if let Some(is_committed) = marker::read(&self.core, txn)? {
            return Ok(is_committed);
        }
        let (guard, ops) = (Some(marker::absent(txn)), vec![marker::op(txn, Some(false))]);
        match self.ask(|reply| Request::Write { tenure: self.tenure, guard, ops, reply }).await {
            Err(ShardError::MetaConflict) => {}
            aborted => return aborted.map(|_| false),
        }
        // The other marker may be in a group that is not committed yet.
        self.ask(|reply| Request::Barrier { reply }).await?;
        marker::read(&self.core, txn)?.ok_or(ShardError::OutcomeUnknown { shard: self.core.id })
    }

    pub(super) async fn forget_commit(&self, txn: TxnId) -> Result<(), ShardError> {
        let (tenure, ops) = (self.tenure, vec![marker::op(txn, None)]);
        self.ask(|reply| Request::Write { tenure, guard: None, ops, reply }).await.map(drop)
    }
}
