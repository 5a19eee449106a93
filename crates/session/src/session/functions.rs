//! The session state that SQL functions can access while a plan runs.
//!
//! A plan runs on other threads than its session, so it uses a handle. The handle has a copy of the
//! settings, the last sequence values, and the session's immutable properties.
//! `cortex_system_catalog` has the functions that need only the catalog.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
};

use cortex_cluster::{
    advisory_client::session::SessionLocks, catalog::CatalogStore, clock::ANSWER_WAIT,
    standby_names::Standbys,
};
use cortex_errors::{PgError, SqlState};
use cortex_functions::session::{SessionFunctions, Stop};
use cortex_planner::catalog::{Catalog, Sequence, SystemRelations, security::Privileges};
use cortex_session_api::{
    names::Names,
    statement::{CommitShield, Notice},
};
use cortex_shard_api::{
    Datum, Oid, ShardId, SqlType, ValueError, ValueErrorKind, advisory::AdvisoryEntry,
    client::SequenceValues, value::ValueSettings, value::row_type::ObjectOids,
};
use cortex_system_catalog::{
    functions,
    functions::advisory,
    monitoring::{Monitoring, activity::Running},
    session_info::SessionInfo,
    statistics::StatisticsCache,
};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};

use super::{sequence_cache::SequenceCache, shared::Gateway};
use crate::{
    catalog::{ActivityRow, SettingRow, SystemCatalog},
    delegation::effects::{Effects, GatewayRelations},
    notifications::outbox::Outbox,
    settings::Settings,
    transaction::exported::Snapshot,
    write::current_of::CurrentRow,
};

/// The hidden setting from which the triggers of a device learn that the statement is an INCR.
pub(crate) const IS_INCREMENT: &str = "is increment";

/// A session as its running plans see it.
#[derive(Debug)]
pub(crate) struct SessionHandle {
    pub(crate) gateway: Arc<Gateway>,
    user: String,
    pub(crate) database: Oid,
    pub(crate) process_id: i32,
    pub outbox: Arc<Outbox>,
    /// The number of triggers that are running.
    pub trigger_depth: std::sync::atomic::AtomicI32,
    /// The ID of the shard that `last_shard` returns, or 0.
    last_shard: AtomicU32,
    pub current_row: Mutex<Option<CurrentRow>>,
    /// The shard error behind a failed function, which decides whether the statement is retried.
    pub shard_error: Mutex<Option<PgError>>,
    pub names: Arc<Names>,
    pub effects: Effects,
    pub sequence_cache: Mutex<SequenceCache>,
    running: Mutex<Running>,
    state: Mutex<State>,
    advisory: Arc<SessionLocks>,
}

#[derive(Debug)]
struct State {
    settings: Settings,
    /// The running statement's catalog, which resolves names in function arguments.
    catalog: Arc<Catalog>,
    /// The value of `currval` for each sequence.
    current_values: BTreeMap<Oid, i64>,
    last_sequence: Option<Oid>,
    /// Settings that `set_config` changed while a statement ran: (name, value, local).
    changes: Vec<(String, String, bool)>,
    /// Notices raised by functions.
    notices: Vec<Notice>,
    /// The transaction's snapshot, if all its statements share one.
    snapshot: Weak<Snapshot>,
    /// The table that the running statement writes.
    written: Option<Oid>,
}

