//! The life cycle of a statement, from its SQL string to its result. Read from top to bottom.
//!
//! The wire layer (`cortex_wire::connection`) calls the session in this order:
//!
//! 1. `parse` turns the SQL string into statements (`cortex_session_api::parse`). Recent strings
//!    are cached (`plans::statement_cache`).
//! 2. `prepare` resolves names and types, and produces a plan with its result columns
//!    (`plans::prepare::prepare_now`).
//! 3. `execute` runs the plan (`Session::run`):
//!    - A plan for an older catalog is rebound (`plans::prepare::refreshed`).
//!    - Outside a transaction block, a statement that is one of several begins an implicit
//!      transaction.
//!    - `session::dispatch` selects the module: `read` and `row_executor` for queries, `write` for writes,
//!      `ddl` for schema changes, and `utility` for the rest.
//!    - After a concurrent schema change, the statement is rebound and retried
//!      (`Session::run_again`). During a leader change, it waits for the new leader
//!      (`retry::election`).
//!    - A single statement commits (`transaction::commit`).
//! 4. The wire layer encodes the rows while the shards are still sending
//!    (`cortex_session_api::encode`).
//! 5. `sync` ends the implicit transaction. After an error, `failed` runs first and rolls it back.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use cortex_async_impl::async_impl;
use cortex_cluster::clock::now_micros;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::is_restore_path;
use cortex_session_api::{
    cursor::{Cursor, Suspended},
    names::Names,
    parse,
    parse::{Ast, Parsed, TransactionStatement},
    replication::Reply,
    statement::{
        CommitShield, Execution, LogSettings, Notice, ParsedStatement, Prepared, SqlSession,
        TransactionStatus,
    },
};
use cortex_shard_api::{Datum, SqlType, notifications::Notification, value::ValueSettings};

use crate::{
    catalog::CatalogTransaction,
    ddl::{
        index_build::await_index, keyspaces::ensure_default_keyspace,
        online_index::remove_unfinished_index, online_placement::abandon_unfinished_change,
    },
    delegation::{prepare_ahead, run_ahead, run_or_delegate, take_result},
    notifications::poll_delivery,
    plans::{
        plan::{Plan, PreparedPlan},
        prepare::{is_current, parameter_types, prepare_now, refreshed},
        query_cache::repeated_query,
        statement_cache::PlanCacheKey,
    },
    read::{
        readers::choose_readers,
        suspended::{Suspension, resume},
    },
    replication::{self, drop_temporary_slots},
    retry::{
        conflict::{is_conflict, run_after_conflict},
        election::{Rerun, awaited_leader, failover_error, run_when_led, take_back},
    },
    routines,
    session::{Session, privileges::shown_error},
    settings::PlanCache,
    transaction::{
        Block,
        snapshots::{needs_new_snapshot, run_on_new_snapshot, settle_snapshot, take_snapshots},
        standbys::await_followers,
    },
    write::table_lock::share_read_tables,
};

#[async_impl]
impl SqlSession for Session {
    fn parse(&mut self, sql: &str) -> Result<Vec<ParsedStatement>, PgError> {
        let plan_cache_key = self.plan_cache_key();
        if let Some(known) = self.recent.parsed(sql, plan_cache_key) {
            return Ok(vec![known]);
        }
        let parsed = cortex_limits::guard(|| parse::parse(sql, self.settings.language()))?
            .or_else(|error| {
                let is_restore = is_restore_path(self.settings.search_path());
                let view = is_restore.then(|| parse::parse_dumped_view(sql)).flatten();
                view.map(|view| vec![view]).ok_or(error)
            })?;
        let statements: Vec<ParsedStatement> = parsed
            .into_iter()
            .map(|it| ParsedStatement { sql: it.sql.clone(), offset: it.offset, ast: Arc::new(it) })
            .collect();
        self.recorder.parents.add_parsed(sql, statements.iter().map(|it| &it.sql));
        if let [one] = &statements[..]
            && self.settings.plan_cache() != PlanCache::Off
        {
            self.recent.keep(sql, one);
        }
        Ok(statements)
    }

