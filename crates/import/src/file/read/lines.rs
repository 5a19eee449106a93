//! Splits text into numbered lines that end with LF, CRLF or CR.

use std::io::{BufRead, BufReader};

use anyhow::{Result, ensure};

use super::{RECORD_BYTES_MAX, input::Bytes};

const BUFFER_BYTES: usize = 64 << 10;

pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub struct Lines {
    bytes: BufReader<Bytes>,
    /// The number of the line that the next byte belongs to.
    pub number: u64,
}

impl Lines {
    pub fn new(bytes: Bytes) -> Lines {
        Lines { bytes: BufReader::with_capacity(BUFFER_BYTES, bytes), number: 1 }
    }

    /// Appends the next line with its line break. Returns false at the end of the file.
    pub fn append(&mut self, out: &mut Vec<u8>) -> Result<bool> {
        let start = out.len();
        loop {
            let bytes = self.bytes.fill_buf()?;
            let end = memchr::memchr2(b'\n', b'\r', bytes);
            let n = end.map_or(bytes.len(), |at| at + 1);
            out.extend_from_slice(&bytes[..n]);
            self.bytes.consume(n);
            ensure!(
                out.len() - start <= RECORD_BYTES_MAX,
                "line {} is longer than {} MB",
                self.number,
                RECORD_BYTES_MAX >> 20
            );
            if end.is_some() || n == 0 {
                break;
            }
        }
        if out[start..].ends_with(b"\r") && self.peek()? == Some(b'\n') {
            out.push(b'\n');
            self.bytes.consume(1);
        }
        if self.number == 1 && out[start..].starts_with(BYTE_ORDER_MARK) {
            out.drain(start..start + BYTE_ORDER_MARK.len());
        }
        self.number += 1;
        Ok(out.len() > start)
    }

    /// Skips the lines before line `number`.
    pub fn skip_to(&mut self, number: u64) -> Result<()> {
        while self.number < number && self.append(&mut Vec::new())? {}
        Ok(())
    }

    pub fn peek(&mut self) -> Result<Option<u8>> {
        Ok(self.bytes.fill_buf()?.first().copied())
    }

    /// Returns the next byte.
    pub fn byte(&mut self) -> Result<Option<u8>> {
        let Some(byte) = self.peek()? else { return Ok(None) };
        self.bytes.consume(1);
        if byte == b'\n' || (byte == b'\r' && self.peek()? != Some(b'\n')) {
            self.number += 1;
        }
        Ok(Some(byte))
    }

    /// Returns the bytes that are buffered, without consuming them.
    pub fn buffered(&mut self) -> Result<&[u8]> {
        Ok(self.bytes.fill_buf()?)
    }
}

/// Returns a line without its line break.
pub fn content(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}
