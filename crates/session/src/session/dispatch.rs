//! Runs a bound statement by its kind, and binds it again after a concurrent schema change.

use std::sync::Arc;

use cortex_cluster::catalog::hold::run_holding;
use cortex_errors::PgError;
use cortex_session_api::{
    names::PortalState,
    parse::{Ast, FetchDirection, Parsed},
    statement::{Execution, Prepared, SqlSession},
};
use cortex_shard_api::{Datum, Oid};
use futures::future::BoxFuture;

use crate::{
    administration::run_administration,
    command::run_command,
    ddl::{keyspaces::run_use, run_schema_changes},
    plans::{
        explain::run_explain,
        plan::{Plan, PreparedPlan},
        prepare::{prepare_in, refreshed, with_declared, with_unlocked_identities},
        prepared::{executed, in_domains},
    },
    read::{
        cursor::{check_new_cursor, fetch, missing, open_cursor, opened, startable},
        fast::{run_fast_row, run_fast_select},
        fast_search::run_fast_search,
        locked_cursor::run_locked,
        query::run_select,
        suspended::{is_suspendable, run_suspended},
    },
    retry::{
        rekey::RekeyRetries,
        schema_change::{Attempts, RERUNS_MAX, next_attempt, tables_of, tables_to_await},
    },
    routines,
    session::Session,
    session::sequence_cache::sequence_of,
    transaction::snapshots::{needs_new_snapshot, schema_changed},
    utility::run_utility,
    write::{
        cursor_moves::may_move_cursor_rows, parts::run_parts, run_write, table_lock::await_tables,
    },
};

