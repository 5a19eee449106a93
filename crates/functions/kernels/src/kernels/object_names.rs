//! Converts between OIDs and names, for `regclass` and the other types that name objects.

use cortex_shard_api::{Datum, Oid, SqlType, ValueError, ValueErrorKind, value::text_search};

use super::{
    call::{Result, error},
    values::make_text,
};
use crate::{
    registry::{catalog_type_name, type_name_by_oid, type_oid_by_name},
    session::EvalContext,
};

/// How a reg* value prints: the object's name, or its number where there is none.
pub(crate) fn object_name(value: &Datum, ty: SqlType, context: &EvalContext) -> Result<String> {
    let Datum::Oid(oid) = value else {
        return error(ValueErrorKind::Internal, "a reg* value must be an OID");
    };
    if *oid == 0 {
        return Ok(ty.no_object().to_owned());
    }
    // The dictionary of an extension may need the name of its schema.
    if let Some(name) = text_search::object_name(ty, *oid)
        && (*oid != text_search::UNACCENT || context.session.is_none())
    {
        return Ok(name.to_owned());
    }
    // Types of an extension may need the name of their schema.
    let is_type = SqlType::from_oid(*oid).is_some() || catalog_type_name(*oid).is_some();
    if ty == SqlType::Regtype && is_type && !Oid::EXTENSIONS.contains(oid) {
        return Ok(type_name_by_oid(*oid, None));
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
    if let Some(oid) = text_search::object_oid(ty, trimmed)
        && (oid.is_ok() || context.session.is_none())
    {
        return oid.map(Datum::Oid);
    }
    if ty == SqlType::Regtype
        && let Some(oid) = type_oid_by_name(trimmed)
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
