//! Splits JSON lists, and SQL's array and row literals, into their elements.

use serde_json::Value;

use crate::file::read::{Cell, Kind, json_cell};

/// A piece of an SQL literal.
pub enum Token {
    /// A bracket, a comma, or a character of the array's bounds.
    Mark(char),
    Element(Cell),
}

/// Splits `["a", 1]`, `{a,1}` or `[0:1]={a,1}`. The server checks the nesting.
pub fn array(text: &str) -> Option<Vec<Token>> {
    let (text, mut tokens) = (text.trim(), Vec::new());
    let mut rest = text;
    if text.starts_with('[') {
        if let Ok(list) = serde_json::from_str(text) {
            push_json(list, &mut tokens);
            return Some(tokens);
        }
        let (bounds, elements) = text.split_at(text.find('=')? + 1);
        tokens.extend(bounds.chars().map(Token::Mark));
        rest = elements.trim_ascii_start();
    }
    rest.strip_prefix('{')?;
    while let Some(first) = rest.chars().next() {
        if "{,}".contains(first) {
            tokens.push(Token::Mark(first));
            rest = &rest[1..];
        } else {
            tokens.push(Token::Element(element(&mut rest, true)?));
        }
        rest = rest.trim_ascii_start();
    }
    Some(tokens)
}

/// Splits `(a,1)`.
pub fn row(text: &str) -> Option<Vec<Cell>> {
    let (mut rest, mut fields) = (text.trim().strip_prefix('(')?, Vec::new());
    loop {
        fields.push(element(&mut rest, false)?);
        if rest == ")" {
            return Some(fields);
        }
        rest = rest.strip_prefix(',')?;
    }
}

/// Returns the elements of an array or the fields of a row. Other text has none.
pub fn elements(text: &str) -> Vec<Cell> {
    let cell = |token| if let Token::Element(cell) = token { Some(cell) } else { None };
    row(text).unwrap_or_else(|| array(text).into_iter().flatten().filter_map(cell).collect())
}

pub fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn push_json(value: Value, tokens: &mut Vec<Token>) {
    let Value::Array(list) = value else { return tokens.push(Token::Element(json_cell(value))) };
    tokens.push(Token::Mark('{'));
    for (index, element) in list.into_iter().enumerate() {
        tokens.extend((index > 0).then_some(Token::Mark(',')));
        push_json(element, tokens);
    }
    tokens.push(Token::Mark('}'));
}

/// Consumes one element of an array, or one field of a row.
fn element(rest: &mut &str, is_array: bool) -> Option<Cell> {
    let (mut text, mut is_in_quotes) = (String::new(), false);
    // The length of the text up to its last quoted or escaped character.
    let mut protected = None;
    let mut chars = rest.char_indices().peekable();
    let end = loop {
        match chars.next()? {
            (_, '\\') => text.push(chars.next()?.1),
            (_, '"') if is_in_quotes && !is_array && chars.next_if(|it| it.1 == '"').is_some() => {
                text.push('"');
            }
            // The quotes of an array element enclose all of it.
            (at, '"') if is_array && !is_in_quotes && at > 0 => return None,
            (_, '"') => is_in_quotes = !is_in_quotes,
            (_, other) if is_in_quotes => text.push(other),
            (at, other) if if is_array { "{,}" } else { ",)" }.contains(other) => break at,
            (_, other) if is_array && rest.starts_with('"') && !other.is_whitespace() => {
                return None;
            }
            (_, other) => {
                text.push(other);
                continue;
            }
        }
        protected = Some(text.len());
    };
    *rest = &rest[end..];
    if is_array {
        text.truncate(text.trim_ascii_end().len().max(protected.unwrap_or(0)));
    }
    Some(match protected {
        None if text.eq_ignore_ascii_case(if is_array { "NULL" } else { "" }) => Cell::NULL,
        // Between commas, an unquoted point is a decimal point.
        None if text.parse::<f64>().is_ok() => Cell { kind: Kind::Number, text },
        _ => Cell { kind: Kind::Field, text },
    })
}
