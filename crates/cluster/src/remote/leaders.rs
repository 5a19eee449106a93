//! Confirms and finds the leaders of shards while the meta service cannot record them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cortex_shard_api::cluster::{Identity, MemberState, Members};
use cortex_shard_rpc::{ClientConfig, Service, ServiceClient};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{ANSWER_WAIT, RemoteMeta};
use crate::leaders::{Leader, UnrecordedLeaders};

const SERVICE: &str = "cortexdb.Leaders";

/// Duration of a long poll. It can delay the shutdown of the polled process.
const POLL_WAIT: Duration = Duration::from_secs(1);

const TICK: Duration = Duration::from_millis(250);

/// A switchover of the meta leader is shorter, and an election is longer.
const META_SILENCE_MIN: Duration = Duration::from_millis(250);

/// A failover through the meta service is shorter, and should open no further connections.
const LEADERLESS_MIN: Duration = Duration::from_millis(2500);

/// Returns a number that each election changes.
fn sum_of_terms(leaders: &[Leader]) -> u64 {
    leaders.iter().fold(0, |sum, it| sum.wrapping_add(it.term.0))
}

/// Returns the service of a process with replicas. `members` is `None` until it has joined.
pub fn serve_leaders(
    cluster: Identity,
    members: impl Fn() -> Option<watch::Receiver<Arc<Members>>> + Clone + Send + Sync + 'static,
) -> Service {
    let members = move |asked: Identity| members().filter(|_| asked == cluster);
    let listed = members.clone();
    Service::new(SERVICE)
        .unary("confirm", move |(cluster, leader): (Identity, Leader)| {
            std::future::ready(
                members(cluster).is_some_and(|it| leader.is_confirmed_by(&it.borrow())),
            )
        })
        .unary("list", move |(cluster, known): (Identity, u64)| {
            let members = listed(cluster);
            async move {
                let mut members = members?;
                let changed = members.wait_for(|it| sum_of_terms(&Leader::all(it)) != known);
                if matches!(timeout(POLL_WAIT, changed).await, Ok(Err(_))) {
                    return None;
                }
                Some(Leader::all(&members.borrow()))
            }
        })
}

/// Returns true if the process at `address` confirms an election.
pub async fn confirm_leader(
    address: &str,
    config: &ClientConfig,
    cluster: Identity,
    leader: &Leader,
) -> bool {
    let Ok(peer) = ServiceClient::new(address, config) else { return false };
    peer.unary(SERVICE, "confirm", &(cluster, leader), ANSWER_WAIT).await.unwrap_or(false)
}

impl RemoteMeta {
    /// Returns a task that polls the voters of each shard whose leader the meta service does not
    /// provide. It ends when `members` returns `None`.
    pub fn search_leaders<M>(
        &self,
        cluster: Identity,
        members: M,
        found: Arc<UnrecordedLeaders>,
    ) -> impl Future<Output = ()> + use<M>
    where
        M: Fn() -> Option<Arc<Members>> + Clone + Send + Sync + 'static,
    {
        let shared = self.shared.clone();
        async move {
            let (mut polls, mut since) = (BTreeMap::new(), BTreeMap::new());
            while let Some(known) = members() {
                let is_silent = shared.is_silent.load(Ordering::Relaxed);
                let limit = if is_silent { META_SILENCE_MIN } else { LEADERLESS_MIN };
                let (earlier, mut addresses) = (std::mem::take(&mut since), BTreeSet::new());
                let down =
                    known.replicas.iter().filter(|it| it.leads && it.state == MemberState::Down);
                let leaderless = BTreeSet::from_iter(down.map(|it| it.shard));
                for Leader { shard, .. } in Leader::all(&known) {
                    let voters = || known.replicas_of(shard).filter(|it| it.votes);
                    if is_silent || found.contains(shard) || leaderless.contains(&shard) {
                        let begun = earlier.get(&shard).copied().unwrap_or_else(Instant::now);
                        since.insert(shard, begun);
                        if begun.elapsed() >= limit {
                            addresses.extend(voters().map(|it| it.address.clone()));
                        }
                    }
                }
                polls.retain(|address, _| addresses.remove(address));
                for address in addresses {
                    if let Ok(peer) = ServiceClient::new(&address, &shared.config) {
                        let task =
                            tokio::spawn(poll(peer, cluster, members.clone(), found.clone()));
                        polls.insert(address, AbortOnDropHandle::new(task));
                    }
                }
                sleep(TICK).await;
            }
        }
    }
}

async fn poll(
    peer: ServiceClient,
    cluster: Identity,
    members: impl Fn() -> Option<Arc<Members>>,
    found: Arc<UnrecordedLeaders>,
) {
    let mut known = 0_u64;
    loop {
        let answer = peer
            .unary::<_, Option<Vec<Leader>>>(SERVICE, "list", &(cluster, known), ANSWER_WAIT)
            .await;
        let (Ok(Some(leaders)), Some(members)) = (answer, members()) else {
            sleep(TICK).await;
            continue;
        };
        known = sum_of_terms(&leaders);
        leaders.into_iter().filter(|it| it.supersedes(&members)).for_each(|it| found.add(it));
    }
}
