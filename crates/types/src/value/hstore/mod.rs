//! Parses and formats hstore values: sets of key-value pairs of text.
//!
//! A value is stored as its output text, such as `"a"=>"1", "bc"=>NULL`. Keys are unique and sorted
//! by length, then by bytes, so equal sets have equal text. The wire format is in `binary`, the key
//! encoding in `key`, and functions in the crate `functions`.

mod binary;
mod key;

use std::borrow::Cow;

use super::{Datum, module::TypeModule, text::spaces::is_space};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// Maximum number of pairs. It derives from PostgreSQL's allocation limit.
pub const PAIRS_MAX: usize = 26_843_545;

/// Maximum bytes of a value's text, as for any text that a function returns.
const BYTES_MAX: usize = 0x3fff_ffff;

/// A key, and its value unless that is NULL.
pub type Pair<'a> = (Cow<'a, str>, Option<Cow<'a, str>>);

/// Builds a value from pairs. For duplicate keys, the first pair wins.
pub fn of_pairs(mut pairs: Vec<Pair<'_>>) -> Result<Datum, ValueError> {
    pairs.sort_by(|(a, _), (b, _)| a.len().cmp(&b.len()).then_with(|| a.cmp(b)));
    pairs.dedup_by(|(next, _), (kept, _)| next == kept);
    let mut text = String::new();
    for (key, value) in &pairs {
        if !text.is_empty() {
            text.push_str(", ");
        }
        quote(key, &mut text);
        text.push_str("=>");
        match value {
            Some(value) => quote(value, &mut text),
            None => text.push_str("NULL"),
        }
        if text.len() > BYTES_MAX {
            let message = format!("an hstore value is longer than {BYTES_MAX} bytes");
            return Err(ValueError::new(ValueErrorKind::LimitExceeded, message));
        }
    }
    Ok(Datum::Text(text.into()))
}

/// Returns the error 22004 for a NULL key.
pub fn null_key() -> ValueError {
    ValueError::new(ValueErrorKind::NullNotAllowed, "null value not allowed for hstore key")
}

fn quote(text: &str, out: &mut String) {
    out.push('"');
    for piece in text.split_inclusive(['"', '\\']) {
        match piece.strip_suffix(['"', '\\']) {
            Some(plain) => {
                out.push_str(plain);
                out.push('\\');
                out.push_str(&piece[plain.len()..]);
            }
            None => out.push_str(piece),
        }
    }
    out.push('"');
}

/// The pairs of a value in their order.
pub fn pairs(value: &str) -> Pairs<'_> {
    Pairs(value)
}

/// Iterator over the pairs of a value.
#[derive(Clone, Debug)]
pub struct Pairs<'a>(&'a str);

impl<'a> Iterator for Pairs<'a> {
    type Item = Pair<'a>;

    fn next(&mut self) -> Option<Pair<'a>> {
        let (key, rest) = quoted(self.0)?;
        let rest = rest.strip_prefix("=>")?;
        let (value, rest) = match quoted(rest) {
            Some((value, rest)) => (Some(value), rest),
            None => (None, rest.strip_prefix("NULL")?),
        };
        self.0 = rest.strip_prefix(", ").unwrap_or(rest);
        Some((key, value))
    }
}

/// Returns the leading quoted string and the remaining text.
fn quoted(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let text = text.strip_prefix('"')?;
    let mut plain = String::new();
    let mut rest = text;
    loop {
        let end = rest.find(['"', '\\'])?;
        let (before, after) = rest.split_at(end);
        if let Some(after) = after.strip_prefix('"') {
            // Most texts have nothing to escape.
            if plain.is_empty() {
                return Some((before.into(), after));
            }
            plain.push_str(before);
            return Some((plain.into(), after));
        }
        plain.push_str(before);
        let mut escaped = after.chars();
        escaped.next();
        plain.push(escaped.next()?);
        rest = escaped.as_str();
    }
}

/// Parses input text, such as `a=>1, "b c" => "x\"y", d=>NULL`.
pub fn parse(text: &str) -> Result<Datum, ValueError> {
    let mut reader = Reader { text, at: 0 };
    let mut pairs = Vec::new();
    while let Some((key, _)) = reader.word('=')? {
        reader.arrow()?;
        let (value, is_quoted) = reader.word(',')?.ok_or_else(end_of_text)?;
        let is_null = !is_quoted && value.eq_ignore_ascii_case("null");
        pairs.push((key.into(), (!is_null).then(|| value.into())));
        if pairs.len() > PAIRS_MAX {
            return Err(too_many(pairs.len()));
        }
        match reader.next_sign() {
            None => break,
            Some(',') => reader.at += 1,
            Some(_) => return Err(reader.unexpected()),
        }
    }
    of_pairs(pairs)
}

/// Returns the error 54000 for too many pairs.
pub fn too_many(count: impl std::fmt::Display) -> ValueError {
    let message = format!("number of pairs ({count}) exceeds the maximum allowed ({PAIRS_MAX})");
    ValueError::new(ValueErrorKind::LimitExceeded, message)
}