    async fn prepare(
        &mut self,
        statement: &ParsedStatement,
        parameter_oids: &[u32],
    ) -> Result<Arc<Prepared>, PgError> {
        let Some(parsed) = statement.ast.downcast_ref::<Parsed>() else {
            return Err(PgError::internal("unexpected type of parse result"));
        };
        self.admit(&parsed.ast)?;
        if let Some(prepared) = self.recent.bound(statement, parameter_oids)
            && is_current(&self.environment(), PreparedPlan::of(prepared)?)
        {
            self.gateway.counters.count_reused_plan();
            return Ok(prepared.clone());
        }
        let types = parameter_types(parameter_oids, &self.shared_catalog())?;
        let version = self.gateway.store.version();
        let catalog = self.catalog();
        let declared = crate::plans::access::DeclaredParameters::of(parameter_oids, &catalog);
        let prepare_now = |session: &Session, parsed, types| {
            crate::plans::prepare::with_declared(&session.routines, &declared, || {
                prepare_now(&session.environment(), parsed, types)
            })
        };
        let mut prepared = prepare_now(self, parsed, types.clone());
        if prepared.as_ref().is_err_and(names_unknown_object)
            && self.gateway.store.reload_after(version).await
        {
            self.see_published()?;
            prepared = prepare_now(self, parsed, types.clone());
        }
        // Only a statement that misses a table, or resolves it later, can need the default keyspace
        // to be created.
        let may_want = match &prepared {
            Ok(_) => matches!(
                *parsed.ast,
                Ast::Prepare { .. } | Ast::DeclareCursor { .. } | Ast::Copy(_) | Ast::Ddl(_)
            ),
            Err(error) => error.code == SqlState::UNDEFINED_TABLE,
        };
        if may_want && Box::pin(ensure_default_keyspace(self, parsed)).await? {
            prepared = prepare_now(self, parsed, types);
        }
        let prepared = Arc::new(prepared?);
        self.recent.keep_bound(statement, parameter_oids, &prepared);
        Ok(prepared)
    }

    async fn execute(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Vec<Datum>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        self.reclaim();
        self.recorder.begin(PreparedPlan::of(prepared)?, &self.settings);
        let execution = match take_result(self, prepared) {
            Some(result) => {
                self.begin_statement(&PreparedPlan::of(prepared)?.parsed.sql);
                result
            }
            None => self.run(prepared, parameters, autocommit).await,
        };
        let execution = execution.map_err(|it| self.shown_error(it))?;
        await_followers(self).await?;
        Ok(execution)
    }

    fn runs_ahead(&self) -> bool {
        self.gateway.store.cluster().has_shard_processes()
    }

    fn prepare_ahead(&mut self, parsed: &ParsedStatement, oids: &[u32]) -> Option<Arc<Prepared>> {
        prepare_ahead(self, parsed, oids)
    }

    async fn run_ahead(
        &mut self,
        statements: &[(Arc<Prepared>, Vec<Datum>)],
        is_whole: bool,
    ) -> Result<usize, PgError> {
        self.reclaim();
        let (is_first, is_alone) = (!self.has_touched_shards(), self.transaction.is_none());
        match run_ahead(self, statements, is_whole).await {
            // The first statement then runs alone, and waits for the next leader.
            Err(error) if is_first && awaited_leader(&self.gateway, &error).is_some() => {
                Box::pin(take_back(self, is_alone)).await.then_some(0).ok_or(error)
            }
            result => result,
        }
    }

    fn limit_rows(&mut self, n_rows: u64) {
        self.routines.suspension = Suspension::after(n_rows);
    }

    fn take_suspended(&mut self) -> Option<Suspended> {
        self.routines.suspension.take()
    }

    async fn resume(&mut self, cursor: &mut Cursor, n_rows: u64) -> Result<(), PgError> {
        resume(self, cursor, n_rows).await
    }

    fn completed(&mut self, prepared: &Prepared, rows: u64) {
        self.reclaim();
        if let Ok(plan) = PreparedPlan::of(prepared) {
            self.recorder.complete(plan, rows, self.transaction.is_some());
        }
    }

    fn explain_error(&mut self, error: &PgError) -> Option<PgError> {
        self.reclaim();
        if error.code != SqlState::DATA_CORRUPTED {
            return failover_error(&self.gateway, self.transaction.as_ref(), error);
        }
        let mut explained = error.clone();
        explained.message = self.catalog().name_storages(&error.message);
        Some(explained)
    }

    fn count_error(&mut self, error: &PgError) {
        self.reclaim();
        self.recorder.fail(error, self.transaction.is_some());
    }

    fn repeated(&mut self, sql: &str) -> Option<(Arc<Prepared>, Vec<Datum>)> {
        repeated_query(self, sql).inspect(|_| self.recorder.parents.add_unparsed(sql))
    }

    fn query_memory(&self) -> usize {
        self.settings.query_memory()
    }

    fn log_settings(&self) -> LogSettings {
        self.settings.log()
    }

