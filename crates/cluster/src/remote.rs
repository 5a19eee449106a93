//! Carries the meta service (`service`) over the network: the server methods and the client.
//!
//! A member's session is a response stream (`session`) that stays open. When the stream ends, the
//! meta process releases what the member holds. The client then opens a new stream and rejoins with
//! the IDs from its first join. The other methods identify the session by its ID. Only the leader
//! of the meta processes answers; `failover` finds it.

mod claims;
mod discovery;
mod failover;
mod leaders;
mod lock_handover;
mod relay;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId,
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    backend::{BackendSignal, QueuedSignal, SignalAnswer},
    cluster::{
        ClusterError, ClusterLock, Join, Joined, LockId, Members, MetaClient, Replica,
        ReplicaChange, Report,
    },
    position::{LogPosition, PositionReport},
    version::hear_of_cluster,
};
use cortex_shard_rpc::{CallError, ClientConfig, Service, ServiceClient};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::watch, task::AbortHandle};

use self::failover::{Search, keep};
pub use self::{
    claims::Claims,
    discovery::{Contacts, DISCOVERY_INTERVAL, announce_leader, find_metas, serve_contacts},
    leaders::{confirm_leader, serve_leaders},
    lock_handover::LockHandover,
    relay::serve_relay,
};
use super::{
    advisory::LEASE,
    service::{MetaService, MetaSession},
};

/// The service's name on the port.
const SERVICE: &str = "cortexdb.Meta";

/// Timeout for an answer from memory, or for a write of the meta shard.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// Pause before a lock whose answer was lost is released again.
const PAUSE: Duration = Duration::from_millis(200);

/// Limit on connected members. Each costs a stream and a few hundred bytes.
const SESSIONS_MAX: usize = 4096;

/// Longest wait that a caller may ask the meta process for.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// The only message of a session's stream.
type Opened = Result<(u64, Joined), ClusterError>;

/// Remote sessions by ID.
type Sessions = Arc<Mutex<HashMap<u64, Arc<MetaSession>>>>;

/// Keeps a session registered while its stream is open.
struct SessionRegistration {
    sessions: Sessions,
    number: u64,
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        let session = self.sessions.lock().remove(&self.number);
        drop(session);
    }
}

/// A request within a session.
#[derive(Serialize, Deserialize)]
struct SessionRequest<T> {
    session: u64,
    ask: T,
}

/// Holds a process's meta service while the process leads the meta shard.
#[derive(Clone, Debug)]
pub struct LeaderSlot(Arc<watch::Sender<Option<Arc<MetaService>>>>);

#[doc(hidden)]
pub use crate::deprecated::{Seat, serve_seat};

impl Default for LeaderSlot {
    fn default() -> LeaderSlot {
        LeaderSlot(Arc::new(watch::Sender::new(None)))
    }
}

impl LeaderSlot {
    pub fn service(&self) -> Option<Arc<MetaService>> {
        self.0.borrow().clone()
    }

    /// Starts serving requests with this service.
    pub fn take(&self, service: Arc<MetaService>) {
        service.begin_serving();
        self.0.send_replace(Some(service));
    }

    /// Stops serving. Connections close, and members look for another meta process.
    pub fn leave(&self) {
        self.0.send_replace(None);
    }

    async fn left(&self, service: Arc<MetaService>) {
        let mut leader_slot = self.0.subscribe();
        let is_other = |now: &Option<Arc<MetaService>>| {
            now.as_ref().is_none_or(|now| !Arc::ptr_eq(now, &service))
        };
        // The sender is dropped only when the process ends.
        let _ = leader_slot.wait_for(is_other).await;
    }
}

/// The service's methods, to be added to the meta process's server.
pub fn serve(service: Arc<MetaService>) -> Service {
    let leader_slot = LeaderSlot::default();
    leader_slot.take(service);
    serve_leader_slot(leader_slot)
}

