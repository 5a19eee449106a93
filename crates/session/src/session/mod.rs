//! The state of a session between statements, and its accessors.
//!
//! `run` runs statements, `transaction::commit` begins and ends transactions, and
//! `cortex_wire::connection` implements the protocol. Every other part of the crate is a set of
//! functions that take the part of the session that they need:
//!
//! - A field or a value, such as `Gateway`, `Settings`, `Notices` or a `Namespace`.
//! - `Reads`, to read from shards.
//! - `Environment`, to look up the catalog, bind statements and evaluate expressions.
//! - `Scope`, to write or lock on shards, which may begin a transaction.
//!
//! A function takes the whole `Session` if it can run a nested statement, such as the body of a
//! trigger. So does a function that spans several parts, as SET and transaction control do.

mod dispatch;
mod internal;
mod run;

pub(crate) mod functions;

pub(crate) mod sequence_cache;

pub(crate) mod shared;

pub mod gateway;

pub(crate) mod backends;
mod corpus;

pub(crate) mod signals;

pub(crate) mod privileges;

pub(crate) mod recorder;

pub(crate) mod scope;

pub(crate) mod environment;

pub(crate) mod notices;

pub(crate) mod reads;

use std::sync::Arc;

use cortex_cluster::{
    Shards, advisory_client::session::SessionLocks, clock::now_micros, followers::Position,
};
use cortex_errors::{PgError, SqlState};
use cortex_functions::session::EvalContext;
use cortex_planner::catalog::{
    Catalog, Namespace,
    deparse::{schema_object_name, with_schemas},
};
use cortex_session_api::{
    names::Names,
    statement::{CommitShield, Notice},
};
use cortex_shard_api::{Oid, SqlType, client::RequestContext, value::enumerated::EnumTypes};
use cortex_system_catalog::monitoring::activity::{Activity, ActivityHandle};

use self::{
    environment::Environment,
    functions::SessionHandle,
    notices::Notices,
    reads::Reads,
    recorder::Recorder,
    scope::{LentScope, Returned, Scope, Unconfirmed},
    shared::Gateway,
};
use super::{
    command::CommandState,
    plans::{repeated_queries::RepeatedQueries, statement_cache::RecentStatements},
    settings::{Definition, Kind, Modes, Settings, without_effect},
    transaction::{Block, Transaction, exported::Snapshot},
};
use crate::catalog::{CatalogTransaction, temporary::TemporaryObjects};

/// One connection's SQL state.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) gateway: Arc<Gateway>,
    /// The database that it is connected to.
    pub(crate) database: Oid,
    pub(crate) settings: Settings,
    pub(crate) transaction: Option<Transaction>,
    /// True while a simple query with several statements runs.
    is_implicit_block: bool,
    /// The transaction's own version of the catalog, from its first schema change.
    pub(crate) ddl: Option<CatalogTransaction>,
    /// The session's temporary tables, views and sequences.
    pub(crate) temporary: TemporaryObjects,
    /// What functions see of this session while a plan runs.
    pub(crate) functions: Arc<SessionHandle>,
    /// Signals to the wire layer that the statement must not be dropped.
    pub(crate) shield: Arc<CommitShield>,
    pub(crate) recorder: Recorder,
    pub recent: RecentStatements,
    pub(crate) repeated: RepeatedQueries,
    pub(crate) notices: Notices,
    activity: Arc<ActivityHandle>,
    /// Start time of the current or last statement. Rows that had expired by then are invisible to
    /// it.
    statement_micros: i64,
    /// Commits that followers must confirm before the next response.
    pub(crate) unconfirmed: Vec<Unconfirmed>,
    /// The replicas that the running statement reads from, if not the shards' leaders.
    pub(crate) readers: Option<Shards>,
    /// The clients for the running statement's reads, if a rule observes them. They wrap `readers`.
    pub(crate) observed: Option<Shards>,
    pub(crate) command: CommandState,
    /// The table on which CREATE INDEX CONCURRENTLY has a hidden index.
    pub(crate) unfinished_index: Option<cortex_planner::bind::ddl::QualifiedName>,
    pub(crate) unfinished_change: Option<crate::ddl::online_placement::UnfinishedChange>,
    /// Set while the session listens on any channel.
    pub(crate) subscription: Option<super::notifications::hub::Subscription>,
    /// The minimum log position that reads must see on each shard, from any replica.
    pub(crate) at_least: Position,
    /// The slot in which a running COPY FROM returns the transaction.
    lent: Option<Returned>,
    pub(crate) routines: super::routines::Routines,
    pub(crate) delegation: super::delegation::Delegation,
    pub(crate) replication: super::replication::Replication,
}

