//! JSON_VALUE, JSON_QUERY and JSON_EXISTS (docs/adr/0063).
//!
//! The arguments are the clauses as SQL, a NULL of the result's type, the document, the path, the
//! defaults ON EMPTY and ON ERROR, and the names and values of PASSING. A last variable with an
//! empty name is the modifier of the result's type.

use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueError, ValueErrorKind,
    value::{
        json::{self, Json},
        text::apply_typmod,
    },
};

use super::{Mode, run};
use crate::{
    kernels::{
        call::{Call, Result, error},
        json::{build::build_object, standard::returned},
        json_fields::converted,
        table::{Entry, scalar},
        values::text,
    },
    scalar::cast_value,
};

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["cortex_json_value", "cortex_json_value_tz"], |call, args| select(call, args, value)),
    scalar(&["cortex_json_query", "cortex_json_query_tz"], |call, args| select(call, args, query)),
    scalar(&["cortex_json_exists", "cortex_json_exists_tz"], exists),
];

const ON_EMPTY: usize = 4;
const ON_ERROR: usize = 5;
const PASSING: usize = 6;

/// Returns the items of the path. The inner error is one that ON ERROR handles.
fn items(call: &Call<'_>, args: &[Datum], checks_existence: bool) -> Result<Result<Vec<Json>>> {
    let of_passing = Call { args: &call.args[PASSING..], returns: SqlType::Jsonb, ..*call };
    let variables = build_object(&of_passing, &args[PASSING..])?;
    let is_silent = !text(&args[0])?.contains("ERROR ON ERROR");
    let mode = Mode { uses_zone: true, is_silent, checks_existence };
    Ok(match run(call, &[args[2].clone(), args[3].clone(), variables], mode)? {
        (items, false) => Ok(items.into_iter().map(|it| it.into_json()).collect()),
        (_, true) => error(ValueErrorKind::DataException, "the SQL/JSON path failed"),
    })
}

/// Applies the clause ON EMPTY or ON ERROR, whose default is the argument `at`.
fn instead(call: &Call<'_>, args: &[Datum], at: usize, error: ValueError) -> Result<Datum> {
    let event = if at == ON_EMPTY { " ON EMPTY" } else { " ON ERROR" };
    let before = text(&args[0])?.split_once(event).map_or("", |it| it.0);
    match before.rsplit(' ').next().unwrap_or_default() {
        _ if error.kind == ValueErrorKind::QueryCanceled => Err(error),
        "ERROR" => Err(error),
        "ARRAY" => document(call, "[]"),
        "OBJECT" => document(call, "{}"),
        "TRUE" => truth(call, true),
        "FALSE" => truth(call, false),
        _ => Ok(args[at].clone()),
    }
}

fn truth(call: &Call<'_>, value: bool) -> Result<Datum> {
    match call.returns {
        SqlType::Int4 | SqlType::Bool => {
            cast_value(Datum::Bool(value), SqlType::Bool, call.returns, true, call.context)
        }
        _ => returned(call, value.to_string()),
    }
}

fn exists(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if args[2].is_null() || args[3].is_null() {
        return Ok(Datum::Null);
    }
    match items(call, args, true)? {
        Ok(items) => truth(call, !items.is_empty()),
        Err(error) if text(&args[0])?.contains("ON ERROR") => instead(call, args, ON_ERROR, error),
        Err(_) => truth(call, false),
    }
}

type Convert = fn(&Call<'_>, &str, Vec<Json>) -> Result<Datum>;

fn select(call: &Call<'_>, args: &[Datum], convert: Convert) -> Result<Datum> {
    if args[2].is_null() || args[3].is_null() {
        return Ok(Datum::Null);
    }
    let result = match items(call, args, false)? {
        Ok(items) if items.is_empty() => {
            let message = "no SQL/JSON item found for specified path";
            let error = ValueError::new(ValueErrorKind::Raised(*b"22035"), message);
            return instead(call, args, ON_EMPTY, error);
        }
        items => items.and_then(|items| convert(call, text(&args[0])?, items)),
    };
    let result = result.and_then(|value| match &args[PASSING..] {
        [.., Datum::Text(name), Datum::Int4(modifier)] if name.is_empty() => {
            apply_typmod(value, TypeMod { ty: call.returns, typmod: *modifier }, false)
        }
        _ => Ok(value),
    });
    result.or_else(|error| instead(call, args, ON_ERROR, error))
}

fn value(call: &Call<'_>, _: &str, items: Vec<Json>) -> Result<Datum> {
    let message = "JSON path expression in JSON_VALUE must return single scalar item";
    let is_json = matches!(call.returns, SqlType::Json | SqlType::Jsonb);
    let input = match &items[..] {
        [Json::Null] => return Ok(Datum::Null),
        [Json::Array(_) | Json::Object(_)] => {
            return error(ValueErrorKind::Raised(*b"2203F"), message);
        }
        [Json::String(text)] if !is_json => text.to_string(),
        [Json::Bool(value)] if !is_json => (if *value { "t" } else { "f" }).to_owned(),
        [other] => other.to_string(),
        _ => return error(ValueErrorKind::Raised(*b"22034"), message),
    };
    cast_value(Datum::Text(input.into()), SqlType::Text, call.returns, true, call.context)
}

fn query(call: &Call<'_>, clauses: &str, items: Vec<Json>) -> Result<Datum> {
    let is_wrapped = clauses.contains("WITH UNCONDITIONAL")
        || clauses.contains("WITH CONDITIONAL") && items.len() > 1;
    match &items[..] {
        _ if is_wrapped => document(call, &json::canonical(&Json::Array(items).to_string())?),
        [Json::String(text)] if clauses.contains("OMIT QUOTES") => {
            cast_value(Datum::Text(text.clone()), SqlType::Text, call.returns, true, call.context)
        }
        [only] => document(call, &only.to_string()),
        _ => Err(ValueError::new(
            ValueErrorKind::Raised(*b"22034"),
            "JSON path expression in JSON_QUERY must return single item when no wrapper is requested",
        )
        .with_hint("Use the WITH WRAPPER clause to wrap SQL/JSON items into an array.")),
    }
}

fn document(call: &Call<'_>, text: &str) -> Result<Datum> {
    match call.returns {
        SqlType::Array(_) => converted(call, text, (call.returns.into(), &Datum::Null), false),
        _ => returned(call, text.to_owned()),
    }
}
