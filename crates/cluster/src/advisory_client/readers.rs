//! Tells the schema changes of other gateways which tables a transaction reads.
//!
//! Each announcement is a request to the meta service, so only long transactions make one. A schema
//! change revokes the gateways' leases, and shorter transactions then announce their reads for a while.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_shard_api::{Oid, advisory::AdvisoryLock};
use tokio::time::{sleep, timeout};

use super::session::SessionLocks;
use crate::{Cluster, catalog::objects};

/// The age at which a transaction announces its reads, with and without recent schema changes.
const ALERT_DELAY: Duration = Duration::from_millis(20);
const QUIET_DELAY: Duration = Duration::from_secs(1);

/// The time that a revocation keeps a gateway alert.
const ALERT_FOR: Duration = Duration::from_secs(10);

/// A schema change waits this long for the announcements.
const READERS_KNOWN_AFTER: Duration = Duration::from_millis(30);

impl Cluster {
    /// Returns once the gateway has seen a recent revocation, or has no lease to revoke.
    async fn await_alert(&self) {
        if self.copies_epoch().is_some() {
            let mut revoked = self.copy_lease.revoked.subscribe();
            // The sender lives as long as `self`.
            let _ = revoked.wait_for(|it| it.is_some_and(|it| it.elapsed() < ALERT_FOR)).await;
        }
    }

    /// Waits until the transactions of other gateways have announced the tables that they are reading.
    pub(crate) async fn await_readers(&self) {
        let mut revoked = self.copy_lease.revoked.subscribe();
        let is_alert = revoked.borrow_and_update().is_some_and(|it| it.elapsed() < ALERT_FOR / 2);
        if !is_alert {
            // All gateways learn of it together, so their confirmations are not needed.
            let alerted = async {
                tokio::select! {
                    biased;
                    _ = revoked.changed() => {}
                    _ = self.revoke_copy_leases() => {}
                }
            };
            let _ = timeout(QUIET_DELAY, alerted).await;
        }
        sleep(READERS_KNOWN_AFTER).await;
    }
}

impl SessionLocks {
    /// Makes schema changes on other gateways wait for this transaction's reads of `tables`, unless
    /// the transaction ends first. A table that is already being changed is read in its old
    /// version.
    pub fn share_tables_soon(self: &Arc<Self>, tables: BTreeSet<Oid>) {
        let (reading, session) = (self.running(), Arc::downgrade(self));
        let cluster = self.gateway.cluster.clone();
        self.gateway.runtime.spawn(async move {
            sleep(ALERT_DELAY).await;
            if session.upgrade().is_none_or(|it| it.has_ended(reading)) {
                return;
            }
            let _ = timeout(QUIET_DELAY - ALERT_DELAY, cluster.await_alert()).await;
            for table in tables {
                let Some(session) = session.upgrade() else { return };
                let lock = AdvisoryLock { is_shared: true, ..objects::table(table) };
                if !session.lock_within(reading, lock).await {
                    return;
                }
            }
        });
    }
}
