//! The second pass over a file: converts its records and groups them into batches.

use std::ops::Range;

use anyhow::{Result, ensure};
use bytes::Bytes;

use super::{
    convert::{Converter, push_row},
    ledger::Span,
    read::{Cell, Kind, Reader},
};

/// A batch is one transaction. These limits amortize its commit, and bound the memory and the work
/// of finding a bad row.
const BATCH_ROWS: usize = 10_000;
const BATCH_BYTES: usize = 4 << 20;

/// Estimates the number of batches, so that a small file opens no idle connections.
pub fn estimate_count(n_records: u64, n_bytes: u64) -> u64 {
    n_records.div_ceil(BATCH_ROWS as u64).max(n_bytes.div_ceil(BATCH_BYTES as u64))
}

pub struct Row {
    pub line: u64,
    /// The text for the rejects file. If it is empty, the COPY text is used.
    raw: Vec<u8>,
    /// The position in the batch's COPY text.
    bytes: Range<usize>,
}

pub struct Batch {
    /// The number of rows in earlier batches.
    start: u64,
    pub rows: Vec<Row>,
    text: Bytes,
}

impl Batch {
    /// Returns the COPY text of some rows.
    pub fn text(&self, rows: &Range<usize>) -> Bytes {
        self.text.slice(self.rows[rows.start].bytes.start..self.rows[rows.end - 1].bytes.end)
    }

    pub fn raw(&self, row: usize) -> &[u8] {
        let Row { raw, bytes, .. } = &self.rows[row];
        if raw.is_empty() { &self.text[bytes.start..bytes.end - 1] } else { raw }
    }

    pub fn span(&self, rows: &Range<usize>) -> Span {
        Span {
            rows: self.start + rows.start as u64..self.start + rows.end as u64,
            first_line: self.rows[rows.start].line,
            last_line: self.rows[rows.end - 1].line,
        }
    }
}

pub struct Batches {
    reader: Box<dyn Reader>,
    converters: Vec<Converter>,
    /// The records that the first pass counted and this pass has not read.
    n_left: u64,
    n_sent: u64,
}

impl Batches {
    pub fn new(reader: Box<dyn Reader>, converters: Vec<Converter>, n_records: u64) -> Batches {
        Batches { reader, converters, n_left: n_records, n_sent: 0 }
    }

    /// Returns the next batch, and calls `reject` with the line, reason and text of each bad row.
    pub fn next(
        &mut self,
        reject: impl Fn(u64, &str, &[u8]) -> Result<()>,
    ) -> Result<Option<Batch>> {
        let (mut rows, mut text, mut n_raw) = (Vec::new(), Vec::new(), 0);
        while rows.len() < BATCH_ROWS && text.len().max(n_raw) < BATCH_BYTES {
            let record = self.reader.next()?;
            ensure!(record.is_some() == (self.n_left > 0), "the file changed during the import");
            let Some(record) = record else { break };
            self.n_left -= 1;
            let (line, raw, start) = (record.line, record.raw, text.len());
            match record.cells.map(|cells| (push_row(&self.converters, &cells, &mut text), cells)) {
                Ok((Ok(()), _)) => {
                    n_raw += raw.len();
                    rows.push(Row { line, raw, bytes: start..text.len() });
                }
                Ok((Err(reason), cells)) if raw.is_empty() => {
                    reject(line, &reason, &joined(&cells))?
                }
                Ok((Err(reason), _)) | Err(reason) => reject(line, &reason, &raw)?,
            }
        }
        let start = self.n_sent;
        self.n_sent += rows.len() as u64;
        Ok((!rows.is_empty()).then(|| Batch { start, rows, text: text.into() }))
    }
}

/// Returns the values of a row that has no text of its own, in COPY's text format.
fn joined(cells: &[Cell]) -> Vec<u8> {
    let mut out = Vec::new();
    for cell in cells {
        match cell.kind {
            Kind::Null => out.extend_from_slice(b"\\N"),
            _ => crate::sql::push_copy_value(&mut out, &cell.text),
        }
        out.push(b'\t');
    }
    out.pop();
    out
}
