//! A gateway's requests to the queue of rekeys, and its horizon (docs/adr/0052).

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    client::{GetRequest, RequestContext, ShardClient},
    rekeys::{self, LEASE, QueueRequest, RENEWAL_INTERVAL, RekeyCheck, Ticket},
};
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

use crate::Cluster;

/// Duration of a long poll for the horizon.
const WATCH_WAIT: Duration = Duration::from_secs(5);

/// Pause after a failed poll.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// A commit waits no longer for the end of its rekey, which only spares the next read a retry.
const END_WAIT: Duration = Duration::from_millis(500);

/// A granted rekey or pause. It ends when it is dropped.
#[derive(Debug)]
pub struct Turn {
    cluster: Arc<Cluster>,
    pub ticket: Ticket,
    has_ended: bool,
    runtime: Handle,
}

impl Drop for Turn {
    fn drop(&mut self) {
        if !self.has_ended {
            let (cluster, request) = (self.cluster.clone(), QueueRequest::End(self.ticket));
            self.runtime.spawn(async move { cluster.ask_queue(request, Ticket(0)).await });
        }
    }
}

impl Turn {
    /// Runs the commit of a rekey, and then ends the rekey. After a failed request, its lease ends it.
    pub async fn during<T>(mut self, commit: impl Future<Output = T>) -> T {
        let ask = |request| self.cluster.ask_queue(request, self.ticket.next());
        let renewals = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                // The next request may reach a new leader.
                let _ = timeout(RENEWAL_INTERVAL, ask(QueueRequest::Renew(self.ticket))).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = commit => outcome,
            never = renewals => never,
        };
        self.has_ended = timeout(END_WAIT, ask(QueueRequest::End(self.ticket))).await.is_ok();
        outcome
    }
}

/// Returns the rekey for which `shard` would reject a read of `table`.
async fn newest_rekey(
    shard: &dyn ShardClient,
    table: Arc<TableDescriptor>,
    check: RekeyCheck,
) -> Option<Ticket> {
    let context = RequestContext { rekey_check: Some(check), ..RequestContext::default() };
    match shard.get(GetRequest { context, table, keys: Vec::new() }).await {
        Err(ShardError::Rekeyed { ticket }) => Some(ticket),
        _ => None,
    }
}

impl Cluster {
    #[doc(hidden)]
    #[inline]
    pub fn rekey_horizon(&self) -> Ticket {
        Ticket(self.rekey_horizon.load(Ordering::Acquire))
    }

    fn raise_rekey_horizon(&self, horizon: Ticket) {
        self.rekey_horizon.fetch_max(horizon.0, Ordering::AcqRel);
    }

    #[doc(hidden)]
    pub async fn begin_rekey(self: &Arc<Self>) -> Result<Turn, ShardError> {
        self.take_turn(QueueRequest::Rekey, Ticket(0)).await
    }

    /// Raises the horizon past the rekey that a read has met, and delays new ones by up to `limit`.
    #[doc(hidden)]
    pub async fn pause_rekeys(self: &Arc<Self>, met: Ticket, limit: Duration) -> Option<Turn> {
        let turn = self.take_turn(QueueRequest::Pause(limit), met.next()).await.ok();
        // Reads continue without the meta shard, which would end the rekey after its lease too.
        if turn.is_none() && self.rekey_horizon() <= met {
            sleep(LEASE).await;
            self.raise_rekey_horizon(met.next());
        }
        turn
    }

    /// Waits for the end of the rekeys that a shard has committed, unless it cannot read `table`.
    pub(crate) async fn await_rekeys(
        self: &Arc<Self>,
        shard: &dyn ShardClient,
        table: Arc<TableDescriptor>,
    ) {
        let check = RekeyCheck { horizon: self.rekey_horizon(), covers_all_tables: true };
        if let Some(ticket) = newest_rekey(shard, table, check).await {
            self.pause_rekeys(ticket, Duration::ZERO).await;
        }
    }

    /// Returns true if a shard that answers has committed a rekey of `table` from `horizon` on.
    #[doc(hidden)]
    pub async fn has_rekey_since(&self, table: &Arc<TableDescriptor>, horizon: Ticket) -> bool {
        let check = RekeyCheck { horizon, covers_all_tables: false };
        for shard in table.shards().into_iter().filter_map(|it| self.shards.client(it).ok()) {
            if newest_rekey(&*shard, table.clone(), check).await.is_some() {
                return true;
            }
        }
        false
    }

    async fn take_turn(
        self: &Arc<Self>,
        request: QueueRequest,
        known: Ticket,
    ) -> Result<Turn, ShardError> {
        let ticket = self.ask_meta_shard(|| self.ask_queue(request, known)).await?;
        let what = || "the queue of rekeys returned no ticket".to_owned();
        let ticket =
            ticket.ok_or_else(|| ShardError::Internal { shard: ShardId::META, what: what() })?;
        Ok(Turn { cluster: self.clone(), ticket, has_ended: false, runtime: Handle::current() })
    }

    async fn ask_queue(
        &self,
        request: QueueRequest,
        known: Ticket,
    ) -> Result<Option<Ticket>, ShardError> {
        let meta = self.shards.client(ShardId::META)?;
        let answer = meta.queue_rekey(request, known.max(self.rekey_horizon())).await?;
        self.raise_rekey_horizon(answer.horizon);
        Ok(answer.ticket)
    }

    /// Follows the horizon until the cluster is dropped, so that finished rekeys fail no read.
    pub(crate) fn watch_rekeys(self: &Arc<Self>) {
        let cluster = Arc::downgrade(self);
        let next_poll = |cluster: Arc<Cluster>| {
            let is_served = cluster.supports(rekeys::SINCE);
            let meta = cluster.shards.client(ShardId::META).ok().filter(|_| is_served);
            let known = cluster.rekey_horizon();
            async move { meta?.queue_rekey(QueueRequest::Watch(WATCH_WAIT), known).await.ok() }
        };
        tokio::spawn(async move {
            while let Some(poll) = cluster.upgrade().map(next_poll) {
                match poll.await.zip(cluster.upgrade()) {
                    Some((answer, cluster)) => {
                        cluster.raise_rekey_horizon(answer.horizon);
                        // A standby cannot confirm its followers once the leaders are unreachable.
                        if cluster.is_standby() {
                            cluster.confirm_standby().await;
                        }
                    }
                    None => sleep(FAILURE_PAUSE).await,
                }
            }
        });
    }
}
