//! The table of settings: names, defaults, accepted values, and which are reported to the client.
//!
//! A PostgreSQL setting that would have no effect accepts only the values that describe CortexDB's
//! behavior.

use cortex_functions::version::{SERVER_VERSION, SERVER_VERSION_NUM};

use super::Mode;

/// The type of a setting and its accepted values.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Bool,
    /// Inclusive range.
    Integer(i64, i64),
    /// Inclusive range.
    Real(f64, f64),
    /// Milliseconds, with PostgreSQL's units (`5s`, `1min`); inclusive range.
    Milliseconds(i64, i64),
    /// Milliseconds with a fraction (`900us`), from 0 to this maximum.
    FractionalMilliseconds(f64),
    /// Bytes with PostgreSQL's units (`64MB`). The fields are the unit of a bare number (`B`, `kB` or
    /// `8kB`) and the minimum.
    Bytes(&'static str, usize),
    Text,
    /// One of these words, in any case.
    Enum(&'static [&'static str]),
    TimeZone,
    /// The name of a text search configuration.
    TextSearchConfig,
    /// One of PostgreSQL's client encodings.
    Encoding,
    /// Followers that commits wait for.
    Standbys,
    /// A list of `RESTRICTED_KINDS`.
    RelationKinds,
    /// `DateStyle`: a style and an order.
    DateStyle,
    /// A transaction mode. `Isolation` is the default isolation level.
    Mode(Mode),
    Isolation,
    /// The role that logged in, or one of these words.
    OwnRole(&'static [&'static str]),
    /// SET is rejected. The field is the value type: `bool`, `integer` or `string`.
    ReadOnly(&'static str),
    /// SET accepts only these values, which all describe the actual behavior. The hint gives the
    /// reason.
    Only(&'static [&'static str], &'static str),
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub name: &'static str,
    pub default: &'static str,
    pub kind: Kind,
    /// Sent to the client as ParameterStatus when it changes.
    pub report: bool,
    pub description: &'static str,
}

const fn setting(
    name: &'static str,
    default: &'static str,
    kind: Kind,
    description: &'static str,
) -> Definition {
    Definition { name, default, kind, report: false, description }
}

const fn reported(
    name: &'static str,
    default: &'static str,
    kind: Kind,
    description: &'static str,
) -> Definition {
    Definition { name, default, kind, report: true, description }
}

const LOCALE: Kind =
    Kind::Only(&["C", "en_US.UTF-8", "C.UTF-8", "POSIX", ""], "There is one locale, C.");

/// Message levels in ascending order of importance.
pub(super) const MESSAGE_LEVELS: &[&str] = &[
    "debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "notice", "warning", "error",
];

/// Log levels in ascending order of severity. Levels up to `error` log failed statements.
pub const LOG_LEVELS: &[&str] = &[
    "debug5", "debug4", "debug3", "debug2", "debug1", "info", "notice", "warning", "error", "log",
    "fatal", "panic",
];

/// The relation kinds to which a session can restrict its own access. Foreign tables do not exist.
pub(super) const RESTRICTED_KINDS: &[&str] = &["view", "foreign-table"];

const TIMEOUT: Kind = Kind::Milliseconds(0, i32::MAX as i64);

const COST: Kind = Kind::Real(0.0, 1e10);

/// Description of the settings that control PostgreSQL's planner. They never affect results.
pub(super) const OF_ANOTHER_PLANNER: &str =
    "It controls PostgreSQL's planner and does not affect CortexDB's plans.";

