//! The setting values of one session, over the shared table of definitions.
//!
//! This module validates values, implements SET LOCAL and rollback, and tracks the changes to
//! report. The code that a setting affects reads it by name or through a typed accessor.

mod definitions;
mod delegated;
mod modes;
mod roles;

mod rows;
mod shared;
mod values;
mod vector;

pub(crate) mod statements;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
    time::Duration,
};

use cortex_cluster::standby_names::Standbys;
use cortex_errors::{PgError, SqlState};
pub use cortex_functions::version::SERVER_VERSION;
use cortex_functions::{
    encoding::Encoding,
    version::{VERSION_SETTING, of_version_18},
};
use cortex_limits::Monitor;
use cortex_planner::{
    catalog::{
        SessionDefaults,
        edit::{CLUSTER, DATABASE, EVERYBODY, TEMPORARY_SCHEMA},
    },
    rules::ShuffleMode,
};
use cortex_session_api::statement::LogSettings;
use cortex_shard_api::value::{
    ValueSettings,
    text::datetime::{DateStyle, IntervalStyle},
    zone::{self, Zone},
};
use cortexql::Preference;

use self::shared::Shared;
use self::{
    definitions::MESSAGE_LEVELS,
    values::{accept, parse_milliseconds, split_list},
    vector::VectorSettings,
};
pub use self::{
    definitions::{DEFINITIONS, Definition, Kind},
    modes::{Mode, Modes},
};
pub use self::{values::parse_bytes, vector::without_effect};
pub use crate::deprecated::check_isolation;

/// Maximum number of custom settings (`my.variable`) in a session.
const CUSTOM_MAX: usize = 1_000;

/// The values of one session, by lower-case name. A missing entry has its definition's default.
#[derive(Clone, Debug)]
pub struct Settings {
    values: Shared<BTreeMap<String, String>>,
    /// The values at session start (startup options), which RESET restores.
    initial: Shared<BTreeMap<String, String>>,
    /// Custom settings that were ever set. Once their value is undone they are empty, not unknown.
    custom: Shared<BTreeSet<String>>,
    /// The source of each initial value that the client did not supply.
    sources: Shared<BTreeMap<String, &'static str>>,
    /// Values at the start of the transaction, to which ROLLBACK returns.
    before_transaction: Option<Shared<BTreeMap<String, String>>>,
    /// The values that COMMIT restores after SET LOCAL.
    before_local: BTreeMap<String, Option<String>>,
    /// The modes of the open transaction.
    running: Option<Modes>,
    /// Reported settings changed since they were last sent.
    changed: Vec<&'static Definition>,
    cached: Shared<Cached>,
    /// The number of changes so far.
    version: u64,
    /// True if every transaction is read-only, regardless of the settings.
    is_standby: bool,
}

/// Parsed once per change, because every statement reads them.
#[derive(Clone, Debug, Default)]
struct Cached {
    values: ValueSettings,
    statement_timeout: Option<Duration>,
    lock_timeout: Option<Duration>,
    idle_timeout: Option<Duration>,
    idle_transaction_timeout: Option<Duration>,
    fast_path: bool,
    plan_cache: PlanCache,
    row_executor: RowExecutor,
    allows_views: bool,
    query_memory: usize,
    /// `cortex.keyspace`, folded as a name is.
    keyspace: String,
    search_path: Arc<[String]>,
    language: Preference,
    vector: VectorSettings,
    is_replica_role: bool,
    /// The default modes of the next transaction.
    modes: Modes,
    standbys: Option<Arc<Standbys>>,
    reads_replicas: bool,
    reads_quorum: bool,
    reads_one_shard: bool,
    log: LogSettings,
    principal: cortex_planner::bind::security::Principal,
}

/// `cortex.row_executor`: which statements the row executor tries before DataFusion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RowExecutor {
    /// Statements that find their rows by a key or an index.
    #[default]
    Auto,
    /// All statements that it supports, with higher limits.
    Always,
    Off,
}

