//! Passes the leases and the granted locks from a meta leader to its successor (docs/adr/0044).

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::advisory::AdvisoryEntry;
use serde::{Deserialize, Serialize};

use super::{Advisory, Lease};

/// The final state of a lock table. Waiters are left out, because they repeat their requests.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// The gateway, the ID and the remaining time of each lease.
    leases: Vec<(u32, u64, Duration)>,
    granted: Vec<AdvisoryEntry>,
    /// The remaining wait for the leases of even earlier leaders.
    quiet: Duration,
}

impl Advisory {
    /// Closes the table and returns its state, at most once. Returns `None` if a gateway in this
    /// process has a lease, because no other process can expire it.
    pub fn hand_over(&self) -> Option<Handover> {
        let (state, now) = (self.state.lock(), Instant::now());
        if self.is_closed.send_replace(true) {
            return None;
        }
        let left = |until: Instant| until.saturating_duration_since(now);
        let leases = state.leases.iter().map(|(id, it)| Some((*id, it.number, left(it.until?))));
        Some(Handover {
            leases: leases.collect::<Option<_>>()?,
            granted: state.table.entries().filter(|it| it.is_granted).collect(),
            quiet: state.quiet_until.map_or(Duration::ZERO, left),
        })
    }

    /// Adopts the state of the previous leader, which ends the wait for its leases.
    pub fn inherit(self: &Arc<Advisory>, handover: Handover) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let Some(quiet_until) = state.quiet_until.filter(|it| now < *it) else { return };
        // The list that a gateway has sent to this leader is newer.
        let reported: HashSet<u32> = state.leases.keys().copied().collect();
        for (gateway, number, left) in handover.leases {
            state.leases.entry(gateway).or_insert(Lease {
                number,
                until: Some(now + left),
                session: 0,
            });
        }
        let mut is_complete = true;
        for entry in handover.granted.iter().filter(|it| !reported.contains(&it.gateway)) {
            is_complete &= state.reclaim(entry.gateway, &[entry.request]);
        }
        if is_complete {
            state.quiet_until = Some(quiet_until.min(now + handover.quiet));
        }
        self.start_sweeping(&mut state);
        self.inherited.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::{
        advisory::{
            AdvisoryAnswer, AdvisoryKey, AdvisoryLock, AdvisoryRequest, LeaseAnswer, LeaseRenewal,
        },
        cluster::LockId,
    };

    use super::{super::Caller, *};

    const LEASE: Duration = Duration::from_secs(3600);

    fn caller(gateway: u32) -> Caller {
        Caller { gateway, session: 1, is_remote: true }
    }

    fn request(id: u64, key: i64) -> AdvisoryRequest {
        let lock = AdvisoryLock { key: AdvisoryKey::of_bigint(key), is_shared: false };
        AdvisoryRequest { id: LockId(id), session: 1, process_id: 1, lock }
    }

    fn new_lease(locks: &Arc<Advisory>, gateway: u32, held: Vec<AdvisoryRequest>) -> u64 {
        match locks.renew(caller(gateway), LeaseRenewal { held, ..Default::default() }) {
            LeaseAnswer::Kept { lease, .. } => lease,
            LeaseAnswer::Lost => panic!("the lease is lost"),
        }
    }

    #[tokio::test]
    async fn holder_keeps_its_lock_if_it_reports_before_or_after_the_handover() {
        for reports_first in [true, false] {
            let [old, new] = [(); 2].map(|()| Arc::new(Advisory::new(LEASE)));
            let lease = new_lease(&old, 1, Vec::new());
            old.lock(caller(1), lease, request(1, 1), None).await;
            old.lock(caller(1), lease, request(2, 2), None).await;
            new.await_earlier_leases();
            if reports_first {
                new_lease(&new, 1, vec![request(1, 1)]);
            }
            new.inherit(old.hand_over().expect("an open table"));
            assert!(old.hand_over().is_none());
            if !reports_first {
                new_lease(&new, 1, vec![request(1, 1)]);
            }
            let lease = new_lease(&new, 2, Vec::new());
            let take = |id, key| new.lock(caller(2), lease, request(id, key), Some(Duration::ZERO));
            assert_eq!(take(3, 1).await, AdvisoryAnswer::Taken);
            assert_eq!(take(4, 2).await, AdvisoryAnswer::Granted);
        }
    }

    #[tokio::test]
    async fn successor_continues_the_wait_for_earlier_leases() {
        let [old, new] = [(); 2].map(|()| Arc::new(Advisory::new(LEASE)));
        old.await_earlier_leases();
        new.await_earlier_leases();
        new.inherit(old.hand_over().expect("an open table"));
        assert!(!new.is_free());
    }
}
