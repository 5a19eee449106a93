//! Commits a transaction on its shards, and determines the outcome.
//!
//! Each shard commits independently, without two-phase commit. The client gets one of four
//! outcomes: all shards committed (success), none did (the first error), some did (CX001), or
//! unknown (40003). Only shards with writes count for the last two.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_cluster::dependencies::Dependencies;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    commits::{CommitNote, ParticipantRecord},
    rekeys::Rekey,
};
use futures::future::join_all;

use super::{Transaction, receipts};
use crate::{catalog::CatalogTransaction, session::shared::Gateway};

/// How long a shard may be silent while it validates a multi-shard commit. Then no shard commits.
const VALIDATE_WAIT_MAX: Duration = Duration::from_secs(10);

/// A slower validation is repeated: while one shard wrote its rows, another may have failed. The
/// limits of the later rounds are below the 3 s for which a validation holds off a switchover.
const VALIDATION_AGES_MAX: [Duration; 3] =
    [RENEWAL_INTERVAL, Duration::from_secs(2), Duration::from_secs(2)];

/// Interval between the validations of a shard that waits for an earlier stage of the commit.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// Two commits with fences can wait for each other until a validation expires.
const RENEWALS_MAX: usize = 30;

impl Transaction {
    /// Like `commit`, for a transaction whose schema changes are published next.
    pub(super) async fn commit_with(
        &self,
        gateway: &Gateway,
        timeout: Option<Duration>,
        ddl: &mut CatalogTransaction,
    ) -> Result<(), PgError> {
        let is_written = |it: &ShardId| *it != ShardId::TEMPORARY && self.has_writes_on(*it);
        let written = self.touched.iter().copied().filter(is_written).collect();
        let removals = &self.updated_on | &self.deleted_on;
        if let Err(error) = ddl.tie_to_rows(self.id, &self.touched, written, &removals).await {
            self.rollback(&gateway.shards).await;
            return Err(error);
        }
        match self.commit(gateway, timeout, Some(&*ddl)).await {
            Ok(()) => Ok(()),
            Err(error) => ddl.resolve(error).await,
        }
    }

    /// Commits on every shard that it touched. `timeout` is the session's `statement_timeout`.
    pub async fn commit(
        &self,
        gateway: &Gateway,
        timeout: Option<Duration>,
        ddl: Option<&CatalogTransaction>,
    ) -> Result<(), PgError> {
        let (shards, has_ddl) = (&gateway.shards, ddl.is_some());
        let clients = self.clients(shards)?;
        if clients.is_empty() {
            return Ok(());
        }
        if let [client] = &clients[..] {
            return match self.commit_on(gateway, &**client, CommitNote::default(), has_ddl).await {
                Ok(()) => Ok(()),
                Err(error) => {
                    // Best effort. The shard has already rolled back, is unreachable, or never
                    // received the commit and would keep the locks forever. A rollback does not
                    // affect a committed transaction.
                    self.rollback(shards).await;
                    Err(if self.has_writes_on(client.id()) {
                        error.into()
                    } else {
                        without_effect(error)
                    })
                }
            };
        }
        Box::pin(self.commit_several(gateway, clients, timeout, ddl)).await
    }

