//! The interface of a type whose formats are all in one module.

use super::Datum;
use crate::{error::ValueError, types::SqlType};

/// The formats of a type, or of closely related types.
///
/// A value is a `Datum::Text` that holds its canonical output, so rows, Arrow batches and text
/// output treat it as text. `modules::of` registers an implementation.
pub(crate) trait TypeModule {
    /// Converts user input to the canonical text.
    fn parse(&self, ty: SqlType, text: &str) -> Result<Datum, ValueError>;

    /// Appends the binary format of the wire protocol.
    fn encode_binary(&self, ty: SqlType, value: &str, out: &mut Vec<u8>);

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError>;

    /// Appends bytes that sort as the values do. No key may be a prefix of another.
    fn encode_key(&self, value: &str, out: &mut Vec<u8>);

    /// Returns the length of the key that `bytes` start with. `flip` is 0xff if the key is
    /// descending and its bytes are inverted, and 0 otherwise.
    fn key_len(&self, ty: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError>;

    /// Decodes one whole ascending key.
    fn decode_key(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError>;
}
