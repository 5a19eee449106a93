//! Ties the progress of a subscription to the commits of its rows.
//!
//! The meta shard stores an `Intent` before each commit, and each shard stores a receipt with its
//! rows. The next worker asks the shards for these receipts. That request also aborts a commit
//! that has not arrived, so the answers are final.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_cluster::{
    catalog::CatalogStore,
    clock::now_micros,
    dependencies::Dependencies,
    subscriptions::{self, Changed, Intent, PartialBatch, Position, Subscription, TableState},
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid, ShardId,
    commits::{CommitNote, Receipt, Resolution},
};
use tokio::time::{Instant, timeout_at};

use crate::{session::Session, transaction::standbys::await_followers};

/// Interval between two checks for ALTER SUBSCRIPTION and for a newer worker.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Longest time between two reports of a worker.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Ledger {
    store: Arc<CatalogStore>,
    /// May be ahead of the stored state by commits that the shards have.
    pub stored: Subscription,
    /// The stored position, which the publisher may learn.
    pub saved: Position,
    pub saved_at: Instant,
    checked_at: Instant,
    /// True if the next save must also write the definition and the tables.
    has_changed_all: bool,
}

impl Ledger {
    pub async fn read(store: Arc<CatalogStore>, oid: Oid) -> Result<Option<Ledger>, PgError> {
        let (stored, now) = (Subscription::read(&**store.meta(), oid).await?, Instant::now());
        Ok(stored.map(|stored| Ledger {
            store,
            saved: stored.progress.applied,
            stored,
            saved_at: now,
            checked_at: now,
            has_changed_all: false,
        }))
    }

    fn receipt(&self, serial: u64) -> Receipt {
        let slot = Receipt::FIRST_PERMANENT_SLOT | u64::from(self.stored.definition.oid.0);
        Receipt { slot, serial }
    }

    /// Returns true if a shard has committed, and else makes sure that it never does.
    async fn has_committed(&self, shard: ShardId, serial: u64) -> Result<bool, PgError> {
        match self.store.led_shard(shard).await?.resolve_receipt(self.receipt(serial)).await? {
            Resolution::Committed(_) => Ok(true),
            Resolution::Aborted => Ok(false),
            Resolution::Forgotten => Err(lost_progress(shard)),
        }
    }

    /// Stops the previous worker, and settles its last commit.
    pub async fn take_over(&mut self) -> Result<(), PgError> {
        let serial = self.stored.progress.serial;
        if let Some(intent) = self.stored.progress.intent.clone() {
            let mut committed = BTreeSet::new();
            for shard in shards_of(&intent) {
                if self.has_committed(shard, serial).await? {
                    committed.insert(shard);
                }
            }
            self.settle(intent, committed);
        }
        self.stored.progress.revision += 1;
        self.stored.progress.worker = None;
        if let Err(error) = self.save(Changed::All).await {
            self.stored.progress.revision -= 1;
            return Err(error);
        }
        if !self.stored.definition.is_enabled {
            return Ok(());
        }
        let catalog = self.store.refresh().await?;
        let tables = self.stored.tables.keys().filter_map(|it| catalog.tables.get(it));
        let shards = BTreeSet::from_iter(tables.flat_map(|it| it.descriptor.written_shards()));
        for shard in shards {
            if self.has_committed(shard, serial + 1).await? {
                return Err(lost_progress(shard));
            }
        }
        self.stored.progress.serial += 1;
        Ok(())
    }

    fn settle(&mut self, intent: Intent, committed: BTreeSet<ShardId>) {
        let is_whole = committed == shards_of(&intent);
        self.stored.progress.intent = None;
        match intent {
            Intent::Batch { end, .. } if is_whole => self.advance(end),
            _ if committed.is_empty() && !is_whole => {}
            Intent::Batch { end, carried, .. } => {
                let placements = self.stored.placements.clone();
                self.stored.progress.partial.push(PartialBatch {
                    end,
                    committed,
                    placements,
                    carried,
                });
            }
            Intent::Copy { table, lsn, shards } => {
                let n_rows = committed.iter().filter_map(|it| shards.get(it)).sum();
                let state = if is_whole {
                    TableState::Ready(lsn)
                } else {
                    TableState::PartlyCopied(n_rows)
                };
                self.stored.tables.entry(table).and_modify(|it| *it = state);
                self.has_changed_all = true;
            }
        }
    }

