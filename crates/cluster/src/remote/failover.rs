//! Keeps a member's session at the meta process that leads.
//!
//! A frozen process does not close its connections, and the transport tolerates 20 s of silence.
//! So the member sends heartbeats. If one is not answered, the member asks all other meta processes
//! at once. It keeps the old session until another process accepts it, because a leader that is
//! only slow still holds the member's locks.

use std::{
    collections::HashSet,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cortex_shard_api::{
    cluster::{ClusterError, Join, Joined, LockId, Report},
    ids::Term,
};
use cortex_shard_rpc::{CallError, ServiceClient};
use futures::{Stream, StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Open, Opened, SERVICE, Shared, failed, leader_lost, relay::RELAY, unavailable};

/// Pause between heartbeats, and the timeout of each. Silence is noticed within twice this time.
const HEARTBEAT: Duration = Duration::from_millis(500);

/// A join may wait for the leader to give up another process with the same identity.
const JOIN_WAIT: Duration = Duration::from_secs(15);

/// Pause before a process that does not lead is asked again. It adds to every failover.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long the other processes may still accept a member that one has refused. A process that lost
/// its disk may lead a new cluster at its old address while the others hold an election.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);

/// Pause after a refusal, which lasts until an operator acts.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// A session that a leader has accepted. It ends when `stream` is dropped.
pub(super) struct Session {
    pub open: Open,
    pub joined: Joined,
    stream: Pin<Box<dyn Stream<Item = Result<Opened, CallError>> + Send>>,
}

/// When a search for the leader gives up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// After each process has failed at least once.
    OneRound,
    /// Only after a refusal.
    Persistent,
}

impl Shared {
    pub(super) fn with_newest_term(&self, join: &Join) -> Join {
        let known = Term(self.term.load(Ordering::Relaxed));
        Join { meta_term: join.meta_term.max(known), ..join.clone() }
    }

    /// Asks all meta processes but `except` concurrently, and joins at the first that accepts.
    pub(super) async fn find_leader(
        &self,
        join: &Join,
        search: Search,
        except: Option<&str>,
    ) -> Result<Session, ClusterError> {
        let join = &self.with_newest_term(join);
        let mut places = self.places.lock().clone();
        places.retain(|calls| Some(calls.address()) != except);
        let mut unanswered: HashSet<String> =
            places.iter().map(|calls| calls.address().to_owned()).collect();
        let attempt = |calls: ServiceClient, is_retry: bool| async move {
            if is_retry {
                sleep(RETRY_PAUSE).await;
            }
            let opened = open_session(&calls, SERVICE, join).await;
            (calls, opened)
        };
        let mut attempts = FuturesUnordered::new();
        for calls in places {
            attempts.push(attempt(calls, false));
        }
        let mut error = unavailable("its address is unknown");
        let mut refused_until = None;
        loop {
            let next = match refused_until {
                Some(until) => timeout_at(until, attempts.next()).await.ok().flatten(),
                None => attempts.next().await,
            };
            let Some((calls, opened)) = next else { return Err(error) };
            unanswered.remove(calls.address());
            match opened {
                Ok(session) => {
                    let mut places = self.places.lock();
                    if let Some(at) = places.iter().position(|it| it.address() == calls.address()) {
                        places[..=at].rotate_right(1);
                    }
                    return Ok(session);
                }
                Err(refused @ ClusterError::Refused { .. }) => {
                    error = refused;
                    refused_until.get_or_insert_with(|| Instant::now() + REFUSAL_GRACE);
                }
                Err(_) if refused_until.is_some() => attempts.push(attempt(calls, true)),
                Err(other) => {
                    error = other;
                    if search == Search::Persistent || !unanswered.is_empty() {
                        attempts.push(attempt(calls, true));
                    }
                }
            }
        }
    }

    /// Searches until a leader accepts the member.
    async fn rejoin(&self, join: &Join, except: Option<&str>) -> Session {
        let has_place = self.places.lock().iter().any(|it| Some(it.address()) != except);
        tokio::select! {
            biased;
            session = self.rejoin_directly(join, except), if has_place => session,
            session = self.rejoin_by_relay(join) => session,
        }
    }

