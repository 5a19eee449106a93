//! The evaluation context, through which functions in a plan access the session and the catalog.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use cortex_shard_api::{Datum, ValueError, value::ValueSettings};

/// Functions whose answer depends on the session or the catalog. Implemented by the gateway; called by signature.
///
/// Signatures: those of `SESSION_FUNCTIONS` with the call's argument types, such as
/// `pg_get_indexdef(oid,int4,bool)`, `nextval(regclass)`, `current_setting(text,bool)`, `current_user()`; and the casts
/// `regclass(text)`, `regtype(text)` and those to all other types that name objects (the argument
/// is a name as written, maybe quoted or qualified; answer `Datum::Oid` or PostgreSQL's error) and
/// back `text(regclass)`, ... (answer `Datum::Text`, or `Null` where there is no such object).
/// Arguments are never NULL where the function is strict.
pub trait SessionFunctions: Send + Sync + fmt::Debug {
    fn call(&self, signature: &str, args: &[Datum]) -> Result<Datum, ValueError>;

    /// Like `call`, for a statement that may end while the function waits.
    fn call_until(
        &self,
        signature: &str,
        args: &[Datum],
        _stop: &Stop,
    ) -> Result<Datum, ValueError> {
        self.call(signature, args)
    }
}

/// The inputs of an expression other than its row. There is one per statement execution.
#[derive(Clone, Debug, Default)]
pub struct EvalContext {
    pub settings: ValueSettings,
    /// `now()`: the transaction's start, microseconds since 1970-01-01 UTC.
    pub transaction_micros: i64,
    /// `statement_timestamp()`: the start of the statement, which is also the time for TTL expiry.
    pub statement_micros: i64,
    /// `None` inside a shard: session functions are never pushed down.
    pub session: Option<Arc<dyn SessionFunctions>>,
    pub stop: Stop,
}

/// A flag that is set when the statement is cancelled, times out or loses its client. Functions
/// that wait poll it.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Functions that `SessionFunctions::call` implements, by the call's signature.
pub const SESSION_FUNCTIONS: &[&str] = &[
    "acldefault",
    "col_description",
    "cortex_bm25_query",
    "cortex_catalog_xmin",
    "get_current_ts_config",
    "cortex_current_of",
    "current_catalog",
    "column_to_column_name",
    "current_database",
    "current_query",
    "current_role",
    "current_schema",
    "current_schemas",
    "current_setting",
    "current_user",
    "currval",
    "has_any_column_privilege",
    "has_column_privilege",
    "has_database_privilege",
    "has_function_privilege",
    "has_schema_privilege",
    "has_sequence_privilege",
    "has_table_privilege",
    "has_tablespace_privilege",
    "has_type_privilege",
    "has_foreign_data_wrapper_privilege",
    "has_language_privilege",
    "has_server_privilege",
    "inet_client_addr",
    "inet_client_port",
    "inet_server_addr",
    "inet_server_port",
    "lastval",
    "makeaclitem",
    "nextval",
    "obj_description",
    "pg_advisory_lock",
    "pg_advisory_lock_shared",
    "pg_advisory_unlock",
    "pg_advisory_unlock_all",
    "pg_advisory_unlock_shared",
    "pg_advisory_xact_lock",
    "pg_advisory_xact_lock_shared",
    "pg_backend_pid",
    "pg_blocking_pids",
    "pg_cancel_backend",
    "pg_client_encoding",
    "pg_collation_is_visible",
    "pg_column_is_updatable",
    "pg_conf_load_time",
    "pg_conversion_is_visible",
    "pg_database_size",
    "pg_current_wal_flush_lsn",
    "pg_current_wal_insert_lsn",
    "pg_current_wal_lsn",
    "pg_current_xact_id",
    "pg_current_xact_id_if_assigned",
    "pg_describe_object",
    "pg_export_snapshot",
    "pg_function_is_visible",
    "pg_get_constraintdef",
    "pg_get_expr",
    "pg_get_function_arg_default",
    "pg_get_function_arguments",
    "pg_get_function_identity_arguments",
    "pg_get_function_result",
    "pg_get_function_sqlbody",
    "pg_get_functiondef",
    "pg_get_indexdef",
    "pg_get_partition_constraintdef",
    "pg_get_partkeydef",
    "pg_get_replica_identity_index",
    "pg_get_ruledef",
    "pg_get_serial_sequence",
    "pg_get_statisticsobjdef",
    "pg_get_statisticsobjdef_columns",
    "pg_partition_root",
    "pg_get_triggerdef",
    "pg_get_userbyid",
    "pg_get_viewdef",
    "pg_has_role",
    "pg_indexes_size",
    "pg_is_in_recovery",
    "pg_is_other_temp_schema",
    "pg_is_wal_replay_paused",
    "pg_last_wal_receive_lsn",
    "pg_last_wal_replay_lsn",
    "pg_last_xact_replay_timestamp",
    "pg_my_temp_schema",
    "pg_opclass_is_visible",
    "pg_operator_is_visible",
    "pg_opfamily_is_visible",
    "pg_index_column_has_property",
    "pg_notification_queue_usage",
    "pg_notify",
    "pg_postmaster_start_time",
    "pg_relation_filenode",
    "pg_relation_is_publishable",
    "pg_relation_is_updatable",
    "pg_relation_size",
    "pg_reload_conf",
    "pg_sequence_last_value",
    "pg_stat_clear_snapshot",
    "pg_stat_get_numscans",
    "pg_stat_reset",
    "pg_stat_statements_reset",
    "pg_statistics_obj_is_visible",
    "pg_table_is_visible",
    "pg_table_size",
    "pg_tablespace_location",
    "pg_tablespace_size",
    "pg_terminate_backend",
    "pg_total_relation_size",
    "pg_trigger_depth",
    "pg_try_advisory_lock",
    "pg_try_advisory_lock_shared",
    "pg_try_advisory_xact_lock",
    "pg_try_advisory_xact_lock_shared",
    "pg_ts_config_is_visible",
    "pg_ts_dict_is_visible",
    "pg_ts_parser_is_visible",
    "pg_ts_template_is_visible",
    "pg_type_is_visible",
    "row_security_active",
    "session_user",
    "set_config",
    "setval",
    "shobj_description",
    "to_regclass",
    "to_regcollation",
    "to_regnamespace",
    "to_regoper",
    "to_regoperator",
    "to_regproc",
    "to_regprocedure",
    "to_regrole",
    "to_regtype",
    "txid_current",
    "txid_current_if_assigned",
    "user",
];
