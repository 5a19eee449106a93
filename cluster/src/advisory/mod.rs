//! The meta process's part in advisory locks: leases of gateways, and who has which lock.
//!
//! A gateway in another process has its locks under a lease, which ends `LEASE` after the last
//! renewal came. One in this process needs none: what it holds ends with its connection, and both
//! end with the process. After a restart nothing is granted for as long as a lease lasts: until
//! then a gateway that got locks from the process before may rely on them, and says so
//! (docs/adr/0013). Not here: the network (`remote`), the gateway's side (`super::advisory_client`).

mod table;

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    cluster::LockId,
};
use parking_lot::Mutex;
use tokio::sync::oneshot::{self, error::TryRecvError};

use self::table::{LOCKS_MAX, Met, Table};
use super::catalog::objects::is_guarded;

/// How long a gateway's locks outlive its last renewal. Others wait so long when a gateway dies; a
/// meta process that is away for less does not end anybody's session.
pub const LEASE: Duration = Duration::from_secs(10);

/// How often leases are looked at while there are any.
const SWEEP: Duration = Duration::from_millis(200);

/// Requests that were let go before they came. They come within a connection's answering time, or
/// not at all.
const UNWANTED_MAX: usize = 10_000;

/// The connection of a gateway.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub gateway: u32,
    pub session: u64,
    /// In another process.
    pub is_remote: bool,
}

#[derive(Debug)]
struct Lease {
    number: u64,
    /// `None`: as long as the connection.
    until: Option<Instant>,
    session: u64,
}

#[derive(Debug, Default)]
struct State {
    table: Table,
    leases: HashMap<u32, Lease>,
    grants: HashMap<LockId, oneshot::Sender<()>>,
    unwanted: VecDeque<LockId>,
    /// Nothing is granted before.
    quiet_until: Option<Instant>,
    is_swept: bool,
}

impl State {
    fn leave(&mut self, id: LockId) {
        self.grants.remove(&id);
        for granted in self.table.leave(id) {
            // Who has gone meanwhile lets the lock go by its name.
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
            tracing::warn!(gateway, "a gateway's lease is over: its advisory locks are free");
            self.end_lease(gateway);
        }
    }

    fn has_lease(&self, gateway: u32, number: u64) -> bool {
        self.leases.get(&gateway).is_some_and(|lease| lease.number == number)
    }

    /// Gives back what a gateway had from the process before. `false`: some of it is another one's.
    fn reclaim(&mut self, gateway: u32, held: &[AdvisoryRequest]) -> bool {
        held.iter().all(|request| {
            self.table.ask(gateway, *request, false) == Met::Granted || is_guarded(&request.lock)
        })
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Advisory(Mutex<State>);

impl Advisory {
    /// A process was there before this one, and gateways may hold what it gave them.
    pub fn await_earlier_leases(&self) {
        self.0.lock().quiet_until = Some(Instant::now() + LEASE);
    }

    /// Whether nobody has a lock, here or from an earlier process.
    pub fn is_free(&self) -> bool {
        let state = self.0.lock();
        state.table.is_free() && state.quiet_until.is_none_or(|until| until <= Instant::now())
    }

    pub fn renew(self: &Arc<Advisory>, caller: Caller, renewal: LeaseRenewal) -> LeaseAnswer {
        let now = Instant::now();
        let mut state = self.0.lock();
        state.end_old_leases(now);
        for id in renewal.released {
            if state.table.is_known(id) {
                state.leave(id);
            } else {
                // It may have overtaken the request.
                state.unwanted.push_back(id);
                if state.unwanted.len() > UNWANTED_MAX {
                    state.unwanted.pop_front();
                }
            }
        }
        let (until, lasts) = match caller.is_remote {
            true => (Some(now + LEASE), Some(LEASE)),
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
        // Locks of an earlier lease that it does not name any more are over for it.
        state.end_lease(caller.gateway);
        let is_quiet = state.quiet_until.is_some_and(|until| now < until);
        let number = rand::random::<u64>().max(1);
        let lease = Lease { number, until, session: caller.session };
        state.leases.insert(caller.gateway, lease);
        if !(renewal.held.is_empty() || is_quiet && state.reclaim(caller.gateway, &renewal.held)) {
            state.end_lease(caller.gateway);
            return LeaseAnswer::Lost;
        }
        if caller.is_remote && !state.is_swept {
            state.is_swept = true;
            tokio::spawn(sweep(Arc::downgrade(self)));
        }
        LeaseAnswer::Kept { lease: number, lasts }
    }

    pub async fn lock(
        &self,
        caller: Caller,
        lease: u64,
        request: AdvisoryRequest,
        wait: Option<Duration>,
    ) -> AdvisoryAnswer {
        let until = wait.map(|wait| Instant::now() + wait);
        // Also who does not wait: nobody knows yet who has it. Of the catalog's objects guards find
        // that out.
        if !is_guarded(&request.lock) && !self.quiet(until).await {
            return AdvisoryAnswer::Taken;
        }
        let (sender, mut grant) = oneshot::channel();
        let _waiting = {
            let mut state = self.0.lock();
            state.end_old_leases(Instant::now());
            if !state.has_lease(caller.gateway, lease) || state.unwanted.contains(&request.id) {
                // Of what is unwanted nobody reads the answer.
                return AdvisoryAnswer::NoLease;
            }
            match state.table.ask(caller.gateway, request, wait.is_some()) {
                Met::Granted => return AdvisoryAnswer::Granted,
                Met::Taken => return AdvisoryAnswer::Taken,
                Met::Deadlock(detail) => return AdvisoryAnswer::Deadlock { detail },
                Met::Full => return AdvisoryAnswer::Full { limit: LOCKS_MAX },
                Met::Queued => state.grants.insert(request.id, sender),
            };
            Waiting { advisory: self, id: request.id }
        };
        let left = until.map_or(Duration::ZERO, |it| it.saturating_duration_since(Instant::now()));
        let in_time = tokio::time::timeout(left, &mut grant).await;
        // Nobody grants it while it is looked at for the last time.
        let mut state = self.0.lock();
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

    /// Waits until locks may be granted, at most until then.
    async fn quiet(&self, until: Option<Instant>) -> bool {
        let Some(quiet_until) = self.0.lock().quiet_until else { return true };
        let end = until.map_or(quiet_until, |until| until.min(quiet_until));
        tokio::time::sleep_until(end.into()).await;
        if end < quiet_until {
            return false;
        }
        self.0.lock().quiet_until = None;
        true
    }

    /// A connection has ended: what does not live by a lease ends with it.
    pub fn disconnected(&self, session: u64) {
        let mut state = self.0.lock();
        let ended = |lease: &Lease| lease.until.is_none() && lease.session == session;
        let gateway = state.leases.iter().find(|(_, lease)| ended(lease)).map(|(id, _)| *id);
        if let Some(gateway) = gateway {
            state.end_lease(gateway);
        }
    }

    pub fn entries(&self) -> Vec<AdvisoryEntry> {
        self.0.lock().table.entries().collect()
    }
}

/// Ends leases in time, while there are any that time ends.
async fn sweep(advisory: Weak<Advisory>) {
    loop {
        tokio::time::sleep(SWEEP).await;
        let Some(advisory) = advisory.upgrade() else { return };
        let mut state = advisory.0.lock();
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
        let mut state = self.advisory.0.lock();
        // Without a sender it was granted: then its gateway lets it go.
        if state.grants.contains_key(&self.id) {
            state.leave(self.id);
        }
    }
}
