//! Writes results as one JSON document, or as one JSON object per line.

use std::collections::{HashMap, HashSet};

use cortex_shard_api::SqlType;
use serde_json::{Value, json};

use super::sink::{Column, Output};
use crate::{
    reply::{Failure, Message},
    request::RowMode,
    values::{write_json, write_json_string},
};

/// Notices that a document keeps until its end. NDJSON has no limit.
const NOTICES_MAX: usize = 1000;

/// Writes the rows of one result.
struct RowWriter {
    mode: RowMode,
    /// The key and the type of each column.
    columns: Vec<(String, Option<SqlType>)>,
}

impl RowWriter {
    /// Begins a result, and returns the description of its columns.
    fn begin(&mut self, columns: Vec<Column>) -> Value {
        // A parser would keep only one of two equal keys, so a repeated name gets a number.
        let mut taken: HashSet<String> = columns.iter().map(|it| it.name.clone()).collect();
        let mut numbers = HashMap::<&str, usize>::new();
        self.columns.clear();
        for column in &columns {
            let (number, mut key) = (numbers.entry(&column.name).or_default(), column.name.clone());
            *number += 1;
            while *number > 1 && self.mode == RowMode::Object && !taken.insert(key.clone()) {
                key = format!("{}_{number}", column.name);
                *number += 1;
            }
            self.columns.push((key, column.ty));
        }
        let described = columns.iter().zip(&self.columns).map(
            |(it, (key, _))| json!({ "name": key, "type": it.type_name(), "type_oid": it.oid }),
        );
        described.collect()
    }

    fn write(&self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) {
        let is_object = self.mode == RowMode::Object;
        out.push(if is_object { b'{' } else { b'[' });
        for (position, ((key, ty), value)) in self.columns.iter().zip(values).enumerate() {
            out.extend((position > 0).then_some(b','));
            if is_object {
                write_json_string(out, key);
                out.push(b':');
            }
            match value {
                Some(value) => write_json(out, *ty, &String::from_utf8_lossy(value)),
                None => out.extend_from_slice(b"null"),
            }
        }
        out.push(if is_object { b'}' } else { b']' });
    }
}

/// Returns the members `command` and `row_count` for a tag such as `INSERT 0 5`.
fn completion(tag: &str) -> String {
    let count = tag.rsplit(' ').next().and_then(|it| it.parse::<u64>().ok());
    let command = tag.trim_end_matches(|it: char| it.is_ascii_digit() || it == ' ');
    format!(r#""command":{},"row_count":{}"#, json!(command), json!(count))
}

fn append(out: &mut Vec<u8>, text: impl AsRef<str>) {
    out.extend_from_slice(text.as_ref().as_bytes());
}

/// The format `application/json`.
pub(super) struct Document {
    rows: RowWriter,
    has_results: bool,
    /// The number of rows so far, while the array `rows` is open.
    n_rows: Option<u64>,
    notices: Vec<Message>,
}

impl Document {
    pub fn new(mode: RowMode) -> Document {
        Document {
            rows: RowWriter { mode, columns: Vec::new() },
            has_results: false,
            n_rows: None,
            notices: Vec::new(),
        }
    }

    fn begin_result(&mut self, out: &mut Vec<u8>) {
        append(
            out,
            if std::mem::replace(&mut self.has_results, true) { ",{" } else { r#"{"results":[{"# },
        );
    }

    /// Writes everything but the last brace.
    fn close(&mut self, out: &mut Vec<u8>) {
        append(out, if self.n_rows.take().is_some() { "]}" } else { "" });
        append(out, if self.has_results { "" } else { r#"{"results":["# });
        append(out, format!(r#"],"notices":{}"#, json!(self.notices)));
    }
}

impl Output for Document {
    fn holds_many_results(&self) -> bool {
        true
    }

    fn begin_rows(&mut self, out: &mut Vec<u8>, columns: Vec<Column>) -> Result<(), Failure> {
        self.begin_result(out);
        append(out, format!(r#""columns":{},"rows":["#, self.rows.begin(columns)));
        self.n_rows = Some(0);
        Ok(())
    }

    fn row(&mut self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) -> Result<(), Failure> {
        let n_rows = self.n_rows.get_or_insert(0);
        out.extend((*n_rows > 0).then_some(b','));
        *n_rows += 1;
        self.rows.write(out, values);
        Ok(())
    }

    fn complete(&mut self, out: &mut Vec<u8>, tag: &str) {
        match self.n_rows.take() {
            Some(_) => append(out, "],"),
            None => self.begin_result(out),
        }
        append(out, completion(tag) + "}");
    }

    fn notice(&mut self, _: &mut Vec<u8>, notice: Message) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), Failure> {
        self.close(out);
        append(out, "}\n");
        Ok(())
    }

    fn fail(&mut self, out: &mut Vec<u8>, failure: &Failure) -> bool {
        self.close(out);
        append(out, format!(",\"error\":{}}}\n", json!(failure)));
        true
    }
}

/// The format `application/x-ndjson`. Its last line is always the status.
pub(super) struct Lines(RowWriter);

impl Lines {
    pub fn new(mode: RowMode) -> Lines {
        Lines(RowWriter { mode, columns: Vec::new() })
    }
}

fn line(out: &mut Vec<u8>, value: &Value) {
    append(out, format!("{value}\n"));
}

impl Output for Lines {
    fn holds_many_results(&self) -> bool {
        true
    }

    fn begin_rows(&mut self, out: &mut Vec<u8>, columns: Vec<Column>) -> Result<(), Failure> {
        line(out, &json!({ "columns": self.0.begin(columns) }));
        Ok(())
    }

    fn row(&mut self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) -> Result<(), Failure> {
        append(out, r#"{"row":"#);
        self.0.write(out, values);
        append(out, "}\n");
        Ok(())
    }

    fn complete(&mut self, out: &mut Vec<u8>, tag: &str) {
        append(out, format!("{{{}}}\n", completion(tag)));
    }

    fn notice(&mut self, out: &mut Vec<u8>, notice: Message) {
        line(out, &json!({ "notice": notice }));
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), Failure> {
        line(out, &json!({ "status": "ok" }));
        Ok(())
    }

    fn fail(&mut self, out: &mut Vec<u8>, failure: &Failure) -> bool {
        line(out, &json!({ "status": "error", "error": failure }));
        true
    }
}