fn end_of_text() -> ValueError {
    ValueError::new(ValueErrorKind::InvalidText, "Unexpected end of string")
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

impl Reader<'_> {
    /// Returns the next character after whitespace.
    fn next_sign(&mut self) -> Option<char> {
        let rest = &self.text[self.at..];
        self.at += rest.bytes().take_while(|byte| is_space(*byte)).count();
        self.text[self.at..].chars().next()
    }

    /// Positions count bytes from 0, as PostgreSQL has them here.
    fn unexpected(&self) -> ValueError {
        let sign = self.text[self.at..].chars().next().unwrap_or_default();
        let message = format!("Syntax error near \"{sign}\" at position {}", self.at);
        ValueError::new(ValueErrorKind::InvalidText, message)
    }

    fn arrow(&mut self) -> Result<(), ValueError> {
        for wanted in ['=', '>'] {
            // Whitespace may precede the arrow, but not split it.
            let found = match wanted {
                '=' => self.next_sign(),
                _ => self.text[self.at..].chars().next(),
            };
            match found {
                None => return Err(end_of_text()),
                Some(found) if found == wanted => self.at += 1,
                Some(_) => return Err(self.unexpected()),
            }
        }
        Ok(())
    }

    /// Returns the next word and whether it was quoted, or `None` at the end. An unquoted word ends
    /// at whitespace or at `end`, which is `=` for a key and a comma for a value. A leading comma
    /// belongs to the value.
    fn word(&mut self, end: char) -> Result<Option<(String, bool)>, ValueError> {
        let is_quoted = match self.next_sign() {
            None => return Ok(None),
            Some('=') if end == '=' => return Err(self.unexpected()),
            first => first == Some('"'),
        };
        let start = self.at + usize::from(is_quoted);
        let mut word = String::new();
        let mut signs = self.text[start..].char_indices();
        while let Some((at, sign)) = signs.next() {
            match sign {
                '\\' => word.push(signs.next().ok_or_else(end_of_text)?.1),
                '"' if is_quoted => {
                    self.at = start + at + 1;
                    return Ok(Some((word, true)));
                }
                sign if !is_quoted
                    && (sign == end && at > 0 || u8::try_from(sign).is_ok_and(is_space)) =>
                {
                    self.at = start + at;
                    return Ok(Some((word, false)));
                }
                sign => word.push(sign),
            }
        }
        self.at = self.text.len();
        if is_quoted { Err(end_of_text()) } else { Ok(Some((word, false))) }
    }
}

/// The module of hstore.
pub(super) struct Hstores;

impl TypeModule for Hstores {
    fn parse(&self, _ty: SqlType, text: &str) -> Result<Datum, ValueError> {
        parse(text)
    }

    fn encode_binary(&self, _ty: SqlType, value: &str, out: &mut Vec<u8>) {
        binary::encode(value, out);
    }

    fn decode_binary(&self, _ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        binary::decode(bytes)
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        key::encode(out, value);
    }

    fn key_len(&self, _ty: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        match flip {
            0 => key::len(bytes),
            _ => key::len(&bytes.iter().map(|byte| byte ^ flip).collect::<Vec<_>>()),
        }
    }

    fn decode_key(&self, _ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        key::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        match parse(text) {
            Ok(Datum::Text(text)) => Ok(text.into()),
            other => Err(other.expect_err("a text").message),
        }
    }

    /// The expected values are PostgreSQL's results.
    #[test]
    fn input_is_parsed_as_in_postgres() {
        let odd = r#" a => 1 , "b c"=> "d\"e\\" , n=>NULL, m=>"NULL", a"b=>c"d, x\=y=>z\,w, "#;
        let known = [
            ("", Ok("")),
            ("a=>1,a=>2", Ok(r#""a"=>"1""#)),
            ("bb=>1, c=>2, a=>3", Ok(r#""a"=>"3", "c"=>"2", "bb"=>"1""#)),
            (
                odd,
                Ok(concat!(
                    r#""a"=>"1", "m"=>"NULL", "n"=>NULL, "a\"b"=>"c\"d", "b c"=>"d\"e\\", "#,
                    r#""x=y"=>"z,w""#
                )),
            ),
            ("a,b=>1", Ok(r#""a,b"=>"1""#)),
            ("a=>b=c", Ok(r#""a"=>"b=c""#)),
            ("a=>,b", Ok(r#""a"=>",b""#)),
            ("a", Err("Unexpected end of string")),
            ("a=>", Err("Unexpected end of string")),
            ("a=>\\", Err("Unexpected end of string")),
            ("a=>\"1", Err("Unexpected end of string")),
            (",", Err("Unexpected end of string")),
            ("a=1", Err("Syntax error near \"1\" at position 2")),
            ("=>1", Err("Syntax error near \"=\" at position 0")),
            ("a=>1,=>2", Err("Syntax error near \"=\" at position 5")),
            ("é=>1 é", Err("Syntax error near \"é\" at position 6")),
        ];
        for (text, expected) in known {
            assert_eq!(read(text), expected.map(str::to_owned).map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn pairs_read_back() {
        let text = read(r#"a=>1, b=>null, "\"\\"=>"", é=>"\\é\"""#).expect("a value");
        let found: Vec<Pair<'_>> = pairs(&text).collect();
        let expected: [Pair<'_>; 4] = [
            ("a".into(), Some("1".into())),
            ("b".into(), None),
            ("\"\\".into(), Some("".into())),
            ("é".into(), Some("\\é\"".into())),
        ];
        assert_eq!(found, expected);
        // Iteration stops at malformed text.
        for broken in ["\"a", "\"a\"=>", "\"a\"=>\"\\", "a", "\\"] {
            assert_eq!(pairs(broken).count(), 0, "{broken}");
        }
    }
}
