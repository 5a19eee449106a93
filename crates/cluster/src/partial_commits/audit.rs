//! Compares the participant records of the shards, and deletes them afterwards.
//!
//! Any number of gateways may audit at once. A record is deleted only after all shards have marked
//! theirs as audited, so a deleted record never looks like a failed commit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use cortex_shard_api::{
    ShardError, ShardId, TxnId,
    client::ShardClient,
    cluster::MemberState,
    commits::{
        self, ParticipantRecord, RECORDS_PER_PAGE, RecordHead,
        RecordState::{self, Absent, Audited, Committed, Open},
    },
    version::is_spoken_by_all,
};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{catalog::CatalogStore, dependencies::is_followed, promotion::ANSWER_WAIT};

/// The mean time between two audits of the cluster, by any gateway.
const INTERVAL: Duration = Duration::from_secs(2);

/// Covers the longest wait of `is_followed`, in case the leader freezes.
const FOLLOWER_WAIT: Duration = Duration::from_secs(6);

/// Starts a task that audits until the store is dropped.
pub(crate) fn audit_periodically(store: &Arc<CatalogStore>) {
    let (store, mut n_gateways) = (Arc::downgrade(store), 1);
    tokio::spawn(async move {
        loop {
            sleep(INTERVAL.mul_f64(rand::random_range(0.5..1.5)) * n_gateways).await;
            let Some(store) = store.upgrade() else { return };
            Audit::run(&store, true).await;
            let members = store.cluster().members();
            n_gateways =
                members.gateways().filter(|it| it.state == MemberState::Up).count().max(1) as u32;
        }
    });
}

/// Adds the partial commits whose shards answer to the list.
pub async fn audit_now(store: &CatalogStore) {
    Audit::run(store, false).await;
}

type States = Vec<(ShardId, RecordState)>;

/// A transaction's shards, and the states of those that have a record.
type Listed = (Vec<ShardId>, States);

fn has(states: &States, state: RecordState) -> bool {
    states.iter().any(|it| it.1 == state)
}

struct Audit<'a> {
    store: &'a CatalogStore,
    /// False leaves the records of complete commits, and so never waits for followers.
    cleans_up: bool,
    /// The shards that have answered every request.
    reachable: BTreeSet<ShardId>,
    /// The asynchronous shards whose followers lack entries.
    unfollowed: BTreeSet<ShardId>,
}

