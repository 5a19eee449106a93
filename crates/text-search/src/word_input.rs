//! The lexemes in the text of a `tsvector` or `tsquery`, quoted or not.

use std::{borrow::Cow, fmt};

use crate::{Error, Result, config::LEXEME_BYTES_MAX, is_space};

/// Reads the lexeme at the start of `rest`. Without quotes, it ends at a space, a colon or a
/// character for which `is_end` is true. Returns `None` if it is malformed.
pub(crate) fn read<'a>(rest: &mut &'a str, is_end: fn(char) -> bool) -> Option<Cow<'a, str>> {
    let is_quoted = rest.starts_with('\'');
    let text = &rest[usize::from(is_quoted)..];
    // Stored values have this form, and most lexemes need no escape.
    if is_quoted
        && let Some(end) = text.bytes().position(|it| it == b'\'' || it == b'\\')
        && text[end..].starts_with('\'')
        && !text[end + 1..].starts_with('\'')
    {
        *rest = &text[end + 1..];
        return (end > 0).then(|| text[..end].into());
    }
    let (mut word, mut chars) = (String::new(), text.chars());
    loop {
        *rest = chars.as_str();
        match chars.next() {
            Some('\\') => word.push(chars.next()?),
            Some('\'') if is_quoted && chars.as_str().starts_with('\'') => {
                word.extend(chars.next())
            }
            Some('\'') if is_quoted => {
                *rest = chars.as_str();
                break;
            }
            None if is_quoted => return None,
            Some(c) if is_quoted || !(is_space(c) || is_end(c) || c == ':' && !word.is_empty()) => {
                word.push(c)
            }
            _ => break,
        }
    }
    (!word.is_empty()).then(|| word.into())
}

pub(crate) fn check_length(word: &str) -> Result<()> {
    match word.len() {
        0..=LEXEME_BYTES_MAX => Ok(()),
        length => Err(Error::Limit(format!(
            "word is too long ({length} bytes, max {LEXEME_BYTES_MAX} bytes)"
        ))),
    }
}

/// Writes a lexeme in quotes.
pub(crate) fn write(f: &mut fmt::Formatter<'_>, word: &str) -> fmt::Result {
    match word.contains(['\'', '\\']) {
        true => write!(f, "'{}'", word.replace('\\', "\\\\").replace('\'', "''")),
        false => ["'", word, "'"].into_iter().try_for_each(|it| f.write_str(it)),
    }
}
