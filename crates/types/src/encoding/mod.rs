//! PostgreSQL's client encodings: their names, and conversion to and from UTF-8.
//!
//! All other modules use only UTF-8. Single-byte encodings use PostgreSQL's tables
//! (`single_byte.txt`), and multibyte encodings use the crate `encoding_rs`. SQL_ASCII performs no
//! conversion, and its input must be valid UTF-8. `cortex_wire` selects the encoding of a
//! session or a COPY.

use std::borrow::Cow;

use crate::{ValueError, ValueErrorKind};

mod multi_byte;

mod single_byte;

mod values;

pub use values::{TextConversion, convert_value};

/// An encoding, identified by its PostgreSQL encoding ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding(u8);

/// Encoding names by ID.
const NAMES: [&str; 42] = [
    "SQL_ASCII",
    "EUC_JP",
    "EUC_CN",
    "EUC_KR",
    "EUC_TW",
    "EUC_JIS_2004",
    "UTF8",
    "MULE_INTERNAL",
    "LATIN1",
    "LATIN2",
    "LATIN3",
    "LATIN4",
    "LATIN5",
    "LATIN6",
    "LATIN7",
    "LATIN8",
    "LATIN9",
    "LATIN10",
    "WIN1256",
    "WIN1258",
    "WIN866",
    "WIN874",
    "KOI8R",
    "WIN1251",
    "WIN1252",
    "ISO_8859_5",
    "ISO_8859_6",
    "ISO_8859_7",
    "ISO_8859_8",
    "WIN1250",
    "WIN1253",
    "WIN1254",
    "WIN1255",
    "WIN1257",
    "KOI8U",
    "SJIS",
    "BIG5",
    "GBK",
    "UHC",
    "GB18030",
    "JOHAB",
    "SHIFT_JIS_2004",
];

/// Aliases, reduced to letters and digits.
const ALIASES: &[(&str, &str)] = &[
    ("abc", "WIN1258"),
    ("alt", "WIN866"),
    ("iso88591", "LATIN1"),
    ("iso885910", "LATIN6"),
    ("iso885913", "LATIN7"),
    ("iso885914", "LATIN8"),
    ("iso885915", "LATIN9"),
    ("iso885916", "LATIN10"),
    ("iso88592", "LATIN2"),
    ("iso88593", "LATIN3"),
    ("iso88594", "LATIN4"),
    ("iso88599", "LATIN5"),
    ("koi8", "KOI8R"),
    ("mskanji", "SJIS"),
    ("shiftjis", "SJIS"),
    ("tcvn", "WIN1258"),
    ("tcvn5712", "WIN1258"),
    ("unicode", "UTF8"),
    ("vscii", "WIN1258"),
    ("win", "WIN1251"),
    ("win932", "SJIS"),
    ("win936", "GBK"),
    ("win949", "UHC"),
    ("win950", "BIG5"),
];

impl Encoding {
    pub const UTF8: Encoding = Encoding(6);
    pub const SQL_ASCII: Encoding = Encoding(0);

    /// Looks up an encoding by name or alias, ignoring case and punctuation (`iso-8859-1`,
    /// `'utf-8'`).
    pub fn by_name(name: &str) -> Option<Encoding> {
        let plain = |name: &str| -> String {
            name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_lowercase()
        };
        let wanted = plain(name);
        // `windows1252` is `win1252`.
        let wanted = match wanted.strip_prefix("windows") {
            Some(page) if !page.is_empty() => format!("win{page}"),
            _ => wanted,
        };
        let aliased = ALIASES.iter().find(|(alias, _)| *alias == wanted).map(|(_, name)| *name);
        let at = NAMES.iter().position(|name| aliased == Some(name) || plain(name) == wanted)?;
        u8::try_from(at).ok().map(Encoding)
    }

    pub fn by_number(number: i32) -> Option<Encoding> {
        u8::try_from(number).ok().filter(|number| usize::from(*number) < NAMES.len()).map(Encoding)
    }

