//! The lease under which a gateway reads copies of reference tables without asking their primary
//! copy (docs/adr/0049).

use std::time::Duration;

use cortex_shard_api::cluster::Members;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::Cluster;

/// Covers two polls for members, and a margin.
pub(crate) const LEASE: Duration = Duration::from_secs(5);

/// The holder gives up this much earlier, because clocks run at slightly different rates.
const DRIFT_MAX: Duration = Duration::from_millis(100);

/// First protocol version whose writers wait for the copies.
const SINCE: u32 = 14;

/// Changes whenever a copy may lack an acknowledged write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopiesEpoch {
    revocations: u64,
    /// The sum of the terms of shards without elections. A promoted follower may be behind.
    promotions: u64,
}

#[derive(Debug, Default)]
pub(crate) struct CopyLease {
    /// The epoch of the last answer, and the time at which its request was sent.
    last: Mutex<Option<(CopiesEpoch, Instant)>>,
    /// The time at which this gateway last saw a revocation.
    pub revoked: watch::Sender<Option<Instant>>,
}

impl CopyLease {
    pub(crate) fn renew(&self, members: &Members, asked: Instant) {
        let promoted = members.replicas.iter().filter(|it| it.leads && !it.votes);
        let promotions = promoted.fold(0, |sum: u64, it| sum.wrapping_add(it.term.0));
        let epoch = CopiesEpoch { revocations: members.copies_epoch, promotions };
        let lease = (members.version >= SINCE).then_some((epoch, asked));
        let before = std::mem::replace(&mut *self.last.lock(), lease);
        if before.is_some_and(|it| it.0.revocations != epoch.revocations) {
            self.revoked.send_replace(Some(Instant::now()));
        }
    }
}

impl Cluster {
    /// Returns the epoch while the gateway has a lease. Every write that was acknowledged since the
    /// epoch began is on all copies.
    pub fn copies_epoch(&self) -> Option<CopiesEpoch> {
        let (epoch, asked) = (*self.copy_lease.last.lock())?;
        let is_valid = asked.elapsed() < LEASE - DRIFT_MAX;
        (is_valid && self.has_shard_processes() && !self.is_standby()).then_some(epoch)
    }

    /// Makes all gateways ask the primary copies again. Returns false if the meta service is
    /// unreachable. The leases have then ended, unless other gateways can still reach it.
    pub async fn revoke_copy_leases(&self) -> bool {
        if self.members().version < SINCE {
            return true;
        }
        let revoked = self.ask_meta_service(|| self.meta().revoke_copy_leases()).await;
        let asked = self.copy_lease.last.lock().map(|it| it.1);
        if let (Err(_), Some(asked)) = (&revoked, asked) {
            // Another gateway's last poll may be newer than this one's.
            sleep_until(asked + 2 * LEASE).await;
        }
        revoked.is_ok()
    }
}
