//! Splits SQL text into tokens, and creates the parser that reads them.

use sqlparser::{
    parser::Parser,
    tokenizer::{Token, TokenWithSpan, Tokenizer},
};

use crate::{
    CortexDialect, ParseError, ParseErrorKind, lexing, positions::char_position, unicode_escapes,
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
            ParseError::new(ParseErrorKind::Syntax, lexer_message(&error.message))
                .at(char_position(sql, error.location))
        })?;
    unicode_escapes::decode_all(tokens).map_err(|(location, message)| {
        ParseError::new(ParseErrorKind::Syntax, message).at(char_position(sql, location))
    })
}

/// Translates a lexer error into PostgreSQL's wording.
fn lexer_message(message: &str) -> String {
    let known = [
        ("Unterminated string literal", "unterminated quoted string"),
        ("Unterminated dollar-quoted", "unterminated dollar-quoted string"),
        ("Unterminated encoded string literal", "unterminated quoted string"),
        ("Expected close delimiter '\"'", "unterminated quoted identifier"),
        ("Unexpected EOF while in a multi-line comment", "unterminated /* comment"),
        ("Unexpected character '_'", "trailing junk after numeric literal"),
        ("Expected a hexadecimal digit", "invalid hexadecimal integer"),
        ("Expected an octal digit", "invalid octal integer"),
        ("Expected a binary digit", "invalid binary integer"),
    ];
    known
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
