//! Sends the probes of one transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use cortex_cluster::{Shards, catalog::CatalogStore, dependencies::Dependencies};
use cortex_errors::PgError;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor, TxnId,
    client::{Arbiter, Key, RequestContext, RowLock, ShardClient},
    cross_shard::{CheckAnswer, CheckStep, Probe, ProbeRequest, Probed},
};
use futures::future::try_join_all;
use parking_lot::Mutex;

use super::together::{Round, unanswered};
use crate::{
    delegation::elsewhere,
    session::shared::Gateway,
    transaction::{Transaction, deadlocks::DeadlockDetector},
};

pub(crate) struct Prober {
    pub(super) store: Arc<CatalogStore>,
    base: RequestContext,
    txn: TxnId,
    /// The shards on which the transaction has begun.
    touched: BTreeSet<ShardId>,
    /// True in a delegate that cannot see all writes of the transaction.
    is_blind: bool,
    pub(super) is_delegate: bool,
    /// True if its claims are for new rows, which must leave the keys of missing rows alone. Other
    /// claims restore a row or build a directory, and keep the slots that an entry lists.
    pub(super) adds_rows: bool,
    deadlocks: Option<(Arc<DeadlockDetector>, Duration)>,
    /// Replaces the clients of the leaders.
    replicas: Option<Shards>,
    asked: Mutex<Dependencies>,
    /// Set while checks run together.
    pub(super) round: Mutex<Option<Round>>,
}

impl Prober {
    pub fn new(
        store: Arc<CatalogStore>,
        base: RequestContext,
        (txn, touched): (TxnId, BTreeSet<ShardId>),
    ) -> Prober {
        let base = RequestContext { txn: None, ..base };
        Prober {
            store,
            base,
            txn,
            touched,
            is_blind: false,
            is_delegate: false,
            adds_rows: false,
            deadlocks: None,
            replicas: None,
            asked: Mutex::default(),
            round: Mutex::default(),
        }
    }

    pub fn within(self, gateway: &Gateway, transaction: Option<&Transaction>) -> Prober {
        let is_blind = transaction.is_some_and(|it| it.has_other_shards);
        let adds_rows = transaction.is_some_and(|it| !it.is_restore);
        Prober { is_blind, is_delegate: gateway.is_delegate, adds_rows, ..self }
    }

    pub fn detecting_deadlocks(self, gateway: &Gateway, limit: Duration) -> Prober {
        Prober { deadlocks: Some((gateway.deadlocks.clone(), limit)), ..self }
    }

    /// For reads whose answers are only hints.
    pub fn on_replicas(self, replicas: Shards) -> Prober {
        let base = RequestContext { any_replica: true, ..self.base };
        Prober { base, replicas: Some(replicas), ..self }
    }

    pub fn has_touched(&self, shard: ShardId) -> bool {
        self.touched.contains(&shard)
    }

    /// Returns the context of a request that sees the transaction's writes.
    pub fn context(&self, shard: ShardId) -> RequestContext {
        RequestContext { txn: self.has_touched(shard).then_some(self.txn), ..self.base.clone() }
    }

    pub fn client(&self, shard: ShardId) -> Result<Arc<dyn ShardClient>, PgError> {
        if self.is_blind {
            return Err(elsewhere());
        }
        self.asked.lock().merge(Dependencies::on(self.store.cluster(), [shard]));
        self.replicas.as_ref().unwrap_or(&self.store.cluster().shards).get(shard)
    }

    /// Returns the shards whose state has decided a check.
    pub fn into_dependencies(self) -> Dependencies {
        self.asked.into_inner()
    }

    /// Waits until the states that the shards have shown so far would survive a promotion.
    pub async fn secure(&self) -> Result<(), PgError> {
        let asked = std::mem::take(&mut *self.asked.lock());
        asked.secure(&self.store).await
    }

