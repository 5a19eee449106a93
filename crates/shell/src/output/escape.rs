//! Escapes control characters, so that a stored value cannot send commands to a terminal.

use std::borrow::Cow;

/// Escapes the control characters other than line feeds and tabs, in psql's notation.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    let is_escaped = |it: char| it.is_control() && it != '\n' && it != '\t';
    if !text.contains(is_escaped) {
        return text.into();
    }
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            _ if !is_escaped(character) => escaped.push(character),
            '\r' => escaped += r"\r",
            _ if character.is_ascii() => escaped += &format!(r"\x{:02X}", u32::from(character)),
            _ => escaped += &format!(r"\u{:04X}", u32::from(character)),
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text() {
        assert_eq!(printable("é\x1b[2J\r\x7f\u{9b}\t\n"), "é\\x1B[2J\\r\\x7F\\u009B\t\n");
    }
}
