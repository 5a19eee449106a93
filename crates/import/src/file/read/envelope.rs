//! Finds the array of rows inside a JSON document, as in API responses and GeoJSON.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{RECORD_BYTES_MAX, Reader, lines::Lines};
use crate::sql::shown;

/// The limit of the JSON parser.
const DEPTH_MAX: usize = 127;

/// Skips the parts of a document around its rows, without holding the document in memory.
pub struct Envelope {
    /// The keys that lead to the array, joined by points.
    path: String,
    /// The current key of each open object, and `None` for each open array.
    keys: Vec<Option<String>>,
    is_found: bool,
}

impl Envelope {
    pub fn new(path: &str) -> Envelope {
        Envelope { path: path.to_owned(), keys: Vec::new(), is_found: false }
    }

    /// Consumes the opening bracket of the next array of rows. Returns false at the end of the file.
    pub fn enter(&mut self, lines: &mut Lines) -> Result<bool> {
        let mut last_string = Vec::new();
        while let Some(byte) = lines.byte()? {
            let line = lines.number;
            let invalid = || format!("the JSON on line {line} is invalid");
            match byte {
                b'"' => last_string = string(lines)?,
                b':' => {
                    let key = serde_json::from_slice(&last_string).with_context(invalid)?;
                    *self.keys.last_mut().with_context(invalid)? = Some(key);
                }
                b'[' if self.is_at_path() => {
                    self.is_found = true;
                    return Ok(true);
                }
                b'{' if self.is_at_path() => {
                    bail!("--json-array names an object on line {line}, not an array")
                }
                b'[' | b'{' => self.keys.push(None),
                b']' | b'}' => drop(self.keys.pop().with_context(invalid)?),
                _ => {}
            }
            ensure!(
                self.keys.len() <= DEPTH_MAX,
                "line {line} exceeds {DEPTH_MAX} levels of nesting"
            );
        }
        ensure!(self.keys.is_empty(), "the file ends inside a JSON document");
        ensure!(
            self.is_found,
            "--json-array names {}, which is no array of the file",
            shown(&self.path)
        );
        Ok(false)
    }

    fn is_at_path(&self) -> bool {
        self.keys.iter().filter_map(Option::as_deref).collect::<Vec<_>>().join(".") == self.path
    }
}

/// Reads a string after its first quotation mark, and returns it with both marks.
fn string(lines: &mut Lines) -> Result<Vec<u8>> {
    let (line, mut raw, mut is_escaped) = (lines.number, vec![b'"'], false);
    while let Some(byte) = lines.byte()?.filter(|_| raw.len() < RECORD_BYTES_MAX) {
        raw.push(byte);
        if byte == b'"' && !is_escaped {
            return Ok(raw);
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    bail!("the JSON string on line {line} is not closed within {} MB", RECORD_BYTES_MAX >> 20)
}

/// Fails if the file is one object that contains an array of objects.
pub fn check(objects: &mut dyn Reader, notes: &mut Vec<String>) -> Result<()> {
    let first = objects.next().map_err(|error| {
        anyhow::anyhow!("{error:#}; if the object contains the rows, use --json-array")
    })?;
    let (Some(only), None) = (first, objects.next()?) else { return Ok(()) };
    let Ok(document) = serde_json::from_slice(&only.raw) else { return Ok(()) };
    if let Some((_, path)) = longest_array(&document) {
        bail!(
            "the file is one object that contains an array of objects: --json-array {} loads the \
             elements as rows, and --format jsonl loads one row",
            shown(&path.join("."))
        );
    }
    notes.push("the file is one JSON object, which becomes one row".into());
    Ok(())
}

/// Returns the length and the keys of the longest array of objects.
fn longest_array(value: &Value) -> Option<(usize, Vec<&str>)> {
    if let Value::Array(list) = value {
        return list.iter().any(Value::is_object).then_some((list.len(), Vec::new()));
    }
    let arrays = value.as_object()?.iter().filter_map(|(key, member)| {
        longest_array(member).map(|(n, path)| (n, [vec![key.as_str()], path].concat()))
    });
    arrays.max()
}