    async fn finish_copy(&mut self, n_rows: u64) -> Result<u64, PgError> {
        self.reclaim();
        match self.routines.copy.take() {
            Some(copy) => Box::pin(copy.finish(self)).await.map_err(|it| self.shown_error(it)),
            None => Ok(n_rows),
        }
    }

    fn begin_implicit_block(&mut self) {
        self.is_implicit_block = true;
    }

    async fn sync(&mut self) -> Result<(), PgError> {
        self.reclaim();
        self.finish_copy(0).await?;
        self.is_implicit_block = false;
        self.take_setting_changes()?;
        // A query has called `pg_notify`.
        if !self.functions.outbox.is_empty() {
            self.ensure_transaction();
        }
        let implicit = self.transaction.as_ref().is_some_and(|it| it.block == Block::Implicit);
        let mut result =
            if implicit { self.commit().await.map_err(|it| self.shown_error(it)) } else { Ok(()) };
        if result.is_ok() {
            result = await_followers(self).await;
        }
        if self.transaction.is_none() {
            // A read-only statement has no transaction, but may have taken transaction-level locks.
            self.advisory().end_transaction().await;
        }
        if result.is_ok() {
            self.recorder.end_request();
        }
        let state = match self.transaction_status() {
            TransactionStatus::Idle => "idle",
            TransactionStatus::InTransaction => "idle in transaction",
            TransactionStatus::Failed => "idle in transaction (aborted)",
        };
        let now = now_micros();
        self.show(|activity| (activity.state, activity.state_changed_micros) = (state, now));
        result
    }

    async fn failed(&mut self) {
        self.reclaim();
        routines::abandon(self);
        self.delegation.abandon();
        self.functions.effects.end();
        self.show(|activity| activity.awaits_followers = false);
        self.note_changed_shards();
        // The error also undoes the statement's calls of `set_config`.
        if !self.functions.take_changes().is_empty() {
            self.sync_settings();
        }
        if self.in_block() {
            self.fail_block().await;
        } else {
            self.rollback().await;
            Box::pin(remove_unfinished_index(self)).await;
            Box::pin(abandon_unfinished_change(self)).await;
        }
        if self.replication.has_temporary_slots() {
            Box::pin(drop_temporary_slots(self)).await;
        }
    }

    fn begin_replication(&mut self) -> Result<(), PgError> {
        replication::begin_replication(self)
    }

    async fn run_replication_command(&mut self, text: &str) -> Result<Option<Reply>, PgError> {
        self.reclaim();
        replication::run_command(self, text).await
    }

    async fn close(&mut self) {
        self.reclaim();
        self.rollback().await;
        self.subscription = None;
        Box::pin(remove_unfinished_index(self)).await;
        Box::pin(abandon_unfinished_change(self)).await;
        Box::pin(drop_temporary_slots(self)).await;
        self.advisory().close().await;
    }

    fn transaction_status(&self) -> TransactionStatus {
        match &self.transaction {
            Some(transaction) if transaction.block == Block::Implicit => TransactionStatus::Idle,
            Some(transaction) if transaction.failed => TransactionStatus::Failed,
            Some(_) => TransactionStatus::InTransaction,
            None => TransactionStatus::Idle,
        }
    }

    fn value_settings(&self) -> ValueSettings {
        let now = self.transaction_micros();
        let enums = self.enum_types();
        ValueSettings {
            now_micros: now,
            enums,
            row_types: Some(self.catalog()),
            row_handles: Some(self.functions.effects.row_handles.clone()),
            object_oids: Some(Arc::downgrade(&self.functions) as _),
            ..self.settings.value_settings().clone()
        }
    }

    fn object_name(&self, ty: SqlType, oid: u32) -> Option<String> {
        self.functions.object_name(ty, oid)
    }

    fn object_oid(&self, ty: SqlType, name: &str) -> Result<u32, PgError> {
        self.functions.object_oid(ty, name)
    }

    fn shield(&self) -> Arc<CommitShield> {
        self.shield.clone()
    }

    fn names(&self) -> Arc<Names> {
        self.functions.names.clone()
    }

    fn statement_timeout(&self) -> Option<Duration> {
        self.settings.statement_timeout()
    }

    fn idle_limit(&self) -> Option<(Duration, PgError)> {
        let (limit, code, what) = match self.transaction_status() {
            TransactionStatus::Idle => {
                (self.settings.idle_timeout()?, SqlState::IDLE_SESSION_TIMEOUT, "idle-session")
            }
            TransactionStatus::InTransaction | TransactionStatus::Failed => (
                self.settings.idle_transaction_timeout()?,
                SqlState::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                "idle-in-transaction",
            ),
        };
        Some((limit, PgError::fatal(code, format!("terminating connection due to {what} timeout"))))
    }

