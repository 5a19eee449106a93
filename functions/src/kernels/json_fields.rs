//! Extracts JSON object members as the text from which `json_to_record` parses its columns.

use cortex_shard_api::{
    Datum, ValueErrorKind,
    value::array::{DIMENSIONS_MAX, too_many_dimensions},
};

use super::{
    call::{Call, Result, error, invalid_parameter},
    json::scan,
    table::{Entry, scalar},
    values::{boolean, make_text, text},
};

pub(super) const FUNCTIONS: &[Entry] = &[scalar(&["cortex_json_field"], field)];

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
    match (boolean(&args[3])?, scan::kind(value)) {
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
