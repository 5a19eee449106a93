//! Finds the outcome of a commit whose response was lost (docs/adr/0042).

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardError, TxnId,
    client::{RequestContext, ShardClient, WriteOutcome},
    commits::{self, CommitNote, Receipt, Resolution},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    retry::election::{LEADER_WAIT, SUCCESSOR_WAIT},
    session::shared::Gateway,
};

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The receipt slots of a gateway. There are as many as it has had concurrent commits.
#[derive(Debug)]
pub(crate) struct Receipts(Mutex<Slots>);

#[derive(Debug)]
struct Slots {
    /// The last receipt of each free slot.
    free: Vec<Receipt>,
    newest: u64,
}

impl Receipts {
    /// Slots ascend with gateway IDs. A random offset separates two gateways that have the same ID
    /// after a loss of meta entries.
    pub(crate) fn new(first_txn: u64) -> Receipts {
        let offset = RandomState::new().hash_one(first_txn) >> u32::BITS;
        Receipts(Mutex::new(Slots { free: Vec::new(), newest: first_txn + offset }))
    }
}

/// A receipt whose slot is reserved until this value is dropped.
pub(crate) struct HeldReceipt<'g> {
    gateway: &'g Gateway,
    pub receipt: Receipt,
}

impl Drop for HeldReceipt<'_> {
    fn drop(&mut self) {
        self.gateway.receipts.0.lock().free.push(self.receipt);
    }
}

impl<'g> HeldReceipt<'g> {
    /// Returns `None` for an embedded shard, whose responses are never lost.
    pub(crate) fn new(gateway: &'g Gateway, shard: &dyn ShardClient) -> Option<HeldReceipt<'g>> {
        // Only a client of a shard process has a connection.
        if shard.connection() == 0 || !gateway.supports(commits::SINCE) {
            return None;
        }
        let mut slots = gateway.receipts.0.lock();
        let last = slots.free.pop().unwrap_or_else(|| {
            slots.newest += 1;
            Receipt { slot: slots.newest, serial: 0 }
        });
        Some(HeldReceipt { gateway, receipt: Receipt { serial: last.serial + 1, ..last } })
    }

    /// Asks the shard's next leader. Returns `None` if no leader answers in time.
    async fn resolve(&self, shard: &dyn ShardClient) -> Option<Resolution> {
        let (cluster, begun) = (self.gateway.store.cluster(), Instant::now());
        let resolved = async {
            loop {
                let expects_leader = match shard.resolve_receipt(self.receipt).await {
                    Ok(resolution) => return Some(resolution),
                    Err(_) if cluster.elects(shard.id()) => {
                        cluster.missing_voters(shard.id()).is_none()
                    }
                    Err(ShardError::NotLeader { .. }) => true,
                    Err(_) => begun.elapsed() < SUCCESSOR_WAIT,
                };
                if !expects_leader {
                    return None;
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        timeout(LEADER_WAIT, resolved).await.ok().flatten()
    }

    /// Returns the lost response of an autocommit write. An aborted write can be retried.
    pub(crate) async fn resolve_write(
        &self,
        client: &dyn ShardClient,
        context: &RequestContext,
    ) -> Result<WriteOutcome, PgError> {
        let shard = client.id();
        match context.until_canceled(self.resolve(client)).await.ok().flatten() {
            Some(Resolution::Committed(Some(outcome))) => Ok(outcome),
            Some(Resolution::Committed(None)) => Err(PgError::new(
                SqlState::STATEMENT_COMPLETION_UNKNOWN,
                "the statement was committed, but the rows of its RETURNING clause were lost",
            )
            .with_hint("Read the rows back. Do not run the statement again.")),
            Some(Resolution::Aborted) => Err(ShardError::NotLeader { shard }.into()),
            Some(Resolution::Forgotten) | None => Err(ShardError::OutcomeUnknown { shard }.into()),
        }
    }
}

/// Commits a transaction on a shard. The outcome stays unknown only if no leader can report it.
pub(super) async fn commit(
    gateway: &Gateway,
    client: &dyn ShardClient,
    txn: TxnId,
    note: CommitNote,
) -> Result<(), ShardError> {
    let held = HeldReceipt::new(gateway, client);
    let committed = match held.as_ref().map(|it| it.receipt) {
        None if note.record.is_none() => client.commit(txn).await,
        receipt => client.commit_noted(txn, CommitNote { receipt, ..note }).await,
    };
    let (&Err(ShardError::OutcomeUnknown { shard }), Some(held)) = (&committed, held) else {
        return committed.map(drop);
    };
    match Box::pin(held.resolve(client)).await {
        Some(Resolution::Committed(_)) => Ok(()),
        Some(Resolution::Aborted) => Err(ShardError::TransactionLost { shard }),
        Some(Resolution::Forgotten) | None => committed.map(drop),
    }
}
