//! Locks the rows of a suspended query as they are fetched.
//!
//! The query cannot run again if a row has changed, because the client has its earlier rows. As in
//! PostgreSQL, the row is replaced by its new version, or omitted if that no longer matches.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use arrow::record_batch::RecordBatch;
use cortex_errors::PgError;
use cortex_functions::failure::query_error;
use cortex_planner::query::{LockStrength, LockWait, Locking, locked::with_locked_key};
use cortex_session_api::statement::Prepared;
use cortex_shard_api::{Datum, Oid, client::Key};
use datafusion::logical_expr::LogicalPlan;

use super::{
    locking::{lock_first, row_keys},
    suspended::plans_of,
};
use crate::{
    plans::{plan::QueryPlan, prepare::refreshed},
    retry::{
        rekey::RekeyRetries,
        schema_change::{Attempts, next_attempt},
    },
    routines::served::ServedQuery,
    session::Session,
    transaction::snapshots::schema_changed,
    write::{RETRIES_MAX, concurrent_update, unlocked_row::UnlockedRow},
};

/// The keys of a row in the locked tables. A join can give several rows the same keys.
pub(super) type Keys = Vec<Option<Key>>;

pub(super) struct CursorLocks {
    /// The query, bound to the newest versions of its tables that a lock has met.
    prepared: Arc<Prepared>,
    parameters: Arc<[Datum]>,
    /// A time before the query's snapshot.
    begun: Instant,
    /// The role that has opened the cursor.
    role: Oid,
    /// Under FOR KEY SHARE, the keys of the returned rows. That lock lets their rows change.
    shared: HashSet<Keys>,
    /// The keys whose new rows are returned already.
    replaced: HashSet<Keys>,
    /// The query's rows on a later snapshot. They spare a scan for each changed row.
    newer: Option<HashMap<Keys, Vec<RecordBatch>>>,
}

impl CursorLocks {
    pub fn new(
        session: &Session,
        prepared: Arc<Prepared>,
        parameters: Arc<[Datum]>,
    ) -> CursorLocks {
        let (begun, role) = (Instant::now(), session.settings.current_role());
        let (shared, replaced, newer) = Default::default();
        CursorLocks { prepared, parameters, begun, role, shared, replaced, newer }
    }

    /// Returns the current versions of those rows that it has locked.
    pub async fn lock(
        &mut self,
        session: &mut Session,
        rows: RecordBatch,
    ) -> Result<Vec<RecordBatch>, PgError> {
        if let Some(locked) = self.try_lock(session, std::slice::from_ref(&rows)).await? {
            return Ok(locked);
        }
        let all_keys = row_keys(&plans_of(&self.prepared)?.1.bound.locking, &rows)?;
        let mut locked = Vec::new();
        for (at, keys) in all_keys.into_iter().enumerate() {
            match self.try_lock(session, &[rows.slice(at, 1)]).await? {
                Some(row) => locked.extend(row),
                None if self.replaced.contains(&keys) => {}
                None if self.shared.contains(&keys) => locked.push(rows.slice(at, 1)),
                None => {
                    let newest = self.lock_newest(session, &keys).await?;
                    self.check_identity(session, &keys, !newest.is_empty()).await?;
                    self.replaced.insert(keys);
                    locked.extend(newest);
                }
            }
        }
        Ok(locked)
    }

    /// Returns `None` if a row has changed.
    async fn try_lock(
        &mut self,
        session: &mut Session,
        rows: &[RecordBatch],
    ) -> Result<Option<Vec<RecordBatch>>, PgError> {
        for _ in 0..RETRIES_MAX {
            match lock_first(session, plans_of(&self.prepared)?.1, rows, usize::MAX, true).await {
                Err(error) if error.is_stale => self.rebind(session).await?,
                Ok(Some(locked)) => return self.note_shared(&locked).map(|()| Some(locked)),
                unlocked => return unlocked,
            }
        }
        Err(schema_changed())
    }

    fn note_shared(&mut self, locked: &[RecordBatch]) -> Result<(), PgError> {
        let locking = &plans_of(&self.prepared)?.1.bound.locking;
        if locking.iter().any(|it| it.strength == LockStrength::KeyShare) {
            for batch in locked {
                self.shared.extend(row_keys(locking, batch)?);
            }
        }
        Ok(())
    }