/// Like `serve`, for a process that may gain and lose leadership.
pub fn serve_leader_slot(leader_slot: LeaderSlot) -> Service {
    let sessions: Sessions = Arc::default();
    let find = {
        let sessions = sessions.clone();
        move |number: u64| -> Result<Arc<MetaSession>, ClusterError> {
            let found = sessions.lock().get(&number).cloned();
            found.ok_or_else(|| unavailable("unknown session"))
        }
    };
    // Every method checks the lease, unless it is marked `without_lease`.
    macro_rules! method {
        (
            without_lease: $service:expr, $name:literal, $ask:ty,
            |$session:ident, $question:ident| $answer:expr
        ) => {{
            let find = find.clone();
            $service.unary($name, move |of: SessionRequest<$ask>| {
                let found = find(of.session);
                async move {
                    let $session = found?;
                    let $question = of.ask;
                    $answer
                }
            })
        }};
        ($service:expr, $name:literal, $ask:ty, |$session:ident, $question:ident| $answer:expr) => {
            method!(without_lease: $service, $name, $ask, |$session, $question| {
                $session.under_lease(async { $answer }).await
            })
        };
    }
    let methods = Service::new(SERVICE).streaming("session", move |join: Join| {
        let (leader_slot, sessions) = (leader_slot.clone(), sessions.clone());
        let opened = async move {
            let Some(service) = leader_slot.service() else {
                return (Err(unavailable("the process is not the meta leader")), None);
            };
            if service.is_deposed(&join).await {
                return (Err(unavailable("the meta leader has changed")), None);
            }
            if let Err(error) = service.check_lease().await {
                return (Err(error), None);
            }
            if sessions.lock().len() >= SESSIONS_MAX {
                return (Err(unavailable("the cluster has reached its member limit")), None);
            }
            let session = service.connect_remote();
            let joined = match session.join(join).await {
                Ok(joined) => joined,
                Err(error) => return (Err(error), None),
            };
            // Random, so that other members cannot guess it.
            let number: u64 = rand::random();
            sessions.lock().insert(number, session);
            (
                Ok((number, joined)),
                Some((SessionRegistration { sessions, number }, leader_slot, service)),
            )
        };
        stream::once(opened).flat_map(|(opened, place): (Opened, _)| {
            let lasting = match place {
                Some((place, leader_slot, service)) => stream::once(async move {
                    let _place = place;
                    leader_slot.left(service).await;
                    Err(unavailable("the meta leader has changed"))
                })
                .boxed(),
                None => stream::empty().boxed(),
            };
            stream::once(std::future::ready(opened)).chain(lasting)
        })
    });
    // These two return nothing, and the member does not repeat them within a session.
    let methods = method!(without_lease: methods, "report", Report, |session, ask| {
        session.report(ask).await
    });
    let methods = method!(without_lease: methods, "unlock", LockId, |session, ask| {
        session.unlock(ask);
        Ok::<_, ClusterError>(())
    });
    let methods = method!(methods, "members", (u64, Duration), |session, ask| {
        session.members(ask.0, ask.1.min(WAIT_MAX)).await
    });
    let methods = method!(methods, "lock", (ClusterLock, LockId, Duration), |session, ask| {
        session.lock_as(ask.0, ask.1, ask.2.min(WAIT_MAX)).await
    });
    let methods = method!(methods, "holds", LockId, |session, ask| session.holds(ask).await);
    let methods = method!(methods, "await_catalog", (u64, Duration), |session, ask| {
        session.await_catalog(ask.0, ask.1.min(WAIT_MAX)).await
    });
    let methods = method!(methods, "revoke_copy_leases", (), |session, _ask| {
        session.revoke_copy_leases().await
    });
    let methods = method!(methods, "renew_lease", LeaseRenewal, |session, ask| {
        session.renew_lease(ask).await
    });
    let methods = method!(
        methods,
        "lock_advisory",
        (u64, AdvisoryRequest, Option<Duration>),
        |session, ask| session.lock_advisory(ask.0, ask.1, ask.2.map(|it| it.min(WAIT_MAX))).await
    );
    let methods =
        method!(methods, "advisory_locks", (), |session, _ask| session.advisory_locks().await);
    let methods = method!(without_lease: methods, "signal_backend", BackendSignal, |session, ask| {
        session.signal_backend(ask).await
    });
    let methods = method!(
        without_lease: methods,
        "take_signals",
        (Vec<(u64, SignalAnswer)>, Duration),
        |session, ask| session.take_signals(ask.0, ask.1.min(WAIT_MAX)).await
    );
    let methods = method!(methods, "set_draining", (ShardId, bool), |session, ask| {
        session.set_draining(ask.0, ask.1).await
    });
    let methods = method!(methods, "change_replicas", (ShardId, ReplicaChange), |session, ask| {
        session.change_replicas(ask.0, ask.1).await
    });
    let methods = method!(methods, "record_positions", PositionReport, |session, ask| {
        session.record_positions(ask).await
    });
    method!(methods, "remove_shard", ShardId, |session, ask| session.remove_shard(ask).await)
}

