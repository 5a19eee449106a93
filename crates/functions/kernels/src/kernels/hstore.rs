//! Functions and operators of the extension hstore. Values are defined in
//! `cortex_types::value::hstore`.

use std::{
    borrow::Cow,
    cmp::Ordering,
    collections::{HashMap, HashSet},
};

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    client::Row,
    key::{KeyOrder, encode_datum},
    value::{
        ArrayValue,
        hstore::{Pair, Pairs, null_key, of_pairs, pairs},
        json,
    },
};

use super::{
    call::{Call, Result, error},
    json::build::quote,
    table::{self, Entry, scalar},
    values::{array, make_array, make_text, text},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["hstore", "tconvert"], construct),
    scalar(&["fetchval"], |_, args| Ok(value_of(&args[0], text(&args[1])?)?.flatten())).total(),
    scalar(&["slice_array"], values_of),
    scalar(&["slice"], |_, args| {
        let wanted = keys(&args[1])?;
        kept(&args[0], |(key, _)| wanted.contains(&**key))
    }),
    scalar(&["exist", "isexists"], |_, args| has(&args[0], text(&args[1])?).map(Datum::Bool))
        .total(),
    scalar(&["defined", "isdefined"], |_, args| {
        let value = value_of(&args[0], text(&args[1])?)?;
        Ok(Datum::Bool(matches!(value, Found::Value(_))))
    })
    .total(),
    scalar(&["exists_any"], |_, args| {
        let wanted = keys(&args[1])?;
        Ok(Datum::Bool(set(&args[0])?.any(|(key, _)| wanted.contains(&*key))))
    })
    .total(),
    scalar(&["exists_all"], |_, args| {
        let wanted = keys(&args[1])?;
        let found = set(&args[0])?.filter(|(key, _)| wanted.contains(&**key)).count();
        Ok(Datum::Bool(found == wanted.len()))
    })
    .total(),
    scalar(&["delete"], delete),
    scalar(&["hs_concat"], |_, args| {
        // Of equal keys the first counts.
        of_pairs(set(&args[1])?.chain(set(&args[0])?).collect())
    }),
    scalar(&["hs_contains"], |_, args| contains(&args[0], &args[1])).total(),
    scalar(&["hs_contained"], |_, args| contains(&args[1], &args[0])).total(),
    scalar(&["akeys"], |_, args| Ok(texts(set(&args[0])?.map(|(key, _)| Some(key))))),
    scalar(&["avals"], |_, args| Ok(texts(set(&args[0])?.map(|(_, value)| value)))),
    scalar(&["hstore_to_array"], |_, args| {
        Ok(texts(set(&args[0])?.flat_map(|(key, value)| [Some(key), value])))
    }),
    scalar(&["hstore_to_matrix"], |_, args| {
        let row = |(key, value)| texts([Some(key), value].into_iter());
        let rows: Vec<Datum> = set(&args[0])?.map(row).collect();
        Ok(Datum::Array(Box::new(ArrayValue::nested(SqlType::Text, &rows)?)))
    }),
    scalar(&["hstore_to_json", "hstore_to_jsonb"], |call, args| {
        to_json(&args[0], call.returns, false)
    }),
    scalar(&["hstore_to_json_loose", "hstore_to_jsonb_loose"], |call, args| {
        to_json(&args[0], call.returns, true)
    }),
];

pub(super) const SET_FUNCTIONS: &[Entry] = &[
    table::set(&["skeys"], |_, args| {
        Ok(set(&args[0])?.map(|(key, _)| vec![make_text(key)]).collect())
    }),
    table::set(&["svals"], |_, args| {
        Ok(set(&args[0])?.map(|(_, value)| vec![maybe_text(value)]).collect())
    }),
    table::set(&["each"], |_, args| {
        let row = |(key, value): Pair<'_>| -> Row { vec![make_text(key), maybe_text(value)] };
        Ok(set(&args[0])?.map(row).collect())
    }),
];

/// Casts that are functions in PostgreSQL; `None` for others.
pub(crate) fn cast(value: &Datum, from: SqlType, to: SqlType) -> Option<Result<Datum>> {
    match (from, to, value) {
        (SqlType::Array(_), SqlType::Hstore, Datum::Array(array)) => Some(alternating(array)),
        (SqlType::Hstore, SqlType::Json | SqlType::Jsonb, _) => Some(to_json(value, to, false)),
        _ => None,
    }
}

/// Orders two values as PostgreSQL's btree class does.
pub(crate) fn compare(left: &str, right: &str, ty: SqlType) -> Ordering {
    if left == right {
        return Ordering::Equal;
    }
    let key = |value: &str| {
        let mut out = Vec::new();
        let value = Datum::Text(value.into());
        encode_datum(&mut out, &value, ty, KeyOrder::default());
        out
    };
    key(left).cmp(&key(right))
}

fn set(value: &Datum) -> Result<Pairs<'_>> {
    text(value).map(pairs)
}

fn maybe_text(text: Option<impl Into<Box<str>>>) -> Datum {
    text.map_or(Datum::Null, make_text)
}

fn texts<T: Into<Box<str>>>(texts: impl Iterator<Item = Option<T>>) -> Datum {
    make_array(SqlType::Text, texts.map(maybe_text).collect())
}

/// The texts of an array; NULLs name no key.
fn keys(value: &Datum) -> Result<HashSet<&str>> {
    let elements = array(value)?.elements.iter();
    elements.filter(|element| !element.is_null()).map(text).collect()
}

/// Result of a key lookup.
enum Found {
    Nothing,
    Null,
    Value(Box<str>),
}

