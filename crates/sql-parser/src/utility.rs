//! Parses the statements that sqlparser reads differently from PostgreSQL, or not at all:
//! transactions, settings, EXPLAIN and maintenance.
//!
//! Unsupported PostgreSQL syntax is named in an error, never skipped.

use super::notify;
use cortexql::Span;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{
    ast::{Ast, ParsedText},
    cursor::Cursor,
    sql::{parse_expression, parse_statements, parse_tokens},
    sql_cursor,
};
use crate::{
    error::{ParseError, ParseErrorKind},
    positions::byte_offset,
    utility_ast::{
        DiscardTarget, ExplainFormat, ExplainOptions, IsolationLevel, SetScope, SetValue,
        TransactionModes, TransactionStatement,
    },
};

/// Parses the statement if this module handles it.
pub(super) fn parse(sql: &str, tokens: &[TokenWithSpan]) -> Result<Option<Ast>, ParseError> {
    let mut cursor = Cursor::new(sql, tokens);
    let Some(Token::Word(first)) = cursor.peek() else { return Ok(None) };
    if first.quote_style.is_some() {
        return Ok(None);
    }
    if let Some(command) = super::subscription::parse(&mut cursor)? {
        return Ok(Some(Ast::Subscription(Box::new(command))));
    }
    let parse: fn(&mut Cursor<'_>) -> Result<Ast, ParseError> =
        match first.value.to_ascii_lowercase().as_str() {
            "begin" | "start" => begin,
            "commit" | "end" => commit,
            "rollback" | "abort" => rollback,
            "savepoint" => savepoint,
            "release" => release,
            "set" => set,
            "show" => show,
            "reset" => reset,
            "discard" => discard,
            "explain" => explain,
            "vacuum" => super::analyze::vacuum,
            "analyze" | "analyse" => super::analyze::analyze,
            "reindex" => reindex,
            "checkpoint" => checkpoint,
            "do" => anonymous_block,
            "call" => call,
            "lock" => super::lock::parse,
            "prepare" => prepare,
            "execute" => execute,
            "deallocate" => deallocate,
            "declare" => sql_cursor::declare,
            "fetch" => |cursor| sql_cursor::fetch(cursor, false),
            "move" => |cursor| sql_cursor::fetch(cursor, true),
            "close" => sql_cursor::close,
            "listen" => notify::listen,
            "notify" => notify::notify,
            "unlisten" => notify::unlisten,
            _ => {
                return match refused(&first.value.to_ascii_lowercase()) {
                    Some(error) => Err(error),
                    None => Ok(None),
                };
            }
        };
    let keep_first = matches!(first.value.to_ascii_lowercase().as_str(), "analyze" | "analyse");
    if !keep_first {
        cursor.advance();
    }
    parse(&mut cursor).map(Some)
}

/// Statements that PostgreSQL has and we do not, by their first word.
fn refused(word: &str) -> Option<ParseError> {
    let hint = match word {
        "load" => "Extensions in shared libraries cannot be loaded.",
        "security" => "Use COMMENT ON to attach text to an object.",
        "import" => "Create the tables, and COPY their rows.",

        _ => return None,
    };
    Some(
        ParseError::new(
            ParseErrorKind::Unsupported,
            format!("{} is not supported", word.to_ascii_uppercase()),
        )
        .with_hint(hint),
    )
}

fn begin(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let _ = cursor.take_word("work") || cursor.take_word("transaction");
    let modes = transaction_modes(cursor)?;
    cursor.expect_end()?;
    Ok(Ast::Transaction(TransactionStatement::Begin(modes)))
}

fn transaction_modes(cursor: &mut Cursor<'_>) -> Result<TransactionModes, ParseError> {
    let mut modes = TransactionModes::default();
    loop {
        if cursor.take_words(&["isolation", "level"]) {
            modes.isolation = Some(isolation_level(cursor)?);
        } else if cursor.take_words(&["read", "only"]) {
            modes.read_only = Some(true);
        } else if cursor.take_words(&["read", "write"]) {
            modes.read_only = Some(false);
        } else if cursor.take_words(&["not", "deferrable"]) {
            modes.deferrable = Some(false);
        } else if cursor.take_word("deferrable") {
            modes.deferrable = Some(true);
        } else {
            return Ok(modes);
        }
        cursor.take(&Token::Comma);
    }
}

fn isolation_level(cursor: &mut Cursor<'_>) -> Result<IsolationLevel, ParseError> {
    IsolationLevel::ALL
        .iter()
        .find(|(name, _)| cursor.take_words(&name.split(' ').collect::<Vec<_>>()))
        .map(|(_, level)| *level)
        .ok_or_else(|| cursor.unexpected())
}

/// `[WORK|TRANSACTION] [AND [NO] CHAIN]`
pub(crate) fn chain(cursor: &mut Cursor<'_>) -> Result<bool, ParseError> {
    let _ = cursor.take_word("work") || cursor.take_word("transaction");
    let chain = if cursor.take_word("and") {
        let no = cursor.take_word("no");
        cursor.expect_word("chain")?;
        !no
    } else {
        false
    };
    cursor.expect_end()?;
    Ok(chain)
}

fn commit(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    if cursor.is_word("prepared") {
        return Err(two_phase());
    }
    Ok(Ast::Transaction(TransactionStatement::Commit { chain: chain(cursor)? }))
}

fn two_phase() -> ParseError {
    ParseError::new(ParseErrorKind::Unsupported, "prepared transactions are not supported")
        .with_hint("CortexDB has no two-phase commit by design: each shard commits on its own.")
}

fn rollback(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    if cursor.is_word("prepared") {
        return Err(two_phase());
    }
    let work = cursor.take_word("work") || cursor.take_word("transaction");
    if cursor.take_word("to") {
        cursor.take_word("savepoint");
        let name = cursor.identifier()?;
        cursor.expect_end()?;
        return Ok(Ast::Transaction(TransactionStatement::RollbackTo(name)));
    }
    let chain = if work && cursor.at_end() { false } else { chain(cursor)? };
    Ok(Ast::Transaction(TransactionStatement::Rollback { chain }))
}

fn savepoint(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let name = cursor.identifier()?;
    cursor.expect_end()?;
    Ok(Ast::Transaction(TransactionStatement::Savepoint(name)))
}

fn release(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    cursor.take_word("savepoint");
    let name = cursor.identifier()?;
    cursor.expect_end()?;
    Ok(Ast::Transaction(TransactionStatement::Release(name)))
}

fn set(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    if cursor.take_words(&["session", "characteristics", "as", "transaction"]) {
        let modes = transaction_modes(cursor)?;
        cursor.expect_end()?;
        return Ok(Ast::Transaction(TransactionStatement::Set { modes, session: true }));
    }
    if cursor.take_words(&["transaction", "snapshot"]) {
        let name = cursor.string().ok_or_else(|| cursor.unexpected())?;
        cursor.expect_end()?;
        return Ok(Ast::Transaction(TransactionStatement::Import(name)));
    }
    if cursor.take_word("transaction") {
        let modes = transaction_modes(cursor)?;
        cursor.expect_end()?;
        return Ok(Ast::Transaction(TransactionStatement::Set { modes, session: false }));
    }
    // A setting of this name would be followed by `=` or TO.
    if cursor.is_word("constraints")
        && !cursor.is_word_at(1, "to")
        && cursor.peek_at(1) != Some(&Token::Eq)
    {
        cursor.advance();
        return set_constraints(cursor);
    }
    let scope = if cursor.take_word("local") {
        SetScope::Local
    } else {
        cursor.take_word("session");
        SetScope::Session
    };
    let name = if cursor.take_words(&["time", "zone"]) {
        let value = match cursor.take_word("local") {
            true => SetValue::Default,
            false => set_value(cursor)?,
        };
        cursor.expect_end()?;
        return Ok(Ast::Set { name: "timezone".to_owned(), value, scope });
    } else if cursor.take_word("names") {
        "client_encoding".to_owned()
    } else if cursor.take_word("role") {
        let value = set_value(cursor)?;
        cursor.expect_end()?;
        return Ok(Ast::Set { name: "role".to_owned(), value, scope });
    } else if cursor.take_word("authorization") {
        "session_authorization".to_owned()
    } else {
        cursor.qualified_name()?.join(".")
    };
    if !cursor.take_word("to")
        && !cursor.take(&Token::Eq)
        && name != "client_encoding"
        && name != "session_authorization"
    {
        return Err(cursor.unexpected());
    }
    let value = set_value(cursor)?;
    cursor.expect_end()?;
    Ok(Ast::Set { name, value, scope })
}

fn set_constraints(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let names = if cursor.take_word("all") {
        None
    } else {
        let mut names = vec![cursor.qualified_name()?];
        while cursor.take(&Token::Comma) {
            names.push(cursor.qualified_name()?);
        }
        Some(names)
    };
    let deferred = cursor.take_word("deferred");
    if !deferred {
        cursor.expect_word("immediate")?;
    }
    cursor.expect_end()?;
    Ok(Ast::SetConstraints { names, deferred })
}

fn set_value(cursor: &mut Cursor<'_>) -> Result<SetValue, ParseError> {
    if cursor.take_word("default") {
        return Ok(SetValue::Default);
    }
    let mut values = Vec::new();
    loop {
        values.push(setting_item(cursor)?);
        if !cursor.take(&Token::Comma) {
            return Ok(SetValue::Values(values));
        }
    }
}

/// A string, a number with an optional sign, or a word.
fn setting_item(cursor: &mut Cursor<'_>) -> Result<String, ParseError> {
    if let Some(text) = cursor.string() {
        return Ok(text);
    }
    // SET TIME ZONE INTERVAL '+02:00' HOUR TO MINUTE
    if cursor.take_word("interval") {
        let Some(text) = cursor.string() else { return Err(cursor.unexpected()) };
        // The last field is the unit of a number without one.
        let unit = if cursor.take_words(&["hour", "to", "minute"]) {
            " minutes"
        } else if cursor.take_word("hour") {
            " hours"
        } else {
            ""
        };
        let unit = if text.trim().parse::<f64>().is_ok() { unit } else { "" };
        return Ok(format!("INTERVAL '{text}{unit}'"));
    }
    let negative = cursor.take(&Token::Minus);
    if !negative {
        cursor.take(&Token::Plus);
    }
    match cursor.peek() {
        Some(Token::Number(digits, _)) => {
            cursor.advance();
            Ok(if negative { format!("-{digits}") } else { digits.clone() })
        }
        Some(Token::Word(_)) if !negative => Ok(cursor.qualified_name()?.join(".")),
        _ => Err(cursor.unexpected()),
    }
}

/// The name in SHOW and RESET: `TIME ZONE`, `TRANSACTION ISOLATION LEVEL`, `SESSION AUTHORIZATION`, `ALL`.
fn setting_name(cursor: &mut Cursor<'_>) -> Result<Option<String>, ParseError> {
    let name = if cursor.take_words(&["time", "zone"]) {
        Some("timezone".to_owned())
    } else if cursor.take_words(&["transaction", "isolation", "level"]) {
        Some("transaction_isolation".to_owned())
    } else if cursor.take_words(&["session", "authorization"]) {
        Some("session_authorization".to_owned())
    } else if cursor.take_word("all") {
        None
    } else {
        Some(cursor.qualified_name()?.join("."))
    };
    cursor.expect_end()?;
    Ok(name)
}

/// The targets of SHOW other than settings.
const SHOWN: [(&str, &str); 2] = [
    ("shards", "SELECT * FROM cortex.shards ORDER BY shard_id"),
    ("gateways", "SELECT * FROM cortex.gateways ORDER BY gateway_id"),
];

fn show(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    for (word, query) in SHOWN {
        if cursor.take_word(word) {
            cursor.expect_end()?;
            let parsed = parse_statements(query)?.into_iter().next();
            let parsed = parsed.ok_or_else(|| ParseError::internal("SHOW without a query"))?;
            return Ok(Ast::clone(&parsed.ast));
        }
    }
    Ok(Ast::Show { name: setting_name(cursor)? })
}

fn reset(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    Ok(Ast::Reset { name: setting_name(cursor)? })
}

fn discard(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let target = if cursor.take_word("all") {
        DiscardTarget::All
    } else if cursor.take_word("plans") {
        DiscardTarget::Plans
    } else if cursor.take_word("sequences") {
        DiscardTarget::Sequences
    } else if cursor.take_word("temp") || cursor.take_word("temporary") {
        DiscardTarget::Temp
    } else {
        return Err(cursor.unexpected());
    };
    cursor.expect_end()?;
    Ok(Ast::Discard(target))
}

fn explain(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let mut options = ExplainOptions::default();
    // `EXPLAIN (SELECT 1)` explains a query in parentheses.
    let is_option_list = cursor.peek() == Some(&Token::LParen)
        && [
            "analyze",
            "verbose",
            "costs",
            "settings",
            "generic_plan",
            "buffers",
            "wal",
            "timing",
            "summary",
            "format",
        ]
        .iter()
        .any(|word| cursor.is_word_at(1, word));
    if is_option_list {
        cursor.advance();
        loop {
            explain_option(cursor, &mut options)?;
            if !cursor.take(&Token::Comma) {
                break;
            }
        }
        cursor.expect(&Token::RParen)?;
    } else {
        options.analyze = cursor.take_word("analyze");
        options.verbose = cursor.take_word("verbose");
    }
    let statement = Box::new(parse_rest(cursor)?.ast);
    Ok(Ast::Explain { options, statement })
}

fn explain_option(cursor: &mut Cursor<'_>, options: &mut ExplainOptions) -> Result<(), ParseError> {
    let name = cursor.identifier()?;
    if name == "format" {
        let format = match cursor.string() {
            Some(text) => text.to_ascii_lowercase(),
            None => cursor.identifier()?,
        };
        options.format = match format.as_str() {
            "text" => ExplainFormat::Text,
            "json" => ExplainFormat::Json,
            other => {
                return Err(ParseError::new(
                    ParseErrorKind::Unsupported,
                    format!("EXPLAIN format \"{other}\" is not supported"),
                )
                .with_hint("Use FORMAT TEXT or FORMAT JSON."));
            }
        };
        return Ok(());
    }
    let on = boolean_option(cursor)?;
    match name.as_str() {
        "analyze" => options.analyze = on,
        "verbose" => options.verbose = on,
        "costs" => options.costs = Some(on),
        "timing" => options.timing = Some(on),
        "summary" => options.summary = Some(on),
        "buffers" | "wal" if on => options.foreign = Some(name),
        // Switched off they ask for nothing.
        "buffers" | "wal" | "settings" | "generic_plan" if !on => {}
        "settings" | "generic_plan" => {
            return Err(ParseError::new(
                ParseErrorKind::Unsupported,
                format!("EXPLAIN option \"{name}\" is not supported"),
            )
            .with_hint("ANALYZE, VERBOSE, COSTS, TIMING, SUMMARY and FORMAT are."));
        }
        other => {
            return Err(ParseError::new(
                ParseErrorKind::Syntax,
                format!("unrecognized EXPLAIN option \"{other}\""),
            ));
        }
    }
    Ok(())
}

/// `ON`, `TRUE`, `1`, nothing: true.
pub(super) fn boolean_option(cursor: &mut Cursor<'_>) -> Result<bool, ParseError> {
    if let Some(number) = cursor.integer() {
        return Ok(number != 0);
    }
    if let Some(text) = cursor.string() {
        return match text.to_ascii_lowercase().as_str() {
            "on" | "true" => Ok(true),
            "off" | "false" => Ok(false),
            _ => Err(cursor.unexpected()),
        };
    }
    for (word, value) in [("on", true), ("true", true), ("off", false), ("false", false)] {
        if cursor.take_word(word) {
            return Ok(value);
        }
    }
    Ok(true)
}

/// The rest of the text as a statement.
pub(super) fn parse_rest(cursor: &Cursor<'_>) -> Result<ParsedText, ParseError> {
    let (_, tokens) = cursor.rest();
    if tokens.is_empty() {
        return Err(cursor.unexpected());
    }
    // The tokens keep their positions in the whole text, so errors point there.
    let part = Span::new(cursor.byte_position(), cursor.sql.len());
    let ast = match super::cortexql::parse_part(cursor.sql, part)? {
        Some(ast) => ast,
        None => parse_tokens(cursor.sql, tokens)?,
    };
    Ok(ParsedText { sql: cursor.sql.into(), ast })
}

/// `REINDEX [(options)] INDEX|TABLE [CONCURRENTLY] name`, and of all in a schema or database.
fn reindex(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let (mut concurrently, mut tablespace) = (false, None);
    if cursor.take(&Token::LParen) {
        for option in cursor.parenthesized()?.split(|it| it.token == Token::Comma) {
            let mut option = Cursor::new(cursor.sql, option);
            if option.take_word("concurrently") {
                concurrently = boolean_option(&mut option)?;
            } else if option.take_word("tablespace") {
                tablespace = Some(option.string().map_or_else(|| option.identifier(), Ok)?);
            }
        }
    }
    let kinds = ["index", "table", "schema", "database", "system"];
    let Some(kind) = kinds.into_iter().find(|word| cursor.take_word(word)) else {
        return Err(cursor.unexpected());
    };
    concurrently |= cursor.take_word("concurrently");
    if concurrently && kind == "system" {
        return Err(ParseError::unsupported(
            "cannot reindex system catalogs concurrently",
            "Leave CONCURRENTLY out.",
        ));
    }
    let is_named = !matches!(kind, "database" | "system") || !cursor.at_end();
    let mut name = if is_named { cursor.qualified_name()? } else { Vec::new() };
    cursor.expect_end()?;
    let (tables, schema) = match kind {
        "index" | "table" => (vec![name], None),
        "schema" => (Vec::new(), name.pop()),
        "system" => (Vec::new(), Some("pg_catalog".to_owned())),
        _ => (Vec::new(), None),
    };
    Ok(match tablespace {
        Some(tablespace) => Ast::ReindexInto { tablespace, tables, schema, concurrently },
        None => Ast::Maintenance { command: "REINDEX", tables, schema, concurrently },
    })
}

fn anonymous_block(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let (mut language, mut body) = (None, None);
    while !cursor.at_end() {
        if language.is_none() && cursor.take_word("language") {
            language = Some(cursor.string().map_or_else(|| cursor.identifier(), Ok)?);
        } else if body.is_none()
            && let Some(text) = cursor.string()
        {
            body = Some(text);
        } else {
            return Err(cursor.unexpected());
        }
    }
    let body = body.ok_or_else(|| cursor.unexpected())?;
    Ok(Ast::Do { language: language.unwrap_or_else(|| "plpgsql".to_owned()), body })
}

fn call(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    match parse_expression(cursor.sql, cursor.rest().1)? {
        call @ sqlparser::ast::Expr::Function(_) => Ok(Ast::Call(Box::new(call))),
        _ => Err(cursor.unexpected()),
    }
}

fn checkpoint(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    cursor.expect_end()?;
    Ok(Ast::Checkpoint)
}

fn prepare(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    if cursor.is_word("transaction") {
        return Err(two_phase());
    }
    let name = cursor.identifier()?;
    let mut types = Vec::new();
    if cursor.take(&Token::LParen) {
        let tokens = cursor.parenthesized()?;
        types = split_at_commas(&tokens)
            .into_iter()
            .map(|tokens| text_of(cursor.sql, tokens))
            .collect();
    }
    cursor.expect_word("as")?;
    let statement = Box::new(parse_rest(cursor)?);
    Ok(Ast::Prepare { name, types, statement })
}

fn execute(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let name = cursor.identifier()?;
    let mut arguments = Vec::new();
    if cursor.take(&Token::LParen) {
        let tokens = cursor.parenthesized()?;
        for argument in split_at_commas(&tokens) {
            arguments.push(parse_expression(cursor.sql, argument.to_vec())?);
        }
    }
    cursor.expect_end()?;
    Ok(Ast::Execute { name, arguments })
}

fn split_at_commas(tokens: &[TokenWithSpan]) -> Vec<&[TokenWithSpan]> {
    let (mut pieces, mut start, mut depth) = (Vec::new(), 0, 0usize);
    for (position, token) in tokens.iter().enumerate() {
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
            Token::Comma if depth == 0 => {
                pieces.push(tokens.get(start..position).unwrap_or_default());
                start = position + 1;
            }
            _ => {}
        }
    }
    if !tokens.is_empty() {
        pieces.push(tokens.get(start..).unwrap_or_default());
    }
    pieces
}

fn text_of(sql: &str, tokens: &[TokenWithSpan]) -> String {
    let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else { return String::new() };
    let start = byte_offset(sql, first.span.start);
    let end = byte_offset(sql, last.span.end);
    sql.get(start..end).unwrap_or_default().to_owned()
}

fn deallocate(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    cursor.take_word("prepare");
    let name = if cursor.take_word("all") { None } else { Some(cursor.identifier()?) };
    cursor.expect_end()?;
    Ok(Ast::Deallocate { name })
}
