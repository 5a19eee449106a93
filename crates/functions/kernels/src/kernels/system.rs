//! Functions about the server and its objects. Those that need the session or the catalog go through `SessionFunctions`.

use std::time::{Duration, Instant};

use cortex_shard_api::{Datum, Oid, SqlType, ValueErrorKind, encoding::Encoding};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::{
    call::{Call, Result, error, invalid_parameter},
    object_names::object_name,
    table::{Entry, scalar},
    values::{int, make_text, text},
};
use crate::{
    registry::{catalog_type_name, type_name_by_oid},
    session::Stop,
    version,
};

/// Maximum seconds for `pg_sleep`, because it occupies a thread (though not an executor thread).
/// Longer sleeps are rejected.
const SLEEP_SECONDS_MAX: f64 = 600.0;

/// How long a statement that was cancelled may go on sleeping.
const SLEEP_SLICE: Duration = Duration::from_millis(20);

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["version"], |call, _| {
        let session = call.context.session.as_ref();
        let reported = session
            .map(|it| it.call("current_setting(text)", &[make_text("server_version")]))
            .transpose()?;
        Ok(make_text(version::full(
            reported.as_ref().map_or(Ok(version::SERVER_VERSION), super::values::text)?,
        )))
    }),
    scalar(&["pg_typeof"], |call, _| Ok(Datum::Oid(call.args[0].oid()))),
    scalar(&["format_type"], format_type),
    scalar(&["pg_size_pretty"], size_pretty),
    scalar(&["pg_encoding_to_char"], |_, args| {
        let number = i32::try_from(int(&args[0])?).ok();
        let encoding = number.and_then(Encoding::by_number);
        Ok(make_text(encoding.map_or("", Encoding::name)))
    }),
    scalar(&["pg_char_to_encoding"], |_, args| {
        Ok(Datum::Int4(Encoding::by_name(text(&args[0])?).map_or(-1, Encoding::number)))
    }),
    scalar(&["getdatabaseencoding"], |_, _| Ok(make_text("UTF8"))),
    scalar(&["pg_sleep"], sleep),
    scalar(&["gen_random_uuid"], |_, _| Ok(Datum::Uuid(*uuid::Uuid::new_v4().as_bytes()))),
    scalar(&["pg_column_size"], |call, args| {
        let mut bytes = Vec::new();
        cortex_shard_api::value::binary::encode(&args[0], call.args[0], &mut bytes);
        Ok(Datum::Int4(bytes.len() as i32))
    }),
    scalar(&["num_nulls"], |_, args| {
        Ok(Datum::Int4(args.iter().filter(|arg| matches!(arg, Datum::Null)).count() as i32))
    })
    .total(),
    scalar(&["num_nonnulls"], |_, args| {
        Ok(Datum::Int4(args.iter().filter(|arg| !matches!(arg, Datum::Null)).count() as i32))
    })
    .total(),
    // Comparisons and arithmetic of booleans in aggregates' helper functions.
    scalar(&["booland_statefunc"], |_, args| {
        Ok(Datum::Bool(super::values::boolean(&args[0])? && super::values::boolean(&args[1])?))
    }),
    scalar(&["boolor_statefunc"], |_, args| {
        Ok(Datum::Bool(super::values::boolean(&args[0])? || super::values::boolean(&args[1])?))
    }),
    // The functions of pg_cast: int4(float8), text(bool), timestamptz(date), ...
    scalar(CONVERSIONS, |call, args| {
        crate::scalar::cast_value(args[0].clone(), call.args[0], call.returns, true, call.context)
    })
    .when(|args| matches!(args, [Some(_)])),
];

/// Names of the functions that implement casts.
const CONVERSIONS: &[&str] = &[
    "bool",
    "int2",
    "int4",
    "int8",
    "float4",
    "float8",
    "numeric",
    "text",
    "bpchar",
    "varchar",
    "char",
    "name",
    "date",
    "time",
    "timestamp",
    "timestamptz",
    "interval",
    "oid",
    "regclass",
    "jsonb",
    "json",
];

fn format_type(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let Datum::Oid(oid) = &args[0] else { return Ok(Datum::Null) };
    let typmod = match &args[1] {
        Datum::Null => None,
        value => Some(int(value)? as i32),
    };
    // A type that users made, or the row type of a relation.
    let is_built_in = SqlType::from_oid(*oid).is_some()
        || *oid < Oid::FIRST_USER.0 && catalog_type_name(*oid).is_some();
    if *oid != 0 && !is_built_in {
        let name = object_name(&args[0], SqlType::Regtype, call.context)?;
        return Ok(make_text(if name == oid.to_string() { "???".to_owned() } else { name }));
    }
    let name = type_name_by_oid(*oid, typmod);
    // Types of extensions are in a schema that the search path may lack.
    let is_of_extension = Oid::EXTENSIONS.contains(oid);
    if let Some(session) = call.context.session.as_ref().filter(|_| is_of_extension)
        && let Datum::Bool(false) = session.call("pg_type_is_visible(oid)", &args[..1])?
    {
        return Ok(make_text(format!("public.{name}")));
    }
    Ok(make_text(name))
}

/// 10 kB from 10240 bytes on; halves round away from zero, as PostgreSQL's shifts do.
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
    let seconds = super::values::float(&args[0])?;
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