impl Found {
    fn flatten(self) -> Datum {
        match self {
            Found::Nothing | Found::Null => Datum::Null,
            Found::Value(value) => Datum::Text(value),
        }
    }
}

fn value_of(value: &Datum, key: &str) -> Result<Found> {
    Ok(match set(value)?.find(|(other, _)| other == key) {
        None => Found::Nothing,
        Some((_, None)) => Found::Null,
        Some((_, Some(value))) => Found::Value(value.into()),
    })
}

fn has(value: &Datum, key: &str) -> Result<bool> {
    Ok(set(value)?.any(|(other, _)| other == key))
}

/// The value of each key, in the order and under the subscripts of the keys.
fn values_of(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let wanted = array(&args[1])?;
    let values: HashMap<Cow<'_, str>, Option<Cow<'_, str>>> = set(&args[0])?.collect();
    let value = |key: &Datum| match key {
        Datum::Null => Ok(Datum::Null),
        key => {
            cortex_limits::poll();
            Ok(maybe_text(values.get(text(key)?).cloned().flatten()))
        }
    };
    let elements = wanted.elements.iter().map(value).collect::<Result<_>>()?;
    Ok(Datum::Array(Box::new(wanted.with_elements(SqlType::Text, elements))))
}

fn kept(value: &Datum, keeps: impl Fn(&Pair<'_>) -> bool) -> Result<Datum> {
    of_pairs(set(value)?.filter(keeps).collect())
}

/// Deletes a key, several keys, or the pairs of another hstore.
fn delete(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match call.args[1] {
        SqlType::Hstore => {
            let others: HashSet<Pair<'_>> = set(&args[1])?.collect();
            kept(&args[0], |pair| !others.contains(pair))
        }
        SqlType::Array(_) => {
            let gone = keys(&args[1])?;
            kept(&args[0], |(key, _)| !gone.contains(&**key))
        }
        _ => {
            let gone = text(&args[1])?;
            kept(&args[0], |(key, _)| key != gone)
        }
    }
}

fn contains(whole: &Datum, part: &Datum) -> Result<Datum> {
    let whole: HashSet<Pair<'_>> = set(whole)?.collect();
    Ok(Datum::Bool(set(part)?.all(|pair| whole.contains(&pair))))
}

/// `hstore(key, value)`, `hstore(keys, values)` and `hstore(keys_and_values)`.
fn construct(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    match args {
        [Datum::Array(both)] => alternating(both),
        [Datum::Array(one), _] | [_, Datum::Array(one)] if !one.inner.is_empty() => {
            error(ValueErrorKind::ArraySubscript, "wrong number of array subscripts")
        }
        [Datum::Array(keys), Datum::Array(values)] if bounds(keys) != bounds(values) => {
            error(ValueErrorKind::ArraySubscript, "arrays must have same bounds")
        }
        [Datum::Array(keys), Datum::Array(values)] => {
            made(keys.elements.iter().zip(&values.elements))
        }
        [Datum::Array(keys), _] => made(keys.elements.iter().map(|key| (key, &Datum::Null))),
        [Datum::Null, ..] => Ok(Datum::Null),
        [key, value] => made([(key, value)].into_iter()),
        _ => error(ValueErrorKind::Internal, "hstore expects one or two arguments"),
    }
}

fn bounds(array: &ArrayValue) -> (usize, i32) {
    (array.elements.len(), array.lower_bound)
}

/// Keys and values in turn, or in rows of two.
fn alternating(array: &ArrayValue) -> Result<Datum> {
    let (both, rest) = array.elements.as_chunks::<2>();
    let wrong = match &*array.inner {
        [] if rest.is_empty() => None,
        [] => Some("array must have even number of elements"),
        [columns] if columns.length == 2 => None,
        [_] => Some("array must have two columns"),
        _ => Some("wrong number of array subscripts"),
    };
    if let Some(message) = wrong {
        return error(ValueErrorKind::ArraySubscript, message);
    }
    made(both.iter().map(|[key, value]| (key, value)))
}

fn made<'a>(pairs: impl Iterator<Item = (&'a Datum, &'a Datum)>) -> Result<Datum> {
    let pair = |(key, value): (&'a Datum, &'a Datum)| -> Result<Pair<'a>> {
        if key.is_null() {
            return Err(null_key());
        }
        let value = if value.is_null() { None } else { Some(text(value)?.into()) };
        Ok((text(key)?.into(), value))
    };
    of_pairs(pairs.map(pair).collect::<Result<_>>()?)
}

/// An object of strings and nulls. `loosely`: numbers, `t` and `f` become what they look like.
pub(super) fn to_json(value: &Datum, to: SqlType, loosely: bool) -> Result<Datum> {
    let mut out = String::from("{");
    for (key, value) in set(value)? {
        if out.len() > 1 {
            out.push_str(", ");
        }
        quote(&mut out, &key);
        out.push_str(": ");
        match value.as_deref() {
            None => out.push_str("null"),
            Some("t") if loosely => out.push_str("true"),
            Some("f") if loosely => out.push_str("false"),
            Some(number) if loosely && is_number(number) => out.push_str(number),
            Some(value) => quote(&mut out, value),
        }
    }
    out.push('}');
    match to {
        SqlType::Jsonb => Ok(Datum::Jsonb(json::canonical(&out)?)),
        _ => Ok(Datum::Json(out.into())),
    }
}

/// Whether a text is a number to JSON, without blanks around it.
fn is_number(text: &str) -> bool {
    text.starts_with(|sign: char| sign == '-' || sign.is_ascii_digit())
        && text.ends_with(|sign: char| sign.is_ascii_digit())
        && json::validate(text).is_ok()
}
