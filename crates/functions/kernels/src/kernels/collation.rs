//! Collation sort keys.
//!
//! The planner compares these keys instead of strings with a language collation:
//! `cortex_collation_key(a, 'sv-x-icu') < cortex_collation_key(b, 'sv-x-icu')`. Equality needs no
//! key.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    collation::{Collation, of_key},
};

use super::{
    call::{Call, Result},
    table::{Entry, scalar},
    values::{array, bytes, int, make_text, text},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["cortex_collation_key"], collation_key).total_in(0),
    scalar(&["cortex_collation_keys"], collation_keys).since(11),
    scalar(&["cortex_collated_text"], collated_text),
    scalar(&["pg_collation_actual_version"], actual_version),
];

/// (string, collation) → key. The collation name is quoted if the statement names it here, as after
/// COLLATE, so that the expression can be printed again.
fn collation_key(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, name) = (text(&args[0])?, text(&args[1])?);
    let collation = Collation::from_id(name).ok_or_else(|| {
        let message = format!("collation \"{name}\" for encoding \"UTF8\" does not exist");
        ValueError::new(ValueErrorKind::Internal, message)
    })?;
    let mut key = Vec::with_capacity(3 * value.len() + 8);
    collation.write_key(value, &mut key)?;
    Ok(Datum::Bytea(key.into()))
}

/// Returns an array with the key of each string.
fn collation_keys(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let strings = array(&args[0])?;
    let keys = strings.elements.iter().map(|value| match value {
        Datum::Null => Ok(Datum::Null),
        value => collation_key(call, &[value.clone(), args[1].clone()]),
    });
    Ok(Datum::Array(Box::new(strings.with_elements(SqlType::Bytea, keys.collect::<Result<_>>()?))))
}

/// key → string
fn collated_text(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = of_key(bytes(&args[0])?)
        .ok_or_else(|| ValueError::new(ValueErrorKind::Internal, "invalid collation key"))?;
    Ok(make_text(value))
}

/// The actual version of a collation always equals its recorded version.
fn actual_version(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let oid = int(&args[0])?;
    // A user's collation records no version, because no stored key depends on its rules.
    if oid >= i64::from(cortex_shard_api::Oid::FIRST_USER.0) {
        return Ok(Datum::Null);
    }
    let collation = Collation::all().find(|it| i64::from(it.oid()) == oid).ok_or_else(|| {
        let message = format!("collation with OID {oid} does not exist");
        ValueError::new(ValueErrorKind::UndefinedObject, message)
    })?;
    Ok(collation.version().map_or(Datum::Null, make_text))
}