impl SessionHandle {
    pub fn new(
        gateway: Arc<Gateway>,
        user: &str,
        database: Oid,
        process_id: i32,
        settings: Settings,
        shield: Arc<CommitShield>,
    ) -> Self {
        let catalog = gateway.catalog_of(database);
        let advisory = Arc::new(SessionLocks::new(gateway.advisory.clone(), process_id, shield));
        let state = State {
            settings,
            catalog,
            current_values: BTreeMap::new(),
            last_sequence: None,
            changes: Vec::new(),
            notices: Vec::new(),
            snapshot: Weak::new(),
            written: None,
        };
        SessionHandle {
            gateway,
            user: user.to_owned(),
            database,
            process_id,
            names: Arc::default(),
            effects: Effects::default(),
            sequence_cache: Mutex::default(),
            outbox: Arc::default(),
            trigger_depth: Default::default(),
            last_shard: AtomicU32::new(0),
            current_row: Mutex::default(),
            shard_error: Mutex::default(),
            running: Mutex::default(),
            state: Mutex::new(state),
            advisory,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock()
    }

    /// Returns the shard of the last tenant that the session has worked on.
    pub fn last_shard(&self) -> Option<ShardId> {
        Some(self.last_shard.load(Ordering::Relaxed)).filter(|it| *it != 0).map(ShardId)
    }

    pub fn note_shard(&self, shard: ShardId) {
        self.last_shard.store(shard.0, Ordering::Relaxed);
    }

    /// Lets the running statement use the sequences of the identity columns of a table.
    pub fn begin_write(&self, table: Oid) {
        self.state().written = Some(table);
    }

    pub fn shown_error(&self, error: PgError) -> PgError {
        let state = self.state();
        super::privileges::shown_error(error, &state.catalog, state.settings.current_role())
    }

    /// Fails with 42501 if the role may not call a function on a sequence.
    pub(crate) fn check_sequence_privilege(
        &self,
        function: &str,
        sequence: Oid,
    ) -> Result<(), ValueError> {
        let any_of = match function {
            "nextval" => Privileges::USAGE | Privileges::UPDATE,
            "setval" => Privileges::UPDATE,
            "cortex_sequence_state" => Privileges::SELECT,
            _ => Privileges::USAGE | Privileges::SELECT,
        };
        let state = self.state();
        let Some(found) = state.catalog.sequences.get(&sequence) else { return Ok(()) };
        let is_identity = |(table, column): (Oid, usize)| {
            let table = state.catalog.tables.get(&table).filter(|_| state.written == Some(table));
            table.and_then(|it| it.columns.get(column)).is_some_and(|it| it.identity.is_some())
        };
        match state.catalog.authority(state.settings.current_role()).require(sequence, any_of) {
            Err(error) if function != "nextval" || !found.owned_by.is_some_and(is_identity) => {
                Err(ValueError::new(ValueErrorKind::InsufficientPrivilege, error.message))
            }
            _ => Ok(()),
        }
    }

    /// Queues a function's notice for the client.
    pub(crate) fn keep_notice(&self, notice: Notice) {
        self.state().notices.push(notice);
    }

    /// Like `keep_notice`, unless the same message is already queued.
    pub(crate) fn keep_new_notice(&self, notice: Notice) {
        let notices = &mut self.state().notices;
        if notices.iter().all(|it| it.message != notice.message) {
            notices.push(notice);
        }
    }

    pub fn take_notices(&self) -> Vec<Notice> {
        std::mem::take(&mut self.state().notices)
    }

    /// The session's advisory locks.
    pub fn advisory(&self) -> &Arc<SessionLocks> {
        &self.advisory
    }

    pub fn set_settings(&self, settings: Settings) {
        self.state().settings = settings;
    }

    /// Returns the settings that functions changed since the last call.
    pub fn take_changes(&self) -> Vec<(String, String, bool)> {
        std::mem::take(&mut self.state().changes)
    }

    /// Sets the transaction's snapshot, which functions may export.
    pub(crate) fn show_snapshot(&self, snapshot: Option<&Arc<Snapshot>>) {
        self.state().snapshot = snapshot.map(Arc::downgrade).unwrap_or_default();
    }

    pub(crate) fn shown_snapshot(&self) -> Option<Arc<Snapshot>> {
        self.state().snapshot.upgrade()
    }

    /// Sets the catalog that functions use.
    pub fn set_catalog(&self, catalog: Arc<Catalog>) {
        let mut state = self.state();
        (state.catalog, state.written) = (catalog, None);
    }

    /// The relations of pg_catalog and information_schema over a version of the catalog.
    pub fn system_relations(self: &Arc<Self>, catalog: &Arc<Catalog>) -> Arc<dyn SystemRelations> {
        let made = self.gateway.made_rows(catalog);
        let relations = Arc::new(SystemCatalog::new(catalog.clone(), self.clone(), made));
        if self.gateway.is_delegate {
            Arc::new(GatewayRelations(relations, self.clone()))
        } else {
            relations
        }
    }

    /// Returns the name that an OID alias type such as `regclass` prints for an OID.
    pub fn object_name(&self, ty: SqlType, oid: u32) -> Option<String> {
        let signature = format!("text({})", ty.catalog_name());
        match functions::call(self, &signature, &[Datum::Oid(oid)]) {
            Ok(Datum::Text(name)) => Some(name.into()),
            _ => None,
        }
    }

    /// Resolves a name as the input of an OID alias type such as `regclass`.
    pub fn object_oid(&self, ty: SqlType, name: &str) -> Result<u32, PgError> {
        match self.oid_of(ty, name)? {
            Datum::Oid(oid) => Ok(oid),
            _ => Err(ValueError::invalid_text(ty.sql_name(), name).into()),
        }
    }

    /// DISCARD SEQUENCES.
    pub fn discard(&self) {
        let mut state = self.state();
        state.current_values.clear();
        state.last_sequence = None;
        *self.sequence_cache.lock() = SequenceCache::default();
    }

    /// Records a value that the session got from a sequence.
    pub fn note_sequence_value(&self, sequence: Oid, value: i64) {
        let mut state = self.state();
        state.current_values.insert(sequence, value);
        state.last_sequence = Some(sequence);
        self.effects.note_value(sequence, value);
    }

    /// Returns the values of `currval`, with that of `lastval` at the end.
    pub fn current_values(&self) -> Vec<(Oid, i64)> {
        let state = self.state();
        let mut values = Vec::from_iter(state.current_values.clone());
        values.sort_by_key(|it| Some(it.0) == state.last_sequence);
        values
    }

    /// Returns to earlier `current_values`.
    pub fn restore_current_values(&self, values: Vec<(Oid, i64)>) {
        let mut state = self.state();
        state.last_sequence = values.last().map(|it| it.0);
        state.current_values = values.into_iter().collect();
    }

    /// Fails with 25006 in a read-only transaction, unless the sequence is temporary.
    pub(crate) fn check_sequence_write(
        &self,
        function: &str,
        sequence: Oid,
    ) -> Result<(), ValueError> {
        let state = self.state();
        let is_permanent = || {
            state.catalog.sequences.get(&sequence).is_some_and(|it| it.home != ShardId::TEMPORARY)
        };
        if state.settings.chosen_modes().read_only && is_permanent() {
            let message = format!("cannot execute {function}() in a read-only transaction");
            return Err(ValueError::new(ValueErrorKind::ReadOnlyTransaction, message));
        }
        Ok(())
    }
}

impl ObjectOids for SessionHandle {
    fn oid_of(&self, ty: SqlType, name: &str) -> Result<Datum, ValueError> {
        functions::call(self, &format!("{}(text)", ty.catalog_name()), &[Datum::Text(name.into())])
    }
}

impl SessionFunctions for SessionHandle {
    fn call(&self, signature: &str, args: &[Datum]) -> Result<Datum, ValueError> {
        self.call_until(signature, args, &Stop::default())
    }