impl Audit<'_> {
    async fn run(store: &CatalogStore, cleans_up: bool) {
        if store.cluster().is_standby() || !is_spoken_by_all(commits::SINCE) {
            return;
        }
        let reachable = store.data_shards().into_iter().collect();
        let mut audit = Audit { store, cleans_up, reachable, unfollowed: BTreeSet::new() };
        let mut next = Some(TxnId(0));
        while let Some(first) = next {
            next = audit.audit_page(first).await;
        }
    }

    /// Sends a request to each reachable one of these shards, and returns the responses.
    async fn ask<T, F>(
        &mut self,
        mut shards: Vec<ShardId>,
        request: impl Fn(Arc<dyn ShardClient>) -> F,
    ) -> Vec<(ShardId, T)>
    where
        F: Future<Output = Result<T, ShardError>>,
    {
        shards.retain(|shard| self.reachable.remove(shard));
        let mut sent = Vec::new();
        for client in shards.into_iter().filter_map(|shard| self.store.shard(shard).ok()) {
            let (shard, response) = (client.id(), timeout(ANSWER_WAIT, request(client)));
            sent.push(async move { Some((shard, response.await.ok()?.ok()?)) });
        }
        let responses: Vec<_> = join_all(sent).await.into_iter().flatten().collect();
        self.reachable.extend(responses.iter().map(|it| it.0));
        responses
    }

    /// Takes one step for each transaction of a page. Returns the start of the next page.
    async fn audit_page(&mut self, first: TxnId) -> Option<TxnId> {
        let (listed, next) = self.list(first).await;
        if self.cleans_up && !listed.is_empty() {
            self.await_followers().await;
        }
        let mut updates: BTreeMap<ShardId, Vec<RecordHead>> = BTreeMap::new();
        for (txn, (shards, mut states)) in listed {
            let mut is_partial = false;
            if states.len() < shards.len() {
                let Some(found) = self.examine(txn, shards.clone()).await else { continue };
                is_partial = has(&found, Absent) && has(&found, Committed);
                states = found;
            }
            // A promotion could still lose a shard's commit or its mark. Only one page waits.
            let waits = next.is_none() && shards.iter().any(|it| self.unfollowed.contains(it));
            if is_partial || (self.cleans_up && !waits) {
                let (old, state) =
                    if has(&states, Committed) { (Committed, Audited) } else { (Audited, Absent) };
                for (shard, _) in states.into_iter().filter(|it| it.1 == old) {
                    updates.entry(shard).or_default().push(RecordHead {
                        txn,
                        shards: shards.clone(),
                        state,
                    });
                }
            }
        }
        let shards = updates.keys().copied().collect();
        self.ask(shards, |client| {
            let heads = updates.get(&client.id()).cloned().unwrap_or_default();
            async move { client.update_records(heads).await }
        })
        .await;
        next
    }

    /// Merges the pages of all shards, up to the end of the shortest full page.
    async fn list(&mut self, first: TxnId) -> (BTreeMap<TxnId, Listed>, Option<TxnId>) {
        let pages = self
            .ask(self.store.data_shards(), |it| async move { it.list_records(first).await })
            .await;
        let ends = pages.iter().filter_map(|(_, page)| page.get(RECORDS_PER_PAGE - 1));
        let (next, mut listed) = (ends.map(|head| TxnId(head.txn.0 + 1)).min(), BTreeMap::new());
        for (shard, page) in pages {
            for head in page.into_iter().filter(|head| next.is_none_or(|next| head.txn < next)) {
                listed
                    .entry(head.txn)
                    .or_insert((head.shards, Vec::new()))
                    .1
                    .push((shard, head.state));
            }
        }
        (listed, next)
    }

    async fn await_followers(&mut self) {
        let cluster = self.store.cluster();
        let lagging = (&self.reachable - &self.unfollowed).into_iter().map(|shard| async move {
            let followed = timeout(FOLLOWER_WAIT, is_followed(cluster, shard)).await;
            (!matches!(followed, Ok(Ok(true)))).then_some(shard)
        });
        let lagging = join_all(lagging).await;
        self.unfollowed.extend(lagging.into_iter().flatten());
    }

    /// Returns the final states of a transaction that a shard has not listed, after adding it to
    /// the list if it is partial. `None` leaves the transaction to the next audit.
    async fn examine(&mut self, txn: TxnId, mut shards: Vec<ShardId>) -> Option<States> {
        let n_shards = shards.len();
        if shards.iter().any(|shard| self.store.shard(*shard).is_err()) {
            // The shard was removed, unless this gateway has not heard of it yet.
            let members = self.store.cluster().fresh_members().await.ok()?;
            shards.retain(|shard| members.shards().any(|it| it.id == shard.0));
        }
        let (states, record) = self.read(txn, &shards).await?;
        if has(&states, Open) || (states.len() == n_shards && !has(&states, Absent)) {
            return None;
        }
        // States only advance, so two equal readings were all true at one moment.
        if self.read(txn, &shards).await?.0 != states {
            return None;
        }
        let Some(record) = record.filter(|_| has(&states, Absent) && !has(&states, Audited)) else {
            return Some(states);
        };
        let added = super::add(self.store, txn, &record, &states).await;
        let added =
            added.inspect_err(|error| tracing::debug!(%error, "could not list a partial commit"));
        added.ok()?.then_some(states)
    }

    async fn read(
        &mut self,
        txn: TxnId,
        shards: &[ShardId],
    ) -> Option<(States, Option<ParticipantRecord>)> {
        if !shards.iter().all(|shard| self.reachable.contains(shard)) {
            return None;
        }
        let found = self.ask(shards.to_vec(), |it| async move { it.read_record(txn).await }).await;
        let states: States = found.iter().map(|(shard, (state, _))| (*shard, *state)).collect();
        let record = found.into_iter().find_map(|(_, (_, record))| record);
        (states.len() == shards.len()).then_some((states, record))
    }
}
