//! Reads parts of a JSON value from its text, without building a tree.

use cortex_shard_api::{
    Datum, SqlType,
    value::json::{Json, parse},
};

use crate::kernels::{
    call::{Call, Result, invalid_parameter},
    values::{make_text, text},
};

/// Returns the text of a document whose strings can all be converted to text. The input of json,
/// unlike that of jsonb, accepts `\u0000` and lone surrogates.
pub(crate) fn decodable(value: &Datum) -> Result<&str> {
    let document = text(value)?;
    if matches!(value, Datum::Json(_)) && document.contains("\\u") {
        let mut scanner = Scanner::new(document);
        while let Some(offset) = document.get(scanner.at..).and_then(|rest| rest.find('"')) {
            scanner.at += offset;
            parse(scanner.value())?;
        }
    }
    Ok(document)
}

/// A slice of a document as the type the call returns; nothing is NULL.
pub(crate) fn wrap_slice(call: &Call<'_>, slice: Option<&str>) -> Datum {
    match slice {
        None => Datum::Null,
        Some(slice) if call.returns == SqlType::Jsonb => Datum::Jsonb(slice.into()),
        Some(slice) => Datum::Json(slice.into()),
    }
}

/// Returns the result of `->>`: strings without quotes, and NULL for JSON null.
pub(crate) fn slice_text(slice: Option<&str>) -> Datum {
    match slice {
        None | Some("null") => Datum::Null,
        Some(slice) if slice.starts_with('"') => make_text(unquoted(slice)),
        Some(slice) => make_text(slice),
    }
}

/// A JSON string's characters.
fn unquoted(slice: &str) -> String {
    if !slice.contains('\\') {
        return slice[1..slice.len() - 1].to_owned();
    }
    match parse(slice) {
        Ok(Json::String(text)) => text.into(),
        _ => slice.to_owned(),
    }
}

/// Returns the result of `json_typeof`.
pub(crate) fn kind(document: &str) -> &'static str {
    match document.trim_start().as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

/// Walks over valid JSON text.
struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a str) -> Scanner<'a> {
        Scanner { text, at: 0 }
    }

    fn blank(&mut self) {
        while self.text.as_bytes().get(self.at).is_some_and(u8::is_ascii_whitespace) {
            self.at += 1;
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.blank();
        self.text.as_bytes().get(self.at).copied()
    }

    /// Returns the text of the next value and advances past it.
    fn value(&mut self) -> &'a str {
        cortex_limits::poll();
        self.blank();
        let start = self.at;
        let bytes = self.text.as_bytes();
        let mut depth = 0usize;
        while let Some(byte) = bytes.get(self.at) {
            match byte {
                b'"' => self.string(),
                b'{' | b'[' => {
                    depth += 1;
                    self.at += 1;
                }
                b'}' | b']' | b',' | b':' if depth == 0 => break,
                b'}' | b']' => {
                    depth -= 1;
                    self.at += 1;
                }
                byte if depth == 0 && byte.is_ascii_whitespace() => break,
                _ => self.at += 1,
            }
            if depth == 0 && matches!(bytes.get(self.at - 1), Some(b'}' | b']' | b'"')) {
                break;
            }
        }
        &self.text[start..self.at]
    }

    fn string(&mut self) {
        let bytes = self.text.as_bytes();
        self.at += 1;
        while let Some(byte) = bytes.get(self.at) {
            self.at += match byte {
                b'\\' => 2,
                b'"' => {
                    self.at += 1;
                    return;
                }
                _ => 1,
            };
        }
    }
}

/// Returns the members of an object in order, or `None` for a non-object.
pub(crate) fn members(document: &str) -> Option<Vec<(String, &str)>> {
    let mut scanner = Scanner::new(document);
    if scanner.byte() != Some(b'{') {
        return None;
    }
    scanner.at += 1;
    let mut found = Vec::new();
    while scanner.byte().is_some_and(|byte| byte != b'}') {
        let key = unquoted(scanner.value());
        scanner.blank();
        scanner.at += 1;
        found.push((key, scanner.value()));
        if scanner.byte() == Some(b',') {
            scanner.at += 1;
        }
    }
    Some(found)
}

/// Returns the elements of an array, or `None` for a non-array.
pub(crate) fn elements(document: &str) -> Option<Vec<&str>> {
    let mut scanner = Scanner::new(document);
    if scanner.byte() != Some(b'[') {
        return None;
    }
    scanner.at += 1;
    let mut found = Vec::new();
    while scanner.byte().is_some_and(|byte| byte != b']') {
        found.push(scanner.value());
        if scanner.byte() == Some(b',') {
            scanner.at += 1;
        }
    }
    Some(found)
}

/// A member by key; of several the last counts.
pub(crate) fn member<'a>(document: &'a str, key: &str) -> Option<&'a str> {
    members(document)?.into_iter().rev().find(|(name, _)| name == key).map(|(_, value)| value)
}

/// An element by position from 0, or from the end if negative.
pub(super) fn element(document: &str, position: i32) -> Option<&str> {
    let all = elements(document)?;
    let at = if position < 0 { all.len() as i64 + i64::from(position) } else { position.into() };
    usize::try_from(at).ok().and_then(|at| all.get(at).copied())
}

pub(crate) fn extract_path(args: &[Datum]) -> Result<Option<&str>> {
    let mut current = text(&args[0])?.trim();
    let path: &[Datum] = match &args[1..] {
        [Datum::Array(path)] => &path.elements,
        path => path,
    };
    for step in path {
        if matches!(step, Datum::Null) {
            return Ok(None);
        }
        let step = text(step)?;
        let next = match kind(current) {
            "object" => member(current, step),
            "array" => step.trim().parse().ok().and_then(|at| element(current, at)),
            _ => None,
        };
        match next {
            Some(next) => current = next,
            None => return Ok(None),
        }
    }
    Ok(Some(current))
}

pub(super) fn array_length(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let document = text(&args[0])?;
    match (elements(document), kind(document)) {
        (Some(elements), _) => Ok(Datum::Int4(elements.len() as i32)),
        (None, "object") => invalid_parameter("cannot get array length of a non-array"),
        (None, _) => invalid_parameter("cannot get array length of a scalar"),
    }
}
