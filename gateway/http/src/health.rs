//! Health checks over HTTP, with the paths of Patroni's REST API.
//!
//! The answer is 200 or 503 with one line of JSON. While the process starts or stops, only
//! `/liveness` and `/patroni` answer 200.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cortex_cluster::{catalog::CatalogStore, clock::now_micros};
use cortex_session::settings::parse_bytes;
use cortex_shard_api::{ShardId, client::ShardClient, replica::ReplicaRole};
use cortex_system_catalog::monitoring::Monitoring;
use futures::future::join_all;
use hyper::{Method, Request, StatusCode, body::Incoming};
use parking_lot::Mutex;

use super::{
    reply::{self, Reply},
    request_key::RequestKeys,
};

/// Timeout for responses from shards.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A follower that has not heard from its leader for this long does not count as a standby.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Returns the replicas that a shard or meta process has open.
pub(crate) type Replicas = dyn Fn() -> Vec<Arc<dyn ShardClient>> + Send + Sync;

/// The running process that the checks describe.
#[derive(Clone)]
pub enum Subject {
    Gateway(Arc<Monitoring>),
    Node(Arc<Replicas>),
}

/// The replicas of a gateway's process, under `cortexdb node`.
pub struct NodeHealth {
    pub replicas: Arc<Replicas>,
    /// True once they vote and have caught up, until the node is decommissioned.
    pub is_ready: Arc<AtomicBool>,
}

#[derive(Default)]
pub struct Health {
    subject: Mutex<Option<Subject>>,
    pub node: OnceLock<NodeHealth>,
    /// Outlasts `subject`, because a gateway still runs requests while its health checks fail.
    pub(crate) request_keys: RequestKeys,
}

#[derive(Default)]
struct Status {
    /// It can serve some requests.
    is_running: bool,
    /// A node whose replicas are not ready, or which cannot reach the meta leader.
    is_unready: bool,
    /// A gateway takes writes for every shard and the catalog; another process leads a shard.
    is_primary: bool,
    /// Like `is_primary`, without the catalog.
    serves_rows: bool,
    /// A gateway takes writes for the first shard: the home shard, unless that was removed.
    is_partly_primary: bool,
    /// The bytes that a standby gateway or a follower lags, if it is one and hears its leader.
    lag: Option<u64>,
    is_standby: bool,
}

impl Health {
    pub fn set(&self, subject: Option<Subject>) {
        if let Some(Subject::Gateway(gateway)) = &subject {
            self.request_keys.open(&gateway.store);
        }
        *self.subject.lock() = subject;
    }

    pub fn subject(&self) -> Option<Subject> {
        self.subject.lock().clone()
    }

    pub(crate) async fn answer(&self, request: Request<Incoming>) -> Reply {
        let (path, query) = (request.uri().path(), request.uri().query());
        // Liveness must not wait for shards.
        let status = match self.subject() {
            Some(Subject::Gateway(gateway)) if path == "/liveness" => {
                Status { is_standby: gateway.store.cluster().is_standby(), ..Status::default() }
            }
            Some(Subject::Gateway(gateway)) => {
                gateway_status(&gateway.store, self.node.get()).await
            }
            Some(Subject::Node(replicas)) => node_status(replicas()).await,
            None => Status::default(),
        };
        let is_read = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
        let code = if is_read { status.code(path, query) } else { StatusCode::METHOD_NOT_ALLOWED };
        let role = if status.is_standby { "replica" } else { "primary" };
        let is_running = code == StatusCode::OK && (status.is_running || path != "/patroni");
        let state = if is_running { "running" } else { "unavailable" };
        let body = format!("{{\"state\": \"{state}\", \"role\": \"{role}\"}}\n");
        reply::whole(code, reply::JSON, body)
    }
}

impl Status {
    fn code(&self, path: &str, query: Option<&str>) -> StatusCode {
        let Some(lag_max) = lag_max(query) else { return StatusCode::BAD_REQUEST };
        let is_replica = self.is_standby && self.lag.is_some_and(|lag| lag <= lag_max);
        let allows_partial = query.unwrap_or_default().split('&').any(|pair| pair == "partial");
        let is_primary = self.is_primary || (allows_partial && self.is_partly_primary);
        let is_ok = match path {
            "/" | "/primary" | "/read-write" | "/leader" | "/master" => is_primary,
            "/replica" | "/async" | "/asynchronous" => is_replica,
            "/read-only" => is_primary || self.serves_rows || is_replica,
            "/read-only-sync" | "/read-only-quorum" => is_primary || self.serves_rows,
            // No standby is guaranteed to have every commit, and no cluster follows another.
            "/sync" | "/synchronous" | "/quorum" | "/standby-leader" => false,
            "/health" => self.is_running,
            "/readiness" => self.is_running && !self.is_unready,
            "/liveness" | "/patroni" => true,
            _ => return StatusCode::NOT_FOUND,
        };
        if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
    }
}

