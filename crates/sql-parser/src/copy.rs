//! COPY with both of PostgreSQL's option syntaxes.

use cortex_shard_api::encoding::Encoding;
use cortexql::Span;
use sqlparser::{
    ast::Expr,
    tokenizer::{Token, TokenWithSpan},
};

use super::{
    ast::Ast,
    cursor::Cursor,
    sql::{parse_expression, parse_tokens},
    utility::boolean_option,
};
use crate::{
    copy_ast::{CopyDirection, CopyFormat, CopyOptions, CopySource, CopyStatement},
    error::{ParseError, ParseErrorKind},
    positions::byte_offset,
};

/// The statement if it is a COPY.
pub(super) fn parse(
    sql: &str,
    tokens: &[TokenWithSpan],
) -> Result<Option<CopyStatement>, ParseError> {
    let mut cursor = Cursor::new(sql, tokens);
    if !cursor.take_word("copy") {
        return Ok(None);
    }
    let legacy_binary = cursor.take_word("binary");
    let source = if cursor.take(&Token::LParen) {
        let start = cursor.byte_position();
        let inner = cursor.parenthesized()?;
        let end = inner.last().map_or(start, |last| byte_offset(sql, last.span.end));
        let query = match super::cortexql::parse_part(sql, Span::new(start, end))? {
            Some(query) => query,
            None => parse_tokens(sql, inner)?,
        };
        match query {
            query @ (Ast::Sql(_) | Ast::CortexQl(_)) => CopySource::Query(Box::new(query)),
            _ => {
                return Err(ParseError::new(
                    ParseErrorKind::Unsupported,
                    "COPY takes a query in its parentheses",
                )
                .with_hint("SELECT, VALUES, or INSERT, UPDATE, DELETE with RETURNING."));
            }
        }
    } else {
        let name = cursor.qualified_name()?;
        let columns = if cursor.take(&Token::LParen) { names(&mut cursor)? } else { Vec::new() };
        CopySource::Table { name, columns }
    };
    let direction = direction(&mut cursor)?;
    let mut options = CopyOptions::default();
    let mut given = SeenOptions::default();
    if legacy_binary {
        options.format = CopyFormat::Binary;
        given.once("format")?;
    }
    cursor.take_word("with");
    if cursor.take(&Token::LParen) {
        loop {
            option(&mut cursor, &mut options, &mut given)?;
            if !cursor.take(&Token::Comma) {
                break;
            }
        }
        cursor.expect(&Token::RParen)?;
    } else {
        legacy_options(&mut cursor, &mut options, &mut given)?;
    }
    if options.header_match && direction == CopyDirection::ToStdout {
        return Err(ParseError::unsupported(
            "cannot use \"match\" with HEADER in COPY TO",
            "Use HEADER true.",
        ));
    }
    let filter = filter(&mut cursor, direction)?;
    if let CopySource::Query(_) = source
        && direction == CopyDirection::FromStdin
    {
        return Err(ParseError::new(ParseErrorKind::Syntax, "a query can only be copied TO"));
    }
    Ok(Some(CopyStatement { source, direction, options, filter }))
}

/// Parses the rest of the statement: an optional WHERE clause.
pub(crate) fn filter(
    cursor: &mut Cursor<'_>,
    direction: CopyDirection,
) -> Result<Option<Expr>, ParseError> {
    if !cursor.take_word("where") {
        return cursor.expect_end().map(|()| None);
    }
    if direction == CopyDirection::ToStdout {
        let message = "WHERE clause not allowed with COPY TO";
        return Err(ParseError::new(ParseErrorKind::Syntax, message));
    }
    parse_expression(cursor.sql, cursor.rest().1).map(Some)
}

/// Names of the options so far.
#[derive(Default)]
struct SeenOptions(Vec<String>);

impl SeenOptions {
    /// 42601 for an option that was given before.
    fn once(&mut self, name: &str) -> Result<(), ParseError> {
        if self.0.iter().any(|given| given == name) {
            let message = "conflicting or redundant options";
            return Err(ParseError::new(ParseErrorKind::Syntax, message));
        }
        self.0.push(name.to_owned());
        Ok(())
    }
}

pub(crate) fn direction(cursor: &mut Cursor<'_>) -> Result<CopyDirection, ParseError> {
    let direction = if cursor.take_word("from") {
        CopyDirection::FromStdin
    } else if cursor.take_word("to") {
        CopyDirection::ToStdout
    } else {
        return Err(cursor.unexpected());
    };
    if cursor.take_word("stdin") || cursor.take_word("stdout") {
        return Ok(direction);
    }
    if cursor.is_word("program") || cursor.string().is_some() {
        return Err(ParseError::new(
            ParseErrorKind::InsufficientPrivilege,
            "COPY from or to files and programs of the server is not allowed",
        )
        .with_hint(
            "Anyone can COPY to stdout or from stdin. psql's \\copy command also works for anyone.",
        ));
    }
    Err(cursor.unexpected())
}

/// The rest of `(a, b)`.
fn names(cursor: &mut Cursor<'_>) -> Result<Vec<String>, ParseError> {
    let mut names = Vec::new();
    loop {
        names.push(cursor.identifier()?);
        if !cursor.take(&Token::Comma) {
            cursor.expect(&Token::RParen)?;
            return Ok(names);
        }
    }
}

