//! Functions about the server and its objects. Those that need the session or the catalog go through `SessionFunctions`.

use std::time::{Duration, Instant};

use cortex_shard_api::{Datum, Oid, SqlType, ValueError, ValueErrorKind, value::Numeric};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::{Call, Kernel, Result, error, int, invalid_parameter, make_text, text};
use crate::{
    encoding::Encoding,
    registry,
    session::{EvalContext, Stop},
    version,
};

/// Functions that `SessionFunctions::call` implements, by the call's signature.
pub const SESSION_FUNCTIONS: &[&str] = &[
    "acldefault",
    "col_description",
    "cortex_catalog_xmin",
    "current_catalog",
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
    "pg_get_ruledef",
    "pg_get_serial_sequence",
    "pg_get_statisticsobjdef",
    "pg_get_statisticsobjdef_columns",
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
    "pg_postmaster_start_time",
    "pg_relation_filenode",
    "pg_relation_is_publishable",
    "pg_relation_is_updatable",
    "pg_relation_size",
    "pg_reload_conf",
    "pg_sequence_last_value",
    "pg_stat_get_numscans",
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

/// Maximum seconds for `pg_sleep`, because it occupies a thread (though not an executor thread).
/// Longer sleeps are rejected.
const SLEEP_SECONDS_MAX: f64 = 600.0;

/// How long a statement that was cancelled may go on sleeping.
const SLEEP_SLICE: Duration = Duration::from_millis(20);

pub(super) fn find(name: &str, args: &[Option<SqlType>]) -> Option<Kernel> {
    Some(match name {
        "version" => |_, _| Ok(make_text(version::full())),
        "pg_typeof" => |call, _| Ok(Datum::Oid(call.args[0].oid())),
        "format_type" => format_type,
        "pg_size_pretty" => size_pretty,
        "pg_size_bytes" => return None,
        "pg_encoding_to_char" => |_, args| {
            let number = i32::try_from(int(&args[0])?).ok();
            let encoding = number.and_then(Encoding::by_number);
            Ok(make_text(encoding.map_or("", Encoding::name)))
        },
        "pg_char_to_encoding" => |_, args| {
            Ok(Datum::Int4(Encoding::by_name(text(&args[0])?).map_or(-1, Encoding::number)))
        },
        "pg_lsn" => |_, args| lsn(text(&args[0])?).map(|_| args[0].clone()),
        "pg_wal_lsn_diff" => |_, args| {
            let difference = lsn(text(&args[0])?)? as i128 - lsn(text(&args[1])?)? as i128;
            Ok(Datum::Numeric(Numeric::parse(&difference.to_string())?))
        },
        "getdatabaseencoding" => |_, _| Ok(make_text("UTF8")),
        "pg_sleep" => sleep,
        "gen_random_uuid" => |_, _| Ok(Datum::Uuid(*uuid::Uuid::new_v4().as_bytes())),
        "pg_column_size" => |call, args| {
            let mut bytes = Vec::new();
            cortex_shard_api::value::binary::encode(&args[0], call.args[0], &mut bytes);
            Ok(Datum::Int4(bytes.len() as i32))
        },
        "num_nulls" => |_, args| {
            Ok(Datum::Int4(args.iter().filter(|arg| matches!(arg, Datum::Null)).count() as i32))
        },
        "num_nonnulls" => |_, args| {
            Ok(Datum::Int4(args.iter().filter(|arg| !matches!(arg, Datum::Null)).count() as i32))
        },
        // Comparisons and arithmetic of booleans in aggregates' helper functions.
        "booland_statefunc" => {
            |_, args| Ok(Datum::Bool(super::boolean(&args[0])? && super::boolean(&args[1])?))
        }
        "boolor_statefunc" => {
            |_, args| Ok(Datum::Bool(super::boolean(&args[0])? || super::boolean(&args[1])?))
        }
        // The functions of pg_cast: int4(float8), text(bool), timestamptz(date), ...
        _ if args.len() == 1 && is_conversion(name, args[0]) => |call, args| {
            crate::scalar::cast_value(
                args[0].clone(),
                call.args[0],
                call.returns,
                true,
                call.context,
            )
        },
        _ => return None,
    })
}

/// A position in a log, as PostgreSQL writes them: `16/B374D848`.
fn lsn(text: &str) -> Result<u64> {
    let half = |text: &str| match text.len() {
        1..=8 => u64::from_str_radix(text, 16).ok(),
        _ => None,
    };
    let halves = text.split_once('/').and_then(|(high, low)| half(high).zip(half(low)));
    let (high, low) = halves.ok_or_else(|| ValueError::invalid_text("pg_lsn", text))?;
    Ok(high << 32 | low)
}

fn is_conversion(name: &str, from: Option<SqlType>) -> bool {
    from.is_some()
        && matches!(
            name,
            "bool"
                | "int2"
                | "int4"
                | "int8"
                | "float4"
                | "float8"
                | "numeric"
                | "text"
                | "bpchar"
                | "varchar"
                | "char"
                | "name"
                | "date"
                | "time"
                | "timestamp"
                | "timestamptz"
                | "interval"
                | "oid"
                | "regclass"
                | "jsonb"
                | "json"
        )
}

fn format_type(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let Datum::Oid(oid) = &args[0] else { return Ok(Datum::Null) };
    let typmod = match &args[1] {
        Datum::Null => None,
        value => Some(int(value)? as i32),
    };
    // A type that users made, or the row type of a relation.
    let is_built_in = SqlType::from_oid(*oid).is_some()
        || *oid < Oid::FIRST_USER.0 && registry::catalog_type_name(*oid).is_some();
    if *oid != 0 && !is_built_in {
        let name = object_name(&args[0], SqlType::Regtype, call.context)?;
        return Ok(make_text(if name == oid.to_string() { "???".to_owned() } else { name }));
    }
    let name = registry::type_name_by_oid(*oid, typmod);
    // Types of extensions are in a schema that the search path may lack.
    let is_of_extension = Oid::EXTENSIONS.contains(oid);
    if let Some(session) = call.context.session.as_ref().filter(|_| is_of_extension)
        && let Datum::Bool(false) = session.call("pg_type_is_visible(oid)", &args[..1])?
    {
        return Ok(make_text(format!("public.{name}")));
    }
    Ok(make_text(name))
}

/// 10 kB from 10240 bytes on; halves round away from zero, as Postgres's shifts do.
fn size_pretty(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let size = match &args[0] {
        Datum::Numeric(value) => value.round(0).to_i64()?,
        value => int(value)?,
    };
    const UNITS: &[&str] = &["bytes", "kB", "MB", "GB", "TB", "PB"];
    let negative = size < 0;
    // The magnitude in halves of the current unit, once past bytes.
    let mut value = u128::from(size.unsigned_abs());
    let mut unit = 0;
    if value >= 10 * 1024 {
        value /= 512;
        unit = 1;
        while unit + 1 < UNITS.len() && value >= 20 * 1024 - 1 {
            value /= 1024;
            unit += 1;
        }
        value = value.div_ceil(2);
    }
    Ok(make_text(format!("{}{value} {}", if negative { "-" } else { "" }, UNITS[unit])))
}

fn sleep(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let seconds = super::float(&args[0])?;
    if seconds > SLEEP_SECONDS_MAX {
        return invalid_parameter(format!("pg_sleep is limited to {SLEEP_SECONDS_MAX} seconds"));
    }
    if seconds > 0.0 {
        let until = Instant::now() + Duration::from_secs_f64(seconds);
        let sleep = || sleep_until(until, &call.context.stop);
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            // Another thread takes over this thread's tasks.
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(sleep),
            _ => sleep(),
        }
    }
    if call.context.stop.is_set() {
        return error(ValueErrorKind::Internal, "the statement ended during pg_sleep");
    }
    Ok(make_text(""))
}

