//! Converts the input of COPY FROM from the client encoding to UTF-8.
//!
//! Files often come from spreadsheets and from Windows, so the first bytes are inspected. A UTF-8
//! byte-order mark is skipped. UTF-16 is detected and rejected with a specific error instead of
//! being misread.

use std::{borrow::Cow, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::encoding::Encoding;

use super::CopyTarget;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// Decodes a stream that may be split at any byte.
#[derive(Debug)]
pub struct CopyInput {
    encoding: Encoding,
    target: Arc<CopyTarget>,
    /// True until the first bytes have been decoded.
    at_start: bool,
    /// An incomplete character, or the first bytes of the data, buffered until the rest arrives.
    kept: Vec<u8>,
    /// Number of lines converted so far.
    lines: u64,
}

/// Decoded text, and the error that follows it, if any.
type Decoded<'a> = (Cow<'a, [u8]>, Option<PgError>);

impl CopyInput {
    pub fn new(encoding: Encoding, target: Arc<CopyTarget>) -> CopyInput {
        CopyInput { encoding, target, at_start: true, kept: Vec::new(), lines: 0 }
    }

    pub fn push<'a>(&mut self, bytes: &'a [u8]) -> Decoded<'a> {
        if !self.at_start && self.kept.is_empty() {
            return self.decode(Cow::Borrowed(bytes));
        }
        let mut all = std::mem::take(&mut self.kept);
        all.extend_from_slice(bytes);
        if self.at_start && all.len() < UTF8_MARK.len() {
            self.kept = all;
            return (Cow::Borrowed(&[]), None);
        }
        if let Err(error) = self.begin(&mut all) {
            return (Cow::Borrowed(&[]), Some(error));
        }
        self.decode(Cow::Owned(all))
    }

    /// Decodes the buffered bytes at the end of the data.
    pub fn finish(&mut self) -> Decoded<'static> {
        let mut rest = std::mem::take(&mut self.kept);
        if let Err(error) = self.begin(&mut rest) {
            return (Cow::Borrowed(&[]), Some(error));
        }
        match self.encoding.is_foreign() {
            true => self.convert(&rest),
            false => (Cow::Owned(rest), None),
        }
    }

    /// Inspects the first bytes of the data.
    fn begin(&mut self, bytes: &mut Vec<u8>) -> Result<(), PgError> {
        if !std::mem::replace(&mut self.at_start, false) {
            return Ok(());
        }
        // Valid text has no zero bytes, but ASCII in UTF-16 has one in every second byte.
        let is_utf16 = match bytes[..] {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
            [first, second, ..] => (first == 0) != (second == 0),
            _ => false,
        };
        if is_utf16 {
            let (code, message) = (
                SqlState::CHARACTER_NOT_IN_REPERTOIRE,
                "the data is in UTF-16, which COPY does not read",
            );
            return Err(PgError::new(code, message)
                .with_hint(
                    "Save the file as UTF-8 (in Excel: \"CSV UTF-8\"), or convert it: \
                     iconv -f UTF-16 -t UTF-8 FILE.",
                )
                .with_context(self.target.at_line(1)));
        }
        if !bytes.starts_with(UTF8_MARK) {
            return Ok(());
        }
        if self.encoding.is_foreign() {
            let name = self.encoding.name();
            return Err(PgError::new(
                SqlState::CHARACTER_NOT_IN_REPERTOIRE,
                format!("the data is marked as UTF-8 and would be read as {name}"),
            )
            .with_hint("Specify the encoding: COPY ... WITH (ENCODING 'UTF8').")
            .with_context(self.target.at_line(1)));
        }
        bytes.drain(..UTF8_MARK.len());
        Ok(())
    }

    fn decode<'a>(&mut self, bytes: Cow<'a, [u8]>) -> Decoded<'a> {
        if !self.encoding.is_foreign() {
            return (bytes, None);
        }
        let (whole, rest) = bytes.split_at(self.encoding.whole_characters(&bytes));
        self.kept = rest.to_vec();
        self.convert(whole)
    }

    /// Converts line by line, so that an error can report its line number.
    fn convert(&mut self, bytes: &[u8]) -> Decoded<'static> {
        let mut text = Vec::with_capacity(bytes.len());
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            match self.encoding.decode(line) {
                Ok(line) => text.extend_from_slice(line.as_bytes()),
                Err(error) => {
                    let error = PgError::from(error);
                    let context = self.target.at_line(self.lines + 1);
                    return (Cow::Owned(text), Some(error.with_context(context)));
                }
            }
            self.lines += u64::from(line.ends_with(b"\n"));
        }
        (Cow::Owned(text), None)
    }
}