    fn call_until(
        &self,
        signature: &str,
        args: &[Datum],
        stop: &Stop,
    ) -> Result<Datum, ValueError> {
        let name = signature.split_once('(').map_or(signature, |it| it.0);
        self.effects.check_function(name, self.gateway.is_delegate)?;
        match (name, args.first()) {
            (name @ ("nextval" | "setval"), Some(Datum::Oid(sequence))) => {
                self.check_sequence_privilege(name, Oid(*sequence))?;
                self.check_sequence_write(name, Oid(*sequence))?;
                let cached = || {
                    let catalog = self.catalog();
                    self.sequence_cache.lock().take(catalog.sequences.get(&Oid(*sequence))?)
                };
                if name == "setval" {
                    self.sequence_cache.lock().forget(Oid(*sequence));
                } else if let Some(value) = self.effects.take_spare(Oid(*sequence)).or_else(cached)
                {
                    self.note_sequence_value(Oid(*sequence), value);
                    return Ok(Datum::Int8(value));
                }
            }
            (
                name @ ("currval" | "pg_sequence_last_value" | "cortex_sequence_state"),
                Some(Datum::Oid(sequence)),
            ) => self.check_sequence_privilege(name, Oid(*sequence))?,
            ("pg_trigger_depth", _) => {
                return Ok(Datum::Int4(self.trigger_depth.load(Ordering::Relaxed)));
            }
            _ if cortex_functions::registry::is_routine(signature) => {
                return Err(ValueError::new(
                    ValueErrorKind::Unsupported,
                    "a user-defined function cannot be called here",
                )
                .with_hint("Compute the value in a statement of its own."));
            }
            ("lastval", _) => self
                .last_sequence()
                .map_or(Ok(()), |it| self.check_sequence_privilege("lastval", it))?,
            _ => {}
        }
        let lock_timeout = || self.state().settings.lock_timeout();
        advisory::call(&self.advisory, self.database, lock_timeout, signature, args, stop)
            .unwrap_or_else(|| functions::call(self, signature, args))
    }
}

impl SessionInfo for SessionHandle {
    fn catalog(&self) -> Arc<Catalog> {
        self.state().catalog.clone()
    }