    /// Fails if a changed row may now have another key. SKIP LOCKED may omit any such row.
    async fn check_identity(
        &self,
        session: &mut Session,
        keys: &Keys,
        is_found: bool,
    ) -> Result<(), PgError> {
        for (locking, key) in plans_of(&self.prepared)?.1.bound.locking.iter().zip(keys) {
            if let Some(key) = key.clone().filter(|_| locking.wait != LockWait::SkipLocked) {
                let row = UnlockedRow { key, begun: self.begun, follows_moves: false };
                row.check(&session.gateway, locking.table.storing(&row.key), is_found).await?;
            }
        }
        Ok(())
    }

    async fn lock_newest(
        &mut self,
        session: &mut Session,
        keys: &Keys,
    ) -> Result<Vec<RecordBatch>, PgError> {
        let mut rekeys = RekeyRetries::default();
        for _ in 0..RETRIES_MAX {
            if let Some(newer) = &mut self.newer {
                let rows = newer.remove(keys).unwrap_or_default();
                self.newer.take_if(|it| it.is_empty());
                if let Some(locked) = self.try_lock(session, &rows).await? {
                    return Ok(locked);
                }
            }
            let own = session.command.clone();
            session.command.renew_snapshot();
            rekeys.begin_attempt(session).await;
            let read = self.read_again(session, keys).await;
            session.command = own;
            match read {
                Err(error) if error.rekey.is_some() => rekeys.after_own(session, error).await?,
                Err(error) if error.is_stale => self.rebind(session).await?,
                read => read?,
            }
        }
        Err(concurrent_update())
    }

    /// Fills `newer`. A query with effects reads only the changed row, or it would repeat the calls
    /// of all rows.
    async fn read_again(&mut self, session: &mut Session, keys: &Keys) -> Result<(), PgError> {
        self.newer = None;
        let (plan, query) = plans_of(&self.prepared)?;
        let mut logical = query.bound.plan.clone();
        if let (true, [Some(key)]) = (query.has_effects(), &keys[..]) {
            logical = with_locked_key(logical, key)
                .map_err(query_error)?
                .ok_or_else(concurrent_update)?;
        }
        let query = query.with_plan(logical);
        let mut rows =
            ServedQuery::new(session, &query, &plan.parameters, &self.parameters).await?;
        let mut newer: HashMap<_, Vec<_>> = HashMap::new();
        while let Some(batch) = rows.next(session).await? {
            cortex_limits::check()?;
            for (at, keys) in row_keys(&query.bound.locking, &batch)?.into_iter().enumerate() {
                newer.entry(keys).or_default().push(batch.slice(at, 1));
            }
        }
        self.newer = Some(newer);
        Ok(())
    }

    /// Follows a change that leaves the rows under their keys, such as a REVOKE or a shard move.
    async fn rebind(&mut self, session: &mut Session) -> Result<(), PgError> {
        let (plan, query) = plans_of(&self.prepared)?;
        // The running command has the subplans of the first plan.
        // Another role would bind the query with its own privileges and policies.
        if session.snapshot().is_some()
            || plan.access.has_subplans()
            || session.settings.current_role() != self.role
        {
            return Err(schema_changed());
        }
        next_attempt(
            session,
            &mut Attempts::new(plan.catalog_version, query.tables_read().clone()),
        )
        .await?;
        session.look_at_catalog();
        let fresh = refreshed(&session.environment(), &self.prepared)?;
        let (fresh_plan, fresh_query) = plans_of(&fresh)?;
        fresh_plan.access.check(&session.environment())?;
        let layout = |query: &QueryPlan| {
            let storages =
                |it: &Locking| Vec::from_iter(it.table.members().map(|it| it.descriptor.storage));
            Vec::from_iter(query.bound.locking.iter().map(|it| (storages(it), it.key_column)))
        };
        // The rows beyond a LIMIT have a plan without it, which binding does not return.
        let has_limit = matches!(fresh_query.bound.plan, LogicalPlan::Limit(_));
        if has_limit || layout(query) != layout(fresh_query) {
            return Err(schema_changed());
        }
        self.prepared = fresh;
        Ok(())
    }
}