    fn poll_notifications(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Vec<Arc<Notification>>, PgError>> {
        poll_delivery(self.subscription.as_ref(), self.transaction.as_ref(), cx)
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        self.collect_notices()
    }

    fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        self.settings.take_changes()
    }
}

/// Returns true if a schema change on another gateway could resolve this error.
fn names_unknown_object(error: &PgError) -> bool {
    use SqlState as Code;
    [
        Code::UNDEFINED_TABLE,
        Code::UNDEFINED_COLUMN,
        Code::UNDEFINED_OBJECT,
        Code::UNDEFINED_FUNCTION,
    ]
    .contains(&error.code)
}

impl Session {
    /// Returns the current settings and catalog versions, which key the statement cache.
    pub(crate) fn plan_cache_key(&self) -> PlanCacheKey {
        PlanCacheKey {
            settings_version: self.settings.version(),
            catalog_version: self.shared_catalog().version,
        }
    }

    /// Runs a statement in its transaction, and retries it if a shard briefly had no leader.
    pub(super) async fn run(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Vec<Datum>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        let parameters: Arc<[Datum]> = parameters.into();
        let (is_first, is_alone) = (!self.has_touched_shards(), self.transaction.is_none());
        let version = self.gateway.store.version();
        let mut result = self.run_once(prepared, parameters.clone(), autocommit).await;
        if let Err(error) = &result
            && needs_new_snapshot(self, error)
        {
            let run = Rerun { prepared, parameters: parameters.clone(), autocommit, is_alone };
            result = Box::pin(run_on_new_snapshot(self, run, error.clone())).await;
        }
        let result = match result {
            // Names in strings, as in `nextval('s')`, are looked up only now.
            Err(error)
                if is_first
                    && names_unknown_object(&error)
                    && PreparedPlan::of(prepared)?.plan.can_run_again() =>
            {
                let run = Rerun { prepared, parameters, autocommit, is_alone };
                Box::pin(self.run_after_reload(run, version, error)).await
            }
            Err(error)
                if is_first
                    && awaited_leader(&self.gateway, &error).is_some()
                    && PreparedPlan::of(prepared)?.plan.can_run_again() =>
            {
                let run = Rerun { prepared, parameters, autocommit, is_alone };
                Box::pin(run_when_led(self, run, error)).await
            }
            Err(error)
                if is_alone
                    && autocommit
                    && is_conflict(self, &PreparedPlan::of(prepared)?.plan, &error)
                    && PreparedPlan::of(prepared)?.plan.can_run_again() =>
            {
                let run = Rerun { prepared, parameters, autocommit, is_alone };
                Box::pin(run_after_conflict(self, run, error)).await
            }
            done => done,
        };
        settle_snapshot(self).await;
        result
    }

    /// Runs a statement again if this gateway has missed a schema change since `version`.
    async fn run_after_reload(
        &mut self,
        run: Rerun<'_>,
        version: u64,
        error: PgError,
    ) -> Result<Execution, PgError> {
        if !self.gateway.store.reload_after(version).await || !take_back(self, run.is_alone).await {
            return Err(error);
        }
        self.run_once(run.prepared, run.parameters, run.autocommit).await
    }

    pub(crate) async fn run_once(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        // Apply the previous statement's `set_config` calls and other sessions' schema changes
        // first. Both affect whether the plan is still valid.
        self.take_setting_changes()?;
        self.see_promotion();
        let unrefreshed = PreparedPlan::of(prepared)?;
        self.admit(&unrefreshed.parsed.ast)?;
        self.enter_implicit_transaction(unrefreshed, autocommit).await?;
        take_snapshots(self, Some(unrefreshed)).await?;
        self.look_at_catalog();
        if self.temporary.has_dependencies() {
            let bound = refreshed(&self.environment(), prepared)?;
            Box::pin(crate::ddl::outdated_tables::rewrite_outdated(
                self,
                PreparedPlan::of(&bound)?,
            ))
            .await?;
        }
        let prepared = refreshed(&self.environment(), prepared)?;
        let plan = PreparedPlan::of(&prepared)?;
        let mark = self.transaction.as_ref().map_or(0, |it| it.mark);
        self.advisory().begin_statement(mark, self.has_touched_shards())?;
        check_parameters(&prepared, &parameters)?;
        let masked = crate::subscriptions::without_password(&plan.parsed.ast);
        self.begin_statement(masked.as_ref().unwrap_or(&plan.parsed.sql));
        if crate::sync::is_increment(&plan.parsed.ast) {
            self.functions.running().is_increment = true;
        }
        share_read_tables(&self.gateway, self.transaction.as_ref(), self.advisory(), plan);
        choose_readers(self, &plan.plan, &plan.parsed.ast).await;
        let execution = run_or_delegate(self, (&prepared, plan), parameters, autocommit).await?;
        let transaction = self.transaction.as_mut();
        if let Some(transaction) = transaction.filter(|it| it.block == Block::Implicit)
            && autocommit
        {
            let created_index = transaction.created_index.take();
            self.commit().await?;
            if let Some(index) = created_index {
                await_index(self, index).await;
            }
        }
        Ok(execution)
    }

