//! Begins, commits and rolls back a session's transaction.
//!
//! `block` runs the SQL statements, and `shard_commits` sends the commit to the shards.

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ShardId, client::RequestContext};

use super::{Block, Transaction, constraints::check_deferred, standbys::await_before_publication};
use crate::{
    catalog::CatalogTransaction, notifications::Committing, read::cursor::hold_cursors,
    retry::election::failover_error, session::Session,
};

impl Session {
    pub(crate) fn begin(&mut self, block: Block) {
        self.scope().begin(block);
    }

    /// The open transaction; begins an implicit one if there is none.
    pub(crate) fn ensure_transaction(&mut self) -> &mut Transaction {
        self.scope().into_transaction()
    }

    /// True if the open transaction has written or locked anything.
    pub(crate) fn has_touched_shards(&self) -> bool {
        self.transaction.as_ref().is_some_and(|it| !it.touched().is_empty())
    }

    /// Commits the transaction.
    ///
    /// Steps that can reject the commit run first: deferred constraints, materializing cursors WITH
    /// HOLD, the gateway's lease on its advisory locks, and fences on the shards of changed tables.
    /// Then each shard commits independently. The catalog is published last.
    pub(crate) async fn commit(&mut self) -> Result<(), PgError> {
        let holdable = self.names().holdable();
        if let Some(transaction) = &mut self.transaction
            && !transaction.failed
            && !(transaction.put_off.is_empty()
                && transaction.triggers.is_empty()
                && holdable.is_empty())
        {
            // A COMMIT that is cancelled meanwhile ends the transaction, too.
            transaction.block = Block::Implicit;
            if let Err(error) = Box::pin(self.finish_statements(&holdable)).await {
                let error = self.retryable(self.transaction.as_ref(), error);
                self.rollback().await;
                return Err(error);
            }
        }
        if let Err(error) = self.prepare_order().await {
            let error = self.retryable(self.transaction.as_ref(), error);
            self.rollback().await;
            return Err(error);
        }
        if self.ddl.is_some()
            && let Err(error) = Box::pin(await_before_publication(self)).await
        {
            let error = self.retryable(self.transaction.as_ref(), error);
            self.rollback().await;
            return Err(error);
        }
        let Some(mut transaction) = self.transaction.take() else { return Ok(()) };
        self.names().close_unheld();
        if transaction.failed {
            self.abandon(transaction).await;
            return Ok(());
        }
        let prepared = self.temporary.prepare_commit().await;
        if let Err(error) = prepared.and_then(|()| self.advisory().check()) {
            self.abandon(transaction).await;
            return Err(error);
        }
        let mut ddl = self.ddl.take();
        // From here on the client gets the outcome, even if the statement is cancelled.
        let _shield = self.shield.raise();
        if let Some(ddl) = &mut ddl
            && let Err(error) = Box::pin(self.fence_changed_tables(ddl, &mut transaction)).await
        {
            let error = self.retryable(Some(&transaction), error);
            self.abandon(transaction).await;
            return Err(error);
        }
        let mut notifications = Committing::default();
        if transaction.footprint.is_some() || !self.functions.outbox.is_empty() {
            let finished =
                self.finish_requests(&mut transaction, &mut notifications, ddl.is_some());
            if let Err(error) = Box::pin(finished).await {
                let error = self.retryable(Some(&transaction), error);
                self.abandon(transaction).await;
                notifications
                    .finish(&self.gateway, &self.functions, &mut self.subscription, false)
                    .await;
                return Err(error);
            }
        }
        let has_written = !transaction.touched().is_empty();
        // Before SET LOCAL ends.
        let unconfirmed = self.scope().to_confirm(transaction.touched().iter().copied());
        let result = self.commit_everywhere(&transaction, ddl).await;
        let result = result.map_err(|error| self.retryable(Some(&transaction), error));
        drop(transaction);
        self.names().end_transaction(result.is_ok());
        self.recorder.end_transaction(result.is_ok());
        if has_written && result.is_ok() {
            self.shield.settle();
            self.unconfirmed.extend(unconfirmed);
        }
        match result {
            Ok(()) => self.temporary.commit(),
            Err(_) => self.temporary.rollback(),
        }
        self.advisory().end_transaction().await;
        self.settings.end_transaction(result.is_ok());
        self.sync_settings();
        self.forget_snapshots();
        if !notifications.is_empty() {
            Box::pin(notifications.finish(
                &self.gateway,
                &self.functions,
                &mut self.subscription,
                result.is_ok(),
            ))
            .await;
        }
        result
    }

