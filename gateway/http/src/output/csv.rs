//! Writes a result as CSV with a header, as `COPY ... (FORMAT csv, HEADER)` does.

use cortex_shard_api::SqlType;

use super::sink::{Column, Output};
use crate::reply::Failure;

pub(super) struct Csv {
    escapes_formulas: bool,
    /// For each column, whether a leading sign belongs to a number. Empty for the header.
    is_number: Vec<bool>,
}

impl Csv {
    pub fn new(escapes_formulas: bool) -> Csv {
        Csv { escapes_formulas, is_number: Vec::new() }
    }
}

/// Returns true if a spreadsheet may evaluate the text. Some remove leading whitespace first.
fn is_formula(text: &[u8]) -> bool {
    matches!(text.first(), Some(b'\t' | b'\r'))
        || matches!(text.trim_ascii_start().first(), Some(b'=' | b'+' | b'-' | b'@'))
}

impl Output for Csv {
    fn begin_rows(&mut self, out: &mut Vec<u8>, columns: Vec<Column>) -> Result<(), Failure> {
        self.row(out, &columns.iter().map(|it| Some(it.name.as_bytes())).collect::<Vec<_>>())?;
        let is_number = |ty: SqlType| ty.is_number() || ty == SqlType::Money;
        self.is_number = columns.iter().map(|it| it.ty.is_some_and(is_number)).collect();
        Ok(())
    }

    fn row(&mut self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) -> Result<(), Failure> {
        // Spreadsheets may also begin a cell after a semicolon or a tab.
        let special: &[u8] = if self.escapes_formulas { b",\"\r\n;\t" } else { b",\"\r\n" };
        for (position, value) in values.iter().enumerate() {
            out.extend((position > 0).then_some(b','));
            let is_escaped = self.escapes_formulas
                && self.is_number.get(position) != Some(&true)
                && value.is_some_and(is_formula);
            match value {
                None => {}
                // Quotes distinguish the empty string from NULL.
                Some(value)
                    if is_escaped
                        || matches!(*value, b"" | br"\.")
                        || value.iter().any(|it| special.contains(it)) =>
                {
                    out.push(b'"');
                    out.extend(is_escaped.then_some(b'\''));
                    for byte in *value {
                        out.extend(std::iter::repeat_n(byte, if *byte == b'"' { 2 } else { 1 }));
                    }
                    out.push(b'"');
                }
                Some(value) => out.extend_from_slice(value),
            }
        }
        out.push(b'\n');
        Ok(())
    }
}
