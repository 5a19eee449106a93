//! Finds the deadlocks that no single shard sees, and fails one transaction of each.
//!
//! A gateway searches only while one of its transactions may be waiting across shards. Gateways
//! that see the same waits choose the same victims, so they need no coordination.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use cortex_cluster::catalog::CatalogStore;
use cortex_errors::PgError;
use cortex_shard_api::{
    Oid, ShardId, TxnId,
    client::{RequestContext, TableLock},
    cross_shard,
};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// A deadlock must be found well before its waits time out.
const SEARCHES_PER_TIMEOUT: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// An unresponsive shard delays a search by so much at first.
const ANSWER_WAIT: Duration = Duration::from_millis(250);

/// Stands for this gateway's table locks. Their waits have a ticket in place of a time.
const GATEWAY: ShardId = ShardId::META;

/// A lock wait and one of the transactions that block it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Edge {
    txn: TxnId,
    shard: ShardId,
    since_micros: i64,
    blocker: TxnId,
}

#[derive(Debug)]
pub(crate) struct DeadlockDetector {
    store: Arc<CatalogStore>,
    /// The start of the last search. One search serves all waiting sessions.
    searched_at: Mutex<Option<Instant>>,
}

impl DeadlockDetector {
    pub fn new(store: Arc<CatalogStore>) -> Arc<DeadlockDetector> {
        Arc::new(DeadlockDetector { store, searched_at: Mutex::default() })
    }

    /// Awaits the answer to a request that may wait for a lock.
    pub async fn watch<F: Future>(&self, context: &RequestContext, answer: F) -> F::Output {
        match context.lock_timeout.filter(|_| context.waits_across_shards) {
            Some(limit) => self.search_during(limit, answer).await,
            None => answer.await,
        }
    }

    /// Takes a table lock on the gateway. Its holders may be waiting on shards.
    pub async fn lock_table(
        &self,
        txn: TxnId,
        table: Oid,
        lock: TableLock,
        limit: Option<Duration>,
    ) -> Result<(), PgError> {
        if self.store.locks().try_lock(txn, table, lock) {
            return Ok(());
        }
        self.watch_table(self.store.locks().lock(txn, table, lock, limit)).await
    }

    /// Awaits a table lock. Such waits are long, so the searches are rare.
    pub async fn watch_table<F: Future>(&self, locked: F) -> F::Output {
        // Every write contains this future, and few wait.
        Box::pin(self.search_during(PAUSE_MAX * SEARCHES_PER_TIMEOUT, locked)).await
    }

    /// Searches until the answer arrives. `limit` is the timeout of lock waits across shards.
    pub async fn search_during<F: Future>(&self, limit: Duration, answer: F) -> F::Output {
        tokio::select! {
            biased;
            answer = answer => answer,
            never = self.search_repeatedly(limit) => match never {},
        }
    }

    fn search_repeatedly(&self, limit: Duration) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            let begun = Instant::now();
            loop {
                let age = begun.elapsed();
                let pause = (limit.max(age) / SEARCHES_PER_TIMEOUT).clamp(PAUSE_MIN, PAUSE_MAX);
                sleep(pause).await;
                if self.store.cluster().supports(cross_shard::SINCE) && self.take_turn(pause / 2) {
                    // A wait without a timeout must also be found on a slow network.
                    let patience = ANSWER_WAIT + age / SEARCHES_PER_TIMEOUT;
                    // The search serves other sessions too, so it must outlast this request.
                    tokio::spawn(search(self.store.clone(), patience));
                }
            }
        })
    }

    fn take_turn(&self, interval: Duration) -> bool {
        let mut searched_at = self.searched_at.lock();
        let is_due = searched_at.is_none_or(|it| it.elapsed() >= interval);
        if is_due {
            *searched_at = Some(Instant::now());
        }
        is_due
    }
}

async fn search(store: Arc<CatalogStore>, patience: Duration) {
    let shards = &store.cluster().shards;
    let all = shards.all().keys().copied().chain([GATEWAY]).collect();
    let edges = edges_on(&store, all, patience).await;
    let cycles = deadlocks(&edges);
    // The shards answer at different times. Only waits that last have existed together.
    let involved = cycles.iter().flatten().map(|it| it.shard).collect();
    let lasting = edges_on(&store, involved, patience).await;
    let mut waits = BTreeMap::new();
    for cycle in cycles.iter().filter(|cycle| cycle.iter().all(|it| lasting.contains(it))) {
        // A victim that waits on several shards might not read the error of a single one.
        for wait in edges.iter().filter(|it| it.txn == cycle[0].txn && it.shard != GATEWAY) {
            let txns = Vec::from_iter(cycle.iter().map(|it| it.txn));
            waits.insert((wait.txn, wait.shard, wait.since_micros), txns);
        }
    }
    let end = |((_, shard, since_micros), txns)| async move {
        shards.get(shard).ok()?.end_deadlock(txns, since_micros).await.ok()
    };
    // After a failure, the next search finds the deadlock again.
    let _ = timeout(patience, join_all(waits.into_iter().map(end))).await;
}

