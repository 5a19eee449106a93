//! Splits a PL/pgSQL body into tokens.
//!
//! The SQL tokenizer reads `1..2` as two numbers and `<<a>>` as operators. This one only finds
//! the structure; the SQL between the tokens is parsed from the text.

use crate::{ParseError, ParseErrorKind, ddl::cursor::truncate_name};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A word without quotes, in lower case, or a parameter such as `$1`.
    Word(String),
    QuotedWord(String),
    String,
    /// A number, an operator or punctuation.
    Other,
    End,
}

#[derive(Clone, Debug)]
pub(super) struct Token {
    pub kind: Kind,
    pub start: usize,
    pub end: usize,
    pub line: u32,
}

/// Returns the tokens. The last one is `Kind::End`.
pub(super) fn tokens(text: &str) -> Result<Vec<Token>, ParseError> {
    let (mut tokens, mut start, mut line) = (Vec::new(), 0, 1);
    while start < text.len() {
        cortex_limits::poll_at(tokens.len());
        let (kind, length) = next(&text[start..]).map_err(|what| {
            ParseError::new(ParseErrorKind::Syntax, format!("unterminated {what}"))
        })?;
        let end = start + length;
        tokens.extend(kind.map(|kind| Token { kind, start, end, line }));
        line += text[start..end].bytes().filter(|it| *it == b'\n').count() as u32;
        start = end;
    }
    tokens.push(Token { kind: Kind::End, start, end: start, line });
    Ok(tokens)
}

fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

/// Returns the first token, or `None` for white space, and its length.
fn next(text: &str) -> Result<(Option<Kind>, usize), &'static str> {
    let run = |from: usize, is_part: fn(u8) -> bool| {
        from + text.bytes().skip(from).take_while(|it| is_part(*it)).count()
    };
    let word = |end: usize| (Some(Kind::Word(truncate_name(text[..end].to_lowercase()))), end);
    Ok(match text.as_bytes() {
        [first, ..] if first.is_ascii_whitespace() => (None, run(0, |it| it.is_ascii_whitespace())),
        [b'-', b'-', ..] => (None, run(0, |it| it != b'\n' && it != b'\r')),
        [b'/', b'*', ..] => (None, comment_end(text.as_bytes()).ok_or("/* comment")?),
        [b'\'', ..] => (Some(Kind::String), quoted_end(text, 0, false).ok_or("quoted string")?),
        [b'e' | b'E', b'\'', ..] => {
            (Some(Kind::String), quoted_end(text, 1, true).ok_or("quoted string")?)
        }
        [b'"', ..] => {
            let end = quoted_end(text, 0, false).ok_or("quoted identifier")?;
            (Some(Kind::QuotedWord(truncate_name(text[1..end - 1].replace("\"\"", "\"")))), end)
        }
        [b'$', b'0'..=b'9', ..] => word(run(1, |it| it.is_ascii_digit())),
        [b'$', ..] => {
            let tag = run(1, |it| is_letter(it) || it.is_ascii_digit());
            if text.as_bytes().get(tag) != Some(&b'$') {
                return Ok((Some(Kind::Other), 1));
            }
            let (quote, rest) = text.split_at(tag + 1);
            (Some(Kind::String), rest.find(quote).ok_or("dollar-quoted string")? + 2 * quote.len())
        }
        [first, ..] if is_letter(*first) => {
            word(run(0, |it| is_letter(it) || it.is_ascii_digit() || it == b'$'))
        }
        [b'0'..=b'9', ..] => {
            let end = run(0, |it| it.is_ascii_digit());
            let has_fraction = text[end..].starts_with('.') && !text[end..].starts_with("..");
            let end = if has_fraction { run(end + 1, |it| it.is_ascii_digit()) } else { end };
            (Some(Kind::Other), end)
        }
        [b'.', b'.', ..] | [b':', b'=' | b':', ..] | [b'<', b'<', ..] | [b'>', b'>', ..] => {
            (Some(Kind::Other), 2)
        }
        _ => (Some(Kind::Other), 1),
    })
}

fn comment_end(bytes: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0_usize, 0);
    loop {
        match bytes.get(at..at + 2)? {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
}

/// Returns the position after the quote that closes the one at `start`.
fn quoted_end(text: &str, start: usize, has_escapes: bool) -> Option<usize> {
    let (bytes, mut at) = (text.as_bytes(), start + 1);
    let quote = bytes[start];
    loop {
        match *bytes.get(at)? {
            b'\\' if has_escapes => at += 2,
            byte if byte != quote => at += 1,
            _ if bytes.get(at + 1) == Some(&quote) => at += 2,
            _ => return Some(at + 1),
        }
    }
}