    /// Runs a statement in a delegate, inside the transaction of its gateway.
    pub(crate) async fn run_delegated(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Arc<[Datum]>,
        started_micros: i64,
    ) -> Result<Execution, PgError> {
        let plan = PreparedPlan::of(prepared)?;
        self.look_at_catalog();
        check_parameters(prepared, &parameters)?;
        self.begin_statement(&plan.parsed.sql);
        self.statement_micros = started_micros;
        share_read_tables(&self.gateway, self.transaction.as_ref(), self.advisory(), plan);
        choose_readers(self, &plan.plan, &plan.parsed.ast).await;
        self.dispatch(prepared, plan, parameters, false).await
    }

    /// Outside of a block, the statements up to Sync are one transaction.
    async fn enter_implicit_transaction(
        &mut self,
        plan: &PreparedPlan,
        autocommit: bool,
    ) -> Result<(), PgError> {
        let changes_cluster = matches!(&*plan.plan, Plan::Administration(call)
            if !call.function.in_block && !call.function.reads_only);
        match &self.transaction {
            None if !autocommit && plan.wants_transaction() => self.begin(Block::Implicit),
            None if plan.access.code.calls => self.begin(Block::Implicit),
            // A write reads a transaction's snapshot, even if it is the only statement.
            None if self.settings.modes().keeps_snapshot() && plan.writes_rows() => {
                self.begin(Block::Implicit)
            }
            // These functions refuse to run in a transaction, but SET may precede them.
            Some(open) if changes_cluster && open.block == Block::Implicit && !open.has_read => {
                self.commit().await?;
            }
            _ => {}
        }
        Ok(())
    }

    fn shown_error(&self, error: PgError) -> PgError {
        shown_error(error, &self.catalog(), self.settings.current_role())
    }

    /// Lets a standby's session accept writes after promotion.
    fn see_promotion(&mut self) {
        if self.settings.is_standby() && !self.gateway.store.cluster().is_standby() {
            self.settings.end_standby();
            self.sync_settings();
        }
    }

    /// Merges published schema changes into the transaction's own catalog, if it has one.
    pub(crate) fn see_published(&mut self) -> Result<(), PgError> {
        self.ddl.as_mut().map_or(Ok(()), CatalogTransaction::see_published)
    }

    /// Prepares the transaction for a statement. A conflict with another session's schema change
    /// must not keep the client from ending the transaction.
    fn admit(&mut self, ast: &Ast) -> Result<(), PgError> {
        self.check_not_failed(ast)?;
        let only_undoes = matches!(ast, Ast::Transaction(TransactionStatement::Rollback { .. }))
            || self.transaction.as_ref().is_some_and(|it| it.failed);
        if only_undoes { Ok(()) } else { self.see_published() }
    }

    /// Fails with 25P02 in a failed transaction, unless the statement ends it.
    pub(crate) fn check_not_failed(&self, ast: &Ast) -> Result<(), PgError> {
        let ends_transaction = matches!(
            ast,
            Ast::Transaction(
                TransactionStatement::Commit { .. }
                    | TransactionStatement::Rollback { .. }
                    | TransactionStatement::RollbackTo(_)
            )
        );
        if ends_transaction { Ok(()) } else { self.check_transaction_not_failed() }
    }

    pub(crate) fn check_transaction_not_failed(&self) -> Result<(), PgError> {
        if self.transaction.as_ref().is_none_or(|transaction| !transaction.failed) {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::IN_FAILED_SQL_TRANSACTION,
            "current transaction is aborted, commands ignored until end of transaction block",
        ))
    }
}

/// Fails with 08P01 if the number of parameters is wrong.
fn check_parameters(prepared: &Prepared, given: &[Datum]) -> Result<(), PgError> {
    let wanted = prepared.parameters.len();
    if given.len() == wanted {
        return Ok(());
    }
    Err(PgError::new(
        SqlState::PROTOCOL_VIOLATION,
        format!(
            "bind message supplies {} parameters, but prepared statement requires {wanted}",
            given.len(),
        ),
    ))
}