/// Returns the waits on those of the shards that answer.
async fn edges_on(
    store: &CatalogStore,
    mut asked: BTreeSet<ShardId>,
    patience: Duration,
) -> BTreeSet<Edge> {
    let ask = |shard| async move {
        let client = store.cluster().shards.get(shard).ok()?;
        Some((shard, timeout(patience, client.firm_lock_waits()).await.ok()?.ok()?))
    };
    let mut edges = BTreeSet::new();
    if asked.remove(&GATEWAY) {
        for (txn, ticket, blockers) in store.locks().firm_waits() {
            let edge = |blocker| Edge { txn, shard: GATEWAY, since_micros: ticket as i64, blocker };
            edges.extend(blockers.into_iter().map(edge));
        }
    }
    for (shard, waits) in join_all(asked.into_iter().map(ask)).await.into_iter().flatten() {
        for wait in waits {
            let (txn, since_micros) = (wait.txn, wait.since_micros);
            let edge = |blocker| Edge { txn, shard, since_micros, blocker };
            edges.extend(wait.blockers.into_iter().map(edge));
        }
    }
    edges
}

/// Returns cycles that begin with their victims. Of overlapping cycles, some may be missing.
fn deadlocks(edges: &BTreeSet<Edge>) -> Vec<Vec<Edge>> {
    let mut open: BTreeMap<TxnId, Vec<Edge>> = BTreeMap::new();
    edges.iter().for_each(|edge| open.entry(edge.txn).or_default().push(*edge));
    let (mut path, mut cycles) = (Vec::<Edge>::new(), Vec::new());
    while let Some(txn) = path.last().map(|it| it.blocker).or_else(|| open.keys().next().copied()) {
        if let Some(start) = path.iter().position(|it| it.txn == txn) {
            let cycle = victim_first(path.split_off(start), &BTreeMap::new());
            open.remove(&cycle[0].txn);
            cycles.push(cycle);
        } else if let Some(edge) = open.get(&txn).and_then(|it| it.last()) {
            path.push(*edge);
        } else {
            open.remove(&txn);
            path.pop().and_then(|dead_end| open.get_mut(&dead_end.txn)?.pop());
        }
    }
    let mut counts = BTreeMap::new();
    cycles.iter().flatten().for_each(|it| *counts.entry(it.txn).or_default() += 1);
    cycles.into_iter().map(|it| victim_first(it, &counts)).collect()
}

/// The victim waits on a shard and is awaited elsewhere. Any other may only be ahead in a queue,
/// and the deadlock would outlast it. The number of cycles decides next, and then the highest ID.
fn victim_first(mut cycle: Vec<Edge>, counts: &BTreeMap<TxnId, usize>) -> Vec<Edge> {
    let n = cycle.len();
    let rank = |at: &usize| {
        (
            cycle[*at].shard != GATEWAY,
            cycle[*at].shard != cycle[(at + n - 1) % n].shard,
            counts.get(&cycle[*at].txn),
            cycle[*at].txn,
        )
    };
    let victim = (0..n).max_by_key(rank).unwrap_or(0);
    cycle.rotate_left(victim);
    cycle
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each wait has a transaction, a shard and a blocker.
    fn victims(waits: &[(u64, u8, u64)]) -> Vec<u64> {
        let edges = waits.iter().map(|&(txn, shard, blocker)| Edge {
            txn: TxnId(txn),
            shard: ShardId(shard.into()),
            since_micros: 0,
            blocker: TxnId(blocker),
        });
        deadlocks(&edges.collect()).iter().map(|it| it[0].txn.0).collect()
    }

    #[test]
    fn each_cycle_has_one_victim() {
        assert!(victims(&[(1, 1, 2), (1, 1, 3), (2, 2, 3), (3, 3, 4)]).is_empty());
        assert_eq!(victims(&[(0, 1, 2), (1, 1, 2), (2, 2, 3), (3, 3, 1), (9, 1, 2)]), [3]);
        assert_eq!(victims(&[(1, 1, 2), (2, 2, 1), (2, 2, 4), (3, 1, 4), (4, 2, 3)]), [4, 2]);
    }

    #[test]
    fn cycles_share_a_victim() {
        assert_eq!(victims(&[(1, 1, 2), (1, 1, 3), (2, 2, 1), (3, 2, 1)]), [1, 1]);
    }

    #[test]
    fn waiter_ahead_in_a_queue_is_spared() {
        assert_eq!(victims(&[(9, 1, 2), (1, 1, 9), (1, 1, 2), (2, 2, 1)]), [2]);
    }
}
