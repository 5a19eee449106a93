//! Reads JSON objects: one on each line, or spread over lines, or as the elements of an array.

use std::{collections::HashMap, fmt, path::Path};

use anyhow::{Result, bail, ensure};
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::Value;

use super::{
    COLUMNS_MAX, Cell, Header, Kind, RECORD_BYTES_MAX, Reader, Record,
    envelope::Envelope,
    lines::{BYTE_ORDER_MARK, Lines, content},
};
use crate::{options::FileFlags, sql::shown};

/// Keys stay in memory for the whole file.
const KEY_BYTES_MAX: usize = 4096;

/// Returns true if the extension or the first characters of a file indicate JSON.
pub fn is_json(path: &Path, start: &str) -> bool {
    let name = path.to_string_lossy().to_lowercase();
    let name = name.strip_suffix(".gz").unwrap_or(&name);
    let first: String = start.chars().filter(|it| !it.is_whitespace()).take(2).collect();
    [".json", ".jsonl", ".ndjson"].iter().any(|it| name.ends_with(it))
        || ["{\"", "{}", "[{"].contains(&first.as_str())
}

/// The position of the rows in a file.
#[derive(PartialEq)]
pub enum Framing {
    /// A flag or the extension declares JSON Lines.
    Lines,
    /// The rows are in the array with these keys.
    Array(String),
    Unknown,
}

impl Framing {
    pub fn of(path: &Path, flags: &FileFlags) -> Framing {
        let name = path.to_string_lossy().to_lowercase();
        let is_lines =
            [".jsonl", ".ndjson"].iter().any(|it| name.trim_end_matches(".gz").ends_with(it));
        match &flags.json_array {
            Some(keys) => Framing::Array(keys.clone()),
            None if is_lines || flags.format.is_some() => Framing::Lines,
            None => Framing::Unknown,
        }
    }
}

pub struct Objects {
    lines: Lines,
    /// True if each line is one record, so that a malformed record cannot affect the next.
    is_line_based: bool,
    /// True between the brackets of an array of records.
    is_in_array: bool,
    envelope: Option<Envelope>,
    headers: Vec<Header>,
    positions: HashMap<String, usize>,
}

impl Objects {
    pub fn new(mut lines: Lines, framing: &Framing) -> Result<Objects> {
        if lines.buffered()?.starts_with(BYTE_ORDER_MARK) {
            for _ in BYTE_ORDER_MARK {
                lines.byte()?;
            }
        }
        while lines.peek()?.is_some_and(|it| it.is_ascii_whitespace()) {
            lines.byte()?;
        }
        let envelope =
            if let Framing::Array(keys) = framing { Some(Envelope::new(keys)) } else { None };
        let start = lines.buffered()?;
        let (first, rest) = start.split_at(memchr::memchr2(b'\r', b'\n', start).unwrap_or(0));
        let is_continued = match first.trim_ascii_end() {
            [b'{'] | [.., b'['] => true,
            [.., b'{' | b','] => {
                *framing == Framing::Unknown || !rest.trim_ascii_start().starts_with(b"{")
            }
            _ => false,
        };
        let is_line_based = envelope.is_none() && !start.starts_with(b"[") && !is_continued;
        let (headers, positions) = Default::default();
        Ok(Objects { lines, is_line_based, is_in_array: false, envelope, headers, positions })
    }

    fn next_line(&mut self) -> Result<Option<(u64, Vec<u8>)>> {
        loop {
            let (line, mut raw) = (self.lines.number, Vec::new());
            if !self.lines.append(&mut raw)? {
                return Ok(None);
            }
            if !raw.trim_ascii().is_empty() {
                raw.truncate(content(&raw).len());
                return Ok(Some((line, raw)));
            }
        }
    }

