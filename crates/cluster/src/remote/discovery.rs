//! Finds the meta processes through any meta or shard process of the cluster.

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use cortex_shard_api::cluster::{ClusterError, Identity, Join};
use cortex_shard_rpc::{CallError, ClientConfig, Service, ServiceClient};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Shared;
use crate::replica_set::refused;

const SERVICE: &str = "cortexdb.Discovery";

/// The first protocol version with this service.
const SINCE: u32 = 14;

/// Longest time by which a frozen process delays the start of another process.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// Interval at which a process without a meta leader asks for the current meta processes.
pub const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a process names a leader that has announced itself.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(10);

/// A process's knowledge of its cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contacts {
    pub cluster: Identity,
    /// Advertised address of the process itself.
    pub address: String,
    /// Advertised addresses of all meta processes.
    pub metas: Vec<String>,
    /// The protocol version of the cluster.
    pub version: u32,
}

/// Returns the service that sends the contacts to starting processes.
pub fn serve_contacts(contacts: impl Fn() -> Contacts + Send + Sync + 'static) -> Service {
    let heard: Arc<Mutex<Option<(Contacts, Instant)>>> = Arc::default();
    let last = heard.clone();
    let answer = move |(): ()| {
        let mut ours = contacts();
        if let Some((leader, at)) = &*last.lock()
            && leader.cluster == ours.cluster
            && at.elapsed() < ANNOUNCEMENT_LIFETIME
            && !ours.metas.contains(&leader.address)
        {
            ours.metas.push(leader.address.clone());
        }
        ready(ours)
    };
    Service::new(SERVICE).unary("contacts", answer).unary("announce", move |leader: Contacts| {
        *heard.lock() = Some((leader, Instant::now()));
        ready(())
    })
}

/// Adds the address of a meta leader to the contacts of the process at `address`.
pub async fn announce_leader(
    address: &str,
    leader: &Contacts,
    config: &ClientConfig,
) -> Result<(), CallError> {
    ServiceClient::new(address, config)?.unary(SERVICE, "announce", leader, ANSWER_WAIT).await
}

/// Returns all meta addresses of `cluster` that the processes at `addresses` know.
pub async fn find_metas(
    addresses: &BTreeSet<String>,
    config: &ClientConfig,
    cluster: Identity,
) -> BTreeSet<String> {
    let places = addresses.iter().filter_map(|it| ServiceClient::new(it, config).ok()).collect();
    metas_known_to(places, Some(cluster)).await
}

async fn metas_known_to(places: Vec<ServiceClient>, cluster: Option<Identity>) -> BTreeSet<String> {
    // The first answer may be outdated, so all processes get time to answer.
    let found = ask(places, None).await.into_iter().flatten();
    found.filter(|it| Some(it.cluster) == cluster).flat_map(|it| it.metas).collect()
}

impl Shared {
    /// Returns once there are more than `n_known` places. The leader may have joined the cluster
    /// while this member was unreachable.
    pub(super) async fn await_new_place(&self, join: &Join, n_known: usize) {
        while self.places.lock().len() == n_known {
            sleep(DISCOVERY_INTERVAL).await;
            let mut asked = self.places.lock().clone();
            // All known meta processes may have been replaced.
            let other = self.replicas.lock().choose(&mut rand::rng()).map(|it| it.address.clone());
            asked.extend(other.and_then(|it| ServiceClient::new(&it, &self.config).ok()));
            for address in metas_known_to(asked, join.cluster).await {
                self.add_place(&address);
            }
        }
    }

    /// Learns the addresses of the meta processes. Returns the cluster to join, if it is known.
    pub(super) async fn discover(&self, join: &Join) -> Result<Option<Identity>, ClusterError> {
        let places = self.places.lock().clone();
        let mut answers = ask(places, join.cluster).await;
        let is_silent = answers.iter().all(|it| matches!(it, Err(CallError::Unavailable { .. })));
        if is_silent {
            let stored = self.stored.lock().clone();
            answers = ask(stored, join.cluster).await;
        }
        let has_older = answers.iter().any(|it| matches!(it, Err(CallError::Mismatch { .. })));
        let mut found: Vec<Contacts> = answers.into_iter().flatten().collect();
        found.retain(|it| join.cluster.is_none_or(|ours| ours == it.cluster));
        let Some(first) = found.first() else { return Ok(join.cluster) };
        // A process without this service cannot be in a cluster whose processes all have it.
        if join.cluster.is_none() && has_older && first.version >= SINCE {
            return Err(super::unavailable(
                "a process of --join is starting, or belongs to an older cluster",
            ));
        }
        if let Some(other) = found.iter().find(|it| it.cluster != first.cluster) {
            return Err(refused(format!(
                "could not join: {} belongs to cluster {}, and {} to cluster {}. Correct --join. If \
                 a meta process has lost its disk, start it with --join on an empty directory",
                first.address, first.cluster, other.address, other.cluster
            )));
        }
        for address in found.iter().flat_map(|it| &it.metas) {
            // A gateway that joined one process under two names would get two IDs.
            let is_listed = !is_silent && found.iter().any(|it| it.address == *address);
            if !is_listed && *address != join.address {
                self.add_place(address);
            }
        }
        Ok(Some(first.cluster))
    }
}

/// Asks processes concurrently, until all have answered or one names metas of `cluster`.
async fn ask(
    places: Vec<ServiceClient>,
    cluster: Option<Identity>,
) -> Vec<Result<Contacts, CallError>> {
    let mut asked = FuturesUnordered::new();
    for calls in places {
        asked.push(async move {
            calls.unary::<(), Contacts>(SERVICE, "contacts", &(), ANSWER_WAIT).await
        });
    }
    let mut answers = Vec::new();
    while let Some(answer) = asked.next().await {
        if answer.as_ref().is_ok_and(|it| Some(it.cluster) == cluster && !it.metas.is_empty()) {
            return vec![answer];
        }
        answers.push(answer);
    }
    answers
}