fn unavailable(reason: &str) -> ClusterError {
    ClusterError::Unavailable { reason: reason.to_owned() }
}

fn failed(error: CallError) -> ClusterError {
    match error {
        CallError::Release { .. } => ClusterError::Refused { message: error.to_string() },
        CallError::Unavailable { .. } | CallError::Mismatch { .. } => {
            ClusterError::Unavailable { reason: error.to_string() }
        }
    }
}

/// Reports a leader that was deposed during a request like one whose connection was lost.
fn leader_lost(error: ClusterError) -> ClusterError {
    match error {
        ClusterError::Shard(
            error @ (ShardError::NotLeader { .. }
            | ShardError::OutcomeUnknown { .. }
            | ShardError::Unavailable { .. }),
        ) => unavailable(&error.to_string()),
        other => other,
    }
}

/// A client of the meta process.
#[derive(Debug)]
pub struct RemoteMeta {
    shared: Arc<Shared>,
    keeping: Mutex<Option<AbortHandle>>,
}

/// A session with its meta process.
#[derive(Clone, Debug)]
struct Open {
    calls: ServiceClient,
    /// `SERVICE`, or `relay::RELAY` if `calls` reaches a relay.
    service: &'static str,
    session: u64,
}

#[derive(Debug)]
struct Shared {
    config: ClientConfig,
    /// Known meta processes: those configured at the start, and those learned from the members.
    places: Mutex<Vec<ServiceClient>>,
    /// Meta processes of an earlier start, which are asked if none of `places` answers.
    stored: Mutex<Vec<ServiceClient>>,
    /// The replicas of the last members, whose processes can relay.
    replicas: Mutex<Vec<Replica>>,
    /// The newest term of the meta shard that is known.
    term: AtomicU64,
    /// The session, while there is one.
    session: watch::Sender<Option<Open>>,
    /// True from a missed heartbeat or the end of a session until a meta leader answers again.
    is_silent: AtomicBool,
    /// Reports that are repeated on a new connection.
    said: Mutex<LastReports>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LastReports {
    state: Option<Report>,
    catalog: u64,
}

impl Drop for RemoteMeta {
    fn drop(&mut self) {
        if let Some(keeping) = self.keeping.lock().take() {
            keeping.abort();
        }
    }
}

impl RemoteMeta {
    /// Creates a client for the meta process at `host:port`, or for the leader among a
    /// comma-separated list.
    pub fn new(address: &str, config: &ClientConfig) -> Result<RemoteMeta, ClusterError> {
        let places = addresses(address).into_iter();
        let places = places.map(|it| ServiceClient::new(&it, config).map_err(failed));
        let shared = Shared {
            config: config.clone(),
            places: Mutex::new(places.collect::<Result<_, _>>()?),
            stored: Mutex::default(),
            replicas: Mutex::default(),
            term: AtomicU64::new(0),
            session: watch::Sender::new(None),
            is_silent: AtomicBool::new(false),
            said: Mutex::default(),
        };
        Ok(RemoteMeta { shared: Arc::new(shared), keeping: Mutex::default() })
    }

