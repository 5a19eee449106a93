//! Converts the scripts and data files that a client sends to UTF-8.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

const BUFFER_BYTES: usize = 64 << 10;

/// Replaces bytes that the encoding does not define. It is invalid in UTF-8, so its record is
/// rejected instead of being stored with a replacement character.
const INVALID: u8 = 0xff;

/// A reader of UTF-8 without a byte order mark.
pub struct Decoded<R> {
    bytes: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    text: io::Cursor<Vec<u8>>,
}

impl<R> Decoded<R> {
    pub fn new(bytes: R, encoding: &'static Encoding) -> Decoded<R> {
        let decoder = Some(encoding.new_decoder_with_bom_removal());
        Decoded { bytes, decoder, text: io::Cursor::default() }
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty() {
            let Some(decoder) = &mut self.decoder else { return Ok(0) };
            let bytes = self.bytes.fill_buf()?;
            let is_last = bytes.is_empty();
            let text = self.text.get_mut();
            text.resize(BUFFER_BYTES, 0);
            let (result, n_read, n_written) =
                decoder.decode_to_utf8_without_replacement(bytes, text, is_last);
            text.truncate(n_written);
            match result {
                DecoderResult::Malformed(..) => text.push(INVALID),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                _ => {}
            }
            self.bytes.consume(n_read);
            self.text.set_position(0);
        }
        self.text.read(buffer)
    }
}
