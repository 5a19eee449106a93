//! Builds JSON from SQL values.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, json::write_string, record},
};

use super::{edit::wrong_subscripts, wrap};
use crate::kernels::{
    call::{Call, Result, error, invalid_parameter},
    hstore,
    output::output,
    values::{array, text},
};

/// A value of any type as JSON.
pub(crate) fn to_json(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = String::new();
    append_json(&args[0], call.args[0], call, &mut out)?;
    wrap(call, out)
}

/// Appends a value's JSON form, as `to_json` makes it.
pub(crate) fn append_json(
    value: &Datum,
    ty: SqlType,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    match value {
        Datum::Null => out.push_str("null"),
        Datum::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
        Datum::Json(text) | Datum::Jsonb(text) => out.push_str(text),
        Datum::Text(record) if ty == SqlType::Record => append_record(record, ",", call, out)?,
        // Its cast to json counts.
        Datum::Text(_) if ty == SqlType::Hstore => {
            out.push_str(text(&hstore::to_json(value, SqlType::Json, false)?)?);
        }
        Datum::Int2(_)
        | Datum::Int4(_)
        | Datum::Int8(_)
        | Datum::Float4(_)
        | Datum::Float8(_)
        | Datum::Numeric(_) => {
            let shown = output(value, ty, call)?;
            // NaN and the infinities are no JSON numbers.
            if shown.starts_with(|c: char| c.is_ascii_digit())
                || shown.as_bytes().get(1).is_some_and(u8::is_ascii_digit)
            {
                out.push_str(&shown);
            } else {
                quote(out, &shown);
            }
        }
        Datum::Array(array) => append_array(array, ",", call, out)?,
        // ISO 8601, whatever DateStyle says.
        Datum::Date(_) => quote(out, &iso(value, ty, call)),
        Datum::Timestamp(_) => quote(out, &iso(value, ty, call).replacen(' ', "T", 1)),
        Datum::Timestamptz(_) => {
            let mut shown = iso(value, ty, call).replacen(' ', "T", 1);
            // The zone always has its minutes here.
            let zone = shown.rfind(['+', '-']).filter(|at| *at > 10);
            if let Some(at) = zone
                && !shown[at..].contains(':')
                && shown[at..].len() == 3
            {
                shown.push_str(":00");
            }
            quote(out, &shown);
        }
        value => quote(out, &output(value, ty, call)?),
    }
    Ok(())
}

pub(super) fn append_record(
    value: &str,
    between: &str,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    out.push('{');
    for (index, field) in record::fields(value).enumerate() {
        if index > 0 {
            out.push_str(between);
        }
        quote(out, field.name);
        out.push(':');
        append_json(&field.value(), field.ty, call, out)?;
    }
    out.push('}');
    Ok(())
}

fn iso(value: &Datum, ty: SqlType, call: &Call<'_>) -> String {
    let mut shown = String::new();
    let settings = call.context.settings.plain_styles();
    cortex_shard_api::value::text::format(value, ty, &settings, &mut shown);
    shown
}

/// Appends a JSON string.
pub fn quote(out: &mut String, text: &str) {
    // Writing to a String cannot fail.
    let _ = write_string(out, text);
}

fn key_null(call: &Call<'_>, position: usize) -> ValueError {
    if call.returns == SqlType::Jsonb {
        return ValueError::new(
            ValueErrorKind::InvalidParameter,
            format!("argument {position}: key must not be null"),
        );
    }
    ValueError::new(ValueErrorKind::InvalidParameter, format!("argument {position} cannot be null"))
        .with_hint("Object keys should be text.")
}

/// Formats a row without spaces. The arguments are a prefix, then alternating names and values.
pub(super) fn row(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = text(&args[0])?.to_owned();
    out.push('{');
    for (position, pair) in args[1..].chunks(2).enumerate() {
        if position > 0 {
            out.push(',');
        }
        quote(&mut out, text(&pair[0])?);
        out.push(':');
        append_json(&pair[1], call.args[2 * position + 2], call, &mut out)?;
    }
    out.push('}');
    wrap(call, out)
}

