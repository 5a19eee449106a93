//! Functions that return a changed copy of a JSON value.

use std::collections::BTreeSet;

use cortex_shard_api::{
    Datum, ValueError, ValueErrorKind,
    value::json::{Json, sort_members},
};

use super::{
    build::quote,
    flat_keys, make,
    scan::{elements, members},
    tree,
};
use crate::kernels::{
    call::{Call, Result, error, invalid_parameter},
    values::{array, boolean, text},
};

pub(crate) fn wrong_subscripts<T>() -> Result<T> {
    error(ValueErrorKind::ArraySubscript, "wrong number of array subscripts")
}

pub(super) fn concatenated(left: Json, right: Json) -> Json {
    let listed = |value: Json| match value {
        Json::Array(elements) => elements,
        other => vec![other],
    };
    match (left, right) {
        (Json::Object(mut left), Json::Object(right)) => {
            left.extend(right);
            sort_members(&mut left);
            Json::Object(left)
        }
        (left, right) => {
            let mut elements = listed(left);
            elements.extend(listed(right));
            Json::Array(elements)
        }
    }
}

pub(super) fn delete(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = tree(&args[0])?;
    let scalar = || invalid_parameter("cannot delete from scalar");
    if let Datum::Int4(position) = &args[1] {
        return match value {
            Json::Array(mut elements) => {
                if let Some(at) = position_in(*position, elements.len()) {
                    elements.remove(at);
                }
                make(Json::Array(elements))
            }
            Json::Object(_) => invalid_parameter("cannot delete from object using integer index"),
            _ => scalar(),
        };
    }
    let wanted = match &args[1] {
        Datum::Array(_) => flat_keys(&args[1])?,
        key => vec![text(key)?],
    };
    let wanted: BTreeSet<&str> = wanted.into_iter().collect();
    make(match value {
        Json::Object(mut members) => {
            members.retain(|(name, _)| !wanted.contains(&**name));
            Json::Object(members)
        }
        Json::Array(mut elements) => {
            elements.retain(
                |element| !matches!(element, Json::String(text) if wanted.contains(&**text)),
            );
            Json::Array(elements)
        }
        _ => return scalar(),
    })
}

/// A position from 0, or from the end if negative, where there is one.
pub(crate) fn position_in(position: i32, length: usize) -> Option<usize> {
    let at = if position < 0 { length as i64 + i64::from(position) } else { position.into() };
    usize::try_from(at).ok().filter(|at| *at < length)
}

pub(crate) fn path_position(step: &str, level: usize) -> Result<i32> {
    step.trim().parse().map_err(|_| {
        ValueError::new(
            ValueErrorKind::InvalidText,
            format!("path element at position {level} is not an integer: \"{step}\""),
        )
    })
}

pub(super) fn delete_path(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, path) = (tree(&args[0])?, path(&args[1])?);
    if !matches!(value, Json::Array(_) | Json::Object(_)) {
        return invalid_parameter("cannot delete path in scalar");
    }
    if is_empty(&value) {
        return make(value);
    }
    make(change(value, path, 1, &mut |place| {
        Ok(match place {
            Place::Member | Place::Element => Change::Remove,
            Place::Missing => Change::Keep,
        })
    })?)
}

/// True for `[]` and `{}`. PostgreSQL does not read a path that cannot change them.
fn is_empty(value: &Json) -> bool {
    match value {
        Json::Array(elements) => elements.is_empty(),
        Json::Object(members) => members.is_empty(),
        _ => false,
    }
}

pub(super) fn path(value: &Datum) -> Result<&[Datum]> {
    let steps = array(value)?;
    if steps.n_dimensions() > 1 { wrong_subscripts() } else { Ok(&steps.elements) }
}

/// The target of a path.
enum Place {
    Member,
    Element,
    /// The path does not exist: a member that could be added, or a position outside the array.
    Missing,
}

enum Change {
    Keep,
    Remove,
    Put(Json),
    /// Inserts into an array at this position.
    InsertBefore(Json),
    InsertAfter(Json),
}