    /// Decides the order of the shards' commits, and protects the results of remote checks.
    async fn prepare_order(&mut self) -> Result<(), PgError> {
        let Some(transaction) = self.transaction.as_mut().filter(|it| !it.failed) else {
            return Ok(());
        };
        if !transaction.checks.is_empty() {
            return Err(PgError::internal("a commit before the checks on other shards"));
        }
        if transaction.needs_order() && self.gateway.store.data_shards().len() > 1 {
            transaction.choose_order(self.settings.allows_any_commit_order())?;
        }
        if transaction.relied_on.is_empty() {
            return Ok(());
        }
        // A COMMIT that is cancelled meanwhile ends the transaction, too.
        transaction.block = Block::Implicit;
        Box::pin(transaction.relied_on.secure(&self.gateway.store)).await
    }

    /// Applies `failover_error` before the transaction ends.
    fn retryable(&self, transaction: Option<&Transaction>, error: PgError) -> PgError {
        match failover_error(&self.gateway, transaction, &error) {
            Some(mut replaced) => {
                // The gateway still retries a single statement.
                replaced.down = error.down;
                replaced
            }
            None => error,
        }
    }

    /// Sends what the shards must know before they commit.
    async fn finish_requests(
        &mut self,
        transaction: &mut Transaction,
        notifications: &mut Committing,
        has_ddl: bool,
    ) -> Result<(), PgError> {
        if let (Some(footprint), Some(snapshot)) = (&transaction.footprint, &transaction.snapshot) {
            footprint.transfer_reads(&self.gateway.shards, snapshot).await?;
        }
        notifications.prepare(self, transaction, has_ddl).await
    }

    /// Closes the snapshots of a transaction that has ended, for which shards keep old versions, and
    /// drops the sequence values of its undone attempts.
    fn forget_snapshots(&mut self) {
        (self.readers, self.observed) = (None, None);
        if !self.gateway.is_delegate {
            self.functions.effects.settle(false);
        }
    }

    /// Runs deferred triggers and checks ahead of `commit`.
    pub(crate) async fn finish_deferred(&mut self) -> Result<(), PgError> {
        match self
            .transaction
            .as_ref()
            .is_none_or(|it| it.put_off.is_empty() && it.triggers.is_empty())
        {
            true => Ok(()),
            false => Box::pin(self.finish_statements(&[])).await,
        }
    }

    /// Runs the work that statements deferred to the end of the transaction.
    async fn finish_statements(&mut self, holdable: &[String]) -> Result<(), PgError> {
        crate::routines::triggers::fire_deferred(self, true).await?;
        hold_cursors(self, holdable).await?;
        // The queries of the cursors may have called functions that write.
        crate::routines::triggers::fire_deferred(self, true).await?;
        self.take_setting_changes()?;
        check_deferred(self, None).await.map(drop)
    }

    /// Makes shards reject requests for the table versions that this transaction replaces.
    async fn fence_changed_tables(
        &self,
        ddl: &mut CatalogTransaction,
        transaction: &mut Transaction,
    ) -> Result<(), PgError> {
        let mark = transaction.next_mark();
        let request = RequestContext { txn: Some(transaction.id), mark, ..self.request_base() };
        let fenced = ddl.fence(&request, || self.advisory().check()).await;
        ddl.shards().for_each(|shard| transaction.touch(shard));
        ddl.depend_on(transaction.touched(), self.settings.standbys().as_deref());
        fenced
    }

