//! Carries the session of a shard process that cannot reach the meta leader.
//!
//! Otherwise one broken link would show the process as down, and hide changes of the replicas from
//! it. Meta followers and shard processes forward its requests, over one hop. Gateways use no
//! relay, because they also read the meta shard itself.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_shard_api::{
    ShardId,
    cluster::{ClusterError, Join, LockId, Members, ReplicaChange, Report, Role},
    position::{LogPosition, PositionReport},
};
use cortex_shard_rpc::{ClientConfig, Service, ServiceClient};
use futures::{StreamExt, TryFutureExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{sleep, timeout};

use super::{
    ANSWER_WAIT, Open, Opened, SERVICE, SessionRequest, Shared, WAIT_MAX, failed,
    failover::{Session, open_session},
    unavailable,
};

pub(super) const RELAY: &str = "cortexdb.MetaRelay";

/// Pause before each round of attempts. A direct connection gets this head start.
const PAUSE: Duration = Duration::from_secs(1);

/// Relays asked in one round. It bounds the traffic of a large cluster without a meta leader.
const ASKED_MAX: usize = 8;

/// A relay's connection to the meta leader.
struct Upstream {
    leader: Box<dyn Fn() -> Option<String> + Send + Sync>,
    config: ClientConfig,
    cached: Mutex<Option<ServiceClient>>,
}

impl Upstream {
    fn client(&self) -> Result<ServiceClient, ClusterError> {
        let address = (self.leader)().ok_or_else(|| unavailable("its address is unknown"))?;
        let mut cached = self.cached.lock();
        let calls = match cached.take().filter(|it| it.address() == address) {
            Some(calls) => calls,
            None => ServiceClient::new(&address, &self.config).map_err(failed)?,
        };
        Ok(cached.insert(calls).clone())
    }

    fn forward<Q, A>(self: &Arc<Upstream>, service: Service, method: &'static str) -> Service
    where
        Q: Serialize + DeserializeOwned + Send + Sync + 'static,
        A: Serialize + DeserializeOwned + Send + 'static,
    {
        let upstream = self.clone();
        service.unary(method, move |request: SessionRequest<Q>| {
            let calls = upstream.client();
            async move {
                let open = Open { calls: calls?, service: SERVICE, session: request.session };
                // The caller's own timeout drops the request.
                open.ask::<Q, A>(method, request.ask, WAIT_MAX).await
            }
        })
    }
}

/// Returns the service that forwards the requests of shard processes to the address of `leader`.
pub fn serve_relay(
    config: ClientConfig,
    leader: Box<dyn Fn() -> Option<String> + Send + Sync>,
) -> Service {
    let upstream = Arc::new(Upstream { leader, config, cached: Mutex::default() });
    let service = upstream.forward::<Report, ()>(Service::new(RELAY), "report");
    let service = upstream.forward::<(u64, Duration), Members>(service, "members");
    let service = upstream.forward::<LockId, bool>(service, "holds");
    let service = upstream.forward::<(ShardId, ReplicaChange), ()>(service, "change_replicas");
    let service =
        upstream.forward::<PositionReport, Option<LogPosition>>(service, "record_positions");
    service.streaming("session", move |join: Join| {
        let calls = upstream.client();
        let opening = async move {
            let opened =
                calls?.streaming::<Join, Opened>(SERVICE, "session", &join, ANSWER_WAIT).await;
            Ok(opened.map_err(failed)?.map(|item| item.map_err(failed).flatten()))
        };
        opening.try_flatten_stream()
    })
}

impl Shared {
    /// Returns the meta followers, and the processes that share a shard with this shard process.
    pub(super) fn relays(&self, join: &Join) -> BTreeSet<String> {
        if !matches!(join.role, Role::Shard | Role::Node) {
            return BTreeSet::new();
        }
        let replicas = self.replicas.lock();
        let held: BTreeSet<ShardId> = replicas
            .iter()
            .filter(|it| Some(it.node.0) == join.member)
            .map(|it| it.shard)
            .collect();
        let relays = replicas.iter().filter(|it| match it.shard {
            ShardId::META => !it.leads,
            shard => held.contains(&shard) && it.address != join.address,
        });
        relays.map(|it| it.address.clone()).collect()
    }

    /// Searches until the meta leader accepts the member through a relay.
    pub(super) async fn rejoin_by_relay(&self, join: &Join) -> Session {
        loop {
            sleep(PAUSE).await;
            let join = &self.with_newest_term(join);
            let mut relays = Vec::from_iter(self.relays(join));
            relays.shuffle(&mut rand::rng());
            let mut attempts = FuturesUnordered::new();
            for address in relays.into_iter().take(ASKED_MAX) {
                attempts.push(timeout(ANSWER_WAIT, async move {
                    let calls = ServiceClient::new(&address, &self.config).map_err(failed)?;
                    open_session(&calls, RELAY, join).await
                }));
            }
            while let Some(attempt) = attempts.next().await {
                if let Ok(Ok(session)) = attempt {
                    return session;
                }
            }
        }
    }
}
