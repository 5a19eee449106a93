//! Commits a transaction's rows and schema changes together (docs/adr/0038).
//!
//! Before the shards commit, the meta shard stores the catalog changes and locks the head. Each
//! shard stores a commit marker with its commit. The changes are published if and only if every
//! shard has that marker. Any gateway can find that out, so the outcome does not depend on the
//! session, on the DDL lock or on the meta leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_catalog::{
    Catalog,
    format::{self, Intent},
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid, ShardError, ShardId, TableDescriptor, TxnId,
    client::{MetaWrite, ShardClient},
    version::is_spoken_by_all,
};
use cortex_shard_node::simulation::Protection;
use futures::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};

use super::{
    CatalogStore,
    head::{Head, LOCKS_SINCE},
    mirror, mixed_rows, rescue,
    value_types::{self, ValueTypes},
};
use crate::{
    changes::events,
    dependencies::{Confirmations, Dependencies},
    meta_keys::{self, PENDING_COMMIT, TRIES_MAX},
};

/// Time limit for a shard to report an outcome. It includes the wait for an open transaction.
const RESOLVE_WAIT: Duration = Duration::from_secs(10);

/// Pause before an outcome is requested again after a change of a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The stored form of a pending commit.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    txn: TxnId,
    #[serde(default)]
    base_version: u64,
    shards: Vec<ShardId>,
    #[serde(default)]
    remains: Remains,
    #[serde(default)]
    confirmations: Confirmations,
    /// The entries of the publication, without the head.
    writes: Vec<(Bytes, Option<Bytes>)>,
    /// True if change streams wait for the outcome.
    #[serde(default)]
    has_event: bool,
}

/// What a partial commit would leave behind.
#[doc(hidden)]
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Remains {
    /// The shards that write rows.
    pub writers: Vec<ShardId>,
    /// The shards that remove old values, if the transaction may have copied them to new tables.
    pub removers: Vec<ShardId>,
    /// The last unpublished descriptor with which the transaction wrote to each old table.
    pub(super) descriptors: Vec<Arc<TableDescriptor>>,
    /// For each of those tables: its types at the time of that write.
    #[serde(default)]
    pub(super) types: BTreeMap<Oid, ValueTypes>,
}

impl Remains {
    /// `writes` has each unpublished descriptor with the catalog of its write.
    pub fn new<'a>(
        writers: Vec<ShardId>,
        removers: Vec<ShardId>,
        writes: impl Iterator<Item = &'a (Arc<TableDescriptor>, Arc<Catalog>)>,
    ) -> Remains {
        let (descriptors, types) = writes
            .map(|(used, catalog)| (used.clone(), (used.oid, value_types::of_table(catalog, used))))
            .unzip();
        Remains { writers, removers, descriptors, types }
    }

    /// Returns the shards whose commit rules out `Outcome::Aborted`.
    fn shards(&self) -> &[ShardId] {
        if self.descriptors.is_empty() { &self.removers } else { &self.writers }
    }
}

/// The outcome of a pending commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    /// One shard has failed. Only the changes that the rows of the others need are kept.
    Rescued,
    Aborted,
}

/// A session's handle to its pending commit.
#[derive(Debug)]
pub struct PendingCommit {
    stored: Stored,
    next: Catalog,
}

