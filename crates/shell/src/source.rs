//! Reads the lines of a script or a data file, in UTF-8 or UTF-16.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Cursor, Read},
    path::Path,
};

use cortex_pg_client::Decoded;
use cortexql::limits::TEXT_BYTES_MAX;
use encoding_rs::{Encoding, UTF_8};

use crate::failure::{Result, invalid};

/// A provider of statements and of the COPY data between them.
pub(crate) trait Lines {
    /// Returns the next line of COPY data with its line break, or `None` at the end.
    fn data_line(&mut self) -> Result<Option<Vec<u8>>>;

    /// Returns true if a user has yet to type the next line.
    fn is_typed(&self) -> bool;

    /// Drops the input that was typed ahead, or pasted without the marks of a bracketed paste.
    fn discard_typed(&mut self) -> Result<()>;

    /// Returns true if the lines are converted from UTF-16.
    fn is_utf16(&self) -> bool;

    /// Returns the number of lines that have been read from a script.
    fn n_lines(&self) -> usize;
}

pub(crate) struct Source {
    pub name: String,
    /// The number of lines that have been read.
    pub n_lines: usize,
    reader: Box<dyn BufRead>,
    /// False until the first read, because an unused standard input must not block.
    is_decoded: bool,
    is_utf16: bool,
}

impl Source {
    pub fn new(name: &str, reader: impl Read + 'static) -> Source {
        let reader = Box::new(BufReader::new(reader));
        Source { name: name.to_owned(), n_lines: 0, reader, is_decoded: false, is_utf16: false }
    }

    pub fn open(path: &Path) -> Result<Source> {
        let name = path.display().to_string();
        match File::open(path) {
            Ok(file) => Ok(Source::new(&name, file)),
            Err(error) => invalid(format!("could not open \"{name}\": {error}")),
        }
    }

    /// Removes a byte order mark, and chooses the encoding by it.
    fn decode(&mut self) -> io::Result<()> {
        let mut reader = std::mem::replace(&mut self.reader, Box::new(io::empty()));
        let mut head = Vec::new();
        // A pipe can deliver the mark in pieces, or pause after a first line that is shorter.
        reader.by_ref().take(3).read_until(b'\n', &mut head)?;
        let mark = Encoding::for_bom(&head);
        self.is_utf16 = mark.is_some_and(|it| it.0 != UTF_8);
        let mut head = Cursor::new(head);
        self.reader = match mark {
            Some((encoding, _)) if self.is_utf16 => {
                Box::new(BufReader::new(Decoded::new(head.chain(reader), encoding)))
            }
            _ => {
                head.consume(mark.map_or(0, |it| it.1));
                Box::new(head.chain(reader))
            }
        };
        Ok(())
    }

    /// Returns the next line. A line above the limit on statements comes in several parts.
    fn read_line(&mut self) -> io::Result<Vec<u8>> {
        if !std::mem::replace(&mut self.is_decoded, true) {
            self.decode()?;
        }
        let mut line = Vec::new();
        self.reader.by_ref().take(TEXT_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
        self.n_lines += 1;
        Ok(line)
    }

    /// Returns the next line of statements with its line break, or `None` at the end.
    pub fn text_line(&mut self) -> Result<Option<String>> {
        let Some(line) = self.data_line()? else { return Ok(None) };
        let is_only_line = self.n_lines == 1 && !line.ends_with(b"\n");
        let cause = if line.contains(&0) {
            "has a zero byte; the file is binary, UTF-32, or UTF-16 without a byte order mark"
        } else if line.len() > TEXT_BYTES_MAX {
            "is longer than the limit on a statement"
        } else if is_only_line && line.trim_ascii_end().contains(&b'\r') {
            // A backslash command would hide the rest of the file.
            "ends with a carriage return alone; save the file with LF or CRLF line endings"
        } else if let Ok(line) = String::from_utf8(line) {
            return Ok(Some(line));
        } else if self.is_utf16 {
            "is not valid UTF-16, although the file begins as UTF-16"
        } else {
            "is not valid UTF-8; convert the file with iconv, and remove any SET client_encoding"
        };
        invalid(format!("could not read \"{}\": line {} {cause}", self.name, self.n_lines))
    }
}

impl Lines for Source {
    fn data_line(&mut self) -> Result<Option<Vec<u8>>> {
        match self.read_line() {
            Ok(line) => Ok(Some(line).filter(|line| !line.is_empty())),
            Err(error) => invalid(format!("could not read \"{}\": {error}", self.name)),
        }
    }

    fn is_typed(&self) -> bool {
        false
    }

    fn discard_typed(&mut self) -> Result<()> {
        Ok(())
    }

    fn is_utf16(&self) -> bool {
        self.is_utf16
    }

    fn n_lines(&self) -> usize {
        self.n_lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: impl Into<Vec<u8>>) -> Result<Vec<String>, String> {
        let mut source = Source::new("a.sql", Cursor::new(bytes.into()));
        let lines: Result<_> = std::iter::from_fn(|| source.text_line().transpose()).collect();
        lines.map_err(|failure| failure.message().expect("a message"))
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let text = "\u{feff}\nGET '𝄞ਊ';\r\nb";
        for bytes in [text.into(), utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)] {
            assert_eq!(lines(bytes).expect("lines"), ["\n", "GET '𝄞ਊ';\r\n", "b"]);
        }
        assert_eq!(lines("a").expect("lines"), ["a"]);
        assert_eq!(lines(""), Ok(Vec::new()));
    }

    #[test]
    fn unreadable_file_fails_with_the_cause() {
        for (bytes, cause) in [
            (b"a\nZ\xfcrich".to_vec(), "line 2 is not valid UTF-8"),
            (utf16("SELECT 1", u16::to_le_bytes), "UTF-16 without a byte order mark"),
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), "UTF-32"),
            (b"\xff\xfea\0b".to_vec(), "not valid UTF-16"),
            (b"\xff\xfe\0\xd8a\0".to_vec(), "not valid UTF-16"),
            (b"-- a\rSELECT 1;\r".to_vec(), "carriage return"),
        ] {
            let message = lines(bytes).expect_err(cause);
            assert!(message.contains(cause), "{message}");
        }
    }
}
