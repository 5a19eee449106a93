//! Grants advisory locks on the meta process, and tracks the leases of gateways.
//!
//! A remote gateway holds its locks under a lease, which expires if no renewal arrives in
//! time. A gateway in this process needs no lease: its locks end with its connection, and both
//! end with the process.
//!
//! After a restart, no lock is granted for one lease duration. Until then a gateway may rely on
//! locks from the previous process, and reports them (docs/adr/0013). The network layer is
//! `remote`, and the gateway side is `advisory_client`.

pub(crate) mod handover;
mod table;

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    cluster::LockId,
};
use parking_lot::Mutex;
use tokio::sync::{
    Notify,
    oneshot::{self, error::TryRecvError},
    watch,
};

use self::table::{LOCKS_MAX, RequestOutcome, Table};
use super::catalog::objects::is_guarded;

/// How long a gateway's locks outlive its last renewal. Waiters are delayed this long when a
/// gateway dies. A shorter outage of the meta process ends no session. This is the default and
/// the maximum; a cluster can be created with a shorter lease.
pub const LEASE: Duration = Duration::from_secs(10);

/// Interval between checks for expired leases.
const SWEEP: Duration = Duration::from_millis(200);

/// Limit on remembered requests whose release arrived first. Such a request arrives within the
/// connection's timeout, or never.
const UNWANTED_MAX: usize = 10_000;

/// The connection of a gateway.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub gateway: u32,
    pub session: u64,
    /// True if the gateway runs in another process.
    pub is_remote: bool,
}

#[derive(Debug)]
struct Lease {
    number: u64,
    /// Expiry time. `None`: the lease lasts as long as the connection.
    until: Option<Instant>,
    session: u64,
}

#[derive(Debug, Default)]
struct State {
    table: Table,
    leases: HashMap<u32, Lease>,
    grants: HashMap<LockId, oneshot::Sender<()>>,
    unwanted: VecDeque<LockId>,
    /// No lock is granted before this time.
    quiet_until: Option<Instant>,
    is_swept: bool,
}

impl State {
    fn leave(&mut self, id: LockId) {
        self.grants.remove(&id);
        for granted in self.table.leave(id) {
            // A caller that has disconnected releases the lock by its ID.
            if let Some(grant) = self.grants.remove(&granted) {
                let _ = grant.send(());
            }
        }
    }

    fn end_lease(&mut self, gateway: u32) {
        if self.leases.remove(&gateway).is_some() {
            self.table.of_gateway(gateway).into_iter().for_each(|id| self.leave(id));
        }
    }

    fn end_old_leases(&mut self, now: Instant) {
        let is_over = |lease: &Lease| lease.until.is_some_and(|until| until <= now);
        let over = self.leases.iter().filter(|(_, lease)| is_over(lease));
        let over: Vec<u32> = over.map(|(gateway, _)| *gateway).collect();
        for gateway in over {
            if !self.table.of_gateway(gateway).is_empty() {
                tracing::warn!(gateway, "gateway lease expired; released its advisory locks");
            }
            self.end_lease(gateway);
        }
    }

    fn has_lease(&self, gateway: u32, number: u64) -> bool {
        self.leases.get(&gateway).is_some_and(|lease| lease.number == number)
    }

    /// Releases the locks that a gateway does not list. Returns the listed locks that are unknown.
    fn keep_only(&mut self, gateway: u32, held: &[AdvisoryRequest]) -> Vec<AdvisoryRequest> {
        let listed: HashSet<LockId> = held.iter().map(|it| it.id).collect();
        let own = self.table.of_gateway(gateway).into_iter();
        own.filter(|id| !listed.contains(id)).for_each(|id| self.leave(id));
        held.iter().filter(|it| !self.table.is_known(it.id)).copied().collect()
    }

    /// Restores the locks that a gateway held under the previous process. Returns false if another
    /// gateway holds one of them.
    fn reclaim(&mut self, gateway: u32, held: &[AdvisoryRequest]) -> bool {
        held.iter().all(|request| {
            self.table.ask(gateway, *request, false) == RequestOutcome::Granted
                || is_guarded(&request.lock)
        })
    }
}

/// The leases and advisory locks of all gateways.
#[derive(Debug)]
pub(super) struct Advisory {
    state: Mutex<State>,
    pub lease: Duration,
    /// True after `hand_over`. No later answer may reach a gateway.
    pub is_closed: watch::Sender<bool>,
    inherited: Notify,
}

impl Advisory {
    pub fn new(lease: Duration) -> Advisory {
        Advisory {
            state: Mutex::default(),
            lease,
            is_closed: watch::Sender::new(false),
            inherited: Notify::new(),
        }
    }

    /// Delays grants, because gateways may still hold locks from a previous process.
    pub fn await_earlier_leases(&self) {
        self.state.lock().quiet_until = Some(Instant::now() + self.lease);
    }

    /// Returns true if no lock is held, from this process or an earlier one.
    pub fn is_free(&self) -> bool {
        let state = self.state.lock();
        state.table.is_free() && state.quiet_until.is_none_or(|until| until <= Instant::now())
    }