impl PendingCommit {
    /// Ties the changes from the view `base` to `next` to the commit of `txn` on `shards`. Returns
    /// `None` during a rolling upgrade. After an error the transaction must be rolled back.
    pub async fn begin(
        store: &CatalogStore,
        (base, next): (&Catalog, &Catalog),
        intent: Option<&Intent>,
        txn: TxnId,
        shards: Vec<ShardId>,
        mut remains: Remains,
        dependencies: &Dependencies,
    ) -> Result<Option<PendingCommit>, PgError> {
        if !is_spoken_by_all(LOCKS_SINCE) || Protection::PendingCommits.is_off() {
            return Ok(None);
        }
        remains.descriptors.retain(|used| {
            let old = base.tables.get(&used.oid).filter(|_| remains.writers.len() > 1);
            old.is_some_and(|old| mixed_rows::conflicts(&old.descriptor, used))
        });
        remains.types.retain(|oid, _| remains.descriptors.iter().any(|it| it.oid == *oid));
        let merged = store.merge_view(base, next)?;
        let (old, next) = merged.as_ref().map_or((base, next), |it| (&it.0, &it.1));
        let (mut writes, event) = (format::difference(old, next)?, events::of_pending(old, next)?);
        let next = next.clone();
        writes.extend(intent.map(Intent::delete));
        let receipt = (meta_keys::receipt(base.version), txn.0.to_be_bytes().to_vec());
        writes.push(MetaWrite { key: receipt.0, value: Some(receipt.1) });
        let clients: Vec<_> = shards.iter().map(|it| store.shard(*it)).collect::<Result<_, _>>()?;
        try_join_all(clients.iter().map(|client| client.mark_commit(txn))).await?;

        let writes = writes.into_iter().map(|it| (it.key.into(), it.value.map(Bytes::from)));
        let confirmations = dependencies.confirmations.clone();
        let stored = Stored {
            txn,
            base_version: base.version,
            shards,
            remains,
            confirmations,
            writes: writes.collect(),
            has_event: event.is_some(),
        };
        let write =
            MetaWrite { key: PENDING_COMMIT.to_vec(), value: Some(format::encode(&stored)?) };
        let head = Head::unlocked(base.version);
        let locked = async {
            if let Some(shard) = clients.first() {
                mirror::attach(&**store.meta(), &**shard, head, write.clone()).await?;
            }
            let writes = event.into_iter().chain([write]).collect();
            head.replace(&**store.meta(), Head { pending: Some(txn), ..head }, writes).await
        };
        match locked.await {
            Ok(()) => Ok(Some(PendingCommit { stored, next })),
            // No shard will commit, so the client can retry.
            Err(ShardError::OutcomeUnknown { shard }) => {
                Err(ShardError::TransactionLost { shard }.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Asks the shards for their outcomes.
    pub async fn outcome(&self, store: &CatalogStore) -> Result<Outcome, PgError> {
        self.stored.resolve(store).await
    }

    /// Returns the shards that write rows.
    #[doc(hidden)]
    pub fn writers(&self) -> &[ShardId] {
        &self.stored.remains.writers
    }

    /// Returns the hint for `Outcome::Rescued`, if that outcome is possible.
    pub fn rescue_hint(&self) -> Option<String> {
        let Remains { removers, descriptors, .. } = &self.stored.remains;
        let mut hints = Vec::new();
        if !removers.is_empty() {
            hints.push(format!(
                "Look for the transaction's new tables in schema {} before you retry.",
                rescue::schema_name(self.stored.txn)
            ));
        }
        if !descriptors.is_empty() {
            let names: Vec<_> = descriptors.iter().map(|it| format!("\"{}\"", it.name)).collect();
            hints.push(format!(
                "Check the columns, indexes and constraints of {}: they change to fit the \
                 committed rows.",
                names.join(", ")
            ));
        }
        (!hints.is_empty()).then(|| hints.join(" "))
    }

    /// Unlocks the catalog. The caller knows that a shard has not committed and never will.
    pub async fn abort(&self, store: &CatalogStore, outcome: Outcome) {
        if let Err(error) = self.stored.finish(store, outcome, None).await {
            tracing::debug!(%error, "could not unlock the catalog; the next schema change will");
        }
    }

    /// Publishes the changes after all shards have committed. Fails only with 40003.
    pub async fn publish(
        &self,
        store: &CatalogStore,
        dependencies: &Dependencies,
    ) -> Result<Arc<Catalog>, PgError> {
        let cause = match self.try_publish(store, dependencies).await {
            Ok(true) => {
                self.forget_markers(store);
                return Ok(store.current());
            }
            Ok(false) => "a promotion may have discarded the commit".to_owned(),
            Err(error) => error.message.clone(),
        };
        let message = format!("could not confirm the commit of the schema changes: {cause}");
        Err(PgError::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message)
            .with_detail("The schema changes take effect if all shards have the commit.")
            .with_hint("Read the rows back before you run the transaction again."))
    }

    async fn try_publish(
        &self,
        store: &CatalogStore,
        dependencies: &Dependencies,
    ) -> Result<bool, PgError> {
        let outcome = match dependencies.secure(store).await {
            Ok(()) => Outcome::Committed,
            Err(_) => self.stored.resolve(store).await?,
        };
        if self.stored.finish(store, outcome, Some(&self.next)).await? {
            return Ok(outcome == Outcome::Committed);
        }
        store.refresh().await?;
        let receipt =
            meta_keys::read(&**store.meta(), &meta_keys::receipt(self.stored.base_version)).await?;
        Ok(receipt.is_some_and(|it| it[..] == self.stored.txn.0.to_be_bytes()))
    }

    /// Deletes the markers. Only the session may: it would read a missing marker as an abort.
    fn forget_markers(&self, store: &CatalogStore) {
        let txn = self.stored.txn;
        for shard in self.stored.shards.iter().filter_map(|it| store.shard(*it).ok()) {
            tokio::spawn(async move {
                if let Err(error) = shard.forget_commit(txn).await {
                    tracing::debug!(%error, "could not delete a commit marker");
                }
            });
        }
    }
}

impl Stored {
    /// Returns the outcome, and secures the entries that its publication depends on.
    async fn resolve(&self, store: &CatalogStore) -> Result<Outcome, PgError> {
        for _ in 1..TRIES_MAX {
            match self.ask_shards(store).await {
                Err(error) if error.code.0.starts_with("40") => {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                outcome => return outcome,
            }
        }
        self.ask_shards(store).await
    }

    async fn ask_shards(&self, store: &CatalogStore) -> Result<Outcome, PgError> {
        let mut dependencies = Dependencies::on(store.cluster(), self.shards.clone());
        dependencies.confirmations.clone_from(&self.confirmations);
        let ask = |shard| async move { (shard, self.ask(store, shard).await) };
        let mut answers: FuturesUnordered<_> = self.shards.iter().copied().map(ask).collect();
        let (mut committed, mut aborted, mut failure) = (Vec::new(), Vec::new(), Ok(()));
        while let Some((shard, answer)) = answers.next().await {
            match answer {
                Ok(true) => committed.push(shard),
                Ok(false) => aborted.push(shard),
                Err(error) => failure = Err(error),
            }
            if !aborted.is_empty() && self.remains.shards().iter().all(|it| aborted.contains(it)) {
                return Ok(Outcome::Aborted);
            }
        }
        failure?;
        dependencies.among(&committed).secure(store).await?;
        Ok(if aborted.is_empty() { Outcome::Committed } else { Outcome::Rescued })
    }

    async fn ask(&self, store: &CatalogStore, shard: ShardId) -> Result<bool, PgError> {
        let client = store.led_shard(shard).await?;
        let reason = match tokio::time::timeout(RESOLVE_WAIT, client.resolve_commit(self.txn)).await
        {
            Ok(Err(ShardError::OutcomeUnknown { .. })) => {
                return Err(ShardError::NotLeader { shard }.into());
            }
            Ok(answer) => return Ok(answer?),
            Err(_) => format!("it did not answer within {} s", RESOLVE_WAIT.as_secs()),
        };
        Err(ShardError::Unavailable { shard, reason }.into())
    }

    /// Publishes or discards the changes, and unlocks the head. Returns false if an earlier write
    /// has done so. `next` saves loading the published version.
    async fn finish(
        &self,
        store: &CatalogStore,
        outcome: Outcome,
        next: Option<&Catalog>,
    ) -> Result<bool, PgError> {
        let write = |(key, value): &(Bytes, Option<Bytes>)| MetaWrite {
            key: key.to_vec(),
            value: value.as_deref().map(Vec::from),
        };
        let publishes = outcome != Outcome::Aborted;
        for _ in 0..TRIES_MAX {
            // A new meta leader changes the version, but not the contents or the lock.
            let head = mirror::restore(store, false).await?;
            if head.pending != Some(self.txn) {
                return Ok(false);
            }
            let mut writes = match outcome {
                Outcome::Committed => self.writes.iter().map(write).collect(),
                Outcome::Rescued => {
                    Box::pin(rescue::writes(store, self.txn, &self.writes, &self.remains)).await?
                }
                Outcome::Aborted => Vec::new(),
            };
            writes.push(MetaWrite { key: PENDING_COMMIT.to_vec(), value: None });
            if self.has_event {
                writes.push(events::of_outcome(outcome == Outcome::Committed)?);
            }
            let version = head.version + u64::from(publishes);
            if publishes {
                super::journal::record(store, version, &mut writes)?;
            }
            let loading = store.loading.lock().await;
            match head.replace(&**store.meta(), Head::unlocked(version), writes.clone()).await {
                Err(ShardError::MetaConflict | ShardError::OutcomeUnknown { .. }) => continue,
                written => written?,
            }
            if let Some(next) = next.filter(|_| outcome == Outcome::Committed) {
                store.adopt(Catalog { version, ..next.clone() });
            }
            drop(loading);
            if publishes {
                mirror::publish(store, version, writes).await;
            }
            return Ok(true);
        }
        Err(ShardError::MetaConflict.into())
    }
}

/// Returns the pending commit on top of `version` that a shard has a copy of, unless it is aborted.
pub(super) async fn find_copy(
    store: &CatalogStore,
    shard: &dyn ShardClient,
    version: u64,
) -> Result<Option<(TxnId, MetaWrite)>, PgError> {
    let Some(value) = meta_keys::read(shard, &PENDING_COMMIT).await? else { return Ok(None) };
    let stored: Stored = meta_keys::decode(&value)?;
    // `finish_any` handles an unknown outcome.
    if stored.base_version != version || matches!(stored.resolve(store).await, Ok(Outcome::Aborted))
    {
        return Ok(None);
    }
    Ok(Some((stored.txn, MetaWrite { key: PENDING_COMMIT.to_vec(), value: Some(value.into()) })))
}

/// Finishes the pending commit of any session. With `is_forced`, an unknown outcome is an abort.
pub(super) async fn finish_any(store: &CatalogStore, is_forced: bool) -> Result<(), PgError> {
    let Some(stored) = meta_keys::read(&**store.meta(), &PENDING_COMMIT).await? else {
        return Ok(());
    };
    let mut stored: Stored = meta_keys::decode(&stored)?;
    if is_forced {
        stored.confirmations.clear();
    }
    let outcome = match stored.resolve(store).await {
        Ok(outcome) => outcome,
        Err(_) if is_forced && stored.remains.shards().is_empty() => Outcome::Aborted,
        Err(_) if is_forced => Outcome::Rescued,
        Err(error) => return Err(blocked("finish an interrupted schema change", &error)),
    };
    tracing::info!(txn = stored.txn.0, ?outcome, "finishing an interrupted schema change");
    stored.finish(store, outcome, None).await.map(drop)
}

/// Returns the error for a locked head that needs an unreachable shard.
pub(super) fn blocked(operation: &str, cause: &PgError) -> PgError {
    PgError::new(SqlState::SYSTEM_ERROR, format!("could not {operation}: {}", cause.message))
        .with_hint(
            "Start the shard's processes. If they are permanently lost, call \
             cortex.confirm_recovery(force => true).",
        )
}