async fn gateway_status(store: &CatalogStore, node: Option<&NodeHealth>) -> Status {
    let is_standby = store.cluster().is_standby();
    let probes = store.data_shards().into_iter().map(|id| async move {
        let Ok(shard) = store.shard(id) else { return (id, None) };
        (id, probe(&*shard).await)
    });
    // Without the meta leader, the gateway misses schema changes and failovers.
    let meta = async { probe(&*store.shard(ShardId::META).ok()?).await };
    let (shards, meta) = tokio::join!(join_all(probes), meta);
    let leads = |probe: &Option<Probe>| !is_standby && probe.as_ref().is_some_and(|it| it.leads);
    let serves_rows = !shards.is_empty() && shards.iter().all(|(_, probe)| leads(probe));
    let mut lags = shards.iter().map(|(_, probe)| probe.as_ref()?.lag);
    Status {
        is_running: shards.iter().any(|(_, probe)| leads(probe) || is_standby && probe.is_some()),
        is_unready: node.is_some_and(|it| !it.is_ready.load(Ordering::Relaxed) || !leads(&meta)),
        is_primary: serves_rows && leads(&meta),
        serves_rows,
        is_partly_primary: shards.first().is_some_and(|(_, probe)| leads(probe)),
        lag: lags.try_fold(0, |most, lag| Some(most.max(lag?))),
        is_standby,
    }
}

async fn node_status(replicas: Vec<Arc<dyn ShardClient>>) -> Status {
    let probes = join_all(replicas.iter().map(|replica| probe(&**replica))).await;
    let is_primary = probes.iter().flatten().any(|probe| probe.leads);
    let lag = probes.iter().try_fold(0, |most, probe| Some(most.max(probe.as_ref()?.lag?)));
    Status {
        is_running: probes.iter().all(Option::is_some),
        is_unready: false,
        is_primary,
        serves_rows: is_primary,
        is_partly_primary: is_primary,
        lag: lag.filter(|_| !probes.is_empty()),
        is_standby: !is_primary,
    }
}

/// The state of a replica that answers and has not failed.
struct Probe {
    leads: bool,
    /// `None` for a follower that has not heard from its leader lately.
    lag: Option<u64>,
}

async fn probe(shard: &dyn ShardClient) -> Option<Probe> {
    let ask = async {
        shard.status().await.ok().filter(|status| status.poisoned.is_none())?;
        let status = shard.replica_status().await.ok()?;
        if status.role != ReplicaRole::Follower {
            // A leader that has lost its quorum fails this check of its lease.
            let leads = shard.confirm_lead(Duration::ZERO).await.is_ok();
            return Some(Probe { leads, lag: leads.then_some(0) });
        }
        let is_recent = |seen: i64| now_micros() - seen <= SILENCE_MAX.as_micros() as i64;
        let leader = status.leader.filter(|leader| is_recent(leader.seen_micros));
        let lag = leader.map(|it| it.place.lsn.0.saturating_sub(status.progress.applied.lsn.0));
        Some(Probe { leads: false, lag })
    };
    tokio::time::timeout(WAIT_MAX, ask).await.ok()?
}

/// Parses the allowed lag in bytes, as in `lag=16MB`. Returns `None` for an invalid size.
fn lag_max(query: Option<&str>) -> Option<u64> {
    let lag = query.unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("lag="));
    let Some(lag) = lag else { return Some(u64::MAX) };
    match lag {
        "0" => Some(0),
        lag => parse_bytes(lag, "B").map(|bytes| bytes as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_is_a_size() {
        assert_eq!(lag_max(None), Some(u64::MAX));
        assert_eq!(lag_max(Some("x=1&lag=16MB")), Some(16 << 20));
        assert_eq!(lag_max(Some("lag=1048576")), Some(1 << 20));
        assert_eq!(lag_max(Some("lag=much")), None);
    }
}
