//! Locates syntax errors in the text, and words them as PostgreSQL does.

use sqlparser::{
    parser::ParserError,
    tokenizer::{Location, Token, TokenWithSpan, Tokenizer},
};

use crate::{CortexDialect, ParseError, ParseErrorKind, grammar};

/// Converts an error of sqlparser, whose text has the position: `... found: FOO at Line: 1, Column:
/// 8`.
pub(crate) fn syntax_error(sql: &str, error: &ParserError) -> ParseError {
    let message = match error {
        ParserError::TokenizerError(message) | ParserError::ParserError(message) => message,
        ParserError::RecursionLimitExceeded => {
            return ParseError::new(ParseErrorKind::TooComplex, "statement is too complex");
        }
    };
    let location = message.rsplit_once(" at Line: ").and_then(|(_, place)| {
        let (line, column) = place.split_once(", Column: ")?;
        Some(Location { line: line.trim().parse().ok()?, column: column.trim().parse().ok()? })
    });
    if let Some(error) = grammar::refused(message) {
        return error.at(location.and_then(|location| char_position(sql, location)));
    }
    match location {
        Some(location) => near_text(sql, location),
        None if message.ends_with("found: EOF") || message.contains("found: EOF") => {
            end_of_input(sql)
        }
        None => ParseError::new(ParseErrorKind::Syntax, format!("syntax error: {message}")),
    }
}

/// `syntax error at or near "x"` at a token.
pub(super) fn near(sql: &str, token: &TokenWithSpan) -> ParseError {
    if token.token == Token::EOF {
        return end_of_input(sql);
    }
    near_text(sql, token.span.start)
}

fn near_text(sql: &str, location: Location) -> ParseError {
    let start = byte_offset(sql, location);
    let rest = sql.get(start..).unwrap_or_default();
    let word = first_lexeme(rest);
    if word.is_empty() {
        return end_of_input(sql);
    }
    ParseError::new(ParseErrorKind::Syntax, format!("syntax error at or near \"{word}\""))
        .at(char_position(sql, location))
}

pub(super) fn end_of_input(sql: &str) -> ParseError {
    ParseError::new(ParseErrorKind::Syntax, "syntax error at end of input")
        .at(Some(sql.trim_end().trim_end_matches(';').chars().count() + 1))
}

/// The first token of a text as it is written.
fn first_lexeme(text: &str) -> &str {
    let Ok(tokens) = Tokenizer::new(&CortexDialect, text).tokenize_with_location() else {
        return text.split_whitespace().next().unwrap_or_default();
    };
    tokens
        .first()
        .map_or("", |token| text.get(..byte_offset(text, token.span.end)).unwrap_or_default())
}

/// Byte offset of a location (lines and columns count from 1, in characters).
pub(super) fn byte_offset(sql: &str, location: Location) -> usize {
    if location.line == 0 {
        return sql.len();
    }
    let mut line_start = 0;
    for _ in 1..location.line {
        match sql.get(line_start..).and_then(|rest| rest.find('\n')) {
            Some(newline) => line_start += newline + 1,
            None => return sql.len(),
        }
    }
    let column = usize::try_from(location.column.saturating_sub(1)).unwrap_or(usize::MAX);
    let line = sql.get(line_start..).unwrap_or_default();
    line.char_indices().nth(column).map_or(sql.len(), |(offset, _)| line_start + offset)
}

/// Character position from 1, as ErrorResponse has it.
pub(crate) fn char_position(sql: &str, location: Location) -> Option<usize> {
    (location.line != 0).then(|| position_of_byte(sql, byte_offset(sql, location)))
}

/// Returns the position, from 1, of the character at a byte offset.
pub(crate) fn position_of_byte(sql: &str, offset: usize) -> usize {
    sql.get(..offset).unwrap_or_default().chars().count() + 1
}