    pub fn renew(self: &Arc<Advisory>, caller: Caller, renewal: LeaseRenewal) -> LeaseAnswer {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.end_old_leases(now);
        for id in renewal.released {
            if state.table.is_known(id) {
                state.leave(id);
            } else {
                // The release may have overtaken the request.
                state.unwanted.push_back(id);
                if state.unwanted.len() > UNWANTED_MAX {
                    state.unwanted.pop_front();
                }
            }
        }
        let (until, lasts) = match caller.is_remote {
            true => (Some(now + self.lease), Some(self.lease)),
            false => (None, None),
        };
        if renewal.lease != 0 {
            let lease = state.leases.get_mut(&caller.gateway);
            let Some(lease) = lease.filter(|lease| lease.number == renewal.lease) else {
                return LeaseAnswer::Lost;
            };
            (lease.until, lease.session) = (until, caller.session);
            return LeaseAnswer::Kept { lease: renewal.lease, lasts };
        }
        // The gateway has an earlier lease here if the handover overtook its list.
        let unknown = state.keep_only(caller.gateway, &renewal.held);
        let is_quiet = state.quiet_until.is_some_and(|until| now < until);
        let number = rand::random::<u64>().max(1);
        let lease = Lease { number, until, session: caller.session };
        state.leases.insert(caller.gateway, lease);
        if !(unknown.is_empty() || is_quiet && state.reclaim(caller.gateway, &unknown)) {
            state.end_lease(caller.gateway);
            return LeaseAnswer::Lost;
        }
        if caller.is_remote {
            self.start_sweeping(&mut state);
        }
        LeaseAnswer::Kept { lease: number, lasts }
    }

    fn start_sweeping(self: &Arc<Advisory>, state: &mut State) {
        if !std::mem::replace(&mut state.is_swept, true) {
            tokio::spawn(sweep(Arc::downgrade(self)));
        }
    }

    pub async fn lock(
        &self,
        caller: Caller,
        lease: u64,
        request: AdvisoryRequest,
        wait: Option<Duration>,
    ) -> AdvisoryAnswer {
        let until = wait.map(|wait| Instant::now() + wait);
        // This also delays requests that do not wait, because the holders are not known yet. For
        // catalog objects, the guards detect conflicts.
        if !is_guarded(&request.lock) && !self.quiet(until).await {
            return AdvisoryAnswer::Taken;
        }
        let (sender, mut grant) = oneshot::channel();
        let _waiting = {
            let mut state = self.state.lock();
            state.end_old_leases(Instant::now());
            if !state.has_lease(caller.gateway, lease) || state.unwanted.contains(&request.id) {
                // The answer to a released request is never read.
                return AdvisoryAnswer::NoLease;
            }
            match state.table.ask(caller.gateway, request, wait.is_some()) {
                RequestOutcome::Granted => return AdvisoryAnswer::Granted,
                RequestOutcome::Taken => return AdvisoryAnswer::Taken,
                RequestOutcome::Deadlock(detail) => return AdvisoryAnswer::Deadlock { detail },
                RequestOutcome::Full => return AdvisoryAnswer::Full { limit: LOCKS_MAX },
                RequestOutcome::Queued => state.grants.insert(request.id, sender),
            };
            Waiting { advisory: self, id: request.id }
        };
        let left = until.map_or(Duration::ZERO, |it| it.saturating_duration_since(Instant::now()));
        let in_time = tokio::time::timeout(left, &mut grant).await;
        // Hold the mutex, so that the lock cannot be granted during the last check.
        let mut state = self.state.lock();
        match in_time
            .map_or_else(|_| grant.try_recv(), |granted| granted.map_err(|_| TryRecvError::Closed))
        {
            Ok(()) => AdvisoryAnswer::Granted,
            Err(TryRecvError::Closed) => AdvisoryAnswer::NoLease,
            Err(TryRecvError::Empty) => {
                state.leave(request.id);
                AdvisoryAnswer::Taken
            }
        }
    }

    /// Waits until locks may be granted, or until the deadline.
    async fn quiet(&self, until: Option<Instant>) -> bool {
        loop {
            let inherited = self.inherited.notified();
            let Some(quiet_until) = self.state.lock().quiet_until else { return true };
            let end = until.map_or(quiet_until, |until| until.min(quiet_until));
            if tokio::time::timeout_at(end.into(), inherited).await.is_ok() {
                continue;
            }
            if end < quiet_until {
                return false;
            }
            self.state.lock().quiet_until = None;
            return true;
        }
    }

    /// Releases the locks of a closed connection, unless a lease covers them.
    pub fn disconnected(&self, session: u64) {
        let mut state = self.state.lock();
        let ended = |lease: &Lease| lease.until.is_none() && lease.session == session;
        let gateway = state.leases.iter().find(|(_, lease)| ended(lease)).map(|(id, _)| *id);
        if let Some(gateway) = gateway {
            state.end_lease(gateway);
        }
    }

    pub fn entries(&self) -> Vec<AdvisoryEntry> {
        self.state.lock().table.entries().collect()
    }
}

/// Expires leases. Runs while any lease has an expiry time.
async fn sweep(advisory: Weak<Advisory>) {
    loop {
        tokio::time::sleep(SWEEP).await;
        let Some(advisory) = advisory.upgrade() else { return };
        let mut state = advisory.state.lock();
        state.end_old_leases(Instant::now());
        if !state.leases.values().any(|lease| lease.until.is_some()) {
            state.is_swept = false;
            return;
        }
    }
}

/// Leaves the queue when the wait ends without the lock.
struct Waiting<'a> {
    advisory: &'a Advisory,
    id: LockId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.advisory.state.lock();
        // No sender means that the lock was granted. The gateway then releases it.
        if state.grants.contains_key(&self.id) {
            state.leave(self.id);
        }
    }
}