    /// Records that all changes before `end` are applied.
    pub fn advance(&mut self, end: Position) {
        let Subscription { progress, definition, .. } = &mut self.stored;
        let applied = end.max(progress.applied);
        progress.applied = applied;
        progress.partial.retain(|it| it.end > applied);
        progress.failure.take_if(|it| it.lsn.is_some_and(|lsn| lsn < applied.commit_lsn));
        if (1..applied.commit_lsn).contains(&definition.skip_lsn) {
            (definition.skip_lsn, self.has_changed_all) = (0, true);
        }
    }

    /// Commits the session's transaction, whose written shards the intent lists.
    pub async fn commit(
        &mut self,
        session: &mut Session,
        intent: Intent,
        changed: Changed,
    ) -> Result<(), PgError> {
        let shards = shards_of(&intent);
        if !shards.is_empty() {
            self.stored.progress.serial += 1;
            self.stored.progress.intent = Some(intent.clone());
            self.save(changed).await?;
            let receipt = Some(self.receipt(self.stored.progress.serial));
            session.ensure_transaction().note =
                Some(CommitNote { receipt, ..CommitNote::default() });
        }
        // Without Raft, a promotion must not lose rows that the publisher has discarded.
        let written = Dependencies::on(self.store.cluster(), shards.iter().copied());
        session.commit().await?;
        await_followers(session).await?;
        written.secure(&self.store).await?;
        self.settle(intent, shards);
        Ok(())
    }

    /// Fails with 40001 if this worker has been replaced.
    pub async fn save(&mut self, changed: Changed) -> Result<(), PgError> {
        if let Some(report) = &mut self.stored.progress.worker {
            report.reported_micros = now_micros();
        }
        let changed = if self.has_changed_all { Changed::All } else { changed };
        self.stored.save(&**self.store.meta(), changed).await?;
        (self.saved, self.has_changed_all) = (self.stored.progress.applied, false);
        (self.saved_at, self.checked_at) = (Instant::now(), Instant::now());
        Ok(())
    }

    /// True if the subscription was altered or dropped, or has a newer worker.
    pub async fn is_replaced(&self) -> bool {
        let (oid, revision) = (self.stored.definition.oid, self.stored.progress.revision);
        subscriptions::is_replaced(&**self.store.meta(), oid, revision).await.unwrap_or(false)
    }

    /// Reports that the worker runs, or checks that it should, if either is due.
    pub async fn check(&mut self, reports: bool) -> Result<(), PgError> {
        if reports && self.saved_at.elapsed() >= REPORT_INTERVAL {
            return self.save(Changed::Progress).await;
        }
        if self.checked_at.elapsed() >= CHECK_INTERVAL {
            self.checked_at = Instant::now();
            if self.is_replaced().await {
                let message = "the subscription was changed";
                return Err(PgError::new(SqlState::SERIALIZATION_FAILURE, message));
            }
        }
        Ok(())
    }

    /// Awaits work that may be dropped, and calls `check` meanwhile.
    pub async fn watching<T>(
        &mut self,
        work: impl Future<Output = Result<T, PgError>>,
        reports: bool,
    ) -> Result<T, PgError> {
        tokio::pin!(work);
        loop {
            self.check(reports).await?;
            if let Ok(result) = timeout_at(self.checked_at + CHECK_INTERVAL, &mut work).await {
                return result;
            }
        }
    }
}

fn shards_of(intent: &Intent) -> BTreeSet<ShardId> {
    match intent {
        Intent::Batch { shards, .. } => shards.clone(),
        Intent::Copy { shards, .. } => shards.keys().copied().collect(),
    }
}

fn lost_progress(shard: ShardId) -> PgError {
    let message = format!("shard {shard} has applied changes that the meta shard has not recorded");
    PgError::new(SqlState::DATA_CORRUPTED, message)
        .with_detail("A promotion or a restore has lost the subscription's progress.")
        .with_hint("Drop the subscription, empty its tables, and create it again.")
}