/// `*` or `(a, b)`.
fn column_set(cursor: &mut Cursor<'_>) -> Result<Option<Vec<String>>, ParseError> {
    if cursor.take(&Token::Mul) {
        return Ok(Some(Vec::new()));
    }
    cursor.expect(&Token::LParen)?;
    names(cursor).map(Some)
}

fn word_or_string(cursor: &mut Cursor<'_>) -> Result<String, ParseError> {
    match cursor.string() {
        Some(text) => Ok(text),
        None => cursor.identifier(),
    }
}

fn required_string(cursor: &mut Cursor<'_>) -> Result<Option<String>, ParseError> {
    cursor.string().map(Some).ok_or_else(|| cursor.unexpected())
}

fn option(
    cursor: &mut Cursor<'_>,
    options: &mut CopyOptions,
    given: &mut SeenOptions,
) -> Result<(), ParseError> {
    let name = cursor.identifier()?;
    given.once(&name)?;
    match name.as_str() {
        "format" => options.format = format(&word_or_string(cursor)?)?,
        // Rows are visible to older snapshots only when they are committed either way: FREEZE changes nothing here.
        "freeze" => drop(boolean_option(cursor)?),
        "delimiter" => options.delimiter = required_string(cursor)?,
        "null" => options.null = required_string(cursor)?,
        "header" => {
            if cursor.take_word("match") {
                (options.header, options.header_match) = (true, true);
            } else {
                options.header = boolean_option(cursor)?;
            }
        }
        "quote" => options.quote = required_string(cursor)?,
        "escape" => options.escape = required_string(cursor)?,
        "force_quote" => options.force_quote = column_set(cursor)?,
        "force_not_null" => options.force_not_null = column_set(cursor)?,
        "force_null" => options.force_null = column_set(cursor)?,
        "encoding" => options.encoding = Some(encoding(&word_or_string(cursor)?)?),
        other => {
            return Err(ParseError::new(
                ParseErrorKind::Syntax,
                format!("option \"{other}\" not recognized"),
            ));
        }
    }
    Ok(())
}

pub(crate) fn format(name: &str) -> Result<CopyFormat, ParseError> {
    match name {
        "text" => Ok(CopyFormat::Text),
        "csv" => Ok(CopyFormat::Csv),
        "binary" => Ok(CopyFormat::Binary),
        other => Err(ParseError::new(
            ParseErrorKind::InvalidParameterValue,
            format!("COPY format \"{other}\" not recognized"),
        )),
    }
}

pub(crate) fn encoding(name: &str) -> Result<Encoding, ParseError> {
    match Encoding::by_name(name) {
        Some(encoding) if encoding.is_supported() => Ok(encoding),
        Some(encoding) => Err(ParseError::new(
            ParseErrorKind::UndefinedFunction,
            format!(
                "default conversion function for encoding \"{}\" to \"UTF8\" does not exist",
                encoding.name()
            ),
        )),
        None => Err(ParseError::new(
            ParseErrorKind::InvalidParameterValue,
            "argument to option \"encoding\" must be a valid encoding name",
        )),
    }
}

/// `WITH CSV HEADER DELIMITER ',' NULL AS ''`, as before PostgreSQL 9.0.
fn legacy_options(
    cursor: &mut Cursor<'_>,
    options: &mut CopyOptions,
    given: &mut SeenOptions,
) -> Result<(), ParseError> {
    while !cursor.at_end() && !cursor.is_word("where") {
        if cursor.take_word("binary") {
            given.once("format")?;
            options.format = CopyFormat::Binary;
        } else if cursor.take_word("csv") {
            given.once("format")?;
            options.format = CopyFormat::Csv;
        } else if cursor.take_word("header") {
            given.once("header")?;
            options.header = true;
        } else if cursor.take_word("freeze") {
            // As in `option`.
            given.once("freeze")?;
        } else if cursor.take_words(&["force", "quote"]) {
            given.once("force_quote")?;
            options.force_quote = legacy_columns(cursor)?;
        } else if cursor.take_words(&["force", "not", "null"]) {
            given.once("force_not_null")?;
            options.force_not_null = legacy_columns(cursor)?;
        } else if cursor.take_words(&["force", "null"]) {
            given.once("force_null")?;
            options.force_null = legacy_columns(cursor)?;
        } else {
            let (name, slot) = if cursor.take_word("delimiter") || cursor.take_word("delimiters") {
                ("delimiter", &mut options.delimiter)
            } else if cursor.take_word("null") {
                ("null", &mut options.null)
            } else if cursor.take_word("quote") {
                ("quote", &mut options.quote)
            } else if cursor.take_word("escape") {
                ("escape", &mut options.escape)
            } else if cursor.take_word("encoding") {
                given.once("encoding")?;
                let name = word_or_string(cursor)?;
                options.encoding = Some(encoding(&name)?);
                continue;
            } else {
                return Err(cursor.unexpected());
            };
            given.once(name)?;
            cursor.take_word("as");
            *slot = required_string(cursor)?;
        }
    }
    Ok(())
}

fn legacy_columns(cursor: &mut Cursor<'_>) -> Result<Option<Vec<String>>, ParseError> {
    if cursor.take(&Token::Mul) {
        return Ok(Some(Vec::new()));
    }
    let mut names = vec![cursor.identifier()?];
    while cursor.take(&Token::Comma) {
        names.push(cursor.identifier()?);
    }
    Ok(Some(names))
}
