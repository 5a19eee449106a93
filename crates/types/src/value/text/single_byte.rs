//! The type `"char"`. A value is stored as its output text: empty for the byte 0, and an octal
//! escape such as `\377` for a byte beyond ASCII.

use crate::value::Datum;

/// Reads an octal escape, or else the first character.
pub fn parse(text: &str) -> Datum {
    match escaped_byte(text) {
        Some(byte) => from_byte(byte),
        None => Datum::Text(text.chars().take(1).collect::<String>().into()),
    }
}

pub fn from_byte(byte: u8) -> Datum {
    Datum::Text(match byte {
        0 => "".into(),
        1..0x80 => char::from(byte).to_string().into(),
        _ => format!("\\{byte:03o}").into(),
    })
}

pub fn to_byte(value: &str) -> u8 {
    escaped_byte(value).or(value.bytes().next()).unwrap_or(0)
}

fn escaped_byte(text: &str) -> Option<u8> {
    let [b'\\', digits @ ..] = text.as_bytes() else { return None };
    let is_octal = digits.len() == 3 && digits.iter().all(|digit| matches!(digit, b'0'..=b'7'));
    is_octal.then(|| digits.iter().fold(0, |byte, digit| (byte << 3) | (digit - b'0')))
}