    fn store(&self) -> &Arc<CatalogStore> {
        &self.gateway.store
    }

    fn statistics(&self) -> Arc<StatisticsCache> {
        self.gateway.statistics.clone()
    }

    fn current_role(&self) -> Oid {
        self.state().settings.current_role()
    }

    fn current_user(&self) -> String {
        let state = self.state();
        state
            .catalog
            .role(state.settings.current_role())
            .map_or_else(|| state.settings.current_user(), |it| it.name.clone())
    }

    fn session_user(&self) -> String {
        let state = self.state();
        state.catalog.role(state.settings.session_role()).map_or(&self.user, |it| &it.name).clone()
    }

    fn search_path(&self) -> Vec<String> {
        let state = self.state();
        state
            .catalog
            .authority(state.settings.current_role())
            .usable_schemas(state.settings.search_path())
    }

    fn temporary_schema_position(&self) -> Option<usize> {
        self.state().settings.temporary_schema_position()
    }

    fn process_id(&self) -> i32 {
        self.process_id
    }

    fn value_settings(&self) -> ValueSettings {
        self.state().settings.value_settings().clone()
    }

    fn setting(&self, name: &str) -> Option<String> {
        if name == IS_INCREMENT {
            return Some(self.running().is_increment.to_string());
        }
        self.state().settings.get(name)
    }

    fn set_setting(&self, name: &str, value: &str, local: bool) -> Result<String, ValueError> {
        let mut state = self.state();
        let catalog = state.catalog.clone();
        state.settings.set_in(&catalog, name, Some(value), local).map_err(|error| {
            let is_denied = error.code == SqlState::INSUFFICIENT_PRIVILEGE;
            let kind = if is_denied {
                ValueErrorKind::InsufficientPrivilege
            } else {
                ValueErrorKind::InvalidParameter
            };
            ValueError::new(kind, error.message.clone())
        })?;
        state.changes.push((name.to_owned(), value.to_owned(), local));
        Ok(state.settings.get(name).unwrap_or_default())
    }

    fn settings(&self) -> Vec<SettingRow> {
        self.state().settings.rows()
    }

    fn activities(&self) -> Vec<ActivityRow> {
        self.gateway.monitoring.sessions()
    }

    fn monitoring(&self) -> Option<&Arc<Monitoring>> {
        Some(&self.gateway.monitoring)
    }

    fn warn(&self, message: String) {
        let (severity, code) = ("WARNING", "01000");
        self.keep_notice(Notice { severity, code, message, detail: None, hint: None });
    }

    fn names(&self) -> &Names {
        &self.names
    }

    fn last_value(&self, sequence: Oid) -> Option<i64> {
        self.state().current_values.get(&sequence).copied()
    }

    fn last_sequence(&self) -> Option<Oid> {
        self.state().last_sequence
    }

    fn standbys(&self) -> Option<Arc<Standbys>> {
        self.state().settings.standbys()
    }

    fn remember_value(&self, sequence: Oid, value: i64) {
        self.note_sequence_value(sequence, value);
    }

    fn cache_values(&self, sequence: &Sequence, values: SequenceValues) {
        self.sequence_cache.lock().add(sequence, values);
    }

    fn advisory_locks(&self) -> BoxFuture<'_, Vec<AdvisoryEntry>> {
        Box::pin(self.gateway.advisory.entries(ANSWER_WAIT))
    }

    fn call_other(&self, signature: &str, args: &[Datum]) -> Option<Result<Datum, ValueError>> {
        let name = signature.split('(').next().unwrap_or(signature);
        self.about_backends(name, args).or_else(|| self.about_notifications(name, args))
    }
}

impl SessionHandle {
    /// Returns the table that the running statement writes.
    pub fn written(&self) -> Option<Oid> {
        self.state().written
    }
}
