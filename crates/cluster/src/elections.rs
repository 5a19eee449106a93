//! Waiting for elections on a gateway.
//!
//! A request that finds no leader is retried for up to `ELECTION_WAIT`, if the replicas elect one.
//! Without a quorum no election can succeed, so the request fails with 58000 as soon as that is
//! known. Dropping the future cancels the wait.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use cortex_async_impl::async_impl;
use cortex_errors::{PgError, SqlState, client::LOST_QUORUM_HINT};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    client::{MetaWrite, ShardClient},
    cluster::{ClusterError, Members},
    ids::Term,
};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, promotion::ANSWER_WAIT};

/// Longest wait for a leader. An election takes less than 2 s on an idle machine.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

/// Longest wait of a starting process for a cluster that it has already joined.
const START_WAIT: Duration = Duration::from_secs(60);

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Pause between two counts of the reachable meta processes.
const COUNT_PAUSE: Duration = Duration::from_millis(500);

/// The meta service answers the gateway's poll for members more often than this.
const CONTACT_MAX: Duration = Duration::from_secs(3);

/// Time that processes need to rejoin a new meta leader, which shows them as down until then.
const REJOIN_WAIT: Duration = Duration::from_secs(2);

/// A gateway's view of the meta processes.
#[derive(Debug, Default)]
pub(super) struct MetaContact(Mutex<Contact>);

#[derive(Debug, Default)]
struct Contact {
    /// Time of the last answer; `None` after a failure.
    answered: Option<Instant>,
    term: Term,
    failed_over: Option<Instant>,
    /// Clients of the voters, by address.
    voters: BTreeMap<String, Arc<dyn ShardClient>>,
}

impl MetaContact {
    pub(super) fn note_answer(&self, members: &Members) {
        let term = members.replicas_of(ShardId::META).map(|it| it.term).max().unwrap_or_default();
        let (mut contact, now) = (self.0.lock(), Instant::now());
        contact.answered = Some(now);
        if term > contact.term {
            contact.failed_over = (contact.term != Term(0)).then_some(now);
            contact.term = term;
        }
    }

    pub(super) fn note_failure(&self) {
        self.0.lock().answered = None;
    }

    /// Returns whether a process that is shown as down may only not have rejoined yet.
    pub(super) fn are_members_rejoining(&self) -> bool {
        self.0.lock().failed_over.is_some_and(|since| since.elapsed() < REJOIN_WAIT)
    }

    pub(super) fn is_answering(&self) -> bool {
        self.0.lock().answered.is_some_and(|since| since.elapsed() < CONTACT_MAX)
    }
}