    /// Returns the text from the next opening brace to its closing brace.
    fn next_braces(&mut self) -> Result<Option<(u64, Vec<u8>)>> {
        loop {
            if let (Some(envelope), false) = (&mut self.envelope, self.is_in_array) {
                self.is_in_array = envelope.enter(&mut self.lines)?;
            }
            match self.lines.byte()? {
                None if self.is_in_array => bail!("the file ends inside a JSON array"),
                None => return Ok(None),
                Some(b'{') => break,
                Some(b'[') if !self.is_in_array => self.is_in_array = true,
                Some(b']') if self.is_in_array => self.is_in_array = false,
                Some(byte) if byte == b',' || byte.is_ascii_whitespace() => {}
                Some(_) => bail!("expected a JSON object on line {}", self.lines.number),
            }
        }
        let (line, mut raw) = (self.lines.number, vec![b'{']);
        let (mut depth, mut is_in_string, mut is_escaped) = (1, false, false);
        while depth > 0 {
            let Some(byte) = self.lines.byte()?.filter(|_| raw.len() < RECORD_BYTES_MAX) else {
                bail!(
                    "the JSON object on line {line} is not closed within the file or within {} MB",
                    RECORD_BYTES_MAX >> 20
                );
            };
            raw.push(byte);
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_in_string = !is_in_string,
                b'{' if !is_in_string => depth += 1,
                b'}' if !is_in_string => depth -= 1,
                _ => {}
            }
        }
        Ok(Some((line, raw)))
    }

    fn position(&mut self, key: &str, line: u64) -> Result<usize> {
        if let Some(position) = self.positions.get(key) {
            return Ok(*position);
        }
        let position = self.headers.len();
        ensure!(position < COLUMNS_MAX, "line {line} exceeds the limit of {COLUMNS_MAX} keys");
        ensure!(key.len() <= KEY_BYTES_MAX, "a key on line {line} exceeds {KEY_BYTES_MAX} bytes");
        self.positions.insert(key.to_owned(), position);
        self.headers.push(Header { name: key.to_owned(), ..Header::default() });
        Ok(position)
    }

    fn cells(
        &mut self,
        members: Vec<(String, Value)>,
        line: u64,
    ) -> Result<Result<Vec<Cell>, String>> {
        let mut cells = vec![None; self.headers.len()];
        for (key, value) in members {
            let position = self.position(&key, line)?;
            cells.resize(self.headers.len(), None);
            if cells[position].replace(cell(value)).is_some() {
                return Ok(Err(format!("the object has the key {} twice", shown(&key))));
            }
        }
        Ok(Ok(cells.into_iter().map(|it| it.unwrap_or(Cell::NULL)).collect()))
    }
}

impl Reader for Objects {
    fn next(&mut self) -> Result<Option<Record>> {
        let next = if self.is_line_based { self.next_line()? } else { self.next_braces()? };
        let Some((line, raw)) = next else { return Ok(None) };
        let cells = match members(&raw) {
            Ok(members) => self.cells(members, line)?,
            // The position is relative to the record, whose line the rejects file gives.
            Err(error) => Err(format!("invalid JSON: {error}").replace(" at line 1 ", " at ")),
        };
        Ok(Some(Record { line, raw, cells }))
    }

    fn headers(&self) -> &[Header] {
        &self.headers
    }
}

/// Converts a value. Numbers keep all of their digits.
pub fn cell(value: Value) -> Cell {
    let (kind, text) = match value {
        Value::Null => return Cell::NULL,
        Value::String(text) => (Kind::String, text),
        Value::Bool(value) => (Kind::Bool, value.to_string()),
        Value::Number(value) => (Kind::Number, value.to_string()),
        nested => (Kind::Json, nested.to_string()),
    };
    Cell { kind, text }
}

/// Parses an object, keeping repeated keys. The parser refuses more than 127 levels of nesting.
fn members(raw: &[u8]) -> serde_json::Result<Vec<(String, Value)>> {
    struct Members;
    impl<'de> Visitor<'de> for Members {
        type Value = Vec<(String, Value)>;

        fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    let mut parser = serde_json::Deserializer::from_slice(raw);
    let members = parser.deserialize_map(Members)?;
    parser.end().map(|()| members)
}