/// `cortex.plan_cache`: when a simple query uses a plan with parameters in place of its literals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PlanCache {
    /// From its second execution on.
    #[default]
    Auto,
    /// From its first execution on.
    Always,
    Off,
}

/// A snapshot of the settings, for rollback to a savepoint.
#[derive(Clone, Debug)]
pub struct Mark {
    values: Shared<BTreeMap<String, String>>,
    before_local: BTreeMap<String, Option<String>>,
    modes: Option<Modes>,
}

impl Settings {
    /// Creates settings from the defaults and the startup packet's options.
    pub fn new(user: &str, options: &[(String, String)]) -> Result<Settings, PgError> {
        Settings::over(user, iter::empty(), options)
    }

    /// Applies the role and database defaults in order, then the startup packet's options. An
    /// unknown or invalid startup option ends the connection, as in PostgreSQL.
    pub fn over<'a>(
        user: &str,
        defaults: impl Iterator<Item = &'a SessionDefaults>,
        options: &[(String, String)],
    ) -> Result<Settings, PgError> {
        let mut settings = Settings {
            values: Shared::default(),
            initial: Shared::default(),
            custom: Shared::default(),
            sources: Shared::default(),
            before_transaction: None,
            before_local: BTreeMap::new(),
            running: None,
            changed: Vec::new(),
            cached: Shared::default(),
            version: 0,
            is_standby: false,
        };
        settings.values.insert("session_authorization".to_owned(), user.to_owned());
        settings.initial = settings.values.clone();
        settings.refresh();
        for defaults in defaults {
            settings.begin_with(defaults);
        }
        for (name, value) in options {
            settings.set(name, Some(value), false)?;
            settings.sources.remove(&name.to_ascii_lowercase());
        }
        settings.initial = settings.values.clone();
        settings.changed = DEFINITIONS.iter().filter(|definition| definition.report).collect();
        Ok(settings)
    }

    fn begin_with(&mut self, defaults: &SessionDefaults) {
        let source = match defaults.of {
            CLUSTER => "configuration file",
            EVERYBODY => "global",
            DATABASE => "database",
            _ => "user",
        };
        for (name, value) in &defaults.values {
            match self.set(name, Some(value), false) {
                Ok(()) => {
                    self.sources.insert(name.to_ascii_lowercase(), source);
                }
                // The value was valid when it was stored. It must not prevent logins.
                Err(error) => {
                    tracing::warn!(name, value, source, %error, "ignoring an invalid stored setting")
                }
            }
        }
    }

    /// Rejects a value that is not valid as a default for new sessions.
    pub fn check_default(&self, name: &str, value: &str) -> Result<(), PgError> {
        // The membership is checked at each login.
        if name.eq_ignore_ascii_case("role") {
            return Ok(());
        }
        if let Some(Definition { kind: Kind::Mode(_) | Kind::OwnRole(_), name, .. }) =
            Settings::definition(name)
        {
            return Err(PgError::new(
                SqlState::CANT_CHANGE_RUNTIME_PARAM,
                format!("parameter \"{name}\" cannot be set for new sessions"),
            ));
        }
        self.clone().set(name, Some(value), false)
    }

    /// Sets the initial and current value of a setting that the server determines.
    pub fn tell(&mut self, name: &str, value: String) {
        self.initial.insert(name.to_owned(), value.clone());
        self.values.insert(name.to_owned(), value);
    }

    /// Marks the session as running on a standby.
    pub fn stand_by(&mut self) {
        self.is_standby = true;
        self.tell("in_hot_standby", "on".to_owned());
        self.tell("cortex.read_from", "replica".to_owned());
        self.refresh();
    }

    /// Leaves standby mode after the gateway was promoted.
    pub fn end_standby(&mut self) {
        self.is_standby = false;
        self.tell("in_hot_standby", "off".to_owned());
        self.tell("cortex.read_from", "leader".to_owned());
        let reported = ["in_hot_standby", "default_transaction_read_only"];
        self.changed.extend(reported.iter().filter_map(|name| Settings::definition(name)));
        self.refresh();
    }

    pub fn is_standby(&self) -> bool {
        self.is_standby
    }

    /// A definition by name, any case.
    pub fn definition(name: &str) -> Option<&'static Definition> {
        DEFINITIONS.iter().find(|definition| definition.name.eq_ignore_ascii_case(name))
    }

    /// The value of a setting, or `None` if there is no such setting.
    pub fn get(&self, name: &str) -> Option<String> {
        let lower = name.to_ascii_lowercase();
        if let Some(version) = of_version_18(&lower)
            && self.values.get(VERSION_SETTING).is_some_and(|it| it == "18")
        {
            return Some(version.to_owned());
        }
        match self.values.get(&lower) {
            Some(value) => Some(value.clone()),
            None if self.custom.contains(&lower) => Some(String::new()),
            None => Settings::definition(name).map(|definition| match definition.kind {
                Kind::Mode(mode) => {
                    // Clients take `transaction_read_only` as a sign of a standby, so the isolation
                    // level must not turn it on.
                    let modes = self.chosen_modes();
                    Modes { read_only: modes.read_only || self.is_standby, ..modes }.shown(mode)
                }
                _ => definition.default.to_owned(),
            }),
        }
    }

    /// Whether the setting was set explicitly, even to its default value.
    pub fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(&name.to_ascii_lowercase())
    }

    /// SET, or RESET for `None`. `local`: until the transaction ends.
    pub fn set(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<(), PgError> {
        let lower = name.to_ascii_lowercase();
        let definition = Settings::definition(name);
        if definition.is_none() {
            self.define_custom(name)?;
        }
        let accepted = match (definition, value) {
            (Some(definition), Some(value)) if let Kind::OwnRole(others) = definition.kind => {
                Some(self.own_role(definition, others, value)?)
            }
            (Some(definition), Some(value)) => {
                let current = self.get(name).unwrap_or_default();
                Some(accept(definition, value, &current)?)
            }
            (None, Some(value)) => Some(value.to_owned()),
            (_, None) => self.initial.get(&lower).cloned(),
        };
        if self.is_standby && lower == "cortex.read_from" && accepted.as_deref() == Some("leader") {
            return Err(PgError::unsupported(
                "this gateway reads from replicas alone",
                "Connect to a gateway without --read-only.",
            ));
        }
        if let Some(Definition { kind: Kind::Mode(mode), .. }) = definition {
            self.set_mode(*mode, accepted.as_deref());
            return Ok(());
        }
        self.assign(&lower, accepted, local);
        Ok(())
    }

    fn assign(&mut self, lower: &str, value: Option<String>, local: bool) {
        if local {
            let before = self.values.get(lower).cloned();
            self.before_local.entry(lower.to_owned()).or_insert(before);
        } else {
            self.before_local.remove(lower);
        }
        self.store(lower, value);
    }

    /// Registers the name of a custom setting for the rest of the session.
    pub(crate) fn define_custom(&mut self, name: &str) -> Result<(), PgError> {
        let lower = name.to_ascii_lowercase();
        if !is_custom(&lower) {
            let Some((prefix @ ("hnsw" | "ivfflat"), _)) = lower.split_once('.') else {
                return Err(unrecognized(name));
            };
            let message = format!("invalid configuration parameter name \"{name}\"");
            let detail = format!("\"{prefix}\" is a reserved prefix.");
            return Err(PgError::new(SqlState::INVALID_NAME, message).with_detail(detail));
        }
        if self.custom.len() >= CUSTOM_MAX && !self.custom.contains(&lower) {
            // Only names that have a value count toward the limit.
            self.custom.retain(|name| self.values.contains_key(name));
            if self.custom.len() >= CUSTOM_MAX {
                return Err(PgError::new(
                    SqlState::PROGRAM_LIMIT_EXCEEDED,
                    format!("a session can have at most {CUSTOM_MAX} settings"),
                ));
            }
        }
        self.custom.insert(lower);
        Ok(())
    }

    /// Accepts only the session user, or a keyword that stands for it.
    fn own_role(
        &self,
        definition: &Definition,
        others: &[&str],
        value: &str,
    ) -> Result<String, PgError> {
        let user = self.initial.get("session_authorization");
        if user.is_some_and(|user| user == value) || others.contains(&value) {
            return Ok(value.to_owned());
        }
        Err(PgError::unsupported(
            format!("{} = \"{value}\" is not supported", definition.name),
            "Connect as the other role instead.",
        ))
    }

    fn store(&mut self, lower: &str, value: Option<String>) {
        let before = self.get(lower);
        match value {
            Some(value) => self.values.insert(lower.to_owned(), value),
            None => self.values.remove(lower),
        };
        if let Some(definition) = Settings::definition(lower)
            && definition.report
            && self.get(lower) != before
        {
            self.changed.push(definition);
        }
        self.changed.extend(
            (lower == VERSION_SETTING).then(|| Settings::definition("server_version")).flatten(),
        );
        self.version += 1;
        self.refresh();
    }

    /// RESET ALL, which keeps the roles.
    pub fn reset_all(&mut self) {
        let is_kept = |name: &String| roles::KEPT_BY_RESET.contains(&name.as_str());
        let (mut values, mut before_local) = (self.initial.clone(), self.before_local.clone());
        values.retain(|name, _| !is_kept(name));
        values.extend(BTreeMap::clone(&self.values).into_iter().filter(|(name, _)| is_kept(name)));
        before_local.retain(|name, _| is_kept(name));
        self.return_to(Mark { values, before_local, modes: self.running });
    }

    /// Saves the values that ROLLBACK restores.
    pub fn begin_transaction(&mut self) {
        self.before_transaction = Some(self.values.clone());
        self.running = Some(self.cached.modes);
    }

    /// Returns the current values, for a savepoint.
    pub fn mark(&self) -> Mark {
        let (values, before_local) = (self.values.clone(), self.before_local.clone());
        Mark { values, before_local, modes: self.running }
    }

    /// Returns the transaction's modes, and no other setting, to those of a savepoint.
    pub(crate) fn restore_modes(&mut self, mark: &Mark) {
        self.running = mark.modes;
    }

    /// Restores the values of a savepoint.
    pub fn return_to(&mut self, mark: Mark) {
        self.running = mark.modes;
        self.before_local = mark.before_local;
        let before = mark.values;
        if std::ptr::eq(&*before, &*self.values) {
            return;
        }
        let names: Vec<String> = self.values.keys().chain(before.keys()).cloned().collect();
        for name in names {
            if self.values.get(&name) != before.get(&name) {
                self.store(&name, before.get(&name).cloned());
            }
        }
    }

    /// Reverts SET LOCAL at the end of a transaction. After a rollback, also reverts SET.
    pub fn end_transaction(&mut self, committed: bool) {
        self.running = None;
        let before = self.before_transaction.take();
        let local = std::mem::take(&mut self.before_local);
        if committed {
            for (name, value) in local {
                self.store(&name, value);
            }
        } else if let Some(values) = before {
            self.return_to(Mark { values, before_local: BTreeMap::new(), modes: None });
        }
    }

    /// Name and value of reported settings that changed since the last call.
    pub fn take_changes(&mut self) -> Vec<(String, String)> {
        let changed = std::mem::take(&mut self.changed);
        let value = |definition: &Definition| self.get(definition.name).unwrap_or_default();
        changed.into_iter().map(|it| (it.name.to_owned(), value(it))).collect()
    }

    /// How values are read and printed.
    pub fn value_settings(&self) -> &ValueSettings {
        &self.cached.values
    }

    /// Returns `client_encoding`.
    pub fn client_encoding(&self) -> Encoding {
        let name = self.get("client_encoding").unwrap_or_default();
        Encoding::by_name(&name).unwrap_or(Encoding::UTF8)
    }

    pub fn statement_timeout(&self) -> Option<Duration> {
        self.cached.statement_timeout
    }

    pub fn lock_timeout(&self) -> Option<Duration> {
        self.cached.lock_timeout
    }

    /// Returns how long the client may be idle outside a transaction block.
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.cached.idle_timeout
    }

    /// Returns how long the client may be idle inside a transaction block.
    pub fn idle_transaction_timeout(&self) -> Option<Duration> {
        self.cached.idle_transaction_timeout
    }

    /// Returns the followers that commits wait for, or `None` if commits do not wait.
    pub(crate) fn standbys(&self) -> Option<Arc<Standbys>> {
        self.cached.standbys.clone()
    }

    /// Whether `cortex.read_from` is `replica`.
    pub fn reads_replicas(&self) -> bool {
        self.cached.reads_replicas
    }

    /// Whether `cortex.read_consistency` is `quorum`.
    pub fn reads_quorum(&self) -> bool {
        self.cached.reads_quorum
    }

    pub fn log(&self) -> LogSettings {
        self.cached.log
    }

    /// Returns `cortex.max_lag`, or `None` if any lag is allowed.
    pub fn max_lag(&self) -> Option<Duration> {
        let max = self.milliseconds("cortex.max_lag");
        (max > 0).then(|| Duration::from_millis(max))
    }

    /// Whether `client_min_messages` lets messages of a severity through.
    pub fn wants_message(&self, severity: &str) -> bool {
        let rank =
            |word: &str| MESSAGE_LEVELS.iter().position(|level| level.eq_ignore_ascii_case(word));
        let wanted = self.get("client_min_messages").unwrap_or_default();
        // INFO is output that the client requested, so it is never filtered.
        rank(severity).is_none_or(|severity| Some(severity) >= rank(&wanted))
    }

    pub fn cross_shard_lock_timeout(&self) -> Duration {
        Duration::from_millis(self.milliseconds("cortex.cross_shard_lock_timeout"))
    }

    /// Returns the time limit for a lock wait. A transaction that holds locks on another shard
    /// (`crosses`) may be part of a deadlock that no single shard can detect.
    pub fn lock_limit(&self, crosses: bool) -> Option<Duration> {
        self.lock_timeout()
            .into_iter()
            .chain(crosses.then(|| self.cross_shard_lock_timeout()))
            .min()
    }

    /// Whether `cortex.multi_shard_reads` is `strict`.
    pub fn reads_one_shard(&self) -> bool {
        self.cached.reads_one_shard
    }

    /// Whether `cortex.multi_shard_writes` is `strict`.
    pub fn refuses_several_shards(&self) -> bool {
        self.get("cortex.multi_shard_writes").as_deref() == Some("strict")
    }

    /// Whether `cortex.multi_shard_writes` is `unordered`.
    pub(crate) fn allows_any_commit_order(&self) -> bool {
        self.get("cortex.multi_shard_writes").as_deref() == Some("unordered")
    }

    /// Returns a counter that increases with each change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the keyspace for CortexQL commands that name none.
    pub fn keyspace(&self) -> &str {
        &self.cached.keyspace
    }

    pub fn language(&self) -> Preference {
        self.cached.language
    }

    pub fn fast_path(&self) -> bool {
        self.cached.fast_path
    }

    pub(crate) fn row_executor(&self) -> RowExecutor {
        if self.fast_path() { self.cached.row_executor } else { RowExecutor::Off }
    }

    pub(crate) fn allows_partial_reads(&self) -> bool {
        self.get("cortex.partial_reads").as_deref() == Some("allow")
    }

    pub(crate) fn shuffle(&self) -> ShuffleMode {
        match self.get("cortex.shuffle").as_deref() {
            // A shuffle needs all of its shards.
            _ if self.allows_partial_reads() => ShuffleMode::Off,
            Some("off") => ShuffleMode::Off,
            Some("always") => ShuffleMode::Always,
            _ => ShuffleMode::Auto,
        }
    }

    pub(crate) fn plan_cache(&self) -> PlanCache {
        self.cached.plan_cache
    }

    /// Whether queries may read user-defined views. pg_dump disables this, because it reads only
    /// system relations.
    pub fn allows_views(&self) -> bool {
        self.cached.allows_views
    }

    /// Returns the value of a Boolean setting.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).as_deref() == Some("on")
    }

    /// Returns the value of an integer setting.
    pub fn integer(&self, name: &str) -> i64 {
        self.get(name).and_then(|value| value.parse().ok()).unwrap_or_default()
    }

    fn milliseconds(&self, name: &str) -> u64 {
        let value = self.get(name).unwrap_or_default();
        parse_milliseconds(&value).and_then(|ms| u64::try_from(ms).ok()).unwrap_or_default()
    }

    pub(crate) fn undrop_retention(&self) -> Duration {
        Duration::from_millis(self.milliseconds("cortex.undrop_retention"))
    }

    pub(crate) fn wal_sender_timeout(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.milliseconds("wal_sender_timeout")))
            .filter(|it| !it.is_zero())
    }

    /// `max_slot_wal_keep_size` in bytes.
    pub(crate) fn slot_bytes_max(&self) -> u64 {
        let bytes = self.get("max_slot_wal_keep_size").and_then(|it| parse_bytes(&it, "MB"));
        bytes.map_or(cortex_shard_api::log_holds::BYTES_DEFAULT, |it| it as u64)
    }

    /// `cortex.query_memory` in bytes.
    pub fn query_memory(&self) -> usize {
        self.cached.query_memory
    }

    /// Whether `session_replication_role` is `replica`.
    pub fn is_replica_role(&self) -> bool {
        self.cached.is_replica_role
    }

    /// `cortex.column_memory` in bytes.
    pub fn column_memory(&self) -> u64 {
        let bytes = self.get("cortex.column_memory").and_then(|text| parse_bytes(&text, "B"));
        bytes.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(256 << 20)
    }

    /// Returns the schemas in search order, with `"$user"` resolved. The temporary schema is first
    /// unless it is listed.
    pub fn search_path(&self) -> &Arc<[String]> {
        &self.cached.search_path
    }

    /// Returns the position of `pg_temp` in the setting `search_path`; `None` if it is implied.
    pub fn temporary_schema_position(&self) -> Option<usize> {
        let listed = split_list(&self.get("search_path").unwrap_or_default());
        listed.iter().position(|schema| schema == TEMPORARY_SCHEMA)
    }

    fn read_search_path(&self) -> Arc<[String]> {
        let user = self.current_user();
        let listed = split_list(&self.get("search_path").unwrap_or_default());
        let implied = !listed.iter().any(|schema| schema == TEMPORARY_SCHEMA);
        let implied = implied.then(|| TEMPORARY_SCHEMA.to_owned());
        let listed = listed.into_iter();
        let listed = listed.map(|schema| if schema == "$user" { user.clone() } else { schema });
        implied.into_iter().chain(listed).collect()
    }

    fn refresh(&mut self) {
        let timeout = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms));
        let date_style = self.get("DateStyle").unwrap_or_default();
        let zone = zone::by_name(&self.get("TimeZone").unwrap_or_default());
        *self.cached = Cached {
            values: ValueSettings {
                time_zone: match zone {
                    Some(Zone::Named(zone)) => zone,
                    _ => chrono_tz::Tz::UTC,
                },
                zone_rules: match zone {
                    Some(Zone::Posix(rules)) => Some(rules),
                    _ => None,
                },
                day_first: date_style.ends_with("DMY"),
                year_first: date_style.ends_with("YMD"),
                date_style: match date_style.split(',').next() {
                    Some("Postgres") => DateStyle::Postgres,
                    Some("SQL") => DateStyle::Sql,
                    Some("German") => DateStyle::German,
                    _ => DateStyle::Iso,
                },
                interval_style: match self.get("IntervalStyle").as_deref() {
                    Some("postgres_verbose") => IntervalStyle::PostgresVerbose,
                    Some("sql_standard") => IntervalStyle::SqlStandard,
                    Some("iso_8601") => IntervalStyle::Iso8601,
                    _ => IntervalStyle::Postgres,
                },
                extra_float_digits: i32::try_from(self.integer("extra_float_digits")).unwrap_or(1),
                bytea_escape: self.get("bytea_output").as_deref() == Some("escape"),
                // Both are set for each statement.
                enums: Default::default(),
                row_types: None,
                row_handles: None,
                object_oids: None,
                now_micros: 0,
            },
            statement_timeout: timeout(self.milliseconds("statement_timeout")),
            lock_timeout: timeout(self.milliseconds("lock_timeout")),
            idle_timeout: timeout(self.milliseconds("idle_session_timeout")),
            idle_transaction_timeout: timeout(
                self.milliseconds("idle_in_transaction_session_timeout"),
            ),
            fast_path: self.is_on("cortex.fast_path"),
            row_executor: match self.get("cortex.row_executor").as_deref() {
                Some("always") => RowExecutor::Always,
                Some("off") => RowExecutor::Off,
                _ => RowExecutor::Auto,
            },
            plan_cache: match self.get("cortex.plan_cache").as_deref() {
                Some("always") => PlanCache::Always,
                Some("off") => PlanCache::Off,
                _ => PlanCache::Auto,
            },
            query_memory: self
                .get("cortex.query_memory")
                .and_then(|text| parse_bytes(&text, "B"))
                .unwrap_or(Monitor::DEFAULT_BUDGET),
            allows_views: !split_list(
                &self.get("restrict_nonsystem_relation_kind").unwrap_or_default(),
            )
            .iter()
            .any(|kind| kind == "view"),
            keyspace: self.get("cortex.keyspace").unwrap_or_default(),
            search_path: self.read_search_path(),
            language: match self.get("cortex.language").as_deref() {
                Some("sql") => Preference::Sql,
                Some("cortexql") => Preference::CortexQl,
                _ => Preference::Auto,
            },
            vector: VectorSettings::of(self),
            principal: self.read_principal(),
            is_replica_role: self.get("session_replication_role").as_deref() == Some("replica"),
            modes: Modes::defaults(self),
            standbys: Standbys::of(
                &self.get("synchronous_standby_names").unwrap_or_default(),
                &self.get("synchronous_commit").unwrap_or_default(),
            ),
            reads_replicas: self.get("cortex.read_from").as_deref() == Some("replica"),
            reads_one_shard: self.get("cortex.multi_shard_reads").as_deref() == Some("strict"),
            reads_quorum: self.get("cortex.read_consistency").as_deref() == Some("quorum"),
            log: LogSettings {
                failures: !["log", "fatal", "panic"]
                    .contains(&self.get("log_min_error_statement").unwrap_or_default().as_str()),
                slower_than: self
                    .get("log_min_duration_statement")
                    .and_then(|value| u64::try_from(parse_milliseconds(&value)?).ok())
                    .map(Duration::from_millis),
                connections: self.is_on("log_connections"),
                disconnections: self.is_on("log_disconnections"),
            },
        };
    }
}

/// Whether this is a user-defined name of the form `a.b`. Names with a built-in prefix are never
/// custom.
fn is_custom(name: &str) -> bool {
    name.split_once('.').is_some_and(|(class, rest)| {
        let is_ours = ["cortex", "hnsw", "ivfflat"].contains(&class);
        !class.is_empty() && !rest.is_empty() && !is_ours
    })
}

/// Returns the 42704 error for an unknown setting.
pub fn unrecognized(name: &str) -> PgError {
    PgError::new(
        SqlState::UNDEFINED_OBJECT,
        format!("unrecognized configuration parameter \"{name}\""),
    )
}