/// Every setting, by name.
#[rustfmt::skip]
pub const DEFINITIONS: &[Definition] = &[
    reported("application_name", "", Kind::Text, "Sets the application name to be reported in statistics and logs."),
    setting("array_nulls", "on", Kind::Only(&["on", "true", "1"], "NULL in an array literal is always a null element."), "Enable input of NULL elements in arrays."),
    setting("backslash_quote", "safe_encoding", Kind::Only(&["safe_encoding", "on"], "Text is UTF-8, in which a backslash is unambiguous."), "Sets whether \"\\'\" is allowed in string literals."),
    setting("bytea_output", "hex", Kind::Enum(&["hex", "escape"]), "Sets the output format for bytea."),
    setting("check_function_bodies", "on", Kind::Bool, "Check routine bodies during CREATE FUNCTION and CREATE PROCEDURE."),
    reported("client_encoding", "UTF8", Kind::Encoding, "Sets the client's character set encoding."),
    setting("client_min_messages", "notice", Kind::Enum(MESSAGE_LEVELS), "Sets the message levels that are sent to the client."),
    setting("cortex.batch_rows", "8192", Kind::Integer(1, 65_536), "Sets the number of rows per batch between operators and shards."),
    setting("cortex.column_memory", "256MB", Kind::Bytes("B", 0), "Sets the memory limit of each shard's column cache; 0 disables the cache."),
    setting("cortex.create_superusers", "off", Kind::Bool, "Makes the roles that a superuser creates superusers, unless NOSUPERUSER is given."),
    setting("cortex.cross_shard_lock_timeout", "1s", Kind::Milliseconds(1, 86_400_000), "Sets the maximum lock wait of a transaction that has written on another shard."),
    setting("cortex.default_shard_by", "none", Kind::Enum(&["none", "primary_key"]), "Sets the placement of new tables that do not specify shard_by."),
    setting("cortex.fast_path", "on", Kind::Bool, "Enables the fast path, which runs simple statements by key without the analytic planner."),
    setting("cortex.keyspace", "kv", Kind::Text, "Sets the default keyspace of CortexQL commands; USE also sets it."),
    setting("cortex.language", "auto", Kind::Enum(&["auto", "sql", "cortexql"]), "Sets the statement language; auto detects it from the first words of each statement."),
    setting("cortex.max_lag", "0", TIMEOUT, "Sets the maximum lag of a replica that serves reads; 0 disables the limit."),
    setting("cortex.multi_shard_reads", "allow", Kind::Enum(&["allow", "strict"]), "Sets whether a statement may read several shards."),
    setting("cortex.delegation", "on", Kind::Bool, "Sets whether a statement on one shard may run in the process of that shard."),
    setting("cortex.multi_shard_writes", "best_effort", Kind::Enum(&["best_effort", "strict", "unordered"]), "Sets whether a transaction may write on several shards."),
    setting("cortex.partial_reads", "refuse", Kind::Enum(&["refuse", "allow"]), "Sets whether a multi-shard SELECT may skip unreachable shards."),
    setting("cortex.postgres_version", "15", Kind::Enum(&["15", "18"]), "Sets the version of PostgreSQL that the server reports and whose catalog columns it shows."),
    setting("cortex.row_executor", "auto", Kind::Enum(&["auto", "always", "off"]), "Sets which statements run on the row executor instead of DataFusion."),
    setting("cortex.shuffle", "auto", Kind::Enum(&["auto", "always", "off"]), "Sets whether shards exchange rows for large joins, groups and windows."),
    setting("cortex.plan_cache", "auto", Kind::Enum(&["auto", "always", "off"]), "Sets whether simple queries that differ only in their literals share a plan."),
    setting("cortex.query_memory", "1GB", Kind::Bytes("B", 1), "Sets the memory limit of one query in each process."),
    setting("cortex.read_consistency", "leader", Kind::Enum(&["leader", "quorum"]), "Sets whether a leader confirms its leadership with a quorum before it serves reads."),
    setting("cortex.read_from", "leader", Kind::Enum(&["leader", "replica"]), "Sets whether followers may serve reads."),
    setting("cortex.schema_placement", "home", Kind::Enum(&["home", "round_robin"]), "Sets how the home shard of a new schema is chosen."),
    setting("cortex.traceparent", "", Kind::Text, "Sets the span that the traces of statements continue."),
    setting("cortex.undrop_retention", "0", TIMEOUT, "Sets how long dropped and truncated tables can be restored."),
    setting("cortex.vector_exact_below", "5000", Kind::Integer(0, i32::MAX as i64), "Sets the row count per shard below which a vector search is exact."),
    setting("data_directory_mode", "0700", Kind::ReadOnly("integer"), "Shows the mode that replication clients give to their directories."),
    reported("DateStyle", "ISO, MDY", Kind::DateStyle, "Sets the display format for date and time values."),
    setting("default_table_access_method", "heap", Kind::Only(&["heap"], "Tables have one access method."), "Sets the default table access method for new tables."),
    setting("default_tablespace", "", Kind::Text, "Sets the default tablespace to create tables and indexes in."),
    setting("default_text_search_config", "pg_catalog.english", Kind::TextSearchConfig, "Sets default text search configuration."),
    setting("default_transaction_deferrable", "off", Kind::Bool, "Sets the default deferrable status of new transactions."),
    setting("default_transaction_isolation", "read committed", Kind::Isolation, "Sets the transaction isolation level of each new transaction."),
    reported("default_transaction_read_only", "off", Kind::Bool, "Sets the default read-only status of new transactions."),
    setting("default_with_oids", "off", Kind::Only(&["off", "false", "0"], "Tables cannot be declared WITH OIDS."), "WITH OIDS is no longer supported; this can only be false."),
    setting("effective_cache_size", "4GB", Kind::Bytes("8kB", 1), OF_ANOTHER_PLANNER),
    setting("enable_bitmapscan", "on", Kind::Bool, "Enables the planner's use of bitmap-scan plans."),
    setting("enable_hashagg", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("enable_hashjoin", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("enable_indexonlyscan", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("enable_indexscan", "on", Kind::Bool, "Enables the planner's use of index-scan plans."),
    setting("enable_material", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("enable_mergejoin", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("enable_nestloop", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("enable_seqscan", "on", Kind::Bool, "Enables the planner's use of sequential-scan plans."),
    setting("enable_sort", "on", Kind::Bool, OF_ANOTHER_PLANNER),
    setting("escape_string_warning", "on", Kind::Bool, "Warn about backslash escapes in ordinary string literals, where they are escapes."),
    setting("extra_float_digits", "1", Kind::Integer(-15, 3), "Sets the number of digits displayed for floating-point values."),
    setting("from_collapse_limit", "8", Kind::Integer(1, i32::MAX as i64), OF_ANOTHER_PLANNER),
    setting("hnsw.ef_search", "40", Kind::Integer(1, 1_000), "Sets the size of the dynamic candidate list for search"),
    setting("hnsw.iterative_scan", "strict_order", Kind::Enum(&["off", "relaxed_order", "strict_order"]), "Results are complete and ordered in every mode."),
    setting("hnsw.max_scan_tuples", "20000", Kind::Integer(1, i32::MAX as i64), "Sets the max number of tuples to visit for a search; unlimited unless it is set."),
    setting("hnsw.scan_mem_multiplier", "1", Kind::Real(1.0, 1_000.0), "Searches never stop early because of a memory limit."),
    setting("idle_in_transaction_session_timeout", "0", TIMEOUT, "Sets the maximum allowed idle time between queries, when in a transaction."),
    setting("idle_session_timeout", "0", TIMEOUT, "Sets the maximum allowed idle time between queries, when not in a transaction."),
    reported("in_hot_standby", "off", Kind::ReadOnly("bool"), "Shows whether hot standby is currently active."),
    reported("integer_datetimes", "on", Kind::ReadOnly("bool"), "Shows whether datetimes are integer based."),
    reported("IntervalStyle", "postgres", Kind::Enum(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]), "Sets the display format for interval values."),
    reported("is_superuser", "on", Kind::ReadOnly("bool"), "Shows whether the current user is a superuser."),
    setting("ivfflat.iterative_scan", "off", Kind::Enum(&["off", "relaxed_order"]), "Results are complete and ordered in every mode."),
    setting("ivfflat.max_probes", "32768", Kind::Integer(1, 32_768), "Searches always continue until they find the requested number of rows."),
    setting("ivfflat.probes", "1", Kind::Integer(1, 32_768), "Sets the search effort for ivfflat indexes: a multiple of the default, or an exact search if probes is at least lists."),
    setting("jit", "off", Kind::Bool, "Allow JIT compilation."),
    setting("join_collapse_limit", "8", Kind::Integer(1, i32::MAX as i64), OF_ANOTHER_PLANNER),
    setting("lc_collate", "C", Kind::ReadOnly("string"), "Shows the collation order locale."),
    setting("lc_ctype", "C", Kind::ReadOnly("string"), "Shows the character classification and case conversion locale."),
    setting("lc_messages", "C", LOCALE, "Sets the language in which messages are displayed."),
    setting("lc_monetary", "C", LOCALE, "Sets the locale for formatting monetary amounts."),
    setting("lc_numeric", "C", LOCALE, "Sets the locale for formatting numbers."),
    setting("lc_time", "C", LOCALE, "Sets the locale for formatting date and time values."),
    setting("log_connections", "off", Kind::Bool, "Logs each successful connection."),
    setting("log_disconnections", "off", Kind::Bool, "Logs end of a session."),
    setting("log_min_duration_statement", "-1", Kind::Milliseconds(-1, i32::MAX as i64), "Sets the minimum execution time above which all statements will be logged."),
    setting("log_min_error_statement", "error", Kind::Enum(LOG_LEVELS), "Causes all statements generating error at or above this level to be logged."),
    setting("lock_timeout", "0", TIMEOUT, "Sets the maximum allowed duration of any wait for a lock."),
    setting("maintenance_work_mem", "64MB", Kind::Bytes("kB", 1), "Index builds always allocate the memory that the index needs."),
    setting("max_connections", "1000", Kind::ReadOnly("integer"), "Sets the maximum number of concurrent connections."),
    setting("max_identifier_length", "63", Kind::ReadOnly("integer"), "Shows the maximum identifier length."),
    setting("max_index_keys", "32", Kind::ReadOnly("integer"), "Shows the maximum number of index keys."),
    setting("max_parallel_maintenance_workers", "2", Kind::Integer(0, 1_024), "Shards always build indexes on all cores."),
    setting("max_parallel_workers", "8", Kind::Integer(0, 1_024), "Shards always use all cores."),
    setting("max_parallel_workers_per_gather", "2", Kind::Integer(0, 1_024), "Shards always use all cores."),
    setting("max_prepared_transactions", "0", Kind::ReadOnly("integer"), "Sets the maximum number of simultaneously prepared transactions."),
    setting("max_replication_slots", "128", Kind::ReadOnly("integer"), "Sets the maximum number of simultaneously defined replication slots."),
    setting("max_slot_wal_keep_size", "4GB", Kind::Bytes("MB", 1), "Sets the log that a new replication slot may retain on each shard."),
    setting("max_wal_senders", "64", Kind::ReadOnly("integer"), "Sets the maximum number of replication connections of each gateway."),
    setting("min_parallel_table_scan_size", "8MB", Kind::Bytes("8kB", 1), "Scans of all sizes are parallel over shards."),
    setting("password_encryption", "scram-sha-256", Kind::Only(&["scram-sha-256"], "Passwords are stored as SCRAM-SHA-256 verifiers."), "Chooses the algorithm for encrypting passwords."),
    setting("pg_trgm.similarity_threshold", "0.3", Kind::Real(0.0, 1.0), "Sets the threshold used by the % operator."),
    setting("pg_trgm.strict_word_similarity_threshold", "0.5", Kind::Real(0.0, 1.0), "Sets the threshold used by the <<% operator."),
    setting("pg_trgm.word_similarity_threshold", "0.6", Kind::Real(0.0, 1.0), "Sets the threshold used by the <% operator."),
    setting("plan_cache_mode", "auto", Kind::Enum(&["auto", "force_generic_plan", "force_custom_plan"]), OF_ANOTHER_PLANNER),
    setting("quote_all_identifiers", "off", Kind::Only(&["off"], "Identifiers are quoted only where required."), "When generating SQL fragments, quote all identifiers."),
    setting("random_page_cost", "4", COST, OF_ANOTHER_PLANNER),
    setting("restrict_nonsystem_relation_kind", "", Kind::RelationKinds, "Prohibits access to non-system relations of specified kinds."),
    setting("role", "none", Kind::OwnRole(&["none"]), "Sets the current role."),
    setting("row_security", "on", Kind::Bool, "Enable row security."),
    setting("search_path", "\"$user\", public", Kind::Text, "Sets the schema search order for names that are not schema-qualified."),
    setting("seq_page_cost", "1", COST, OF_ANOTHER_PLANNER),
    reported("server_encoding", "UTF8", Kind::ReadOnly("string"), "Shows the server (database) character set encoding."),
    reported("server_version", SERVER_VERSION, Kind::ReadOnly("string"), "Shows the server version."),
    setting("server_version_num", SERVER_VERSION_NUM, Kind::ReadOnly("integer"), "Shows the server version as an integer."),
    reported("session_authorization", "postgres", Kind::OwnRole(&[]), "Sets the session user name."),
    setting("session_replication_role", "origin", Kind::Enum(&["origin", "replica", "local"]), "The value replica disables foreign key checks and referential actions."),
    setting("ssl", "off", Kind::ReadOnly("bool"), "Shows whether the server accepts TLS connections."),
    reported("standard_conforming_strings", "on", Kind::Only(&["on", "true", "1"], "Backslashes in plain strings are plain characters."), "Causes '...' strings to treat backslashes literally."),
    setting("statement_timeout", "0", TIMEOUT, "Sets the maximum allowed duration of any statement."),
    setting("synchronous_commit", "on", Kind::Enum(&["on", "off", "local", "remote_write", "remote_apply"]), "Sets the current transaction's synchronization level."),
    setting("synchronous_standby_names", "", Kind::Standbys, "Number of synchronous standbys and list of names of potential synchronous ones."),
    setting("superuser_reserved_connections", "3", Kind::ReadOnly("integer"), "Sets the number of connection slots reserved for superusers."),
    setting("synchronize_seqscans", "on", Kind::Bool, "Enable synchronized sequential scans; scans are in key order."),
    setting("temp_tablespaces", "", Kind::Text, "Sets the tablespace(s) to use for temporary tables and sort files."),
    reported("TimeZone", "Etc/UTC", Kind::TimeZone, "Sets the time zone for displaying and interpreting time stamps."),
    setting("track_activities", "on", Kind::Only(&["on", "true", "1"], "pg_stat_activity always shows the running statement."), "Collects information about executing commands."),
    setting("track_activity_query_size", "1024", Kind::ReadOnly("integer"), "Sets the size reserved for pg_stat_activity.query, in bytes."),
    setting("transaction_deferrable", "off", Kind::Mode(Mode::Deferrable), "Whether to defer a read-only serializable transaction until it can be executed with no possible serialization failures."),
    setting("transaction_isolation", "read committed", Kind::Mode(Mode::Isolation), "Sets the current transaction's isolation level."),
    setting("transaction_read_only", "off", Kind::Mode(Mode::ReadOnly), "Sets the current transaction's read-only status."),
    setting("transaction_timeout", "0", Kind::Only(&["0"], "Use statement_timeout."), "Sets the maximum allowed duration of a transaction."),
    setting("transform_null_equals", "off", Kind::Only(&["off", "false", "0"], "Write IS NULL."), "Treats \"expr=NULL\" as \"expr IS NULL\"."),
    setting("vacuum_cost_delay", "0", Kind::FractionalMilliseconds(100.0), "VACUUM is not throttled."),
    setting("wal_level", "logical", Kind::ReadOnly("string"), "Sets the level of information written to the WAL."),
    setting("wal_sender_timeout", "1min", TIMEOUT, "Sets the maximum time to wait for WAL replication."),
    setting("work_mem", "4MB", Kind::Bytes("kB", 1), "cortex.query_memory bounds a whole query; there is no bound for each sort."),
    setting("xmloption", "content", Kind::Enum(&["content", "document"]), "Sets whether XML data is to be considered documents or content fragments."),
];
