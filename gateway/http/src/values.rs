//! Converts between JSON and the text form of SQL values.

use cortex_shard_api::SqlType;
use serde_json::Value;

/// Returns the text of a parameter. A string is always the value's text form, also for json.
pub(crate) fn parameter(value: &Value, ty: Option<SqlType>) -> Option<String> {
    match (value, ty) {
        (Value::Null, _) => None,
        (Value::String(text), _) => Some(text.clone()),
        (Value::Array(items), Some(SqlType::Array(element))) => {
            Some(array_literal(items, Some(*element)))
        }
        // Only enum types and their arrays have no built-in OID.
        (Value::Array(items), None) => Some(array_literal(items, None)),
        (other, _) => Some(other.to_string()),
    }
}

fn array_literal(items: &[Value], element: Option<SqlType>) -> String {
    let holds_lists =
        element.is_some_and(|it| it.is_vector() || matches!(it, SqlType::Json | SqlType::Jsonb));
    let item = |value: &Value| match value {
        Value::Array(inner) if !holds_lists => array_literal(inner, element),
        value => parameter(value, element).map_or_else(
            || "NULL".to_owned(),
            |text| format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")),
        ),
    };
    format!("{{{}}}", items.iter().map(item).collect::<Vec<_>>().join(","))
}

pub(crate) fn write_json_string(out: &mut Vec<u8>, text: &str) {
    // Writing a string into memory cannot fail.
    let _ = serde_json::to_writer(out, text);
}

/// Writes a value as JSON. bigint and numeric are strings, because many parsers would round them.
pub(crate) fn write_json(out: &mut Vec<u8>, ty: Option<SqlType>, text: &str) {
    match ty {
        Some(SqlType::Bool) => out.extend_from_slice(if text == "t" { b"true" } else { b"false" }),
        Some(SqlType::Float4 | SqlType::Float8) if text.ends_with(['N', 'y']) => {
            write_json_string(out, text)
        }
        Some(
            SqlType::Int2
            | SqlType::Int4
            | SqlType::Oid
            | SqlType::Float4
            | SqlType::Float8
            | SqlType::Vector
            | SqlType::Halfvec
            | SqlType::Jsonb,
        ) => out.extend_from_slice(text.as_bytes()),
        // In valid JSON a line break is whitespace, and NDJSON must have none.
        Some(SqlType::Json) => {
            out.extend(text.bytes().map(|it| if matches!(it, b'\n' | b'\r') { b' ' } else { it }))
        }
        // An array with other lower bounds than 1 begins with them, and stays text.
        Some(SqlType::Array(element)) if text.starts_with('{') => write_array(out, *element, text),
        _ => write_json_string(out, text),
    }
}

fn write_array(out: &mut Vec<u8>, element: SqlType, text: &str) {
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let mut item = String::new();
        match letter {
            '{' => out.push(b'['),
            '}' => out.push(b']'),
            ',' => out.push(b','),
            '"' => {
                while let Some(letter) = letters.next().filter(|it| *it != '"') {
                    item.extend(if letter == '\\' { letters.next() } else { Some(letter) });
                }
                write_json(out, Some(element), &item);
            }
            first => {
                item.push(first);
                item.extend(std::iter::from_fn(|| letters.next_if(|it| !matches!(it, ',' | '}'))));
                match item.as_str() {
                    "NULL" => out.extend_from_slice(b"null"),
                    item => write_json(out, Some(element), item),
                }
            }
        }
    }
}