pub(super) fn build_object(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if args.len() % 2 == 1 {
        let name = if call.returns == SqlType::Jsonb { "jsonb" } else { "json" };
        return Err(ValueError::new(
            ValueErrorKind::InvalidParameter,
            "argument list must have even number of elements",
        )
        .with_hint(format!(
            "The arguments of {name}_build_object() must consist of alternating keys and values."
        )));
    }
    let mut out = String::from("{");
    for (position, pair) in args.chunks(2).enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        if matches!(pair[0], Datum::Null) {
            return Err(key_null(call, position * 2 + 1));
        }
        append_key(&pair[0], call.args[position * 2], call, &mut out)?;
        out.push_str(" : ");
        append_json(&pair[1], call.args[position * 2 + 1], call, &mut out)?;
    }
    out.push('}');
    wrap(call, out)
}

/// Appends an object key: the value's JSON form as a string.
pub(super) fn append_key(
    value: &Datum,
    ty: SqlType,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    use SqlType::{Array, Hstore, Json, Jsonb, Record};
    if matches!(ty, Array(_) | Hstore | Json | Jsonb | Record) {
        return invalid_parameter("key value must be scalar, not array, composite, or json");
    }
    let mut key = String::new();
    append_json(value, ty, call, &mut key)?;
    if key.starts_with('"') {
        out.push_str(&key)
    } else {
        quote(out, &key)
    }
    Ok(())
}

/// Each dimension as an array in the one before; `between` stands between the elements of the first.
pub(super) fn append_array(
    array: &ArrayValue,
    between: &str,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    let lengths: Vec<usize> = array.dimensions().map(|it| it.length as usize).collect();
    append_elements(&array.elements, array.element, &lengths, between, call, out)
}

fn append_elements(
    elements: &[Datum],
    ty: SqlType,
    lengths: &[usize],
    between: &str,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    out.push('[');
    if let [length, inner @ ..] = lengths {
        for (position, part) in elements.chunks(elements.len() / length).enumerate() {
            if position > 0 {
                out.push_str(between);
            }
            match (inner, part) {
                ([], [element]) => append_json(element, ty, call, out)?,
                _ => append_elements(part, ty, inner, ",", call, out)?,
            }
        }
    }
    out.push(']');
    Ok(())
}

pub(super) fn build_array(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = String::from("[");
    for (position, (value, ty)) in args.iter().zip(call.args).enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        append_json(value, *ty, call, &mut out)?;
    }
    out.push(']');
    wrap(call, out)
}

/// `json_object(keys_and_values)` and `json_object(keys, values)`.
pub(super) fn object_of_arrays(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let first = array(&args[0])?;
    match (first.n_dimensions(), args.get(1)) {
        (0 | 1, None) => {}
        (2, None) if first.n_inner() == 2 => {}
        (2, None) => return error(ValueErrorKind::ArraySubscript, "array must have two columns"),
        (0 | 1, Some(values)) if array(values)?.n_dimensions() < 2 => {}
        _ => return wrong_subscripts(),
    }
    let first = &first.elements;
    let pairs: Vec<(&Datum, &Datum)> = match args.get(1) {
        None => {
            if first.len() % 2 == 1 {
                return error(
                    ValueErrorKind::ArraySubscript,
                    "array must have even number of elements",
                );
            }
            first.chunks(2).map(|pair| (&pair[0], &pair[1])).collect()
        }
        Some(values) => {
            let values = &array(values)?.elements;
            if first.len() != values.len() {
                return error(ValueErrorKind::ArraySubscript, "mismatched array dimensions");
            }
            first.iter().zip(values).collect()
        }
    };
    let mut out = String::from("{");
    for (position, (key, value)) in pairs.into_iter().enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        if matches!(key, Datum::Null) {
            return error(ValueErrorKind::NullNotAllowed, "null value not allowed for object key");
        }
        quote(&mut out, text(key)?);
        out.push_str(" : ");
        match value {
            Datum::Null => out.push_str("null"),
            value => quote(&mut out, text(value)?),
        }
    }
    out.push('}');
    wrap(call, out)
}
