//! Acquires and releases advisory locks for the sessions of a gateway.
//!
//! The meta process grants the locks (`advisory`), so they apply across all gateways. This module
//! renews the gateway's `lease`, and `session` counts the locks of each session. The SQL functions
//! are in `cortex_system_catalog`. A gateway that cannot renew its lease ends the sessions
//! that hold locks before another gateway can acquire them (docs/adr/0013).

mod lease;

mod readers;

pub mod session;

pub mod objects;

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use cortex_shard_api::{
    ValueError, ValueErrorKind,
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryLock, AdvisoryRequest, LeaseAnswer},
    cluster::{ClusterError, LockId},
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Mutex as AsyncMutex, Semaphore},
};

use self::lease::{Lease, Until};
use crate::{Cluster, shield::CommitShield};

/// Limit on concurrently waiting sessions. Each occupies a thread of the query runtime
/// (`THREADS_MAX` in `crates/limits/src/threads.rs`).
pub const WAITERS_MAX: usize = 1000;

/// Interval between renewals. Several fit into one lease.
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Pause after a failed renewal, and between lock requests.
const PAUSE: Duration = Duration::from_millis(200);

/// Extra time allowed for an answer.
const GRACE: Duration = Duration::from_secs(1);

/// How long a lock request is retried while the meta process is unreachable. It may be starting.
const AWAY_MAX: Duration = Duration::from_secs(10);

/// Longest single lock request. The request is then repeated at the end of the queue.
const QUESTION_MAX: Duration = Duration::from_secs(300);

/// How long a release waits for its acknowledgment. It is resent in the background after that.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// Renewal attempts to resynchronize: the meta process may forget the lease, reject the held locks,
/// and then grant a new lease.
const ATTEMPTS_MAX: usize = 3;

/// The reason why a lock was not acquired.
#[derive(Clone, Debug)]
pub enum NotTaken {
    /// The wait timed out.
    InTime,
    Deadlock(String),
    Full(usize),
    Unavailable(ClusterError),
}

impl From<NotTaken> for ValueError {
    fn from(why: NotTaken) -> ValueError {
        match why {
            NotTaken::InTime => ValueError::new(
                ValueErrorKind::LockNotAvailable,
                "canceling statement due to lock timeout",
            ),
            NotTaken::Deadlock(detail) => ValueError {
                detail: Some(detail),
                ..ValueError::new(ValueErrorKind::Deadlock, "deadlock detected")
            },
            NotTaken::Full(limit) => {
                ValueError::new(ValueErrorKind::OutOfMemory, "out of shared memory").with_hint(
                    format!("A cluster has at most {limit} advisory locks, including lock waits."),
                )
            }
            NotTaken::Unavailable(error) => {
                ValueError::new(ValueErrorKind::ShardUnavailable, error.to_string())
                    .with_hint("Restart the nodes or meta processes that are down.")
            }
        }
    }
}

/// How long a request waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    No,
    AtMost(Duration),
    ForEver,
}

/// A session that holds or requests locks.
#[derive(Debug)]
struct Holder {
    /// Unique among all sessions that the gateway has had.
    number: u64,
    process_id: i32,
    /// Used to end the session.
    shield: Arc<CommitShield>,
}

#[derive(Debug, Default)]
struct State {
    lease: Lease,
    /// Handles to end each session that has requested a lock.
    sessions: HashMap<u64, Weak<CommitShield>>,
    is_kept: bool,
}

/// The advisory locks of a gateway.
#[derive(Debug)]
pub struct AdvisoryLocks {
    cluster: Arc<Cluster>,
    state: Mutex<State>,
    renewing: AsyncMutex<()>,
    next_session: AtomicU64,
    /// Runtime for renewals, separate from long queries.
    runtime: Handle,
    /// Permits for waiting sessions.
    places: Arc<Semaphore>,
}

impl AdvisoryLocks {
    pub fn new(cluster: Arc<Cluster>) -> Arc<AdvisoryLocks> {
        Arc::new(AdvisoryLocks {
            cluster,
            state: Mutex::default(),
            renewing: AsyncMutex::default(),
            next_session: AtomicU64::new(1),
            runtime: Handle::current(),
            places: Arc::new(Semaphore::new(WAITERS_MAX)),
        })
    }

