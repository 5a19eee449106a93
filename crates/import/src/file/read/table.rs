//! Reads the rows of a CSV file between its header and its footer.

use std::collections::VecDeque;

use anyhow::{Result, ensure};

use super::{
    Cell, Header, Kind, Reader, Record,
    csv::{Field, Row},
    layout::{Layout, is_value},
    lines::Lines,
};
use crate::{counted, sql::shown};

/// Labels of the row of totals that spreadsheets put below a table.
const TOTALS: [&str; 7] = ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale"];

pub struct Table {
    layout: Layout,
    lines: Lines,
    header: Option<Vec<u8>>,
    /// Rows that are read ahead, to recognize the end of the file.
    ahead: VecDeque<Row>,
    n_empty: u64,
}

impl Table {
    pub fn new(layout: Layout, mut lines: Lines) -> Result<Table> {
        lines.skip_to(layout.first_line)?;
        let mut table = Table { layout, lines, header: None, ahead: VecDeque::new(), n_empty: 0 };
        for _ in 0..table.layout.header_rows {
            let row = table.read()?;
            table.header = table.header.or(row.map(|it| it.raw));
        }
        Ok(table)
    }

    /// Returns the next row that is not empty.
    fn read(&mut self) -> Result<Option<Row>> {
        while let Some(row) = self.layout.dialect.read(&mut self.lines)? {
            ensure!(
                self.layout.trusts_quotes || !self.layout.hides_rows(&row),
                "a quoted field on line {} contains lines that look like rows: --no-quotes loads \
                 them as rows, and --quotes as one value",
                row.line
            );
            // DOS programs end a file with Ctrl-Z.
            if !row.is_empty() && row.raw != b"\x1a" {
                return Ok(Some(row));
            }
            self.n_empty += 1;
        }
        Ok(None)
    }
}

impl Reader for Table {
    fn next(&mut self) -> Result<Option<Record>> {
        let n_footer = usize::from(self.layout.footer_rows.unwrap_or(0));
        while self.ahead.len() < n_footer + 2
            && let Some(row) = self.read()?
        {
            self.ahead.push_back(row);
        }
        let is_data = self.ahead.len() > n_footer;
        let Some(row) = self.ahead.pop_front().filter(|_| is_data) else { return Ok(None) };
        ensure!(
            self.layout.footer_rows.is_some() || !self.ahead.is_empty() || !is_total(&row),
            "line {} ({}) looks like a total: --footer-rows 1 skips it, and --footer-rows 0 \
             loads it",
            row.line,
            shown(&String::from_utf8_lossy(&row.raw))
        );
        let cells = if self.layout.headers.len() > 1 && self.header.as_ref() == Some(&row.raw) {
            Err("the row repeats the header".to_owned())
        } else {
            row.fields.and_then(|fields| self.layout.cells(fields))
        };
        Ok(Some(Record { line: row.line, raw: row.raw, cells }))
    }

    fn headers(&self) -> &[Header] {
        &self.layout.headers
    }

    fn n_empty(&self) -> u64 {
        self.n_empty
    }
}

fn is_total(row: &Row) -> bool {
    let filled: Vec<&Field> = row.fields().iter().filter(|it| !it.is_blank()).collect();
    let [label, sums @ ..] = &filled[..] else { return false };
    let label = label.text.trim().trim_end_matches(':').to_lowercase();
    TOTALS.contains(&label.as_str()) && !sums.is_empty() && sums.iter().all(|it| is_value(it))
}

impl Layout {
    /// True if the row has several lines, and each would be a complete row without quoting.
    fn hides_rows(&self, row: &Row) -> bool {
        if self.headers.len() < 2 || memchr::memchr2(b'\n', b'\r', &row.raw).is_none() {
            return false;
        }
        let (text, delimiter) =
            (String::from_utf8_lossy(&row.raw), char::from(self.dialect.delimiter));
        let mut lines = text.split(['\n', '\r']).filter(|it| !it.is_empty());
        if lines.clone().any(|it| it.split(delimiter).count() != self.headers.len()) {
            return false;
        }
        // Prose contains commas and semicolons, so the lines must also have their numbers aligned.
        let values = |line: &str| -> Vec<bool> {
            line.split(delimiter)
                .map(|it| is_value(&Field { text: it.into(), is_quoted: false }))
                .collect()
        };
        let first = values(lines.next().unwrap_or_default());
        !",; ".contains(delimiter) || (first.contains(&true) && lines.all(|it| values(it) == first))
    }

    fn cells(&self, mut fields: Vec<Field>) -> Result<Vec<Cell>, String> {
        let (n, width) = (fields.len(), self.headers.len());
        // A delimiter at the end of the header or of the row adds no value.
        let is_complete = match fields.get(width..) {
            Some(extra) => extra.iter().all(Field::is_blank),
            None => self.header_rows > 0 && self.headers[n..].iter().all(|it| it.name.is_empty()),
        };
        if !is_complete {
            return Err(format!("the row has {}, not {width}", counted(n as u64, "field")));
        }
        fields.truncate(width);
        let cell = |Field { mut text, is_quoted }| {
            if self.is_padded && !is_quoted {
                text = text.trim_matches(' ').to_owned();
            }
            let is_null = !is_quoted && self.nulls.contains(&text);
            if is_null { Cell::NULL } else { Cell { kind: Kind::Field, text } }
        };
        Ok(fields.into_iter().map(cell).collect())
    }
}