impl Session {
    /// Runs a bound statement, and retries it after a concurrent schema change.
    pub(crate) fn dispatch<'a>(
        &'a mut self,
        prepared: &'a Arc<Prepared>,
        plan: &'a PreparedPlan,
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> BoxFuture<'a, Result<Execution, PgError>> {
        // A `dyn` future ends the recursion, which makes the compiler's `Send` check slow.
        Box::pin(async move {
            match self.dispatch_once(prepared, plan, parameters.clone(), autocommit).await {
                // Only the gateway waits for a new catalog.
                Err(error) if error.is_stale && self.gateway.is_delegate => {
                    self.require_gateway().and(Err(error))
                }
                Err(error) if needs_new_snapshot(self, &error) => Err(schema_changed().stale()),
                Err(error) if error.is_stale && self.snapshot().is_some() => Err(schema_changed()),
                Err(error) if error.is_stale && plan.plan.can_run_again() => {
                    Box::pin(self.run_again(prepared, parameters, autocommit, error)).await
                }
                done => done,
            }
        })
    }

    /// Runs a statement. If it changes a shard key, runs it again in a form that moves rows. Most
    /// statements that assign a shard key keep its value, and do not need that slower form.
    async fn dispatch_once(
        &mut self,
        prepared: &Arc<Prepared>,
        plan: &PreparedPlan,
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        if !may_move_cursor_rows(self, &plan.plan) {
            match self.run_bound(prepared, plan, parameters.clone(), autocommit).await {
                Err(error) if error.is_stale && error.moves_rows => {}
                done => return done,
            }
        }
        Box::pin(self.run_moving_rows(prepared, plan, parameters)).await
    }

    async fn run_moving_rows(
        &mut self,
        prepared: &Arc<Prepared>,
        plan: &PreparedPlan,
        parameters: Arc<[Datum]>,
    ) -> Result<Execution, PgError> {
        self.require_gateway()?;
        let types = prepared.parameters.iter().map(|ty| Some(*ty)).collect();
        self.routines.moves_rows = true;
        let bound = with_declared(&self.routines, &plan.access.declared, || {
            prepare_in(&self.environment(), &plan.parsed, types, plan.access.variables.clone())
        });
        self.routines.moves_rows = false;
        let bound = Arc::new(bound?);
        let mut plan = PreparedPlan::of(&bound)?.clone();
        plan.access.code.moves_rows = true;
        self.run_bound(&bound, &plan, parameters, false).await.map_err(|mut error| {
            error.is_stale &= !error.moves_rows;
            error
        })
    }

    /// Runs a bound statement by its kind. Large futures are boxed: each statement copies this one.
    pub(crate) async fn run_bound(
        &mut self,
        prepared: &Arc<Prepared>,
        plan: &PreparedPlan,
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        self.check_runs_here(plan)?;
        plan.access.check(&self.environment())?;
        crate::ddl::outdated_tables::refuse_outdated(&self.environment(), plan)?;
        let parameters = match plan.access.declared.domains.is_empty() {
            true => parameters,
            false => Box::pin(in_domains(self, plan, &parameters)).await?,
        };
        self.routines.code = plan.access.code;
        // The limit applies to a retry, but not to nested statements.
        let n_rows = self.routines.suspension.n_rows.take();
        let result = if let Some(n_rows) =
            n_rows.filter(|_| !self.routines.suspension.is_eager && is_suspendable(plan))
        {
            run_suspended(self, prepared, parameters, n_rows).await
        } else if let Some(n_rows) = n_rows
            && (!autocommit || self.in_block())
            && plan.plan.query().is_some_and(|it| it.locks_rows())
        {
            run_locked(self, prepared, parameters, n_rows).await
        } else if plan.access.command.is_some() {
            self.run_as_command(prepared, plan, parameters, None).await
        } else {
            match self.run_plan(prepared, plan, parameters.clone(), autocommit).await {
                Err(error) if error.rekey.is_some() && plan.plan.can_run_again() => {
                    Box::pin(self.run_as_command(prepared, plan, parameters, Some(error))).await
                }
                done => done,
            }
        };
        result.map_err(|error| {
            self.routines.suspension.n_rows = n_rows;
            let cause = self.functions.shard_error.lock().take();
            cause.filter(|it| it.message == error.message).unwrap_or(error)
        })
    }

    /// Runs a plan through `run_command`. `met_rekey` is the error of an earlier attempt.
    async fn run_as_command(
        &mut self,
        prepared: &Arc<Prepared>,
        plan: &PreparedPlan,
        parameters: Arc<[Datum]>,
        met_rekey: Option<PgError>,
    ) -> Result<Execution, PgError> {
        let mut rekeys = RekeyRetries::default();
        if let Some(error) = met_rekey {
            Box::pin(rekeys.after(self, error)).await?;
        }
        let running = match (&*plan.plan, &*plan.parsed.ast) {
            (Plan::Explain(inner), Ast::Explain { options, .. }) if options.analyze => &*inner.plan,
            (own, _) => own,
        };
        run_command(
            self,
            (running, &plan.access),
            (parameters.clone(), rekeys),
            Box::new(move |session, _| {
                Box::pin(session.run_plan(prepared, plan, parameters.clone(), false))
            }),
        )
        .await
    }

    async fn run_plan(
        &mut self,
        prepared: &Arc<Prepared>,
        plan: &PreparedPlan,
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        let types = &plan.parameters;
        match &*plan.plan {
            Plan::Call(call) => routines::run_call(self, call, &parameters).await,
            Plan::FastRow(fast)
                if plan.access.code.calls
                    || fast.projection.iter().any(|it| sequence_of(it).is_some()) =>
            {
                Box::pin(crate::read::fast::run_calling_row(self, fast, &parameters)).await
            }
            Plan::FastRow(fast) => run_fast_row(&self.environment(), fast, &parameters),
            Plan::FastSelect(fast) => run_fast_select(self, fast, &parameters).await,
            Plan::FastSearch(search) => {
                Box::pin(run_fast_search(self, search, types, &parameters)).await
            }
            Plan::Query(query) => run_select(self, query, types, &parameters).await,
            Plan::Write(write) => {
                Box::pin(run_write(self, write, types, parameters, autocommit)).await
            }
            Plan::Parts(parts) => run_parts(self, parts, types, parameters).await,
            Plan::Ddl(commands) => Box::pin(run_schema_changes(self, commands, &plan.parsed)).await,
            Plan::Use(keyspace) => run_use(self, keyspace),
            Plan::Administration(call) => {
                Box::pin(run_administration(self, call, types, &parameters)).await
            }
            Plan::Explain(inner) => {
                Box::pin(run_explain(self, &plan.parsed.ast, inner, parameters)).await
            }
            Plan::Declare(query) => {
                self.run_declare(&plan.parsed, query, parameters, autocommit).await
            }
            Plan::Utility => match &*plan.parsed.ast {
                Ast::Execute { name, arguments } => {
                    let (prepared, values) = Box::pin(executed(self, name, arguments)).await?;
                    // A function among the arguments has begun a transaction.
                    let autocommit = autocommit && self.transaction.is_none();
                    Box::pin(self.run(&prepared, values, autocommit)).await
                }
                Ast::Fetch { cursor, direction, discard } => {
                    self.run_fetch(cursor, *direction, *discard).await
                }
                _ => Box::pin(run_utility(self, prepared, &plan.parsed, autocommit)).await,
            },
        }
    }

    /// Rebinds and reruns a statement while the schema keeps changing. A stale attempt has no
    /// effects.
    async fn run_again(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Arc<[Datum]>,
        autocommit: bool,
        mut error: PgError,
    ) -> Result<Execution, PgError> {
        let plan = PreparedPlan::of(prepared)?;
        let mut tables: Vec<Oid> = tables_to_await(&self.catalog(), &plan.plan);
        let mut attempts =
            Attempts::new(plan.catalog_version, tables_of(&self.environment(), &plan.plan));
        for _ in 0..RERUNS_MAX {
            await_tables(&self.gateway, &self.settings, self.transaction.as_ref(), &tables).await?;
            let held = next_attempt(self, &mut attempts).await?;
            self.look_at_catalog();
            self.command.renew_snapshot();
            let mut fresh = refreshed(&self.environment(), prepared)?;
            if plan.plan.query().is_some_and(|it| !it.identified.is_empty()) {
                fresh = with_unlocked_identities(&self.environment(), &fresh)
                    .ok_or_else(schema_changed)?;
            }
            let plan = PreparedPlan::of(&fresh)?;
            tables = tables_to_await(&self.catalog(), &plan.plan);
            attempts.tables = tables_of(&self.environment(), &plan.plan);
            let run = self.dispatch_once(&fresh, plan, parameters.clone(), autocommit);
            match run_holding(held, attempts.hold_limit(), run).await {
                Err(again) if again.is_stale => error = again,
                done => return done,
            }
        }
        Err(error)
    }

    /// DECLARE: runs the cursor's query. Its rows are computed when they are fetched.
    async fn run_declare(
        &mut self,
        declare: &Parsed,
        query: &Arc<Prepared>,
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        check_new_cursor(self, declare, autocommit)?;
        let plan = PreparedPlan::of(query)?;
        self.limit_rows(0);
        let begun = std::time::Instant::now();
        let execution = self.dispatch(query, plan, parameters, false).await?;
        open_cursor(self, declare, query, execution, begun).await
    }

    /// Runs FETCH, or MOVE if the rows are not needed. Executes a protocol portal first if it has
    /// not run yet.
    pub(crate) async fn run_fetch(
        &mut self,
        name: &str,
        direction: FetchDirection,
        discard: bool,
    ) -> Result<Execution, PgError> {
        let mut portal = self.names().portal_to_run(name).ok_or_else(|| missing(name))?;
        if let PortalState::Bound(parameters) = &mut portal.state {
            let parameters = std::mem::take(parameters);
            let prepared = startable(name, portal.prepared.clone())?;
            let execution = Box::pin(self.run(&prepared, parameters, false)).await?;
            portal.state = PortalState::Open(opened(name, execution)?);
        }
        fetch(self, name, portal, direction, discard).await
    }
}
