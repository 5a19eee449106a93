//! A gateway's lease: what its sessions hold from the meta process, and until when they may rely on
//! it.
//!
//! Time is this process's own, from before a renewal was sent; the meta process counts from when it
//! came. So the lease is over here first, by `MARGIN` at the least, and no two clocks are compared.
//! Pure: asking, waiting and ending sessions is `super`'s.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    advisory::{AdvisoryRequest, LeaseRenewal},
    cluster::LockId,
};

use crate::catalog::objects;

/// Sessions are ended so long before the meta process gives their locks to others: a statement has
/// that time to be stopped.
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

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Lease {
    number: u64,
    pub until: Until,
    /// Counts up when the meta process is told anew what is held: what it granted before and is not
    /// noted yet, it does not know.
    pub generation: u64,
    held: HashMap<LockId, AdvisoryRequest>,
    /// What the meta process has still to be told.
    released: HashSet<LockId>,
    /// Requests under way.
    pub n_asked: usize,
    /// After a loss, until the meta process has surely forgotten the lease: sessions that relied on
    /// it may still be ending.
    pub barred_until: Option<Instant>,
}

impl Lease {
    /// Its number, and the generation of what the meta process knows, if it can be used.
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

    /// What to tell the meta process. It is told all that is held if it does not know the lease.
    pub fn renewal(&mut self) -> LeaseRenewal {
        let mut held = Vec::new();
        if self.number == 0 {
            self.generation += 1;
            held.extend(self.held.values().copied());
        }
        LeaseRenewal { lease: self.number, released: self.released.iter().copied().collect(), held }
    }

    /// It was prolonged by a renewal that was sent at that time.
    pub fn kept(&mut self, sent: Instant, number: u64, lasts: Option<Duration>, told: &[LockId]) {
        self.number = number;
        for id in told {
            self.released.remove(id);
        }
        self.until = match lasts {
            Some(lasts) => Until::At(sent + lasts.saturating_sub(MARGIN)),
            None => Until::Forever,
        };
    }

    /// The meta process does not know the lease of this number.
    pub fn forget(&mut self, number: u64) {
        if self.number == number {
            self.number = 0;
        }
    }

    /// Nothing that is held can be relied on any more; returns the sessions that did.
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

    /// Notes what was granted, unless the meta process has been told since what is held.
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

    /// Whether the meta process has been told of these.
    pub fn has_told(&self, ids: &[LockId]) -> bool {
        !ids.iter().any(|id| self.released.contains(id))
    }

    /// Whether somebody has to renew it.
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
    fn it_is_over_here_before_it_is_over_there() {
        let mut lease = Lease::default();
        let (sent, lasts) = (Instant::now(), Duration::from_secs(10));
        lease.renewal();
        lease.kept(sent, 5, Some(lasts), &[]);
        let arrived_at_the_earliest = sent;
        assert!(lease.is_valid(sent + lasts - MARGIN - Duration::from_millis(1)));
        assert!(!lease.is_valid(arrived_at_the_earliest + lasts - MARGIN));
    }

    #[test]
    fn a_lock_that_a_new_meta_process_was_not_told_of_is_not_held() {
        let mut lease = Lease::default();
        lease.renewal();
        lease.kept(Instant::now(), 5, None, &[]);
        let generation = lease.generation;
        assert!(lease.hold(request(1, 1), generation));
        // Another one is on its way when the meta process is restarted.
        lease.forget(5);
        assert_eq!(lease.renewal().held, [request(1, 1)]);
        assert!(!lease.hold(request(2, 1), generation));
        assert_eq!(lease.lost(Instant::now()), [1]);
        assert!(lease.renewal().held.is_empty());
    }
}
