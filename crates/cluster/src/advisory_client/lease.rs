//! A gateway's lease: the locks that its sessions hold, and how long they may rely on them.
//!
//! The gateway measures the lease from before it sent a renewal, and the meta process from when the
//! renewal arrived. So the lease expires here first, by at least `MARGIN`, and no two clocks are
//! compared. This module only holds state; the parent module sends requests, waits and ends
//! sessions.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    advisory::{AdvisoryRequest, LeaseRenewal},
    cluster::LockId,
};

use crate::catalog::objects;

/// Sessions are ended this long before the meta process reassigns their locks, so that a statement
/// has time to stop.
pub(super) const MARGIN: Duration = Duration::from_secs(2);

/// How long a lease lasts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Until {
    #[default]
    Over,
    At(Instant),
    /// The meta service is in this process.
    Forever,
}

/// The state of a gateway's lease.
#[derive(Debug, Default)]
pub(super) struct Lease {
    number: u64,
    pub until: Until,
    /// Incremented whenever the full list of held locks is resent. The meta process then forgets
    /// earlier grants that were not recorded here yet.
    pub generation: u64,
    held: HashMap<LockId, AdvisoryRequest>,
    /// Releases that the meta process has not acknowledged yet.
    released: HashSet<LockId>,
    /// Number of requests in flight.
    pub n_asked: usize,
    /// After a lost lease, the time by which the meta process has certainly forgotten it. Sessions
    /// that relied on the lease may still be ending.
    pub barred_until: Option<Instant>,
}

impl Lease {
    /// Returns the lease's ID and generation, if the lease is valid.
    pub fn current(&self, now: Instant) -> Option<(u64, u64)> {
        (self.is_valid(now) && self.number != 0).then_some((self.number, self.generation))
    }

    pub fn is_valid(&self, now: Instant) -> bool {
        match self.until {
            Until::Over => false,
            Until::At(until) => now < until,
            Until::Forever => true,
        }
    }

    /// Builds a renewal. It lists all held locks if the meta process does not know the lease.
    pub fn renewal(&mut self) -> LeaseRenewal {
        let mut held = Vec::new();
        if self.number == 0 {
            self.generation += 1;
            held.extend(self.held.values().copied());
        }
        LeaseRenewal { lease: self.number, released: self.released.iter().copied().collect(), held }
    }

    /// Records a successful renewal that was sent at `sent`.
    pub fn kept(
        &mut self,
        sent: Instant,
        number: u64,
        lasts: Option<Duration>,
        reported: &[LockId],
    ) {
        self.number = number;
        for id in reported {
            self.released.remove(id);
        }
        self.until = match lasts {
            Some(lasts) => Until::At(sent + lasts.saturating_sub(MARGIN)),
            None => Until::Forever,
        };
    }

    /// Records that the meta process does not know this lease ID.
    pub fn forget(&mut self, number: u64) {
        if self.number == number {
            self.number = 0;
        }
    }

    /// Invalidates all held locks. Returns the sessions that relied on them.
    pub fn lost(&mut self, now: Instant) -> Vec<u64> {
        let relied_on = self.held.values().filter(|request| objects::is_relied_on(&request.lock));
        let mut sessions: Vec<u64> = relied_on.map(|request| request.session).collect();
        sessions.sort_unstable();
        sessions.dedup();
        self.number = 0;
        self.until = Until::Over;
        self.generation += 1;
        self.held.clear();
        self.released.clear();
        if !sessions.is_empty() {
            self.barred_until = Some(now + MARGIN);
        }
        sessions
    }

    /// Records a granted lock, unless the list of held locks has been resent since the request.
    pub fn hold(&mut self, request: AdvisoryRequest, generation: u64) -> bool {
        let is_known = self.generation == generation;
        if is_known {
            self.held.insert(request.id, request);
        }
        is_known
    }

    pub fn release(&mut self, ids: &[LockId]) {
        for id in ids {
            self.held.remove(id);
        }
        self.released.extend(ids);
    }

    /// Returns true if the meta process has acknowledged the release of these locks.
    pub fn has_reported(&self, ids: &[LockId]) -> bool {
        !ids.iter().any(|id| self.released.contains(id))
    }

    /// Returns true if the lease must be renewed.
    pub fn is_to_be_kept(&self) -> bool {
        let is_used = self.n_asked > 0 || !self.held.is_empty();
        !self.released.is_empty() || is_used && self.until != Until::Forever
    }

    pub fn held(&self) -> impl Iterator<Item = AdvisoryRequest> + '_ {
        self.held.values().copied()
    }
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::advisory::{AdvisoryKey, AdvisoryLock};

    use super::*;

    fn request(id: u64, session: u64) -> AdvisoryRequest {
        let lock = AdvisoryLock { key: AdvisoryKey::of_bigint(1), is_shared: true };
        AdvisoryRequest { id: LockId(id), session, process_id: 1, lock }
    }

    #[test]
    fn lease_expires_in_the_gateway_before_the_meta_process() {
        let mut lease = Lease::default();
        let (sent, lasts) = (Instant::now(), Duration::from_secs(10));
        lease.renewal();
        lease.kept(sent, 5, Some(lasts), &[]);
        let arrived_at_the_earliest = sent;
        assert!(lease.is_valid(sent + lasts - MARGIN - Duration::from_millis(1)));
        assert!(!lease.is_valid(arrived_at_the_earliest + lasts - MARGIN));
    }

    #[test]
    fn lock_unknown_to_a_new_meta_process_is_not_held() {
        let mut lease = Lease::default();
        lease.renewal();
        lease.kept(Instant::now(), 5, None, &[]);
        let generation = lease.generation;
        assert!(lease.hold(request(1, 1), generation));
        // Another request is in flight when the meta process restarts.
        lease.forget(5);
        assert_eq!(lease.renewal().held, [request(1, 1)]);
        assert!(!lease.hold(request(2, 1), generation));
        assert_eq!(lease.lost(Instant::now()), [1]);
        assert!(lease.renewal().held.is_empty());
    }
}
