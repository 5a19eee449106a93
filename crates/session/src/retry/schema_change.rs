//! Decides how long a statement waits after a concurrent schema change before it is rebound.
//!
//! PostgreSQL also waits for the table lock and then plans. A stale statement has no effects: `write`
//! has rolled back its writes, and its rows reach the client only after it ends. If another gateway
//! made the change, this gateway's catalog may be old. That gateway may also be between the shard
//! commit and the catalog commit, or may have crashed there.
//!
//! The gateway's table locks and the shards' table versions detect the change. `session::run`,
//! `transaction::constraints` and `copy` perform the retry.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use cortex_cluster::advisory_client::objects::ObjectsHeld;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::Oid;

use crate::{
    catalog::CatalogTransaction,
    plans::plan::Plan,
    session::{Session, environment::Environment, shared::Gateway},
    transaction::Transaction,
    write::related,
};

/// Maximum number of rebinds before the statement fails with 40001. After `LOST_MAX` schema changes
/// a statement blocks further ones. It therefore reaches this limit only if it needs longer than
/// `HOLD_MAX` to reach tables that keep changing.
pub(crate) const RERUNS_MAX: usize = 100;

/// Number of consecutive schema changes, as in a migration, that may overtake a statement. The
/// statement then blocks further changes.
const LOST_MAX: u32 = 3;

/// Time limit of the first hold, in which most statements reach their tables. The limit doubles
/// after each hold that was too short.
const HOLD_MIN: Duration = Duration::from_secs(1);

/// Maximum time limit of a hold. Schema changes queued after it wait up to a minute.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// Minimum pause. A schema change is normally published a few milliseconds after the shards commit,
/// but later with slow disks. Each pause equals the time already waited, so that retries count
/// changes and not time.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// After this time, the gateway that made the change may have crashed.
const RECOVER_AFTER: Duration = Duration::from_millis(300);

/// Time to wait for a schema change in progress, after which recovery may be needed.
const RECOVER_WAIT: Duration = Duration::from_secs(10);

/// The wait inside an open transaction. The schema change may be waiting for that transaction's
/// locks, a deadlock that no lock table shows. Equals the default of
/// `cortex.cross_shard_lock_timeout`.
const RECOVER_WAIT_HOLDING: Duration = Duration::from_secs(1);

/// The retry state of a statement.
pub(crate) struct Attempts {
    /// The tables that the statement reads or writes.
    pub tables: BTreeSet<Oid>,
    /// The catalog version of the last attempt.
    version: u64,
    /// When the wait for a newer version began.
    waiting_since: Option<Instant>,
    /// The number of attempts that a published schema change invalidated.
    lost: u32,
}

impl Attempts {
    pub fn new(version: u64, tables: BTreeSet<Oid>) -> Attempts {
        Attempts { tables, version, waiting_since: None, lost: 0 }
    }

    /// Returns how long schema changes are blocked for the next attempt.
    pub fn hold_limit(&self) -> Duration {
        let doubled = self.lost.saturating_sub(LOST_MAX);
        HOLD_MIN.saturating_mul(2u32.saturating_pow(doubled)).min(HOLD_MAX)
    }
}

/// Waits until the statement may be rebound. After too many schema changes, returns a guard
/// that blocks further changes while it is held.
pub(crate) async fn next_attempt(
    session: &mut Session,
    attempts: &mut Attempts,
) -> Result<Option<ObjectsHeld>, PgError> {
    next_version(&session.gateway, session.ddl.as_mut(), session.transaction.as_ref(), attempts)
        .await?;
    attempts.lost += u32::from(session.catalog().version != attempts.version);
    let is_passed = attempts.lost >= LOST_MAX;
    let held = match is_passed {
        true => session.gateway.store.hold_tables(&attempts.tables).await?,
        false => None,
    };
    // Read the version before rebinding, so that a version published meanwhile counts as a
    // change to this attempt.
    let version = session.catalog().version;
    if version != attempts.version {
        (attempts.version, attempts.waiting_since) = (version, None);
    }
    Ok(held)
}

/// Waits for a version newer than the last attempt's. The wait is limited, because there may be
/// none.
async fn next_version(
    gateway: &Gateway,
    ddl: Option<&mut CatalogTransaction>,
    transaction: Option<&Transaction>,
    attempts: &mut Attempts,
) -> Result<(), PgError> {
    if let Some(ddl) = ddl {
        ddl.catch_up().await?;
    }
    let (store, before) = (&gateway.store, attempts.version);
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
    // Queue after the schema change in progress. Afterwards there is a newer version, or
    // nothing to undo.
    let is_open = transaction.is_some();
    let wait = if is_open { RECOVER_WAIT_HOLDING } else { RECOVER_WAIT };
    match store.recover(wait).await {
        Err(error) if is_open && error.code == SqlState::LOCK_NOT_AVAILABLE => {
            return Err(PgError::schema_changed(
                "The schema change may be waiting for a lock of this transaction.",
            ));
        }
        done => done?,
    }
    attempts.waiting_since = None;
    Ok(())
}

pub(crate) fn tables_of(env: &Environment<'_>, plan: &Plan) -> BTreeSet<Oid> {
    let mut tables = plan.tables_read();
    tables.extend(tables_to_await(&env.catalog(), plan));
    tables
}

/// Returns the tables whose schema changes a statement waits for: the tables that it writes or
/// locks, and those that it reads for foreign keys.
pub(crate) fn tables_to_await(catalog: &Catalog, plan: &Plan) -> Vec<Oid> {
    let written = |write: &crate::plans::plan::WritePlan| -> Vec<Oid> {
        let table = write.bound.table();
        let related = related(catalog, table);
        let related = related.iter().map(|table| table.oid);
        std::iter::once(table.descriptor.oid).chain(related).collect()
    };
    match plan {
        Plan::Write(write) => written(write),
        Plan::Parts(plan) => plan.writes().flat_map(written).collect(),
        Plan::Query(query) => query.tables_locked().collect(),
        Plan::FastSelect(fast) => vec![fast.table.descriptor.oid],
        Plan::FastSearch(search) => vec![search.fast.table.descriptor.oid],
        Plan::Explain(inner) => tables_to_await(catalog, &inner.plan),
        Plan::FastRow(_)
        | Plan::Ddl(_)
        | Plan::Use(_)
        | Plan::Administration(_)
        | Plan::Declare(_)
        | Plan::Call(_)
        | Plan::Utility => Vec::new(),
    }
}
