//! Extracts JSON object members as the text from which `json_to_record` parses its columns.

use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueErrorKind,
    value::{
        array::{DIMENSIONS_MAX, too_many_dimensions},
        record, row_type,
    },
};

use super::{
    call::{Call, Result, error, invalid_parameter},
    json::scan,
    table::{Entry, scalar},
    values::{boolean, int4, make_array, make_text, text},
};

pub(super) const FUNCTIONS: &[Entry] =
    &[scalar(&["cortex_json_field"], field), scalar(&["cortex_populate"], populate).since(13)];

/// The object, a key, whether the column holds JSON, and whether it is an array.
fn field(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (object, is_json) = (scan::decodable(&args[0])?, boolean(&args[2])?);
    if scan::kind(object) != "object" {
        return invalid_parameter(format!(
            "cannot convert JSON {} to a record",
            scan::kind(object)
        ));
    }
    let Some(value) = scan::member(object, text(&args[1])?) else { return Ok(Datum::Null) };
    input_text(value, is_json, boolean(&args[3])?)
}

/// Sets the fields of a row that a document has. The arguments are the row, the document, the
/// modifier of the row type, and whether each string is the input text of its field.
fn populate(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if args[1].is_null() {
        return Ok(args[0].clone());
    }
    let ty = TypeMod { ty: call.returns, typmod: int4(&args[2])? };
    converted(call, scan::decodable(&args[1])?.trim(), (ty, &args[0]), boolean(&args[3])?)
}

/// Converts a JSON value to a type. A row takes the fields that the value lacks from `base`.
pub(super) fn converted(
    call: &Call<'_>,
    value: &str,
    (ty, base): (TypeMod, &Datum),
    has_only_text: bool,
) -> Result<Datum> {
    cortex_limits::poll();
    let settings = &call.context.settings;
    match (ty.ty, scan::kind(value)) {
        (SqlType::Record, "object") => {
            let (fields, mut values) = (row_type::fields_of(ty, settings)?, Vec::new());
            let (members, mut old) = (
                scan::members(value).unwrap_or_default(),
                record::fields(text(base).unwrap_or_default()),
            );
            for field in &fields {
                let old = old.next().map(|it| it.value()).unwrap_or_default();
                values.push(match members.iter().rfind(|it| it.0 == field.name) {
                    Some((_, member)) => converted(call, member, (field.ty, &old), has_only_text)?,
                    None => old,
                });
            }
            row_type::build(&fields, &values)
        }
        (SqlType::Record, "array") => invalid_parameter("cannot populate a row from a JSON array"),
        (SqlType::Array(SqlType::Record), "array") => {
            let row = (TypeMod { ty: SqlType::Record, ..ty }, &Datum::Null);
            let rows = scan::elements(value)
                .into_iter()
                .flatten()
                .map(|it| converted(call, it, row, has_only_text));
            Ok(make_array(SqlType::Record, rows.collect::<Result<_>>()?))
        }
        _ => {
            let is_json = !has_only_text
                && matches!(ty.ty.element().unwrap_or(ty.ty), SqlType::Json | SqlType::Jsonb);
            match input_text(value, is_json, ty.ty.element().is_some())? {
                Datum::Text(input) => row_type::parse_field(ty, &input, settings),
                _ => Ok(Datum::Null),
            }
        }
    }
}

/// Returns the text that the input function of a field's type reads.
fn input_text(value: &str, is_json: bool, is_array: bool) -> Result<Datum> {
    match (is_array, scan::kind(value)) {
        (false, _) => Ok(scalar_value(value, is_json)),
        // A string may have an array as SQL writes it.
        (true, "null" | "string") => Ok(scalar_value(value, false)),
        (true, "array") => array_text(value, is_json, 0).map(make_text),
        (true, _) => error(ValueErrorKind::InvalidText, "expected JSON array"),
    }
}

fn scalar_value(value: &str, is_json: bool) -> Datum {
    if is_json && scan::kind(value) != "null" {
        make_text(value)
    } else {
        scan::slice_text(Some(value))
    }
}

/// `[[1, null]]` as `{{"1",NULL}}`.
fn array_text(value: &str, is_json: bool, depth: usize) -> Result<String> {
    let Some(elements) = scan::elements(value) else {
        return Ok(match scalar_value(value, is_json) {
            Datum::Text(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
            _ => "NULL".to_owned(),
        });
    };
    if depth == DIMENSIONS_MAX {
        return error(ValueErrorKind::LimitExceeded, too_many_dimensions(depth + 1));
    }
    let elements = elements.into_iter().map(|element| array_text(element, is_json, depth + 1));
    Ok(format!("{{{}}}", elements.collect::<Result<Vec<_>>>()?.join(",")))
}