    /// Sets the meta processes to ask if no configured address answers.
    pub fn fall_back_to(&self, list: &str) {
        let connect = |address: String| ServiceClient::new(&address, &self.shared.config).ok();
        *self.shared.stored.lock() = addresses(list).into_iter().filter_map(connect).collect();
    }

    /// Returns the address of the meta process that answered last.
    pub fn address(&self) -> String {
        let places = self.shared.places.lock();
        places.first().map_or_else(String::new, |calls| calls.address().to_owned())
    }

    /// Sends a lock's release after each of these pauses.
    fn unlock_in(&self, lock: LockId, pauses: &'static [Duration]) {
        let Some(open) = self.shared.session.borrow().clone() else { return };
        tokio::spawn(async move {
            for pause in pauses {
                tokio::time::sleep(*pause).await;
                let unlocked = open.ask::<_, ()>("unlock", lock, Duration::ZERO).await;
                if let Err(error) = unlocked {
                    tracing::debug!(%error, "could not release a lock; it ends with the connection");
                }
            }
        });
    }

    async fn ask<Q: Serialize + Send + Sync, A: DeserializeOwned + Send>(
        &self,
        method: &str,
        ask: Q,
        wait: Duration,
    ) -> Result<A, ClusterError> {
        let mut session = self.shared.session.subscribe();
        let open = session.borrow_and_update().clone();
        let open = open.ok_or_else(|| unavailable("not connected"))?;
        tokio::select! {
            biased;
            answer = open.ask(method, ask, wait) => answer,
            _ = session.changed() => Err(unavailable("the session with it has ended")),
        }
    }
}

/// A lock request in flight. The lock may still be granted after the caller has been dropped.
struct Unwanted<'a> {
    meta: &'a RemoteMeta,
    id: Option<LockId>,
}

impl Drop for Unwanted<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            // Repeat the release, because the first may overtake the request.
            self.meta.unlock_in(id, &[Duration::ZERO, PAUSE, ANSWER_WAIT]);
        }
    }
}

impl Open {
    async fn ask<Q: Serialize + Send + Sync, A: DeserializeOwned + Send>(
        &self,
        method: &str,
        ask: Q,
        wait: Duration,
    ) -> Result<A, ClusterError> {
        let question = SessionRequest { session: self.session, ask };
        let answer = self.calls.unary::<_, Result<A, ClusterError>>(
            self.service,
            method,
            &question,
            wait.min(WAIT_MAX) + ANSWER_WAIT,
        );
        answer.await.map_err(failed)?.map_err(leader_lost)
    }
}

impl Shared {
    /// Records the addresses of the other meta processes and of the relays.
    fn learn(&self, members: &Members) {
        self.replicas.lock().clone_from(&members.replicas);
        for replica in members.replicas_of(ShardId::META) {
            self.term.fetch_max(replica.term.0, Ordering::Relaxed);
            self.add_place(&replica.address);
        }
    }

    fn add_place(&self, address: &str) {
        let mut places = self.places.lock();
        if places.iter().all(|it| it.address() != address)
            && let Ok(calls) = ServiceClient::new(address, &self.config)
        {
            places.push(calls);
        }
    }
}

#[async_impl]
impl MetaClient for RemoteMeta {
    async fn join(&self, join: Join) -> Result<Joined, ClusterError> {
        let join = Join { cluster: self.shared.discover(&join).await?, ..join };
        let session = self.shared.find_leader(&join, Search::OneRound, None).await?;
        let joined = session.joined;
        self.shared.session.send_replace(Some(session.open.clone()));
        let keeping = keep(self.shared.clone(), join, session);
        let keeping = tokio::spawn(keeping).abort_handle();
        if let Some(earlier) = self.keeping.lock().replace(keeping) {
            earlier.abort();
        }
        Ok(joined)
    }

