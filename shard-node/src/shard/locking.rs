//! Handlers of the requests that lock rows and tables.

use std::time::Duration;

use bytes::Bytes;
use cortex_shard_api::{
    Oid, ShardError,
    client::{LockRowsRequest, LockedRow, RequestContext, TableLock, WaitPolicy},
};

use super::gate::Admitted;
use crate::{
    moves::hold::WrittenRows,
    txn::locks::{LockKey, LockMode, LockRequest},
    write::lock_changed_row,
};

impl Admitted<'_> {
    pub(super) async fn lock_rows(
        &self,
        request: LockRowsRequest,
    ) -> Result<Vec<LockedRow>, ShardError> {
        self.check_open()?;
        let Some(id) = request.context.txn else {
            let what = "rows are locked outside of a transaction".to_owned();
            return Err(ShardError::Internal { shard: self.core.id, what });
        };
        let txn = self.transaction(id)?;
        self.attach_base(&txn, request.context.base)?;
        let (context, table) = (&request.context, request.table.oid);
        let shared = LockMode::WRITER;
        let held = self.hold_table(&txn, table, shared, context, request.wait).await?;
        let Some(held) = held else {
            return Ok(vec![LockedRow::Skipped; request.rows.len()]);
        };
        if held.schema_changed {
            let current = request.table.epoch();
            return Err(ShardError::StaleEpoch { shard: self.core.id, current });
        }
        self.core.fences.check_now(self.core.id, &request.table)?;
        let (holds, keys) =
            (&self.core.moves.holds, request.rows.iter().map(|(key, _)| key.clone()));
        let keys: Vec<Bytes> = keys.collect();
        if holds.wait(id, table, WrittenRows::Keys(&keys)).await {
            self.core.fences.check_now(self.core.id, &request.table)?;
        }
        let skipped = context.skipped_columns.except(crate::write::key_columns(&request.table));
        let mut locked = Vec::with_capacity(request.rows.len());
        for (key, seen) in &request.rows {
            if let Some(command) = context.command
                && let Some(mark) =
                    txn.written_since(key, command).map_err(|it| self.core.storage_error(it))?
            {
                locked.push(LockedRow::Written(mark));
                continue;
            }
            if *seen == LockRowsRequest::UNSEEN && request.wait == WaitPolicy::SkipLocked {
                let is_free = self.core.locks.is_row_free(id, key, request.lock.into())?;
                locked.push(if is_free { LockedRow::Changed } else { LockedRow::Skipped });
                continue;
            }
            let current = || {
                let row = self.live_view(&txn, context).skipping(skipped).row(&request.table, key);
                row.map_err(|error| self.core.storage_error(error))
            };
            // A changed row is not locked: the lock would block the worker that has taken this job.
            // If the row still exists and is free, the gateway checks its conditions again.
            if matches!(request.wait, WaitPolicy::SkipLocked)
                && txn.base.get().is_none()
                && let version = current()?.map(|row| row.version)
                && version != Some(*seen)
            {
                self.core.fences.check_now(self.core.id, &request.table)?;
                let is_free = self.core.locks.is_row_free(id, key, request.lock.into())?;
                let is_candidate = version.is_some() && is_free;
                locked.push(if is_candidate { LockedRow::Changed } else { LockedRow::Skipped });
                continue;
            }
            let lock = LockRequest::new(txn.id, request.lock.into(), request.wait, context);
            let n_earlier = self.core.locks.n_grants(id);
            if self.core.locks.acquire(LockKey::Row(key.clone()), lock).await?.is_none() {
                locked.push(LockedRow::Skipped);
                continue;
            }
            while !holds.enter(id, table, WrittenRows::Keys(std::slice::from_ref(key))) {
                holds.wait(id, table, WrittenRows::Keys(std::slice::from_ref(key))).await;
            }
            self.core.locks.check_doomed(id)?;
            self.core.fences.check_now(self.core.id, &request.table)?;
            let newest = current()?;
            if newest.is_none() {
                self.core.locks.release_deleted((id, n_earlier), [key]);
            }
            locked.push(match (newest, txn.base.get()) {
                (Some(row), _) if row.version == *seen => LockedRow::Same(row),
                (newest, None) if context.snapshot.is_some() => {
                    let (view, locked) = (self.view(context)?, (&*request.table, request.lock));
                    match lock_changed_row(&self.core, &view, locked, key, newest) {
                        Ok(row) if row.version == *seen => LockedRow::Same(row),
                        Ok(_) | Err(ShardError::Conflict { .. }) => LockedRow::Changed,
                        Err(error) => return Err(error),
                    }
                }
                (_, None) => LockedRow::Changed,
                (newest, Some(base)) => {
                    let locked = (&*request.table, request.lock);
                    LockedRow::Same(lock_changed_row(&self.core, &base.view, locked, key, newest)?)
                }
            });
        }
        Ok(locked)
    }

    pub(super) async fn lock_rows_of_tables(
        &self,
        requests: Vec<LockRowsRequest>,
    ) -> Result<Vec<LockedRow>, ShardError> {
        let mut locked = Vec::new();
        for request in requests {
            let wait = request.wait;
            match self.lock_rows(request).await {
                // The gateway names the table in its error.
                Err(ShardError::LockNotAvailable { .. }) if wait == WaitPolicy::NoWait => break,
                outcomes => locked.extend(outcomes?),
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(locked)
    }

    pub(super) async fn lock_table(
        &self,
        context: &RequestContext,
        table: Oid,
        lock: TableLock,
    ) -> Result<(), ShardError> {
        self.check_open()?;
        let Some(id) = context.txn else {
            let what = "a table is locked outside of a transaction".to_owned();
            return Err(ShardError::Internal { shard: self.core.id, what });
        };
        let txn = self.transaction(id)?;
        let mode = match lock {
            TableLock::Shared => LockMode::WRITER,
            TableLock::Exclusive => LockMode::Schema,
            TableLock::Mode(mode) => {
                // On a shard that the table is about to leave, the lock would block no writer.
                let (holds, all) = (&self.core.moves.holds, WrittenRows::All);
                while mode.outlives_moves() && !holds.enter(id, table, all) {
                    holds.wait(id, table, all).await;
                }
                LockMode::Table(mode)
            }
        };
        let is_free_or_never = context.lock_timeout == Some(Duration::ZERO);
        let wait = if is_free_or_never { WaitPolicy::NoWait } else { WaitPolicy::Wait };
        self.hold_table(&txn, table, mode, context, wait).await?;
        Ok(())
    }
}