    fn number_session(&self) -> u64 {
        self.next_session.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns true if the granted locks are still valid.
    pub fn is_valid(&self) -> bool {
        self.state.lock().lease.is_valid(Instant::now())
    }

    /// Returns all advisory locks of the cluster, or only this gateway's if the meta process is
    /// unreachable.
    pub async fn entries(&self, wait: Duration) -> Vec<AdvisoryEntry> {
        let entries = self.cluster.meta().advisory_locks();
        if let Ok(Ok(entries)) = tokio::time::timeout(wait, entries).await {
            return entries;
        }
        let state = self.state.lock();
        let held = state.lease.held();
        let gateway = self.cluster.number();
        let entry = |request| AdvisoryEntry { gateway, request, is_granted: true };
        held.map(entry).collect()
    }

    /// Acquires a lock for a session.
    async fn take(
        self: &Arc<Self>,
        holder: &Holder,
        lock: AdvisoryLock,
        wait: Wait,
    ) -> Result<LockId, NotTaken> {
        let taking = Box::pin(self.take_with_retries(holder, lock, wait));
        let taken = self.cluster.unless_meta_quorum_is_lost(taking).await;
        taken.map_err(|lost| NotTaken::Unavailable(lost.into()))?
    }

    async fn take_with_retries(
        self: &Arc<Self>,
        holder: &Holder,
        lock: AdvisoryLock,
        wait: Wait,
    ) -> Result<LockId, NotTaken> {
        let until = match wait {
            Wait::No | Wait::ForEver => None,
            Wait::AtMost(limit) => Some(Instant::now() + limit),
        };
        let is_over = || until.is_some_and(|until| Instant::now() >= until);
        let mut away_since = None;
        self.state.lock().sessions.insert(holder.number, Arc::downgrade(&holder.shield));
        loop {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            let question =
                (wait != Wait::No).then(|| left.unwrap_or(QUESTION_MAX).min(QUESTION_MAX));
            let asked = self.ask(holder, lock, question);
            let answer = match left {
                // The meta process enforces the timeout. This one only covers a process that hangs.
                Some(left) => tokio::time::timeout(left + GRACE, asked).await,
                None => Ok(asked.await),
            };
            match answer.unwrap_or_else(|_| Err(no_answer())) {
                Ok((id, AdvisoryAnswer::Granted)) => return Ok(id),
                Ok((_, AdvisoryAnswer::Taken)) if wait == Wait::No || is_over() => {
                    return Err(NotTaken::InTime);
                }
                Ok((_, AdvisoryAnswer::Taken | AdvisoryAnswer::NoLease)) => away_since = None,
                Ok((_, AdvisoryAnswer::Deadlock { detail })) => {
                    return Err(NotTaken::Deadlock(detail));
                }
                Ok((_, AdvisoryAnswer::Full { limit })) => return Err(NotTaken::Full(limit)),
                Err(error @ ClusterError::Unavailable { .. }) => {
                    let since = *away_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= AWAY_MAX {
                        return Err(NotTaken::Unavailable(error));
                    }
                    if is_over() {
                        return Err(NotTaken::InTime);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => return Err(NotTaken::Unavailable(error)),
            }
        }
    }

    /// Sends one request and records a granted lock. After `NoLease` the caller must retry.
    async fn ask(
        self: &Arc<Self>,
        holder: &Holder,
        lock: AdvisoryLock,
        wait: Option<Duration>,
    ) -> Result<(LockId, AdvisoryAnswer), ClusterError> {
        let (lease, generation) = self.lease().await?;
        let id = LockId(rand::random());
        let mut asked = PendingRequest::new(self, id);
        let (session, process_id) = (holder.number, holder.process_id);
        let request = AdvisoryRequest { id, session, process_id, lock };
        let answer = self.cluster.meta().lock_advisory(lease, request, wait).await?;
        let is_granted = answer == AdvisoryAnswer::Granted;
        // A new meta process may have received the list of held locks without this lock.
        if is_granted && !self.state.lock().lease.hold(request, generation) {
            return Ok((id, AdvisoryAnswer::NoLease));
        }
        asked.is_unwanted = false;
        if answer == AdvisoryAnswer::NoLease {
            self.state.lock().lease.forget(lease);
        }
        Ok((id, answer))
    }

    /// Releases locks, and returns once other sessions can acquire them.
    async fn release(self: &Arc<Self>, ids: Vec<LockId>) {
        if ids.is_empty() {
            return;
        }
        self.state.lock().lease.release(&ids);
        let reported = async {
            let _one = self.renewing.lock().await;
            // A concurrent renewal may have sent the release already.
            if self.state.lock().lease.has_reported(&ids) {
                Ok(())
            } else {
                self.renew_alone().await
            }
        };
        match tokio::time::timeout(RELEASE_WAIT, reported).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "could not release advisory locks; retrying"),
            Err(_) => tracing::debug!("could not release advisory locks; retrying"),
        }
        self.keep();
    }

    /// Returns the ID and generation of a valid lease.
    async fn lease(self: &Arc<Self>) -> Result<(u64, u64), ClusterError> {
        loop {
            if let Some(valid) = self.state.lock().lease.current(Instant::now()) {
                return Ok(valid);
            }
            self.renew().await?;
        }
    }

    async fn renew(self: &Arc<Self>) -> Result<(), ClusterError> {
        let _one = self.renewing.lock().await;
        self.renew_alone().await
    }

    async fn renew_alone(self: &Arc<Self>) -> Result<(), ClusterError> {
        let barred_until = self.state.lock().lease.barred_until;
        if let Some(barred_until) = barred_until {
            tokio::time::sleep_until(barred_until.into()).await;
            self.state.lock().lease.barred_until = None;
        }
        for _ in 0..ATTEMPTS_MAX {
            self.end_if_over();
            let sent = Instant::now();
            let renewal = self.state.lock().lease.renewal();
            let (lease, reported) = (renewal.lease, renewal.released.clone());
            match self.cluster.meta().renew_lease(renewal).await? {
                LeaseAnswer::Kept { lease, lasts } => {
                    self.state.lock().lease.kept(sent, lease, lasts, &reported);
                    self.keep();
                    return Ok(());
                }
                // The meta process has restarted: resend the held locks.
                LeaseAnswer::Lost if lease != 0 => self.state.lock().lease.forget(lease),
                LeaseAnswer::Lost => self.lose(),
            }
        }
        Err(ClusterError::Unavailable { reason: "it did not grant a lease".to_owned() })
    }

    /// Invalidates the held locks if the lease has expired.
    fn end_if_over(&self) {
        let is_over = {
            let lease = &self.state.lock().lease;
            lease.until != Until::Over && !lease.is_valid(Instant::now())
        };
        if is_over {
            self.lose();
        }
    }

    /// Ends the sessions that hold locks.
    fn lose(&self) {
        let mut state = self.state.lock();
        let sessions = state.lease.lost(Instant::now());
        if sessions.is_empty() {
            return;
        }
        let n = sessions.len();
        tracing::error!(n, "could not renew the advisory lock lease; terminating sessions");
        for session in sessions {
            let shield = state.sessions.remove(&session).and_then(|shield| shield.upgrade());
            if let Some(shield) = shield {
                shield.end_session(session::lost());
            }
        }
    }

    /// Starts a task that renews the lease while it is needed.
    fn keep(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.lease.is_to_be_kept() && !state.is_kept {
            state.is_kept = true;
            self.runtime.spawn(keep(Arc::downgrade(self)));
        }
    }

    /// Releases locks without waiting for the acknowledgment.
    fn give_up(self: &Arc<Self>, ids: &[LockId]) {
        self.state.lock().lease.release(ids);
        self.keep();
    }

    fn forget_session(&self, session: u64) {
        self.state.lock().sessions.remove(&session);
    }
}

fn no_answer() -> ClusterError {
    ClusterError::Unavailable { reason: "the request timed out".to_owned() }
}

/// Renews the lease until no lock is held. Gives up the lease in time if renewal fails.
async fn keep(locks: Weak<AdvisoryLocks>) {
    loop {
        let Some(locks) = locks.upgrade() else { return };
        let until = {
            let mut state = locks.state.lock();
            if !state.lease.is_to_be_kept() {
                state.is_kept = false;
                return;
            }
            state.lease.until
        };
        let renewed = match until {
            Until::At(until) => {
                let renewed = tokio::time::timeout_at(until.into(), locks.renew()).await;
                locks.end_if_over();
                renewed.is_ok_and(|renewed| renewed.is_ok())
            }
            Until::Over | Until::Forever => locks.renew().await.is_ok(),
        };
        drop(locks);
        tokio::time::sleep(if renewed { RENEW_EVERY } else { PAUSE }).await;
    }
}

/// A request in flight. The lock may still be granted after the caller has been dropped.
struct PendingRequest<'a> {
    locks: &'a Arc<AdvisoryLocks>,
    id: LockId,
    is_unwanted: bool,
}

impl PendingRequest<'_> {
    fn new(locks: &Arc<AdvisoryLocks>, id: LockId) -> PendingRequest<'_> {
        locks.state.lock().lease.n_asked += 1;
        locks.keep();
        PendingRequest { locks, id, is_unwanted: true }
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.locks.state.lock().lease.n_asked -= 1;
        if self.is_unwanted {
            self.locks.give_up(&[self.id]);
        }
    }
}
