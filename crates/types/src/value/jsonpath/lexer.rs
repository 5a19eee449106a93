//! Splits the text of a `jsonpath` into tokens.

use crate::{
    error::{ValueError, ValueErrorKind},
    value::Numeric,
};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    Symbol(&'static str),
    /// A keyword, or a key without quotes.
    Word(String),
    String(String),
    Variable(String),
    /// A number, and whether it is written as an integer.
    Number(Numeric, bool),
}

/// Longer symbols come first.
const SYMBOLS: [&str; 28] = [
    "&&", "||", "**", "<=", ">=", "==", "<>", "!=", "!", "<", ">", "?", "%", "$", ".", "[", "]",
    "{", "}", "(", ")", "@", ",", "*", "-", "+", "/", ":",
];

pub(super) fn syntax(problem: impl std::fmt::Display) -> ValueError {
    ValueError::new(ValueErrorKind::Syntax, format!("{problem} of jsonpath input"))
}

fn is_word(c: char) -> bool {
    !c.is_ascii_whitespace() && !"?%$.[]{}()|&!=<>@#,*:-+/\"".contains(c)
}

fn hexadecimal(rest: &mut &str, n_digits: usize) -> Result<u32, ValueError> {
    let digits = rest.get(..n_digits).filter(|it| it.bytes().all(|it| it.is_ascii_hexdigit()));
    let code = digits
        .and_then(|it| u32::from_str_radix(it, 16).ok())
        .ok_or_else(|| syntax("invalid escape sequence at the end"))?;
    *rest = &rest[n_digits..];
    Ok(code)
}

/// Reads the digits after `\u`.
fn code_unit(rest: &mut &str) -> Result<u32, ValueError> {
    let Some((digits, after)) =
        rest.strip_prefix('{').and_then(|it| it.split_once('}')).filter(|it| it.0.len() <= 6)
    else {
        return hexadecimal(rest, 4);
    };
    *rest = after;
    hexadecimal(&mut &*digits, digits.len())
}

/// Reads what follows a backslash.
fn escaped(rest: &mut &str) -> Result<char, ValueError> {
    let letter = rest.chars().next().ok_or_else(|| syntax("unexpected backslash at end"))?;
    *rest = &rest[letter.len_utf8()..];
    let mut code = match letter {
        'x' => hexadecimal(rest, 2)?,
        'u' => code_unit(rest)?,
        _ => return Ok("btnvfr".find(letter).map_or(letter, |at| char::from(8 + at as u8))),
    };
    if (0xd800..0xdc00).contains(&code)
        && let Some(mut after) = rest.strip_prefix("\\u")
        && let low @ 0xdc00..0xe000 = code_unit(&mut after)?
    {
        (code, *rest) = (0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00), after);
    }
    match char::from_u32(code) {
        Some('\0') => Err(ValueError::new(
            ValueErrorKind::UntranslatableCharacter,
            "unsupported Unicode escape sequence",
        )
        .with_detail("\\u0000 cannot be converted to text.")),
        Some(c) => Ok(c),
        None => Err(ValueError::new(
            ValueErrorKind::InvalidText,
            "invalid input syntax for type jsonpath",
        )
        .with_detail("A Unicode escape is not a character or a surrogate pair.")),
    }
}

/// Reads a string, or a word if the text does not begin with a quote.
fn word(rest: &mut &str) -> Result<String, ValueError> {
    let (is_quoted, mut text) = (rest.starts_with('"'), String::new());
    *rest = &rest[usize::from(is_quoted)..];
    while let Some(c) = rest.chars().next().filter(|c| is_quoted || is_word(*c)) {
        *rest = &rest[c.len_utf8()..];
        match c {
            '"' => return Ok(text),
            '\\' => text.push(escaped(rest)?),
            _ => text.push(c),
        }
    }
    if is_quoted { Err(syntax("unterminated quoted string at end")) } else { Ok(text) }
}

fn number(rest: &mut &str) -> Result<Token, ValueError> {
    fn after_digits(text: &str) -> &str {
        text.trim_start_matches(|c: char| c.is_ascii_digit())
    }
    let whole = rest.strip_prefix('0').unwrap_or_else(|| after_digits(rest));
    let mut after = whole.strip_prefix('.').map_or(whole, after_digits);
    if let Some(exponent) =
        after.strip_prefix(['e', 'E']).map(|it| it.strip_prefix(['+', '-']).unwrap_or(it))
        && exponent.starts_with(|c: char| c.is_ascii_digit())
    {
        after = after_digits(exponent);
    }
    let text = &rest[..rest.len() - after.len()];
    if after.starts_with(is_word) {
        return Err(syntax(format!("trailing junk after numeric literal at or near \"{text}\"")));
    }
    *rest = after;
    Ok(Token::Number(Numeric::parse(text)?, after.len() == whole.len()))
}

pub(super) fn tokens(mut rest: &str) -> Result<Vec<Token>, ValueError> {
    let mut tokens = Vec::new();
    loop {
        cortex_limits::poll();
        rest = rest.trim_ascii_start();
        tokens.push(match rest.as_bytes() {
            [] => return Ok(tokens),
            [b'/', b'*', ..] => {
                (_, rest) = rest[2..]
                    .split_once("*/")
                    .ok_or_else(|| syntax("unterminated comment at end"))?;
                continue;
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => number(&mut rest)?,
            [b'"', ..] => Token::String(word(&mut rest)?),
            [b'$', ..] if rest[1..].starts_with(|c| c == '"' || is_word(c)) => {
                rest = &rest[1..];
                Token::Variable(word(&mut rest)?)
            }
            _ if rest.starts_with(is_word) => Token::Word(word(&mut rest)?),
            [other, ..] => {
                let symbol = SYMBOLS.into_iter().find(|it| rest.starts_with(it));
                let symbol = symbol.ok_or_else(|| {
                    syntax(format!("syntax error at or near \"{}\"", char::from(*other)))
                })?;
                rest = &rest[symbol.len()..];
                Token::Symbol(if symbol == "<>" { "!=" } else { symbol })
            }
        });
    }
}
