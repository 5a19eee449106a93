//! The first revision of regular expressions, which stored expressions of earlier releases use.
//!
//! Indexes contain its results, so this translation to the `regex` crate must not change. It
//! prefers the first alternative, has ASCII classes, and rejects back-references and look-around.

use std::ops::Range;

use cortex_shard_api::{ValueError, ValueErrorKind};
use regex::Regex;

use super::{matcher::Captures, syntax::bad_pattern};
use crate::kernels::call::{Result, invalid_parameter};

/// Maximum size of a compiled pattern.
const COMPILED_BYTES_MAX: usize = 10 << 20;

/// Passes each match that starts at or after `from` to `visit`, until `visit` returns false.
pub(super) fn for_each_match(
    regex: &Regex,
    text: &str,
    from: usize,
    visit: &mut dyn FnMut(Range<usize>, &Captures) -> Result<bool>,
) -> Result<()> {
    for found in regex.captures_iter(text) {
        let captures: Captures = found.iter().map(|group| group.map(|it| it.range())).collect();
        if let Some(whole) = captures[0].clone().filter(|whole| whole.start >= from)
            && !visit(whole, &captures)?
        {
            break;
        }
    }
    Ok(())
}

fn unsupported(what: &str) -> ValueError {
    ValueError::new(
        ValueErrorKind::Unsupported,
        format!("{what} in regular expressions are not supported"),
    )
    .with_hint("Rewrite the pattern without them.")
}

pub(super) fn translate(pattern: &str, flags: &str) -> Result<Regex> {
    let (mut insensitive, mut newline, mut literal, mut extended) = (false, false, false, false);
    let mut pattern = pattern;
    for flag in flags.chars() {
        match flag {
            'i' => insensitive = true,
            'c' => insensitive = false,
            'n' | 'm' => newline = true,
            's' => newline = false,
            'q' => literal = true,
            'x' => extended = true,
            't' | 'g' | 'e' | 'b' => {}
            other => {
                return invalid_parameter(format!(
                    "invalid regular expression option: \"{other}\""
                ));
            }
        }
    }
    if let Some(rest) = pattern.strip_prefix("***=") {
        pattern = rest;
        literal = true;
    } else if let Some(rest) = pattern.strip_prefix("***:") {
        pattern = rest;
    }
    let source = if literal { regex::escape(pattern) } else { translate_pattern(pattern)? };
    regex::RegexBuilder::new(&source)
        .case_insensitive(insensitive)
        .dot_matches_new_line(!newline)
        .multi_line(newline)
        .ignore_whitespace(extended)
        .size_limit(COMPILED_BYTES_MAX)
        .build()
        .map_err(|error| bad_pattern(reason(&error)))
}

/// Maps an error of the crate to PostgreSQL's text.
fn reason(error: &regex::Error) -> &'static str {
    let message = error.to_string();
    if message.contains("unclosed group") || message.contains("unopened group") {
        "parentheses () not balanced"
    } else if message.contains("unclosed character class") {
        "brackets [] not balanced"
    } else if message.contains("repetition operator missing") {
        "quantifier operand invalid"
    } else if message.contains("invalid repetition count") {
        "invalid repetition count(s)"
    } else if message.contains("invalid character class range") {
        "invalid character range"
    } else if message.contains("size limit") {
        "regular expression is too complex"
    } else {
        "invalid escape \\ sequence"
    }
}

/// ARE syntax to the crate's: word boundaries, classes in ASCII, brackets without set operations.
fn translate_pattern(pattern: &str) -> Result<String> {
    let mut out = String::with_capacity(pattern.len() + 16);
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                None => return Err(bad_pattern("invalid escape \\ sequence")),
                Some('m') => out.push_str("\\b{start}"),
                Some('M') => out.push_str("\\b{end}"),
                Some('y') => out.push_str("\\b"),
                Some('Y') => out.push_str("\\B"),
                Some('A') => out.push_str("\\A"),
                Some('Z') => out.push_str("\\z"),
                Some('d') => out.push_str("[0-9]"),
                Some('D') => out.push_str("[^0-9]"),
                Some('w') => out.push_str("[0-9A-Za-z_]"),
                Some('W') => out.push_str("[^0-9A-Za-z_]"),
                Some('s') => out.push_str("[ \\t\\n\\r\\x0b\\x0c]"),
                Some('S') => out.push_str("[^ \\t\\n\\r\\x0b\\x0c]"),
                Some('e') => out.push_str("\\x1b"),
                Some('1'..='9') => return Err(unsupported("back-references")),
                Some(c @ ('a' | 'f' | 'n' | 'r' | 't' | 'v' | 'x' | 'u' | 'U' | '0')) => {
                    out.push('\\');
                    out.push(c);
                }
                Some(c) if c.is_ascii_alphanumeric() => {
                    return Err(bad_pattern("invalid escape \\ sequence"));
                }
                Some(c) => out.push_str(&regex::escape(&c.to_string())),
            },
            '[' => bracket(&mut chars, &mut out)?,
            '(' => {
                out.push('(');
                if chars.peek() == Some(&'?') {
                    let mut ahead = chars.clone();
                    ahead.next();
                    match ahead.next() {
                        Some('=' | '!' | '<') => {
                            return Err(unsupported("look-around constraints"));
                        }
                        _ => {
                            out.push('?');
                            chars.next();
                        }
                    }
                }
            }
            // Not a bound: an ordinary character.
            '{' if !chars.peek().is_some_and(char::is_ascii_digit) => out.push_str("\\{"),
            c => out.push(c),
        }
    }
    Ok(out)
}

fn bracket(chars: &mut std::iter::Peekable<std::str::Chars<'_>>, out: &mut String) -> Result<()> {
    let rest = chars.clone().collect::<String>();
    for (boundary, translated) in [("[:<:]]", "\\b{start}"), ("[:>:]]", "\\b{end}")] {
        if rest.starts_with(boundary) {
            out.push_str(translated);
            for _ in 0..boundary.len() {
                chars.next();
            }
            return Ok(());
        }
    }
    out.push('[');
    if chars.peek() == Some(&'^') {
        chars.next();
        out.push('^');
    }
    let mut first = true;
    loop {
        let Some(c) = chars.next() else { return Err(bad_pattern("brackets [] not balanced")) };
        match c {
            ']' if !first => {
                out.push(']');
                return Ok(());
            }
            '[' if matches!(chars.peek(), Some(':')) => {
                out.push('[');
                for c in chars.by_ref() {
                    out.push(c);
                    if c == ']' {
                        break;
                    }
                }
            }
            '\\' => match chars.next() {
                Some('d') => out.push_str("0-9"),
                Some('w') => out.push_str("0-9A-Za-z_"),
                Some('s') => out.push_str(" \\t\\n\\r\\x0b\\x0c"),
                Some(c @ ('a' | 'f' | 'n' | 'r' | 't' | 'v' | 'x' | 'u')) => {
                    out.push('\\');
                    out.push(c);
                }
                Some(c) if c.is_ascii_alphanumeric() => {
                    return Err(bad_pattern("invalid escape \\ sequence"));
                }
                Some(c) => {
                    out.push('\\');
                    out.push(c);
                }
                None => return Err(bad_pattern("invalid escape \\ sequence")),
            },
            c @ ('[' | ']' | '&' | '~' | '^') => {
                out.push('\\');
                out.push(c);
            }
            // Two hyphens would be a set difference.
            '-' if chars.peek() == Some(&'-') => out.push_str("\\-"),
            c => out.push(c),
        }
        first = false;
    }
}
