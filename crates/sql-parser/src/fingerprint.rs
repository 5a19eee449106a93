//! Identifies statements that differ only in their constants, for `pg_stat_statements`.
//!
//! This runs for each new statement, so it only scans bytes. Letter case, whitespace, comments and
//! the length of a list of constants do not change the ID.

use cortexql::{Language, language_of};
use memchr::{memchr2, memmem};

/// Bytes of a normalized text. The ID still covers the whole statement.
const TEXT_BYTES_MAX: usize = 4096;

/// Words that begin a list of values after a list of positions.
const ENDS_POSITIONS: [&str; 4] = ["select", "values", "returning", "set"];

/// A longer number is data, wherever it stands.
const POSITION_DIGITS_MAX: usize = 3;

/// The identity of a statement without its constants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The tokens in a canonical form. Equal statements have equal bytes.
    pub shape: Vec<u8>,
    /// The statement with `$1`, `$2` and so on in place of its constants.
    pub text: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    /// Whitespace or a comment.
    Blank,
    Word,
    QuotedName,
    Number,
    /// Any constant but a number.
    Constant,
    Parameter,
    Symbol,
}

/// Returns the comments of a text in SQL or CortexQL, with their delimiters.
pub fn comments(sql: &str) -> impl Iterator<Item = &str> {
    let all = tokens(sql, language_of(sql) == Language::CortexQl);
    all.filter(|(token, text)| *token == Token::Blank && !text.trim().is_empty()).map(|it| it.1)
}

/// Returns the fingerprint of one statement in SQL or CortexQL.
pub fn fingerprint(sql: &str) -> Fingerprint {
    let is_cortexql = language_of(sql) == Language::CortexQl;
    let all = || tokens(sql, is_cortexql).filter(|it| *it != (Token::Symbol, ";"));
    let parameters = all().filter(|it| it.0 == Token::Parameter);
    let mut number =
        parameters.filter_map(|it| it.1[1..].parse::<u32>().ok()).max().map_or(0, u64::from);
    let (mut shape, mut text) = (Vec::new(), String::new());
    // `by_depth` is the depth of the ORDER BY or GROUP BY list in which numbers are positions.
    let (mut depth, mut by_depth) = (0_usize, None);
    for (mut token, written) in all() {
        let starts_item = shape.ends_with(b",") || shape.ends_with(b" by ");
        let is_any = |words: &[&str]| words.iter().any(|it| written.eq_ignore_ascii_case(it));
        if token == Token::Number
            && by_depth == Some(depth)
            && starts_item
            && written.len() <= POSITION_DIGITS_MAX
        {
            token = Token::Word;
        } else if token == Token::Word
            && is_any(&["true", "false"])
            && !shape.ends_with(b"is ")
            && !shape.ends_with(b"is not ")
        {
            token = Token::Constant;
        } else if token == Token::Word && is_any(&ENDS_POSITIONS) {
            by_depth = None;
        }
        match token {
            Token::Blank => {}
            Token::Word => {
                shape.extend(written.bytes().map(|it| it.to_ascii_lowercase()).chain(*b" "));
                by_depth = if shape.ends_with(b" by ") { Some(depth) } else { by_depth };
            }
            Token::QuotedName => shape.extend(written.bytes()),
            Token::Number | Token::Constant | Token::Parameter => {
                // The sign of a number belongs to it.
                if token == Token::Number && has_sign(&shape) && text.ends_with('-') {
                    shape.pop();
                    text.pop();
                }
                match depth > 0 && shape.ends_with(b"?,") {
                    true => drop(shape.pop()),
                    false => shape.push(b'?'),
                }
            }
            Token::Symbol => {
                depth = match written {
                    "(" | "[" => depth + 1,
                    ")" | "]" => depth.saturating_sub(1),
                    _ => depth,
                };
                by_depth = by_depth.filter(|it| *it <= depth);
                shape.extend(written.bytes());
                if shape.ends_with(b"(?),(?)") {
                    shape.truncate(shape.len() - b",(?)".len());
                }
            }
        }
        if text.len() > TEXT_BYTES_MAX {
            continue;
        }
        if matches!(token, Token::Number | Token::Constant) {
            number += 1;
            text.push('$');
            text.push_str(&number.to_string());
        } else {
            text.push_str(&written[..written.floor_char_boundary(TEXT_BYTES_MAX + 4)]);
        }
    }
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
    Fingerprint { shape, text: text.trim().to_owned() }
}

/// Returns true if the shape ends with a minus sign that follows no operand.
fn has_sign(shape: &[u8]) -> bool {
    matches!(shape, [.., before, b'-'] if b"(,[=<>+*/".contains(before))
}

fn tokens(sql: &str, is_cortexql: bool) -> impl Iterator<Item = (Token, &str)> {
    let mut rest = sql;
    std::iter::from_fn(move || {
        let (token, length) = next_token(rest.as_bytes(), is_cortexql)?;
        let (written, after) = rest.split_at(rest.ceil_char_boundary(length));
        rest = after;
        Some((token, written))
    })
}

fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// Returns the kind and length of the first token. An unclosed one extends to the end.
fn next_token(bytes: &[u8], is_cortexql: bool) -> Option<(Token, usize)> {
    let run = |from: usize, test: fn(u8) -> bool| {
        from + bytes[from..].iter().take_while(|it| test(**it)).count()
    };
    Some(match bytes {
        [] => return None,
        [first, ..] if is_space(*first) => (Token::Blank, run(0, is_space)),
        [b'-', b'-', ..] => (Token::Blank, memchr2(b'\n', b'\r', bytes).unwrap_or(bytes.len())),
        [b'/', b'*', ..] => (Token::Blank, comment_end(bytes)),
        [b'\'', ..] => (Token::Constant, quoted_end(bytes, 0, false)),
        [b'e' | b'E', b'\'', ..] => (Token::Constant, quoted_end(bytes, 1, true)),
        [b'b' | b'B' | b'n' | b'N' | b'x' | b'X', b'\'', ..] => {
            (Token::Constant, quoted_end(bytes, 1, false))
        }
        [b'u' | b'U', b'&', b'\'', ..] => (Token::Constant, quoted_end(bytes, 2, false)),
        [b'"', ..] if is_cortexql => (Token::Constant, quoted_end(bytes, 0, true)),
        [b'{', ..] if is_cortexql => (Token::Constant, document_end(bytes)),
        [b'"', ..] => (Token::QuotedName, quoted_end(bytes, 0, false)),
        [b'$', b'0'..=b'9', ..] => (Token::Parameter, run(1, |it| it.is_ascii_digit())),
        [b'$', ..] => match run(1, |it| is_word(it) && it != b'$') {
            end if bytes.get(end) == Some(&b'$') => {
                let (tag, body) = bytes.split_at(end + 1);
                (
                    Token::Constant,
                    memmem::find(body, tag).map_or(bytes.len(), |at| at + 2 * tag.len()),
                )
            }
            _ => (Token::Symbol, 1),
        },
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let end = run(0, |it| it.is_ascii_digit() || it == b'.');
            match bytes[end..] {
                [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] | [b'e' | b'E', b'0'..=b'9', ..] => {
                    (Token::Number, run(end + 2, |it| it.is_ascii_digit()))
                }
                _ => (Token::Number, end),
            }
        }
        [first, ..] if is_word(*first) => (Token::Word, run(0, is_word)),
        _ => (Token::Symbol, 1),
    })
}

/// Returns the position after the quoted text that begins at `start`.
fn quoted_end(bytes: &[u8], start: usize, has_escapes: bool) -> usize {
    let (quote, mut at) = (bytes[start], start + 1);
    loop {
        at += match bytes.get(at..).unwrap_or_default() {
            [] => return bytes.len(),
            [b'\\', ..] if has_escapes => 2,
            [one, other, ..] if *one == quote && *other == quote => 2,
            [one, ..] if *one == quote => return at + 1,
            _ => 1,
        };
    }
}

fn comment_end(bytes: &[u8]) -> usize {
    let (mut at, mut depth) = (2, 1);
    while depth > 0 && at < bytes.len() {
        (at, depth) = match bytes[at..] {
            [b'/', b'*', ..] => (at + 2, depth + 1),
            [b'*', b'/', ..] => (at + 2, depth - 1),
            _ => (at + 1, depth),
        };
    }
    at
}

/// Returns the position after a JSON object.
fn document_end(bytes: &[u8]) -> usize {
    let (mut at, mut depth) = (1, 1);
    while depth > 0 && at < bytes.len() {
        (at, depth) = match bytes[at] {
            b'"' => (quoted_end(bytes, at, true), depth),
            b'{' => (at + 1, depth + 1),
            b'}' => (at + 1, depth - 1),
            _ => (at + 1, depth),
        };
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constants_of_every_spelling_become_parameters() {
        for (sql, expected) in [
            (
                "SELECT a1, \"b'\" FROM t WHERE id = -17 AND s = 'it''s'",
                "SELECT a1, \"b'\" FROM t WHERE id = $1 AND s = $2",
            ),
            (
                "SELECT $2, E'a\\'b', $x$ ' $x$, 1.5e-3, a - 1 -- 'c'",
                "SELECT $2, $3, $4, $5, a - $6 -- 'c'",
            ),
            ("ALTER ROLE é PASSWORD U&'secret'", "ALTER ROLE é PASSWORD $1"),
            (
                "SELECT a, 5 FROM t ORDER BY 1, 2 LIMIT 3",
                "SELECT a, $1 FROM t ORDER BY 1, 2 LIMIT $2",
            ),
            (r#"PUT "user:1" {"name": "A}n\"n", "a": {}}"#, "PUT $1 $2"),
            ("SELECT 'unclosed", "SELECT $1"),
            (
                "SELECT a GROUP BY 1 UNION SELECT true, 42 -- c\r, 'x'",
                "SELECT a GROUP BY 1 UNION SELECT $1, $2 -- c\r, $3",
            ),
        ] {
            assert_eq!(fingerprint(sql).text, expected);
        }
    }

    #[test]
    fn only_the_structure_decides_the_shape() {
        let shape = |sql| fingerprint(sql).shape;
        assert_eq!(
            shape("select * from t where a in (1)"),
            shape("SELECT *\nFROM t /* /* x */ */ WHERE a IN (2, -3, $1)")
        );
        assert_eq!(
            shape("INSERT INTO t VALUES (1, 'a')"),
            shape("INSERT INTO t VALUES (2, 'b'), (3, 'c')")
        );
        assert_eq!(shape("SELECT 1"), shape("SELECT 2 ;"));
        assert_ne!(shape("SELECT 1"), shape("SELECT 1, 2"));
        assert_ne!(shape("SELECT \"A\""), shape("SELECT \"a\""));
        assert_ne!(shape("SELECT a, b ORDER BY 1"), shape("SELECT a, b ORDER BY 2"));
    }

    #[test]
    fn long_text_is_cut_at_a_character() {
        let text = fingerprint(&format!("SELECT {}", "é".repeat(9000))).text;
        assert!(text.len() <= TEXT_BYTES_MAX + 3 && text.ends_with("é..."));
    }
}