    async fn report(&self, report: Report) -> Result<(), ClusterError> {
        {
            let mut said = self.shared.said.lock();
            match report {
                Report::Catalog(version) => said.catalog = said.catalog.max(version),
                Report::Up | Report::Leaving => said.state = Some(report),
            }
        }
        self.ask("report", report, Duration::ZERO).await
    }

    async fn members(&self, known: u64, wait: Duration) -> Result<Members, ClusterError> {
        let members: Members = self.ask("members", (known, wait), wait).await?;
        hear_of_cluster(members.version);
        self.shared.learn(&members);
        Ok(members)
    }

    async fn lock(&self, lock: ClusterLock, wait: Duration) -> Result<LockId, ClusterError> {
        let id = LockId(rand::random());
        let mut unwanted = Unwanted { meta: self, id: Some(id) };
        let locked = self.ask("lock", (lock, id, wait), wait).await;
        if !matches!(locked, Err(ClusterError::Unavailable { .. })) {
            unwanted.id = None;
        }
        locked
    }

    fn unlock(&self, lock: LockId) {
        self.unlock_in(lock, &[Duration::ZERO]);
    }

    async fn holds(&self, lock: LockId) -> Result<bool, ClusterError> {
        self.ask("holds", lock, Duration::ZERO).await
    }

    async fn renew_lease(&self, renewal: LeaseRenewal) -> Result<LeaseAnswer, ClusterError> {
        self.ask("renew_lease", renewal, Duration::ZERO).await
    }

    async fn lock_advisory(
        &self,
        lease: u64,
        request: AdvisoryRequest,
        wait: Option<Duration>,
    ) -> Result<AdvisoryAnswer, ClusterError> {
        // After a restart the holders are unknown, and the request waits for one lease duration.
        let longest = wait.unwrap_or(LEASE);
        self.ask("lock_advisory", (lease, request, wait), longest).await
    }

    async fn signal_backend(&self, signal: BackendSignal) -> Result<SignalAnswer, ClusterError> {
        self.ask("signal_backend", signal, Duration::ZERO).await
    }

    async fn take_signals(
        &self,
        answers: Vec<(u64, SignalAnswer)>,
        wait: Duration,
    ) -> Result<Vec<QueuedSignal>, ClusterError> {
        self.ask("take_signals", (answers, wait), wait).await
    }

    async fn advisory_locks(&self) -> Result<Vec<AdvisoryEntry>, ClusterError> {
        self.ask("advisory_locks", (), Duration::ZERO).await
    }

    async fn revoke_copy_leases(&self) -> Result<(), ClusterError> {
        self.ask("revoke_copy_leases", (), crate::copy_lease::LEASE).await
    }

    async fn await_catalog(&self, version: u64, wait: Duration) -> Result<Vec<u32>, ClusterError> {
        self.ask("await_catalog", (version, wait), wait).await
    }

    async fn set_draining(&self, shard: ShardId, is_draining: bool) -> Result<(), ClusterError> {
        self.ask("set_draining", (shard, is_draining), Duration::ZERO).await
    }

    async fn change_replicas(
        &self,
        shard: ShardId,
        change: ReplicaChange,
    ) -> Result<(), ClusterError> {
        self.ask("change_replicas", (shard, change), Duration::ZERO).await
    }

    async fn record_positions(
        &self,
        report: PositionReport,
    ) -> Result<Option<LogPosition>, ClusterError> {
        self.ask("record_positions", report, Duration::ZERO).await
    }

    async fn remove_shard(&self, shard: ShardId) -> Result<(), ClusterError> {
        self.ask("remove_shard", shard, Duration::ZERO).await
    }
}

/// Splits a comma-separated list of addresses.
pub fn addresses(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}