impl Session {
    pub fn new(
        gateway: Arc<Gateway>,
        user: &str,
        database: Oid,
        process_id: i32,
        settings: Settings,
    ) -> Session {
        let now = now_micros();
        let activity = Activity {
            process_id,
            user: user.to_owned(),
            database,
            application_name: settings.get("application_name").unwrap_or_default(),
            started_micros: now,
            query_started_micros: now,
            txn_started_micros: now,
            state_changed_micros: now,
            state: "idle",
            query: String::new(),
            index: None,
            txn: None,
            awaits_followers: false,
        };
        let (shield, copied) = (Arc::<CommitShield>::default(), settings.clone());
        let functions =
            SessionHandle::new(gateway.clone(), user, database, process_id, copied, shield.clone());
        let functions = Arc::new(functions);
        Session {
            activity: Arc::new(ActivityHandle::new(gateway.activities.clone(), activity)),
            temporary: TemporaryObjects::of_session(&functions),
            functions,
            recorder: Recorder::new(gateway.monitoring.clone(), shield.monitor().clone(), database),
            gateway,
            database,
            settings,
            transaction: None,
            is_implicit_block: false,
            ddl: None,
            shield,
            recent: RecentStatements::default(),
            repeated: RepeatedQueries::default(),
            notices: Notices::default(),
            statement_micros: now,
            unconfirmed: Vec::new(),
            readers: None,
            observed: None,
            command: CommandState::default(),
            unfinished_index: None,
            unfinished_change: None,
            subscription: None,
            at_least: Position::new(),
            lent: None,
            routines: Default::default(),
            delegation: Default::default(),
            replication: Default::default(),
        }
    }

    /// Records the start time of a statement, and shows its text to other sessions.
    pub fn begin_statement(&mut self, sql: &Arc<str>) {
        self.statement_micros = now_micros();
        self.activity.begin(sql, self.statement_micros);
        let txn = self.transaction.as_ref().map(|it| it.id);
        let has_written = self.transaction.as_ref().is_some_and(|it| !it.touched().is_empty());
        self.functions.running().begin(sql, txn, has_written);
    }

