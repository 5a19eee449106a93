//! Writes a result as CSV with a header, as `COPY ... (FORMAT csv, HEADER)` does.

use super::sink::{Column, Output};
use crate::http::reply::Failure;

pub(super) struct Csv;

impl Output for Csv {
    fn begin_rows(&mut self, out: &mut Vec<u8>, columns: Vec<Column>) -> Result<(), Failure> {
        self.row(out, &columns.iter().map(|it| Some(it.name.as_bytes())).collect::<Vec<_>>())
    }

    fn row(&mut self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) -> Result<(), Failure> {
        for (position, value) in values.iter().enumerate() {
            out.extend((position > 0).then_some(b','));
            match value {
                None => {}
                // Quotes distinguish the empty string from NULL.
                Some(value)
                    if matches!(*value, b"" | br"\.")
                        || value.iter().any(|it| b",\"\r\n".contains(it)) =>
                {
                    out.push(b'"');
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
