//! Compares the participant records of the shards, and deletes them afterwards.
//!
//! Any number of gateways may audit at once. A record is deleted only after all shards have marked
//! theirs as audited, so a deleted record never looks like a failed commit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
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
            // The next audit continues.
            let _ = Audit::run(&store, true).await;
            let members = store.cluster().members();
            n_gateways =
                members.gateways().filter(|it| it.state == MemberState::Up).count().max(1) as u32;
        }
    });
}

/// Adds the partial commits whose shards answer to the list. Fails if the list may still lack a
/// missing row.
pub async fn audit_now(store: &CatalogStore) -> Result<(), PgError> {
    Audit::run(store, false).await
}

/// Returns the error for a shard that has not answered within `ANSWER_WAIT`.
pub(super) fn no_answer(shard: ShardId) -> ShardError {
    let reason = format!("it did not answer within {} s", ANSWER_WAIT.as_secs());
    ShardError::Unavailable { shard, reason }
}

fn unfinished_commit(txn: TxnId) -> PgError {
    let message = format!("could not serialize access due to unfinished transaction {}", txn.0);
    PgError::new(SqlState::SERIALIZATION_FAILURE, message).with_hint("Retry the transaction.")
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
    /// The first reason why a missing row may have stayed unlisted.
    failure: Option<PgError>,
}

impl Audit<'_> {
    async fn run(store: &CatalogStore, cleans_up: bool) -> Result<(), PgError> {
        if store.cluster().is_standby() || !is_spoken_by_all(commits::SINCE) {
            return Ok(());
        }
        let (reachable, unfollowed) = (store.data_shards().into_iter().collect(), BTreeSet::new());
        let mut audit = Audit { store, cleans_up, reachable, unfollowed, failure: None };
        let mut next = Some(TxnId(0));
        while let Some(first) = next {
            next = audit.audit_page(first).await;
        }
        audit.failure.map_or(Ok(()), Err)
    }

    /// Returns `None` for an error, and keeps the first one.
    fn succeeded<T>(&mut self, result: Result<T, impl Into<PgError>>) -> Option<T> {
        result.map_err(|error| _ = self.failure.get_or_insert(error.into())).ok()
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
            sent.push(async move {
                let response = response.await.unwrap_or_else(|_| Err(no_answer(shard)));
                response.map(|it| (shard, it))
            });
        }
        let responses = join_all(sent).await.into_iter().filter_map(|it| self.succeeded(it));
        let responses = Vec::from_iter(responses);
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
            let members = self.store.cluster().fresh_members().await;
            let members = self.succeeded(members)?;
            shards.retain(|shard| members.shards().any(|it| it.id == shard.0));
        }
        let (mut states, _) = self.read(txn, &shards).await?;
        // States only advance, so two equal readings were all true at one moment.
        let record = loop {
            if !has(&states, Absent) && (has(&states, Open) || states.len() == n_shards) {
                return None;
            }
            let (again, record) = self.read(txn, &shards).await?;
            if std::mem::replace(&mut states, again) == states {
                break record;
            }
        };
        let record = record.filter(|_| has(&states, Absent) && !has(&states, Audited));
        let is_final = match &record {
            _ if has(&states, Open) => Ok(false),
            Some(record) => super::add(self.store, txn, record, &states).await,
            None => Ok(true),
        };
        let is_final = is_final
            .inspect_err(|error| tracing::debug!(%error, "could not list a partial commit"));
        if record.is_some_and(|it| !it.moved.is_empty()) && !matches!(is_final, Ok(true)) {
            return self.succeeded(is_final.and(Err(unfinished_commit(txn))));
        }
        is_final.ok()?.then_some(states)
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
