//! Status of the other meta processes. A task polls each of them, so no decision waits for a
//! silent process.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cortex_shard_api::{ShardId, client::ShardClient, replica::ReplicaStatus};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::RemoteShards;

/// Interval between polls while this process hears no leader.
const URGENT_INTERVAL: Duration = Duration::from_millis(40);

/// Interval between polls otherwise.
const INTERVAL: Duration = Duration::from_millis(500);

/// A process that has not answered for this long is unreachable.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// A reachable meta process.
#[derive(Clone)]
pub(super) struct Peer {
    pub address: String,
    pub client: Arc<dyn ShardClient>,
    pub status: ReplicaStatus,
    pub seen: Instant,
}

/// Cache of the last answer from each address.
pub(super) struct Peers {
    shared: Arc<Shared>,
    tasks: Mutex<BTreeMap<String, AbortOnDropHandle<()>>>,
}

struct Shared {
    remote: RemoteShards,
    answers: Mutex<BTreeMap<String, Peer>>,
    is_urgent: AtomicBool,
}

impl Peers {
    pub fn new(remote: RemoteShards) -> Peers {
        let shared = Shared { remote, answers: Mutex::default(), is_urgent: AtomicBool::new(true) };
        Peers { shared: Arc::new(shared), tasks: Mutex::default() }
    }

    /// Polls these addresses from now on; more often if `is_urgent`.
    pub fn watch(&self, addresses: BTreeSet<String>, is_urgent: bool) {
        self.shared.is_urgent.store(is_urgent, Ordering::Relaxed);
        let mut tasks = self.tasks.lock();
        tasks.retain(|address, _| addresses.contains(address));
        self.shared.answers.lock().retain(|address, _| addresses.contains(address));
        for address in addresses {
            let task = || tokio::spawn(poll(self.shared.clone(), address.clone()));
            tasks.entry(address.clone()).or_insert_with(|| AbortOnDropHandle::new(task()));
        }
    }

    /// Returns the polled addresses.
    pub fn addresses(&self) -> BTreeSet<String> {
        self.tasks.lock().keys().cloned().collect()
    }

    /// Returns the processes that have answered lately.
    pub fn reachable(&self) -> Vec<Peer> {
        let answers = self.shared.answers.lock();
        answers.values().filter(|peer| peer.seen.elapsed() < SILENCE_MAX).cloned().collect()
    }
}

async fn poll(shared: Arc<Shared>, address: String) {
    let mut client: Arc<dyn ShardClient> = shared.remote.client(ShardId::META, &address);
    loop {
        match timeout(SILENCE_MAX, client.replica_status()).await {
            Ok(Ok(status)) => {
                let (client, seen) = (client.clone(), Instant::now());
                let peer = Peer { address: address.clone(), client, status, seen };
                shared.answers.lock().insert(address.clone(), peer);
            }
            Ok(Err(_)) => drop(shared.answers.lock().remove(&address)),
            // The connection may hang long after a partition has ended.
            Err(_) => client = shared.remote.client(ShardId::META, &address),
        }
        let polled = Instant::now();
        sleep(URGENT_INTERVAL).await;
        while polled.elapsed() < INTERVAL && !shared.is_urgent.load(Ordering::Relaxed) {
            sleep(2 * URGENT_INTERVAL).await;
        }
    }
}