impl Cluster {
    /// Runs a request to the meta service or the meta shard. Drops it and fails if the service is
    /// silent and most of its voters are unreachable.
    pub(crate) async fn unless_meta_quorum_is_lost<T>(
        &self,
        request: impl Future<Output = T>,
    ) -> Result<T, ShardError> {
        let lost = async {
            loop {
                sleep(COUNT_PAUSE).await;
                if !self.contact.is_answering() && !self.reaches_meta_quorum().await {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            answer = request => Ok(answer),
            () = lost, if self.elects(ShardId::META) => Err(ShardError::Unavailable {
                shard: ShardId::META,
                reason: "it has lost its quorum: most meta processes are unreachable".to_owned(),
            }),
        }
    }

    async fn reaches_meta_quorum(&self) -> bool {
        let mut asked = FuturesUnordered::new();
        for voter in self.meta_voters() {
            asked.push(async move { timeout(ANSWER_WAIT, voter.replica_status()).await });
        }
        let (n_voters, mut n_reached) = (asked.len(), 0);
        while let Some(answer) = asked.next().await {
            n_reached += usize::from(matches!(answer, Ok(Ok(_))));
            if 2 * n_reached > n_voters {
                return true;
            }
        }
        n_voters == 0
    }

    fn meta_voters(&self) -> Vec<Arc<dyn ShardClient>> {
        let members = self.members();
        let mut contact = self.contact.0.lock();
        let mut cached = std::mem::take(&mut contact.voters);
        for voter in members.replicas_of(ShardId::META).filter(|it| it.votes) {
            let connect = || self.replica(ShardId::META, &voter.address).ok();
            if let Some(client) = cached.remove(&voter.address).or_else(connect) {
                contact.voters.insert(voter.address.clone(), client);
            }
        }
        contact.voters.values().cloned().collect()
    }

    /// Returns whether a new leader can end this error: after a switchover, or by an election.
    fn expects_leader(&self, shard: ShardId, error: &ShardError) -> bool {
        match error {
            ShardError::NotLeader { .. } => true,
            ShardError::Unavailable { .. } => self.elects(shard),
            _ => false,
        }
    }

    /// Sends a request to the meta service, and retries it during an election.
    pub(super) async fn ask_meta_service<T, F>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, ClusterError>
    where
        F: Future<Output = Result<T, ClusterError>>,
    {
        let is_transient = |error: &ClusterError| {
            matches!(error, ClusterError::Unavailable { .. }) && self.elects(ShardId::META)
        };
        self.unless_meta_quorum_is_lost(retry(ELECTION_WAIT, request, is_transient)).await?
    }

    /// Like `ask_meta_service`, for the meta shard.
    pub(super) async fn ask_meta_shard<T, F>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, ShardError>
    where
        F: Future<Output = Result<T, ShardError>>,
    {
        let is_transient = |error: &ShardError| self.expects_leader(ShardId::META, error);
        let retried = retry(ELECTION_WAIT, request, is_transient);
        self.unless_meta_quorum_is_lost(retried).await?.map_err(after_waiting)
    }

    /// Returns the client of a shard once its leader serves. Schema changes call this first,
    /// because they cannot be retried like other statements.
    pub async fn led_shard(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, PgError> {
        let client = self.shards.get(shard)?;
        if !self.is_replicated(shard) || self.is_standby() {
            return Ok(client);
        }
        let is_transient = |error: &ShardError| {
            self.expects_leader(shard, error) && self.missing_voters(shard).is_none()
        };
        let led = retry(ELECTION_WAIT, || client.confirm_lead(Duration::ZERO), is_transient);
        let error = match timeout(ELECTION_WAIT, led).await {
            Ok(Ok(_)) => return Ok(client),
            Ok(Err(error)) => error,
            Err(_elapsed) => ShardError::NotLeader { shard },
        };
        let lost = match self.lost_quorum(shard) {
            None => Box::pin(self.observed_lost_quorum(&[shard])).await,
            lost => lost,
        };
        Err(match lost {
            Some(lost) => PgError::new(SqlState::SYSTEM_ERROR, lost).with_hint(LOST_QUORUM_HINT),
            None => after_waiting(error).into(),
        })
    }
}

/// Retries a request for up to `limit` after its first transient error.
async fn retry<T, E, F>(
    limit: Duration,
    request: impl Fn() -> F,
    is_transient: impl Fn(&E) -> bool,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut until = None;
    loop {
        match request().await {
            Err(error) if is_transient(&error) => {
                if Instant::now() >= *until.get_or_insert_with(|| Instant::now() + limit) {
                    return Err(error);
                }
            }
            answer => return answer,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Retries a step of a starting process while the meta processes have no leader.
pub async fn retry_at_start<T, F>(step: impl Fn() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<T, PgError>>,
{
    let done = retry(START_WAIT, step, is_failover).await;
    done.map_err(|error| anyhow::anyhow!("{error}"))
}

/// Returns whether a failover can cause this error.
pub(crate) fn is_failover(error: &PgError) -> bool {
    use SqlState as Code;
    [Code::SYSTEM_ERROR, Code::SERIALIZATION_FAILURE, Code::STATEMENT_COMPLETION_UNKNOWN]
        .contains(&error.code)
}

/// Turns 40001 into 58000: an immediate retry by the client would not help either.
fn after_waiting(error: ShardError) -> ShardError {
    match error {
        ShardError::NotLeader { shard } => {
            ShardError::Unavailable { shard, reason: "it has no leader".to_owned() }
        }
        other => other,
    }
}

/// A client of the meta shard whose reads and writes wait through an election.
#[derive(Debug)]
pub struct RetryingMeta {
    cluster: Arc<Cluster>,
    meta: Arc<dyn ShardClient>,
}

impl RetryingMeta {
    pub fn client(cluster: &Arc<Cluster>) -> Result<Arc<dyn ShardClient>, PgError> {
        let meta = cluster.shards.get(ShardId::META)?;
        Ok(Arc::new(RetryingMeta { cluster: cluster.clone(), meta }))
    }
}

#[async_impl]
impl ShardClient for RetryingMeta {
    fn id(&self) -> ShardId {
        ShardId::META
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.meta)
    }

    async fn meta_scan(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
        self.cluster.ask_meta_shard(|| self.meta.meta_scan(prefix)).await
    }

    /// Retries only errors after which nothing was written.
    async fn meta_write(
        &self,
        guard: (Vec<u8>, Option<Vec<u8>>),
        writes: Vec<MetaWrite>,
    ) -> Result<LogIndex, ShardError> {
        let is_in_flight = &AtomicBool::new(false);
        let write = || {
            let written = self.meta.meta_write(guard.clone(), writes.clone());
            async move {
                is_in_flight.store(true, Ordering::Relaxed);
                let written = written.await;
                is_in_flight.store(false, Ordering::Relaxed);
                written
            }
        };
        match self.cluster.ask_meta_shard(write).await {
            Err(_) if is_in_flight.load(Ordering::Relaxed) => {
                Err(ShardError::OutcomeUnknown { shard: ShardId::META })
            }
            written => written,
        }
    }
}