    async fn rejoin_directly(&self, join: &Join, except: Option<&str>) -> Session {
        loop {
            let n_places = self.places.lock().len();
            let found = tokio::select! {
                biased;
                found = self.find_leader(join, Search::Persistent, except) => found,
                () = self.await_new_place(join, n_places) => continue,
            };
            match found {
                Ok(session) => return session,
                Err(error) => tracing::error!(%error, "could not rejoin the cluster; retrying"),
            }
            sleep(REFUSED_PAUSE).await;
        }
    }

    /// Returns a session with another leader, once the process behind `open` has fallen silent.
    async fn await_failover(&self, join: &Join, open: &Open) -> Session {
        loop {
            sleep(HEARTBEAT).await;
            let has_others = self.places.lock().len() > 1 || !self.relays(join).is_empty();
            let has_elections = self.replicas.lock().iter().any(|it| it.votes);
            if !has_others && !has_elections || open.heartbeat().await {
                continue;
            }
            self.is_silent.store(true, Ordering::Relaxed);
            let recovered = async {
                while !open.heartbeat().await {
                    sleep(RETRY_PAUSE).await;
                }
            };
            tokio::select! {
                biased;
                session = self.rejoin(join, Some(open.calls.address())) => return session,
                () = recovered => self.is_silent.store(false, Ordering::Relaxed),
            }
        }
    }

    /// Repeats the member's reports, which a new session does not have. Returns true on success.
    async fn repeat_reports(&self, open: &Open) -> bool {
        let said = *self.said.lock();
        for report in [Some(Report::Catalog(said.catalog)), said.state].into_iter().flatten() {
            if let Err(error) = open.ask::<_, ()>("report", report, Duration::ZERO).await {
                tracing::debug!(%error, "could not repeat a report to the meta process");
                return false;
            }
        }
        true
    }
}

impl Open {
    /// Returns whether the process answers in time and still has its lease.
    async fn heartbeat(&self) -> bool {
        // Every release has this method, and it changes nothing.
        let answer = self.ask::<_, bool>("holds", LockId(0), Duration::ZERO);
        matches!(timeout(HEARTBEAT, answer).await, Ok(Ok(_)))
    }
}

pub(super) async fn open_session(
    calls: &ServiceClient,
    service: &'static str,
    join: &Join,
) -> Result<Session, ClusterError> {
    let opening = async {
        let stream = calls.streaming::<Join, Opened>(service, "session", join, JOIN_WAIT);
        let mut stream = stream.await.map_err(failed)?;
        let opened = stream.next().await.ok_or_else(|| unavailable("it ended the connection"))?;
        let (session, joined) = opened.map_err(failed)?.map_err(leader_lost)?;
        let open = Open { calls: calls.clone(), service, session };
        Ok(Session { open, joined, stream: Box::pin(stream) })
    };
    timeout(JOIN_WAIT, opening).await.map_err(|_| unavailable("the request timed out"))?
}

/// Replaces the session whenever it ends or its leader is replaced. Runs until it is aborted.
pub(super) async fn keep(shared: Arc<Shared>, mut join: Join, mut session: Session) {
    join.cluster = Some(session.joined.cluster);
    join.member = Some(session.joined.member);
    let mut has_reported = true;
    loop {
        let Session { open, mut stream, .. } = session;
        let reporting = async {
            while !has_reported && !shared.repeat_reports(&open).await {
                sleep(HEARTBEAT).await;
            }
            std::future::pending().await
        };
        let successor = tokio::select! {
            biased;
            // After its first item, the stream only ends.
            end = stream.next() => {
                tracing::info!(?end, "lost the connection to the meta process");
                None
            }
            successor = shared.await_failover(&join, &open) => Some(successor),
            direct = shared.rejoin_directly(&join, None), if open.service == RELAY => Some(direct),
            never = reporting => never,
        };
        // Fails the calls that are in flight.
        shared.session.send_replace(None);
        shared.is_silent.store(true, Ordering::Relaxed);
        drop(stream);
        session = match successor {
            Some(successor) => successor,
            None => {
                sleep(RETRY_PAUSE).await;
                shared.rejoin(&join, None).await
            }
        };
        tracing::info!(address = session.open.calls.address(), "rejoined at the meta leader");
        shared.is_silent.store(false, Ordering::Relaxed);
        has_reported = shared.repeat_reports(&session.open).await;
        shared.session.send_replace(Some(session.open.clone()));
    }
}