fn sleep_until(until: Instant, stop: &Stop) {
    while !stop.is_set() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        std::thread::sleep(left.min(SLEEP_SLICE));
    }
}

/// How a reg* value prints: the object's name, or its number where there is none.
pub(crate) fn object_name(value: &Datum, ty: SqlType, context: &EvalContext) -> Result<String> {
    let Datum::Oid(oid) = value else {
        return error(ValueErrorKind::Internal, "a reg* value must be an OID");
    };
    if *oid == 0 {
        return Ok(ty.no_object().to_owned());
    }
    // Types of an extension may need the name of their schema.
    let is_type = SqlType::from_oid(*oid).is_some() || registry::catalog_type_name(*oid).is_some();
    if ty == SqlType::Regtype && is_type && !Oid::EXTENSIONS.contains(oid) {
        return Ok(registry::type_name_by_oid(*oid, None));
    }
    match &context.session {
        Some(session) => {
            let signature = format!("text({})", ty.catalog_name());
            match session.call(&signature, std::slice::from_ref(value))? {
                Datum::Text(name) => Ok(name.into()),
                _ => Ok(oid.to_string()),
            }
        }
        None => Ok(oid.to_string()),
    }
}

/// Text to a reg* type: a number, `-`, or the name of an object.
pub(crate) fn object_by_name(name: &str, ty: SqlType, context: &EvalContext) -> Result<Datum> {
    let trimmed = name.trim();
    if trimmed == ty.no_object() {
        return Ok(Datum::Oid(0));
    }
    if let Ok(oid) = trimmed.parse::<u32>() {
        return Ok(Datum::Oid(oid));
    }
    if ty == SqlType::Regtype
        && let Some(oid) = registry::type_oid_by_name(trimmed)
    {
        return Ok(Datum::Oid(oid));
    }
    match &context.session {
        Some(session) => {
            session.call(&format!("{}(text)", ty.catalog_name()), &[make_text(trimmed)])
        }
        None => Err(ValueError::new(
            ValueErrorKind::Unsupported,
            format!("cannot resolve a name as {} in this context", ty.sql_name()),
        )),
    }
}