    pub fn name(self) -> &'static str {
        NAMES[usize::from(self.0)]
    }

    pub fn number(self) -> i32 {
        self.0.into()
    }

    /// Returns true if text in this encoding needs conversion to UTF-8.
    pub fn is_foreign(self) -> bool {
        self != Encoding::UTF8 && self != Encoding::SQL_ASCII
    }

    /// Returns true if conversion to and from this encoding is supported.
    pub fn is_supported(self) -> bool {
        !self.is_foreign() || self.is_single_byte() || multi_byte::codec(self).is_some()
    }

    fn is_single_byte(self) -> bool {
        (8..=34).contains(&self.0)
    }

    /// Decodes text. Fails with 22021 for invalid bytes, and with 22P05 for characters that Unicode
    /// lacks.
    pub fn decode(self, bytes: &[u8]) -> Result<Cow<'_, str>, ValueError> {
        if let Some(zero) = bytes.iter().position(|byte| *byte == 0) {
            return Err(self.invalid(&bytes[zero..=zero]));
        }
        if !self.is_foreign() {
            return crate::value::binary::check_text(bytes).map(Cow::Borrowed);
        }
        if bytes.is_ascii() {
            // Every encoding is a superset of ASCII.
            return Ok(std::str::from_utf8(bytes).map_or(Cow::Borrowed(""), Cow::Borrowed));
        }
        if self.is_single_byte() {
            single_byte::decode(self, bytes).map(Cow::Owned)
        } else {
            multi_byte::decode(self, bytes).map(Cow::Owned)
        }
    }

    /// Appends text in this encoding. Fails with 22P05 at a character that the encoding lacks,
    /// after appending the text before it.
    pub fn encode(self, text: &str, out: &mut Vec<u8>) -> Result<(), ValueError> {
        if !self.is_foreign() || text.is_ascii() {
            out.extend_from_slice(text.as_bytes());
            return Ok(());
        }
        for character in text.chars() {
            if !self.encode_character(character, out) {
                let mut bytes = [0; 4];
                let bytes = character.encode_utf8(&mut bytes).as_bytes();
                return Err(untranslatable(bytes, Encoding::UTF8, self));
            }
        }
        Ok(())
    }

    /// Like `encode`, but writes a question mark for each character that the encoding lacks.
    pub fn encode_lossy(self, text: &str, out: &mut Vec<u8>) {
        for character in text.chars() {
            if !self.encode_character(character, out) {
                out.push(b'?');
            }
        }
    }

    fn encode_character(self, character: char, out: &mut Vec<u8>) -> bool {
        if character.is_ascii() || !self.is_foreign() {
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            true
        } else if self.is_single_byte() {
            single_byte::encode(self, character).map(|byte| out.push(byte)).is_some()
        } else {
            multi_byte::encode(self, character, out)
        }
    }

    /// Returns the length of the longest prefix of whole characters. The remaining bytes continue
    /// in the next chunk of the stream.
    pub fn whole_characters(self, bytes: &[u8]) -> usize {
        if !self.is_foreign() || self.is_single_byte() {
            return bytes.len();
        }
        multi_byte::whole_characters(self, bytes)
    }

    fn invalid(self, bytes: &[u8]) -> ValueError {
        let name = if self.is_foreign() { self.name() } else { "UTF8" };
        ValueError::new(
            ValueErrorKind::InvalidCharacter,
            format!("invalid byte sequence for encoding \"{name}\": {}", hex(bytes)),
        )
    }
}

/// Returns the error 22P05, `untranslatable_character`.
fn untranslatable(bytes: &[u8], from: Encoding, to: Encoding) -> ValueError {
    ValueError::new(
        ValueErrorKind::UntranslatableCharacter,
        format!(
            "character with byte sequence {} in encoding \"{}\" has no equivalent in encoding \"{}\"",
            hex(bytes),
            from.name(),
            to.name()
        ),
    )
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("0x{byte:02x}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests;