    /// Validates on every shard before any shard commits, so that a rejection leaves nothing
    /// committed.
    async fn commit_several(
        &self,
        gateway: &Gateway,
        clients: Vec<Arc<dyn ShardClient>>,
        timeout: Option<Duration>,
        ddl: Option<&CatalogTransaction>,
    ) -> Result<(), PgError> {
        let (shards, has_ddl) = (&gateway.shards, ddl.is_some());
        let timeout = timeout.filter(|timeout| *timeout < VALIDATE_WAIT_MAX);
        let validate = || {
            join_all(clients.iter().map(|client| async move {
                let limit = timeout.unwrap_or(VALIDATE_WAIT_MAX);
                tokio::select! {
                    biased;
                    validated = self.validate_on(gateway, &**client) => Ok(validated?),
                    () = silence(&**client, limit) => Err(no_answer(client.id(), timeout)),
                }
            }))
        };
        let (mut age_limits, mut turn) = (VALIDATION_AGES_MAX.into_iter(), None);
        let validated = loop {
            let Some(age_max) = age_limits.next() else {
                let reason = "a validation that expired before the commit".to_owned();
                break vec![Err(ShardError::Conflict { reason }.into())];
            };
            let begun = tokio::time::Instant::now();
            let validated = validate().await;
            // An open ticket delays readers, so it must not wait for a silent shard.
            if turn.is_none() && !self.rekeyed.is_empty() && validated.iter().all(Result::is_ok) {
                match Box::pin(gateway.store.cluster().begin_rekey()).await {
                    Ok(granted) => turn = Some(granted),
                    Err(error) => break vec![Err(error.into())],
                }
            }
            if begun.elapsed() <= age_max || validated.iter().any(Result::is_err) {
                break validated;
            }
        };
        let record = match validated.into_iter().filter_map(Result::transpose).collect() {
            Ok(participants) => self.record(participants, has_ddl),
            Err(error) => {
                self.rollback(shards).await;
                return Err(error);
            }
        };
        let tables = self.rekeyed.keys().copied().collect();
        let rekey = turn.as_ref().map(|it| Rekey { ticket: it.ticket, tables });
        let note = CommitNote { record: record.clone(), rekey, ..CommitNote::default() };
        let commit = self.commit_in_stages(gateway, clients, note, ddl);
        let outcomes = match turn {
            Some(turn) => Box::pin(turn.during(commit)).await,
            None => commit.await,
        };
        let Some(error) = outcomes.iter().find_map(|(_, it)| it.clone().err()) else {
            return Ok(());
        };
        self.rollback(shards).await;
        let is_refusal = |it: &ShardError| !matches!(it, ShardError::OutcomeUnknown { .. });
        let loses_ddl = has_ddl && outcomes.iter().any(|it| it.1.as_ref().is_err_and(is_refusal));
        let discarded =
            record.filter(|_| loses_ddl).map(|it| self.with_only_new_tables(gateway, &it));
        let may_have_stored = outcomes.iter().any(|(shard, outcome)| {
            self.has_writes_on(*shard)
                && discarded.as_ref().is_none_or(|it| !it.contains(shard))
                && matches!(outcome, Ok(()) | Err(ShardError::OutcomeUnknown { .. }))
        });
        if !may_have_stored {
            return Err(without_effect(error));
        }
        // Locks that were held at the validation have protected all reads and writes.
        let is_complete =
            outcomes.iter().all(|(shard, it)| it.is_ok() || !self.depends_on(*shard, has_ddl));
        if is_complete { Ok(()) } else { report(&outcomes) }
    }

    /// Returns the shards whose rows are discarded if the schema changes are.
    fn with_only_new_tables(&self, gateway: &Gateway, record: &ParticipantRecord) -> Vec<ShardId> {
        let catalog = gateway.catalog();
        let published =
            BTreeSet::from_iter(catalog.tables.values().map(|it| it.descriptor.storage));
        let participants = record.participants.iter().filter(|(shard, tables)| {
            self.carrier != Some(*shard) && tables.iter().all(|it| !published.contains(&it.storage))
        });
        participants.map(|it| it.0).collect()
    }

    async fn commit_on(
        &self,
        gateway: &Gateway,
        client: &dyn ShardClient,
        mut note: CommitNote,
        has_ddl: bool,
    ) -> Result<(), ShardError> {
        note.record.take_if(|it| it.participants.iter().all(|it| it.0 != client.id()));
        match (self.depends_on(client.id(), has_ddl), &self.note) {
            (true, Some(own)) => {
                let rekey = own.rekey.clone().or(note.rekey);
                let record = note.record.filter(|_| self.keeps_record).or(own.record.clone());
                let note = CommitNote { rekey, record, ..own.clone() };
                client.commit_noted(self.id, note).await.map(drop)
            }
            (true, None) => receipts::commit(gateway, client, self.id, note).await,
            (false, _) => client.commit(self.id).await.map(drop),
        }
    }

    /// Returns a shard's sort key for `commit_in_stages`.
    pub(super) fn stage(&self, shard: ShardId, has_ddl: bool) -> impl Ord + use<> {
        let validator = self.footprint.as_ref().and_then(|it| it.written());
        let has_rows = has_ddl && self.has_writes_on(shard);
        let in_migration = has_rows.then(|| self.migration_stage(shard));
        let is_late = self.is_late(shard);
        (has_rows, Some(shard) != validator, is_late, in_migration, Some(shard) == self.carrier)
    }