    /// Commits the rows on every shard, then the catalog.
    async fn commit_everywhere(
        &mut self,
        transaction: &Transaction,
        mut ddl: Option<CatalogTransaction>,
    ) -> Result<(), PgError> {
        let (txn, has_row_writes) = (transaction.id, transaction.has_row_writes());
        // A schema change may have filled reference table storage on any shard that it touched.
        let changed = if ddl.is_some() { transaction.touched() } else { transaction.references() };
        let changed = changed.clone();
        let limit = self.settings.statement_timeout();
        let committed = match &mut ddl {
            Some(ddl) => Box::pin(transaction.commit_with(&self.gateway, limit, ddl)).await,
            None => {
                let committed = transaction.commit(&self.gateway, limit, None);
                futures::future::join(committed, self.advisory().end_reads()).await.0
            }
        };
        // Record this for any outcome: a reader of a copy must see the changes if they committed.
        changed.into_iter().for_each(|shard| self.gateway.copies.changed(shard));
        let result = match (committed, ddl) {
            (Ok(()), Some(ddl)) => match Box::pin(ddl.commit()).await {
                Err(error) if has_row_writes => Err(only_rows_committed(error)),
                published => published.map(drop),
            },
            (Err(error), Some(ddl)) => {
                ddl.failed();
                Err(error)
            }
            (committed, None) => committed,
        };
        self.gateway.store.locks().release(txn);
        let has_committed =
            result.as_ref().err().is_none_or(|it| it.code == SqlState::PARTIAL_COMMIT);
        if has_committed
            && !transaction.references().is_empty()
            && !Box::pin(self.gateway.copies.publish(transaction.references())).await
        {
            let message = "a copy of the changed reference tables and the meta service are unreachable: \
                 gateways that still reach both may briefly read the old rows";
            self.notices.warning(SqlState::WARNING.0, message);
        }
        result
    }

    pub(crate) async fn rollback(&mut self) {
        self.functions.outbox.truncate(0);
        self.note_changed_shards();
        if let Some(transaction) = self.transaction.take() {
            self.abandon(transaction).await;
        }
    }

    async fn abandon(&mut self, transaction: Transaction) {
        // The session no longer tracks the transaction, so dropping this future would leak its
        // locks. The rollback takes at most a second.
        let _shield = self.shield.raise();
        self.names().end_transaction(false);
        self.recorder.end_transaction(false);
        self.release(&transaction).await;
        self.functions.outbox.truncate(0);
        self.forget_snapshots();
        self.settings.end_transaction(false);
        self.sync_settings();
    }

    /// Undoes the transaction's writes and schema changes, and releases all its locks.
    async fn release(&mut self, transaction: &Transaction) {
        self.ddl = None;
        self.temporary.rollback();
        transaction.rollback(&self.gateway.shards).await;
        self.gateway.store.locks().release(transaction.id);
        self.advisory().end_transaction().await;
    }

    /// Marks a transaction block as failed. As in PostgreSQL, the locks that no savepoint can keep
    /// are released now, and not only at ROLLBACK.
    pub(crate) async fn fail_block(&mut self) {
        let Some(mut transaction) = self.transaction.take_if(|it| !it.failed) else { return };
        transaction.failed = true;
        match transaction.undo_last_savepoint(&self.gateway.shards).await {
            Some((mark, table_locks)) => {
                self.gateway.store.locks().rollback_to(transaction.id, table_locks);
                self.advisory().return_to(mark).await;
            }
            None => self.release(&transaction).await,
        }
        self.transaction = Some(transaction);
    }

    /// Adds the shards that schema changes touched to the transaction, including those of an
    /// interrupted command.
    pub(crate) fn note_changed_shards(&mut self) {
        let Some(transaction) = &mut self.transaction else { return };
        if let Some(ddl) = &self.ddl {
            ddl.shards().for_each(|shard| transaction.touch(shard));
        }
        if self.temporary.take_reached() {
            transaction.touch(ShardId::TEMPORARY);
        }
    }
}

/// Reports a catalog failure that follows the commit of rows, during a rolling upgrade. A client
/// would retry after the original error, and write the rows twice.
fn only_rows_committed(cause: PgError) -> PgError {
    if cause.code == SqlState::STATEMENT_COMPLETION_UNKNOWN {
        return cause;
    }
    let message = "the transaction was committed on the shards, but its schema changes were not";
    PgError::new(SqlState::PARTIAL_COMMIT, message)
        .with_detail(format!(
            "Any rows that it wrote are committed.\nCatalog: not committed: {}.",
            cause.message
        ))
        .with_hint(
            "Repeat the schema changes, and the writes to tables that they create or rewrite.",
        )
}