/// Follows a path and applies a change at its end.
fn change(
    value: Json,
    path: &[Datum],
    level: usize,
    decide: &mut dyn FnMut(Place) -> Result<Change>,
) -> Result<Json> {
    let Some((step, rest)) = path.split_first() else { return Ok(value) };
    let Datum::Text(step) = step else {
        let message = format!("path element at position {level} is null");
        return error(ValueErrorKind::NullNotAllowed, message);
    };
    match value {
        Json::Object(mut members) => {
            let at = members.iter().position(|(name, _)| name == step);
            match (at, rest.is_empty()) {
                (Some(at), true) => match decide(Place::Member)? {
                    Change::Remove => {
                        members.remove(at);
                    }
                    Change::Put(new) => members[at].1 = new,
                    Change::InsertBefore(_) | Change::InsertAfter(_) => {
                        return Err(ValueError::new(
                            ValueErrorKind::InvalidParameter,
                            "cannot replace existing key",
                        )
                        .with_hint("Try using the function jsonb_set to replace key value."));
                    }
                    Change::Keep => {}
                },
                (Some(at), false) => {
                    let inner = std::mem::replace(&mut members[at].1, Json::Null);
                    members[at].1 = change(inner, rest, level + 1, decide)?;
                }
                (None, true) => {
                    if let Change::Put(new) | Change::InsertBefore(new) | Change::InsertAfter(new) =
                        decide(Place::Missing)?
                    {
                        members.push((step.clone(), new));
                        sort_members(&mut members);
                    }
                }
                (None, false) => {}
            }
            Ok(Json::Object(members))
        }
        Json::Array(mut elements) => {
            let position = path_position(step, level)?;
            match (position_in(position, elements.len()), rest.is_empty()) {
                (Some(at), true) => match decide(Place::Element)? {
                    Change::Remove => {
                        elements.remove(at);
                    }
                    Change::Put(new) => elements[at] = new,
                    Change::InsertBefore(new) => elements.insert(at, new),
                    Change::InsertAfter(new) => elements.insert(at + 1, new),
                    Change::Keep => {}
                },
                (Some(at), false) => {
                    let inner = std::mem::replace(&mut elements[at], Json::Null);
                    elements[at] = change(inner, rest, level + 1, decide)?;
                }
                (None, true) => {
                    if let Change::Put(new) | Change::InsertBefore(new) | Change::InsertAfter(new) =
                        decide(Place::Missing)?
                    {
                        let at = if position < 0 { 0 } else { elements.len() };
                        elements.insert(at, new);
                    }
                }
                (None, false) => {}
            }
            Ok(Json::Array(elements))
        }
        scalar => Ok(scalar),
    }
}

fn require_container(value: &Json) -> Result<()> {
    if matches!(value, Json::Array(_) | Json::Object(_)) {
        return Ok(());
    }
    invalid_parameter("cannot set path in scalar")
}

pub(super) fn set(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = tree(&args[0])?;
    require_container(&value)?;
    let new = tree(&args[2])?;
    let create = args.get(3).map_or(Ok(true), boolean)?;
    let path = path(&args[1])?;
    if !create && is_empty(&value) {
        return make(value);
    }
    make(change(value, path, 1, &mut |place| {
        Ok(match place {
            Place::Missing if !create => Change::Keep,
            _ => Change::Put(new.clone()),
        })
    })?)
}

/// `jsonb_set_lax(target, path, value [, create_if_missing [, null_value_treatment]])`
pub(super) fn set_lax(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    const TREATMENTS: &str = "null_value_treatment must be \"delete_key\", \"return_target\", \
                              \"use_json_null\", or \"raise_exception\"";
    if args[0].is_null() || args[1].is_null() || args.get(3).is_some_and(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let treatment = match args.get(4) {
        None => "use_json_null",
        Some(Datum::Null) => return invalid_parameter(TREATMENTS),
        Some(treatment) => text(treatment)?,
    };
    match treatment {
        _ if !args[2].is_null() => set(call, args),
        "use_json_null" => {
            let mut args = args.to_vec();
            args[2] = make(Json::Null)?;
            set(call, &args)
        }
        "delete_key" => delete_path(call, args),
        "return_target" => Ok(args[0].clone()),
        "raise_exception" => {
            Err(ValueError::new(ValueErrorKind::NullNotAllowed, "JSON value must not be null")
                .with_detail(
                    "Exception was raised because null_value_treatment is \"raise_exception\".",
                )
                .with_hint(
                    "To avoid, either change the null_value_treatment argument or ensure that \
                     an SQL NULL is not passed.",
                ))
        }
        _ => invalid_parameter(TREATMENTS),
    }
}

pub(super) fn insert(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = tree(&args[0])?;
    require_container(&value)?;
    let new = tree(&args[2])?;
    let after = args.get(3).map_or(Ok(false), boolean)?;
    make(change(value, path(&args[1])?, 1, &mut |_| {
        Ok(if after { Change::InsertAfter(new.clone()) } else { Change::InsertBefore(new.clone()) })
    })?)
}

pub(super) fn strip(value: Json) -> Json {
    match value {
        Json::Array(elements) => Json::Array(elements.into_iter().map(strip).collect()),
        Json::Object(members) => Json::Object(
            members
                .into_iter()
                .filter(|(_, value)| *value != Json::Null)
                .map(|(key, value)| (key, strip(value)))
                .collect(),
        ),
        scalar => scalar,
    }
}

/// Copies the text without null members and whitespace, keeping the keys unchanged.
pub(super) fn strip_text(document: &str, out: &mut String) {
    if let Some(members) = members(document) {
        out.push('{');
        let kept = members.into_iter().filter(|(_, value)| *value != "null");
        for (position, (key, value)) in kept.enumerate() {
            if position > 0 {
                out.push(',');
            }
            quote(out, &key);
            out.push(':');
            strip_text(value, out);
        }
        out.push('}');
    } else if let Some(elements) = elements(document) {
        out.push('[');
        for (position, element) in elements.into_iter().enumerate() {
            if position > 0 {
                out.push(',');
            }
            strip_text(element, out);
        }
        out.push(']');
    } else {
        out.push_str(document.trim());
    }
}
