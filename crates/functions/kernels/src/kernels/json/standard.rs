//! The constructors and the predicate of SQL/JSON (docs/adr/0063).
//!
//! The first argument has the clauses as SQL. The second one of a constructor is a NULL of the
//! type that it returns.

use std::collections::HashSet;

use cortex_shard_api::{Datum, SqlType, ValueErrorKind, value::json};

use super::{
    build::{append_json, append_key},
    scan,
};
use crate::{
    kernels::{
        call::{Call, Result, error},
        table::{Entry, scalar},
        values::text,
    },
    scalar::cast_value,
};

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["cortex_is_json"], is_json),
    scalar(&["cortex_json_object"], object),
    scalar(&["cortex_json_array"], array),
    scalar(&["cortex_json", "cortex_json_serialize"], |call, args| {
        let Datum::Json(document) = &args[2] else { return Ok(Datum::Null) };
        if wants_unique_keys(text(&args[0])?) && !has_unique_keys(document) {
            return error(DUPLICATE_KEY, "duplicate JSON object key value");
        }
        returned(call, document.to_string())
    }),
];

const DUPLICATE_KEY: ValueErrorKind = ValueErrorKind::Raised(*b"22030");

fn wants_unique_keys(clauses: &str) -> bool {
    clauses.contains("WITH UNIQUE")
}

pub(crate) fn require_unique_keys<'a>(mut keys: impl Iterator<Item = &'a str>) -> Result<()> {
    let mut seen = HashSet::new();
    match keys.find(|key| !seen.insert(*key)) {
        Some(key) => error(DUPLICATE_KEY, format!("duplicate JSON object key value: \"{key}\"")),
        None => Ok(()),
    }
}

fn has_unique_keys(document: &str) -> bool {
    let mut unread = vec![document];
    while let Some(value) = unread.pop() {
        cortex_limits::poll();
        let members = scan::members(value).unwrap_or_default();
        if require_unique_keys(members.iter().map(|it| it.0.as_str())).is_err() {
            return false;
        }
        unread
            .extend(members.iter().map(|it| it.1).chain(scan::elements(value).unwrap_or_default()));
    }
    true
}

/// Converts a document to the type of the call. A string type gets its text.
pub(super) fn returned(call: &Call<'_>, document: String) -> Result<Datum> {
    match call.returns {
        SqlType::Json => Ok(Datum::Json(document.into())),
        SqlType::Bytea => Ok(Datum::Bytea(document.into_bytes().into())),
        ty => cast_value(Datum::Text(document.into()), SqlType::Text, ty, true, call.context),
    }
}

fn is_json(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let clauses = text(&args[0])?;
    let document = match &args[1] {
        Datum::Bytea(bytes) => std::str::from_utf8(bytes).unwrap_or_default(),
        other => text(other)?,
    };
    let has_kind = || match (clauses.split(' ').next(), scan::kind(document)) {
        (Some("OBJECT"), kind) => kind == "object",
        (Some("ARRAY"), kind) => kind == "array",
        (Some("SCALAR"), kind) => kind != "object" && kind != "array",
        _ => true,
    };
    let is_unique = || !wants_unique_keys(clauses) || has_unique_keys(document);
    Ok(Datum::Bool(json::validate(document).is_ok() && has_kind() && is_unique()))
}

fn object(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let clauses = text(&args[0])?;
    let (mut keys, mut members) = (Vec::new(), Vec::new());
    for (pair, types) in args[2..].as_chunks::<2>().0.iter().zip(call.args[2..].as_chunks::<2>().0)
    {
        if pair[0].is_null() {
            return error(ValueErrorKind::NullNotAllowed, "null value not allowed for object key");
        }
        let mut member = String::new();
        append_key(&pair[0], types[0], call, &mut member)?;
        keys.push(member[1..member.len() - 1].to_owned());
        if !(pair[1].is_null() && clauses.contains("ABSENT")) {
            member.push_str(" : ");
            append_json(&pair[1], types[1], call, &mut member)?;
            members.push(member);
        }
    }
    if wants_unique_keys(clauses) {
        require_unique_keys(keys.iter().map(String::as_str))?;
    }
    returned(call, format!("{{{}}}", members.join(", ")))
}

fn array(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let keeps_nulls = text(&args[0])?.contains("NULL ON NULL");
    let mut out = String::from("[");
    for (value, ty) in
        args.iter().zip(call.args).skip(2).filter(|it| keeps_nulls || !it.0.is_null())
    {
        out.push_str(if out.len() > 1 { ", " } else { "" });
        append_json(value, *ty, call, &mut out)?;
    }
    returned(call, out + "]")
}
