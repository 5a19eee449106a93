//! Splits SQL text into tokens, and creates the parser that reads them.

use sqlparser::{
    parser::Parser,
    tokenizer::{Token, TokenWithSpan, Tokenizer, TokenizerError},
};

use crate::{
    CortexDialect, ParseError, ParseErrorKind, array_types, lexing,
    positions::{byte_offset, char_position, position_of_byte},
    unicode_escapes,
};

/// sqlparser's own depth counter; two to three levels go with each parenthesis.
const RECURSION_MAX: usize = 1_000;

pub(crate) fn is_significant(token: &Token) -> bool {
    !matches!(token, Token::Whitespace(_) | Token::EOF)
}

/// Splits an SQL string into tokens, whitespace included.
pub fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, ParseError> {
    lenient_tokens(sql).map(lexing::type_national_strings).map(lexing::plain_numbers)
}

/// Returns the tokens of a stored definition, which an earlier release may have written.
pub(crate) fn stored_tokens(sql: &str) -> Result<Vec<TokenWithSpan>, ParseError> {
    lenient_tokens(sql).map(array_types::without_ignored_keywords)
}

/// Returns the tokens as earlier releases read them: `N'text'` has no type.
pub(crate) fn lenient_tokens(sql: &str) -> Result<Vec<TokenWithSpan>, ParseError> {
    let mut tokens = Vec::new();
    let tokens = Tokenizer::new(&CortexDialect, sql)
        .with_unescape(true)
        .tokenize_with_location_into_buf_with_mapper(&mut tokens, |token| {
            cortex_limits::poll();
            token
        })
        .map(|()| lexing::join_strings(lexing::join_stars(lexing::split_signs(tokens))))
        .map(lexing::join_operators)
        .map_err(|error| {
            malformed_number(sql, &error).unwrap_or_else(|| {
                ParseError::new(ParseErrorKind::Syntax, lexer_message(&error.message))
                    .at(char_position(sql, error.location))
            })
        })?;
    unicode_escapes::decode_all(tokens).map_err(|(location, message)| {
        ParseError::new(ParseErrorKind::Syntax, message).at(char_position(sql, location))
    })
}

/// Reports an error inside a number as PostgreSQL does: at its start, and with its text.
fn malformed_number(sql: &str, error: &TokenizerError) -> Option<ParseError> {
    if error.message != "Unexpected character '_'" && !error.message.contains(" digit after ") {
        return None;
    }
    let is_part = |it: char| it.is_ascii_alphanumeric() || matches!(it, '_' | '.');
    let before = sql.get(..byte_offset(sql, error.location))?.trim_end_matches(is_part);
    let text = sql[before.len()..].split(|it| !is_part(it)).next()?;
    let syntax = |message: &str| {
        ParseError::new(ParseErrorKind::Syntax, format!("{message} at or near \"{text}\""))
            .at(Some(position_of_byte(sql, before.len())))
    };
    Some(match text.starts_with("._") {
        // sqlparser reads this as a number after `)` and `]`.
        true => syntax("syntax error").with_hint("Put the name of the field in double quotes."),
        false => syntax(lexing::JUNK_AFTER_NUMBER),
    })
}

/// Translates a lexer error into PostgreSQL's wording.
fn lexer_message(message: &str) -> String {
    let unterminated = [
        ("Unterminated string literal", "unterminated quoted string"),
        ("Unterminated dollar-quoted", "unterminated dollar-quoted string"),
        ("Unterminated encoded string literal", "unterminated quoted string"),
        ("Expected close delimiter '\"'", "unterminated quoted identifier"),
        ("Unexpected EOF while in a multi-line comment", "unterminated /* comment"),
    ];
    unterminated
        .iter()
        .find(|(theirs, _)| message.starts_with(theirs))
        .map_or_else(|| format!("syntax error: {message}"), |(_, ours)| (*ours).to_owned())
}

#[expect(clippy::disallowed_methods, reason = "the only place that creates a parser")]
pub(crate) fn parser(mut tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    tokens.retain(|token| is_significant(&token.token));
    Parser::new(&CortexDialect)
        .with_recursion_limit(RECURSION_MAX)
        .with_tokens_with_locations(tokens)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_number_is_reported_with_its_text() {
        for number in ["1_", "1__0", "1_a", "0x", "0b2", "1.5_"] {
            let error = tokenize(&format!("SELECT 'é', {number}, 2")).expect_err(number);
            let message = format!("trailing junk after numeric literal at or near \"{number}\"");
            assert_eq!((error.message, error.position), (message, Some(13)));
        }
    }
}