    /// Commits on all shards in parallel, with three exceptions. The shard that validates reads may
    /// still refuse, so it goes first. Constraints across shards need their order. Notifications
    /// announce the other shards' rows, so they go last. After a failure, later stages do not
    /// commit.
    ///
    /// With schema changes, the shards without rows go first, because their commits can be undone.
    /// Shards with updates and then deletes go last: a new table may have the rows' only copy.
    async fn commit_in_stages(
        &self,
        gateway: &Gateway,
        mut clients: Vec<Arc<dyn ShardClient>>,
        note: CommitNote,
        ddl: Option<&CatalogTransaction>,
    ) -> Vec<(ShardId, Result<(), ShardError>)> {
        let has_ddl = ddl.is_some();
        let stage = |client: &Arc<dyn ShardClient>| self.stage(client.id(), has_ddl);
        clients.sort_by_key(stage);
        let stages: Vec<_> = clients.chunk_by(|left, right| stage(left) == stage(right)).collect();
        let mut outcomes: Vec<(ShardId, Result<(), ShardError>)> = Vec::new();
        let (mut later, mut is_secured) = (&clients[..], true);
        for clients in stages {
            later = &later[clients.len()..];
            let shards = clients.iter().map(|client| client.id());
            let is_failure =
                |it: &(ShardId, Result<(), _>)| it.1.is_err() && self.depends_on(it.0, has_ddl);
            if !is_secured || outcomes.iter().any(is_failure) {
                outcomes.extend(
                    shards.map(|shard| (shard, Err(ShardError::TransactionLost { shard }))),
                );
                continue;
            }
            let shards: Vec<_> = shards.collect();
            let commits =
                clients.iter().map(|it| self.commit_on(gateway, &**it, note.clone(), has_ddl));
            // Without Raft, a promotion must not lose the first stage and keep the second.
            let is_awaited =
                |it: &&ShardId| self.hub.is_some() && !later.is_empty() && self.has_writes_on(**it);
            let awaited = shards.iter().filter(is_awaited).copied();
            let awaited = Dependencies::on(gateway.store.cluster(), awaited);
            let results = self.renewing(later, join_all(commits)).await;
            is_secured =
                self.renewing(later, Box::pin(awaited.secure(&gateway.store))).await.is_ok();
            if let Some(ddl) = ddl
                && results.iter().all(Result::is_ok)
                && !shards.iter().any(|shard| self.has_writes_on(*shard))
                && let Err(error) =
                    self.renewing(later, Box::pin(ddl.secure_markers(&shards))).await
            {
                tracing::debug!(%error, "could not protect commit markers from a promotion");
                for shard in shards {
                    outcomes.push((shard, Err(ShardError::TransactionLost { shard })));
                }
                continue;
            }
            outcomes.extend(shards.into_iter().zip(results));
        }
        outcomes
    }

    /// Keeps the validations of the `waiting` shards from expiring during `work`.
    async fn renewing<T>(
        &self,
        waiting: &[Arc<dyn ShardClient>],
        work: impl Future<Output = T>,
    ) -> T {
        let mut renewals = Vec::new();
        for client in waiting {
            renewals.push(async move {
                for _ in 0..RENEWALS_MAX {
                    tokio::time::sleep(RENEWAL_INTERVAL).await;
                    // The commit reports a failure.
                    let _ = client.validate(self.id).await;
                }
            });
        }
        tokio::pin!(work);
        tokio::select! {
            biased;
            done = &mut work => done,
            _ = join_all(renewals) => work.await,
        }
    }
}

/// Returns the error of a commit that stored no rows, and that the client can therefore retry.
/// Schema changes take effect only with the later commit of the catalog.
fn without_effect(error: ShardError) -> PgError {
    match error {
        ShardError::OutcomeUnknown { shard } => ShardError::TransactionLost { shard }.into(),
        error => error.into(),
    }
}