    /// Returns the view for reading from shards.
    #[inline]
    pub fn reads(&self) -> Reads<'_> {
        Reads {
            gateway: &self.gateway,
            settings: &self.settings,
            transaction: self.transaction.as_ref(),
            ddl: self.ddl.as_ref(),
            command: &self.command,
            functions: &self.functions,
            statement_micros: self.statement_micros,
            readers: self.readers.as_ref(),
            observed: self.observed.as_ref(),
        }
    }

    /// Returns the view for binding statements and evaluating expressions.
    #[inline]
    pub fn environment(&self) -> Environment<'_> {
        Environment {
            gateway: &self.gateway,
            settings: &self.settings,
            database: self.database,
            temporary: &self.temporary,
            functions: &self.functions,
            routines: &self.routines,
            reads: self.reads(),
        }
    }

    /// Returns the scope from which shard requests are built.
    pub fn scope(&mut self) -> Scope<'_> {
        Scope {
            gateway: &self.gateway,
            settings: &mut self.settings,
            transaction: &mut self.transaction,
            activity: &self.activity,
            shield: &self.shield,
            statement_micros: self.statement_micros,
            unconfirmed: &mut self.unconfirmed,
        }
    }

    /// Returns an owned scope for COPY FROM, which runs while the wire layer holds the session. The
    /// scope holds the transaction until `reclaim`.
    pub fn lend(&mut self) -> LentScope {
        let returned = Returned::default();
        self.lent = Some(returned.clone());
        LentScope {
            gateway: self.gateway.clone(),
            settings: self.settings.clone(),
            transaction: self.transaction.take(),
            activity: self.activity.clone(),
            shield: self.shield.clone(),
            statement_micros: self.statement_micros,
            unconfirmed: Vec::new(),
            returned,
        }
    }

    /// Takes a lent transaction back, once its COPY has ended.
    pub fn reclaim(&mut self) {
        if let Some(lent) = self.lent.take() {
            self.transaction = lent.lock().take();
        }
    }

    /// The catalog as the next statement sees it.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.environment().catalog()
    }

    /// Returns the catalog without the session's temporary objects.
    pub fn shared_catalog(&self) -> Arc<Catalog> {
        self.environment().shared_catalog()
    }

    pub fn namespace(&self) -> Namespace {
        self.environment().namespace()
    }

    /// Pins the current catalog for the statement, so that binding and functions use the same
    /// version. Called again after a schema change inside a statement.
    pub fn look_at_catalog(&self) {
        self.environment().look_at_catalog()
    }

    /// `now()` of the statement: the transaction's start, or now outside of one.
    pub fn transaction_micros(&self) -> i64 {
        self.environment().transaction_micros()
    }

    /// Returns the context for evaluating expressions.
    pub fn eval_context(&self) -> EvalContext {
        self.environment().eval_context()
    }

    /// Returns the session functions for one execution of the running statement.
    pub fn statement_functions(&self) -> Arc<dyn cortex_functions::session::SessionFunctions> {
        self.environment().statement_functions()
    }

    /// Returns the context that all shard requests share.
    pub fn request_base(&self) -> RequestContext {
        self.reads().request_base()
    }

    /// Returns the context for reads. It includes the transaction, so that reads see its writes.
    pub fn read_base(&self) -> RequestContext {
        self.reads().read_base()
    }

    /// Prepared statements and portals.
    pub fn names(&self) -> &Arc<Names> {
        &self.functions.names
    }

    pub fn advisory(&self) -> &Arc<SessionLocks> {
        self.functions.advisory()
    }

    /// Updates the session's entry in `pg_stat_activity`.
    pub fn show(&self, change: impl FnOnce(&mut Activity)) {
        self.activity.update(change);
    }

    /// Returns the name of a text search configuration that every search path finds.
    fn search_configuration(&self, name: &str) -> Result<String, PgError> {
        let oid = self.functions.object_oid(SqlType::Regconfig, name).map_err(|_| {
            let message =
                format!("invalid value for parameter \"default_text_search_config\": \"{name}\"");
            PgError::new(SqlState("22023"), message).with_hint("Choose one from pg_ts_config.")
        })?;
        let own = with_schemas(true, || schema_object_name(&self.catalog(), Oid(oid)));
        Ok(own.unwrap_or_else(|| name.to_owned()))
    }

    /// Changes a setting, and sends a notice if the setting has no effect.
    pub fn set(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<(), PgError> {
        if let Some(Definition { kind: Kind::Mode(_), .. }) = Settings::definition(name) {
            let mut changed = self.settings.clone();
            changed.set(name, value, local)?;
            self.check_modes(changed.chosen_modes())?;
        }
        let qualified = match (Settings::definition(name), value) {
            (Some(Definition { kind: Kind::TextSearchConfig, .. }), Some(value)) => {
                Some(self.search_configuration(value)?)
            }
            _ => None,
        };
        self.settings.set_in(
            &self.shared_catalog(),
            name,
            qualified.as_deref().or(value),
            local,
        )?;
        // Every dump sets `default_tablespace` to the empty string.
        if let (Some(_), Some(why)) = (value.filter(|it| !it.is_empty()), without_effect(name)) {
            self.notices.notice(format!("parameter \"{name}\" has no effect"), why, None);
        }
        if name.eq_ignore_ascii_case("synchronous_commit")
            && self.settings.get(name).as_deref() == Some("off")
        {
            let message = "synchronous_commit = off is the same as local here".to_owned();
            self.notices.notice(
                message,
                "No commit is acknowledged before its shard has it on disk.",
                None,
            );
        }
        Ok(())
    }

    /// Copies the settings for functions, which read them while the session runs a statement.
    pub fn sync_settings(&self) {
        self.functions.set_settings(self.settings.clone());
        let name = self.settings.get("application_name").unwrap_or_default();
        self.show(|activity| activity.application_name = name);
    }

    /// Applies the changes that `set_config` made during a statement.
    pub fn take_setting_changes(&mut self) -> Result<(), PgError> {
        let changes = self.functions.take_changes();
        if changes.is_empty() {
            return Ok(());
        }
        for (name, value, local) in changes {
            // A local value ends with its transaction, which was the statement itself.
            if !local || self.transaction.is_some() {
                self.set(&name, Some(&value), local)?;
            } else if Settings::definition(&name).is_none() {
                self.settings.define_custom(&name)?;
            }
        }
        self.sync_settings();
        Ok(())
    }

    /// Fails with 25006 in a read-only transaction.
    pub fn refuse_in_read_only(&self, statement: &str) -> Result<(), PgError> {
        if !self.settings.modes().read_only {
            if self.snapshot().is_some_and(|snapshot| !snapshot.allows_writes) {
                let statement = format!("{statement} above READ COMMITTED");
                return Err(shared::needs_upgrade(&statement).into());
            }
            return Ok(());
        }
        Err(PgError::new(
            SqlState::READ_ONLY_SQL_TRANSACTION,
            format!("cannot execute {statement} in a read-only transaction"),
        ))
    }

    /// Returns the enum types as the running transaction may use them.
    pub fn enum_types(&self) -> EnumTypes {
        self.environment().enum_types()
    }

    /// Clients of the shards that the running statement reads from.
    pub fn readers(&self) -> &Shards {
        self.reads().readers()
    }

    /// Whether later statements share the transaction: after BEGIN, or in a simple query with
    /// several statements.
    pub fn in_any_block(&self) -> bool {
        self.is_implicit_block || self.in_block() || self.routines.is_running()
    }

    /// True if the statement is the first of its transaction, and so can commit or repeat it.
    pub(crate) fn is_alone_in_transaction(&self) -> bool {
        !self.in_any_block()
            && self.ddl.is_none()
            && self.transaction.as_ref().is_none_or(|it| it.mark == 0 && it.touched().is_empty())
    }

    /// Whether the transaction was started with BEGIN.
    pub fn in_block(&self) -> bool {
        self.transaction.as_ref().is_some_and(|it| it.block == Block::Explicit)
    }

    /// Fails with 25001 after BEGIN, and in a simple query with several statements.
    pub fn refuse_in_block(&self, statement: &str) -> Result<(), PgError> {
        if !self.in_any_block() {
            return Ok(());
        }
        let message = format!("{statement} cannot run inside a transaction block");
        Err(PgError::new(SqlState::ACTIVE_SQL_TRANSACTION, message)
            .with_hint("Send it as a statement of its own, outside of BEGIN and COMMIT."))
    }

    /// Fails with 25P01 outside a transaction block.
    pub fn require_block(&self, statement: &str) -> Result<(), PgError> {
        if self.in_block() || self.routines.is_running() {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::NO_ACTIVE_SQL_TRANSACTION,
            format!("{statement} can only be used in transaction blocks"),
        ))
    }

    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.reads().snapshot()
    }

    /// Rejects modes that are invalid for the open or the next transaction.
    pub fn check_modes(&self, wanted: Modes) -> Result<(), PgError> {
        let Some(transaction) = &self.transaction else { return Ok(()) };
        let now = self.settings.chosen_modes();
        let changes_isolation = now.isolation != wanted.isolation;
        let ends_read_only = now.read_only && !wanted.read_only;
        let message = if changes_isolation && transaction.has_read {
            "SET TRANSACTION ISOLATION LEVEL must be called before any query"
        } else if changes_isolation && transaction.has_savepoint() {
            "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction"
        } else if ends_read_only && transaction.has_savepoint() {
            "cannot set transaction read-write mode inside a read-only transaction"
        } else if ends_read_only && transaction.has_read {
            "transaction read-write mode must be set before any query"
        } else {
            return Ok(());
        };
        Err(PgError::new(SqlState::ACTIVE_SQL_TRANSACTION, message))
    }

    /// Returns the notices queued since the last call, filtered by `client_min_messages`.
    pub fn collect_notices(&mut self) -> Vec<Notice> {
        for message in self.advisory().take_warnings() {
            self.notices.warning(SqlState::WARNING.0, message);
        }
        let mut notices = self.notices.take();
        notices.extend(self.functions.take_notices());
        notices.retain(|notice| self.settings.wants_message(notice.severity));
        notices
    }
}