    /// Sends one probe to each shard, concurrently.
    pub async fn probe(
        &self,
        table: &Arc<TableDescriptor>,
        probes: impl IntoIterator<Item = (ShardId, Probe)>,
    ) -> Result<Vec<Vec<Probed>>, PgError> {
        let requests =
            Vec::from_iter(probes.into_iter().map(|(shard, probe)| self.send(table, shard, probe)));
        self.unless_deadlocked(try_join_all(requests)).await
    }

    /// Looks for each key on its shard. Returns the results in the same order.
    pub async fn find_rows(
        &self,
        (table, index): (&Arc<TableDescriptor>, Arbiter),
        wanted: &[(ShardId, Key)],
        (lock, waits): (RowLock, bool),
    ) -> Result<Vec<Probed>, PgError> {
        let probe = |shard, positions: &[usize]| {
            let keys = positions.iter().map(|at| wanted[*at].1.clone()).collect();
            self.send(table, shard, Probe::Rows { index, keys, lock, waits })
        };
        self.unless_deadlocked(ask_by_shard(wanted.iter().map(|it| it.0), probe)).await
    }

    async fn send(
        &self,
        table: &Arc<TableDescriptor>,
        shard: ShardId,
        probe: Probe,
    ) -> Result<Vec<Probed>, PgError> {
        let request = ProbeRequest {
            context: self.context(shard),
            waiter: self.txn,
            table: table.clone(),
            probe,
        };
        match self.step(shard, CheckStep::Probe(request)).await? {
            CheckAnswer::Probed(probed) => Ok(probed),
            _ => Err(unanswered()),
        }
    }

    async fn unless_deadlocked<T>(
        &self,
        answer: impl Future<Output = Result<T, PgError>>,
    ) -> Result<T, PgError> {
        // A round has one search for all its checks.
        let is_in_round = self.round.lock().is_some();
        if is_in_round { answer.await } else { self.search_deadlocks_during(answer).await }
    }

    pub(super) async fn search_deadlocks_during<T>(
        &self,
        answer: impl Future<Output = Result<T, PgError>>,
    ) -> Result<T, PgError> {
        match &self.deadlocks {
            Some((detector, limit)) => detector.search_during(*limit, std::pin::pin!(answer)).await,
            None => answer.await,
        }
    }
}

/// Converts the error of a request whose own commit does not concern the client's rows.
pub(super) fn without_outcome(error: ShardError) -> PgError {
    match error {
        ShardError::OutcomeUnknown { shard } => {
            let reason = "its response to a constraint check was lost".to_owned();
            ShardError::Unavailable { shard, reason }.into()
        }
        error => error.into(),
    }
}

/// Sends one request to each shard, with the positions of its items. `shards` has the shard of each
/// item. Returns the answers in the order of the items.
pub(super) fn ask_by_shard<T, F: Future<Output = Result<Vec<T>, PgError>>>(
    shards: impl Iterator<Item = ShardId>,
    ask: impl Fn(ShardId, &[usize]) -> F,
) -> impl Future<Output = Result<Vec<T>, PgError>> {
    let mut groups: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
    shards.enumerate().for_each(|(at, shard)| groups.entry(shard).or_default().push(at));
    let requests = try_join_all(Vec::from_iter(
        groups.iter().map(|(shard, positions)| ask(*shard, positions)),
    ));
    async move {
        let mut all = Vec::new();
        for (positions, answers) in groups.into_values().zip(requests.await?) {
            check_length(&answers, positions.len())?;
            all.extend(positions.into_iter().zip(answers));
        }
        all.sort_by_key(|it| it.0);
        Ok(all.into_iter().map(|it| it.1).collect())
    }
}

/// Fails unless a shard has answered for each key.
pub(super) fn check_length<T>(answers: &[T], n_keys: usize) -> Result<(), PgError> {
    match answers.len() == n_keys {
        true => Ok(()),
        false => Err(PgError::internal("a shard has not answered for each key of a check")),
    }
}
