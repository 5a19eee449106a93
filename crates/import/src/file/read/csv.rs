//! Splits CSV text into rows of fields.
//!
//! The `csv` crate does not report whether a field was quoted, which distinguishes NULL from the
//! empty string. It also accepts misplaced quotation marks, which would change values silently.

use std::ops::Range;

use anyhow::{Result, ensure};

use super::{
    COLUMNS_MAX, RECORD_BYTES_MAX,
    lines::{Lines, content},
};

#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    pub delimiter: u8,
    pub has_quotes: bool,
}

#[derive(Debug)]
pub struct Field {
    pub text: String,
    pub is_quoted: bool,
}

impl Field {
    pub fn is_blank(&self) -> bool {
        self.text.trim().is_empty()
    }
}

#[derive(Debug)]
pub struct Row {
    pub line: u64,
    pub raw: Vec<u8>,
    pub fields: Result<Vec<Field>, String>,
}

impl Row {
    /// Returns the fields, or none if the row is malformed.
    pub fn fields(&self) -> &[Field] {
        self.fields.as_deref().unwrap_or_default()
    }

    /// True if the row has only delimiters and whitespace.
    pub fn is_empty(&self) -> bool {
        self.fields.is_ok() && self.fields().iter().all(|it| !it.is_quoted && it.is_blank())
    }
}

impl Dialect {
    /// Reads the next row, which has several lines if a quoted field contains line breaks.
    pub fn read(self, lines: &mut Lines) -> Result<Option<Row>> {
        let (line, mut raw) = (lines.number, Vec::new());
        if !lines.append(&mut raw)? {
            return Ok(None);
        }
        let (mut spans, mut problem, mut at) = (Vec::new(), None, 0);
        loop {
            let opening = self.skip_spaces(&raw, at);
            let is_quoted = self.has_quotes && raw.get(opening) == Some(&b'"');
            let mut quoted = None;
            if is_quoted {
                let closing = closing_quote(lines, &mut raw, opening + 1, line)?;
                quoted = Some(opening + 1..closing);
                at = self.skip_spaces(&raw, closing + 1);
            }
            let rest = content(&raw[at..]);
            let delimiter = memchr::memchr(self.delimiter, rest);
            let end = at + delimiter.unwrap_or(rest.len());
            if is_quoted && end > at {
                problem = Some(
                    "text follows a closing quotation mark; if the file does not quote its \
                     fields, use --no-quotes"
                        .to_owned(),
                );
            }
            if spans.len() < COLUMNS_MAX {
                spans.push((quoted.unwrap_or(at..end), is_quoted));
            } else if problem.is_none() {
                problem = Some(format!("the row has more than {COLUMNS_MAX} fields"));
            }
            if delimiter.is_none() {
                raw.truncate(end);
                break;
            }
            at = end + 1;
        }
        let fields = problem.map_or_else(|| fields(&raw, spans), Err);
        Ok(Some(Row { line, raw, fields }))
    }

    fn skip_spaces(self, raw: &[u8], from: usize) -> usize {
        from + raw[from..].iter().take_while(|it| **it == b' ' && self.delimiter != b' ').count()
    }
}

/// Returns the position of the quotation mark that ends a field, and reads more lines if necessary.
fn closing_quote(lines: &mut Lines, raw: &mut Vec<u8>, mut at: usize, line: u64) -> Result<usize> {
    loop {
        match memchr::memchr(b'"', &raw[at..]).map(|found| at + found) {
            Some(quote) if raw.get(quote + 1) == Some(&b'"') => at = quote + 2,
            Some(quote) => return Ok(quote),
            None => {
                at = raw.len();
                ensure!(
                    raw.len() <= RECORD_BYTES_MAX && lines.append(raw)?,
                    "a quotation mark in the row on line {line} is not closed within the file or \
                     within {} MB: correct the row, or use --no-quotes",
                    RECORD_BYTES_MAX >> 20
                );
            }
        }
    }
}

fn fields(raw: &[u8], spans: Vec<(Range<usize>, bool)>) -> Result<Vec<Field>, String> {
    let text = str::from_utf8(raw)
        .map_err(|_| "the row has bytes that are invalid in the file's encoding; see --encoding")?;
    let field = |(span, is_quoted): (Range<usize>, bool)| {
        let text = &text[span];
        Field { text: if is_quoted { text.replace("\"\"", "\"") } else { text.into() }, is_quoted }
    };
    Ok(spans.into_iter().map(field).collect())
}