/// Returns the error for a shard that did not validate a commit in time. A healthy shard can miss
/// a short `statement_timeout`, so that case does not report the shard as unavailable.
fn no_answer(shard: ShardId, timeout: Option<Duration>) -> PgError {
    if timeout.is_some() {
        let detail = format!("Shard {} had not answered. No shard has committed.", shard.0);
        return PgError::from(cortex_limits::Interrupt::Timeout).with_detail(detail);
    }
    let reason = format!("it did not answer within {} s", VALIDATE_WAIT_MAX.as_secs());
    ShardError::Unavailable { shard, reason }.into()
}

/// Returns once a shard has not answered for `limit`. A large transaction takes longer to validate,
/// because the shard writes its rows first.
async fn silence(shard: &dyn ShardClient, mut limit: Duration) {
    const PROBES: u32 = 4;
    let probe = |pause| async move {
        loop {
            tokio::time::sleep(pause).await;
            if shard.status().await.is_ok() {
                return;
            }
        }
    };
    while tokio::time::timeout(limit, probe(limit / PROBES)).await.is_ok() {
        // As in PostgreSQL, statement_timeout does not limit the work of a commit.
        limit = VALIDATE_WAIT_MAX;
    }
}

/// Combines the shards' outcomes into the result of a multi-shard commit.
///
/// - all committed: success
/// - none committed: the first error, as if one shard had failed
/// - some committed, some failed: CX001 with one DETAIL line per shard
/// - any outcome unknown: 40003 with the same lines
pub(crate) fn report(outcomes: &[(ShardId, Result<(), ShardError>)]) -> Result<(), PgError> {
    let failures: Vec<&ShardError> =
        outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().err()).collect();
    let Some(first) = failures.first() else { return Ok(()) };
    let is_unknown = |error: &&ShardError| matches!(error, ShardError::OutcomeUnknown { .. });
    let unknown = failures.iter().any(is_unknown);
    if failures.len() == outcomes.len() && !unknown {
        return Err((*first).clone().into());
    }
    let detail: Vec<String> = outcomes
        .iter()
        .map(|(shard, outcome)| match outcome {
            Ok(()) => format!("Shard {shard}: committed."),
            Err(ShardError::OutcomeUnknown { .. }) => format!("Shard {shard}: outcome not known."),
            Err(error) => format!("Shard {shard}: not committed: {error}."),
        })
        .collect();
    let (code, message, hint) = if unknown {
        (
            SqlState::STATEMENT_COMPLETION_UNKNOWN,
            "the outcome of a commit over several shards is not known",
            "Read the rows back before you decide; running the transaction again may \
             apply it twice.",
        )
    } else {
        (
            SqlState::PARTIAL_COMMIT,
            "the transaction was committed on some shards and failed on others",
            "Repair or repeat the failed shards' writes, which cortex.partial_commits lists. \
             SET cortex.multi_shard_writes = 'strict' refuses such transactions beforehand.",
        )
    };
    Err(PgError::new(code, message).with_detail(detail.join("\n")).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(shard: u32) -> (ShardId, Result<(), ShardError>) {
        let reason = "disk full".to_owned();
        (ShardId(shard), Err(ShardError::Poisoned { shard: ShardId(shard), reason }))
    }

    fn unknown(shard: u32) -> (ShardId, Result<(), ShardError>) {
        (ShardId(shard), Err(ShardError::OutcomeUnknown { shard: ShardId(shard) }))
    }

    fn code(outcomes: &[(ShardId, Result<(), ShardError>)]) -> Option<&'static str> {
        report(outcomes).err().map(|error| error.code.0)
    }

    #[test]
    fn multi_shard_commit_reports_its_outcome() {
        let ok = |shard| (ShardId(shard), Ok(()));
        assert_eq!(code(&[ok(1), ok(2)]), None);
        assert_eq!(code(&[failed(1), failed(2)]), Some("58000"));
        assert_eq!(code(&[ok(1), failed(2)]), Some("CX001"));
        assert_eq!(code(&[ok(1), unknown(2)]), Some("40003"));
        assert_eq!(code(&[unknown(1), failed(2)]), Some("40003"));
        let error = report(&[ok(1), failed(2)]).expect_err("partial");
        assert!(
            error
                .detail
                .as_deref()
                .is_some_and(|it| it.starts_with("Shard 1: committed.\nShard 2: not"))
        );
    }
}
