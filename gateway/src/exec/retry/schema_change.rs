//! Statements that met a schema change: how long they wait before they are bound again.
//!
//! As in Postgres, which waits for the table's lock and then plans. A stale statement has done nothing: what it had
//! written before it met the change is undone by then (`write`), and its rows go to the client only after its end. The change
//! may be another gateway's: then this one's catalog is old, or that gateway is between its shards' commit and the catalog's,
//! or it died there. Not here: who finds out (the table lock of the gateway, the table versions of
//! the shards), who runs again (`run`, `constraints`, `copy`).

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use cortex_shard_api::Oid;

use crate::{
    cluster::advisory_client::objects::ObjectsHeld,
    error::{PgError, SqlState},
    exec::{plans::plan::Plan, session::Session, write::related},
};

/// How often a statement is bound again. Having lost to `LOST_MAX` schema changes it holds others off, so only one that needs
/// longer than `HOLD_MAX` to get to its tables comes here, while they are changed without end; then 40001 tells the client.
pub(crate) const RERUNS_MAX: usize = 100;

/// So many schema changes in a row may pass a statement: those of a migration do. Then it holds the next ones off.
const LOST_MAX: u32 = 3;

/// How long the first hold may last: most statements have got to their tables by then. Each one that was too short doubles
/// the next.
const HOLD_MIN: Duration = Duration::from_secs(1);

/// Schema changes that stand in line behind it wait for a minute.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// Between the commit of a schema change in the shards and the catalog that everybody sees there are a few milliseconds. Where
/// disks are slow there are more, so each pause is as long as the waiting before it: reruns count changes, not time.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// When it takes longer than this, whoever made the change may be gone.
const RECOVER_AFTER: Duration = Duration::from_millis(300);

/// How long a schema change under way is waited for, when something may have to be undone behind it.
const RECOVER_WAIT: Duration = Duration::from_secs(10);

/// The same for a transaction that is open: the schema change may be waiting for what it holds, a circle that no table of
/// locks shows. As long as `cortex.cross_shard_lock_timeout` is by default.
const RECOVER_WAIT_HOLDING: Duration = Duration::from_secs(1);

/// What came of a statement's attempts so far.
pub(crate) struct Attempts {
    /// What it reads and writes.
    pub tables: BTreeSet<Oid>,
    /// The version of the catalog that the last one was bound to.
    version: u64,
    /// Since when a newer one is waited for.
    waiting_since: Option<Instant>,
    /// How many were passed by a schema change that is published.
    lost: u32,
}

impl Attempts {
    pub fn new(version: u64, tables: BTreeSet<Oid>) -> Attempts {
        Attempts { tables, version, waiting_since: None, lost: 0 }
    }

    /// How long other schema changes are held off for the next attempt.
    pub fn hold_limit(&self) -> Duration {
        let doubled = self.lost.saturating_sub(LOST_MAX);
        HOLD_MIN.saturating_mul(2u32.saturating_pow(doubled)).min(HOLD_MAX)
    }
}

impl Session {
    /// Waits until the statement may be bound again. Too many changes have passed it: then no other one does as long as the
    /// answer is held.
    pub(crate) async fn next_attempt(
        &mut self,
        attempts: &mut Attempts,
    ) -> Result<Option<ObjectsHeld>, PgError> {
        self.next_version(attempts).await?;
        attempts.lost += u32::from(self.catalog().version != attempts.version);
        let is_passed = attempts.lost >= LOST_MAX;
        let held = match is_passed {
            true => self.gateway.store.hold_tables(&attempts.tables).await?,
            false => None,
        };
        // Before the names are looked up again: a version that comes meanwhile is a change to this
        // attempt.
        let version = self.catalog().version;
        if version != attempts.version {
            (attempts.version, attempts.waiting_since) = (version, None);
        }
        Ok(held)
    }

    /// Waits for a newer version than the last attempt's; not for ever, for there may be none.
    async fn next_version(&mut self, attempts: &mut Attempts) -> Result<(), PgError> {
        if let Some(ddl) = &mut self.ddl {
            ddl.catch_up().await?;
        }
        let (store, before) = (&self.gateway.store, attempts.version);
        if store.version() != before {
            return Ok(());
        }
        store.refresh().await?;
        if store.version() != before {
            return Ok(());
        }
        let waited = attempts.waiting_since.get_or_insert_with(Instant::now).elapsed();
        if waited < RECOVER_AFTER {
            store.changed(before, waited.max(PAUSE_MIN)).await;
            return Ok(());
        }
        // Behind whoever changes the schema now. After it there is a newer version, or nothing to undo.
        let is_open = self.transaction.is_some();
        let wait = if is_open { RECOVER_WAIT_HOLDING } else { RECOVER_WAIT };
        match store.recover(wait).await {
            Err(error) if is_open && error.code == SqlState::LOCK_NOT_AVAILABLE => {
                return Err(PgError::schema_changed(
                    "The change waits, and may wait for what this transaction holds.",
                ));
            }
            done => done?,
        }
        attempts.waiting_since = None;
        Ok(())
    }

    pub(crate) fn tables_of(&self, plan: &Plan) -> BTreeSet<Oid> {
        let mut tables = plan.tables_read();
        tables.extend(self.tables_to_await(plan));
        tables
    }

    /// The tables whose schema changes a statement waits for: those that it writes or locks, and those that foreign
    /// keys make it look at.
    pub(crate) fn tables_to_await(&self, plan: &Plan) -> Vec<Oid> {
        match plan {
            Plan::Write(write) => {
                let table = write.bound.table();
                let related = related(&self.catalog(), table);
                let related = related.iter().map(|table| table.oid);
                std::iter::once(table.descriptor.oid).chain(related).collect()
            }
            Plan::Query(query) => query.tables_locked().collect(),
            Plan::FastSelect(fast) => vec![fast.table.descriptor.oid],
            Plan::FastSearch(search) => vec![search.fast.table.descriptor.oid],
            Plan::Explain(inner) => self.tables_to_await(&inner.plan),
            Plan::FastRow(_)
            | Plan::Ddl(_)
            | Plan::Use(_)
            | Plan::Administration(_)
            | Plan::Declare(_)
            | Plan::Utility => Vec::new(),
        }
    }
}
