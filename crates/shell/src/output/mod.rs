//! Writes results to standard output, and messages to standard error.

mod csv;
mod escape;
mod json;
mod table;

use std::{
    borrow::Cow,
    io::{self, BufWriter, IsTerminal, Write},
};

use bytes::Bytes;

pub(crate) use self::escape::printable;
use self::{json::Json, table::Table};
use crate::failure::{Failure, Result};

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(crate) enum Format {
    Table,
    Csv,
    Json,
}

/// The class of a column's type, which decides its alignment and its JSON form.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Number,
    Boolean,
    Json,
    Text,
    /// Any type, from a BINARY cursor.
    Binary,
}

pub(crate) struct Column {
    name: String,
    kind: Kind,
}

/// Returns the text of a value, which is empty for NULL.
pub(crate) fn text_at(row: &Row, index: usize) -> String {
    let value = row.get(index).and_then(Option::as_deref);
    String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
}

/// The values of a row as the server has sent them. `None` is NULL.
pub(crate) type Row = Vec<Option<Bytes>>;

impl Column {
    pub fn new(name: String, type_oid: u32, is_binary: bool) -> Column {
        let kind = match type_oid {
            _ if is_binary => Kind::Binary,
            16 => Kind::Boolean,
            // int8, int2, int4, oid, xid, cid, float4, float8, numeric and xid8.
            20 | 21 | 23 | 26 | 28 | 29 | 700 | 701 | 1700 | 5069 => Kind::Number,
            // json and jsonb.
            114 | 3802 => Kind::Json,
            _ => Kind::Text,
        };
        Column { name, kind }
    }

    fn text<'a>(&self, value: &'a [u8]) -> Cow<'a, str> {
        match self.kind {
            Kind::Binary => {
                value.iter().fold(r"\x".to_owned(), |hex, it| hex + &format!("{it:02x}")).into()
            }
            _ => String::from_utf8_lossy(value),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Style {
    pub format: Format,
    /// True if a table shows one column per line (`\x`).
    pub is_expanded: bool,
    pub is_tuples_only: bool,
}

/// A result whose rows are arriving.
enum Rows {
    Table(Table),
    Csv(Vec<Column>),
    Json(Json),
}

pub(crate) struct Output {
    pub style: Style,
    /// True if a table that is wider than the terminal is expanded (`\x auto`).
    pub is_auto_expanded: bool,
    /// The positions of the columns that the current result shows as UTF-8.
    decoded_columns: Vec<usize>,
    writer: Box<dyn Write>,
    is_terminal: bool,
    rows: Option<Rows>,
}

/// Prints a message to standard error. Unlike `eprintln!`, it does not panic on a closed pipe.
pub(crate) fn say(message: &str) {
    let _ = io::stderr().write_all(format!("{}\n", printable(message)).as_bytes());
}

impl Output {
    pub fn standard(style: Style) -> Output {
        let (writer, is_terminal) = (BufWriter::new(io::stdout()), io::stdout().is_terminal());
        Output {
            style,
            is_auto_expanded: false,
            decoded_columns: Vec::new(),
            writer: Box::new(writer),
            is_terminal,
            rows: None,
        }
    }

    /// Writes bytes unchanged to a file or a pipe, and as printable text to a terminal.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = match self.is_terminal {
            true => self.writer.write_all(printable(&String::from_utf8_lossy(bytes)).as_bytes()),
            false => self.writer.write_all(bytes),
        };
        written.map_err(Failure::Output)
    }

    pub fn line(&mut self, text: &str) -> Result<()> {
        self.write(format!("{text}\n").as_bytes())
    }

    /// Writes a line that is not data. With CSV or JSON, it goes to standard error.
    pub fn status(&mut self, text: &str) -> Result<()> {
        match self.style.format {
            Format::Table => self.line(text),
            Format::Csv | Format::Json => self.message(text),
        }
    }

    /// Writes a line to standard error, after the output that precedes it.
    pub fn message(&mut self, text: &str) -> Result<()> {
        self.flush()?;
        say(text);
        Ok(())
    }

    pub fn flush(&mut self) -> Result<()> {
        self.writer.flush().map_err(Failure::Output)
    }

    pub fn begin_rows(&mut self, columns: Vec<Column>) -> Result<()> {
        // CSV has the bytes of the server.
        let is_decoded =
            |n: &usize| self.style.format != Format::Csv && columns[*n].kind != Kind::Binary;
        self.decoded_columns = (0..columns.len()).filter(is_decoded).collect();
        self.rows = Some(match self.style.format {
            Format::Table => {
                Rows::Table(Table::new(columns, self.style).expanded_above(self.width_max()))
            }
            Format::Json => Rows::Json(Json::new(columns)),
            Format::Csv => {
                if !self.style.is_tuples_only {
                    self.write(&csv::header(&columns))?;
                }
                Rows::Csv(columns)
            }
        });
        Ok(())
    }

    /// Returns the width above which a table is expanded.
    fn width_max(&self) -> Option<usize> {
        let size = self.is_auto_expanded.then(|| rustix::termios::tcgetwinsize(io::stdout()))?;
        size.ok().map(|it| usize::from(it.ws_col)).filter(|width| *width > 0)
    }

    /// Returns true if `row` would replace bytes of a value, because they are not UTF-8.
    pub fn would_garble(&self, row: &Row) -> bool {
        let mut values = self.decoded_columns.iter().filter_map(|n| row.get(*n)?.as_deref());
        self.rows.is_some() && values.any(|it| str::from_utf8(it).is_err())
    }

    pub fn row(&mut self, row: &Row) -> Result<()> {
        let bytes = match &mut self.rows {
            Some(Rows::Table(table)) => table.row(row).into_bytes(),
            Some(Rows::Csv(columns)) => csv::row(columns, row),
            Some(Rows::Json(json)) => json.row(row).into_bytes(),
            None => return Ok(()),
        };
        self.write(&bytes)
    }

    /// Ends the result, if there is one. Returns true if there was.
    pub fn end_rows(&mut self) -> Result<bool> {
        self.end_rows_with(None)
    }

    /// Like `end_rows`, but a table ends with `footer` instead of its row count.
    pub fn end_rows_with(&mut self, footer: Option<&str>) -> Result<bool> {
        let text = match self.rows.take() {
            Some(Rows::Table(table)) => table.end(footer),
            Some(Rows::Csv(_)) => String::new(),
            Some(Rows::Json(json)) => json.end(),
            None => return Ok(false),
        };
        self.write(text.as_bytes()).map(|()| true)
    }

    /// Drops an incomplete result. A JSON array stays unclosed, so that no reader accepts it.
    pub fn abandon_rows(&mut self) -> Result<()> {
        match self.rows.take() {
            Some(Rows::Json(json)) if json.has_rows() => self.write(b"\n"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod samples {
    use super::*;

    pub fn columns(columns: &[(&str, u32)]) -> Vec<Column> {
        columns.iter().map(|(name, oid)| Column::new((*name).into(), *oid, false)).collect()
    }

    /// Returns a row in which `NULL` stands for NULL.
    pub fn row(values: &[&str]) -> Row {
        values.iter().map(|it| (*it != "NULL").then(|| it.to_string().into())).collect()
    }
}
