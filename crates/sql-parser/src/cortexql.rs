//! Parses CortexQL statements.
//!
//! EXPLAIN and transaction control mean the same in both languages, so they become SQL nodes.

use cortex_shard_api::ValueErrorKind;
use cortexql::{ErrorClass, Language, Span, SyntaxError, ast::Statement, language_of};

use super::{ExplainOptions, TransactionStatement, ast::Ast};
use crate::error::{ParseError, ParseErrorKind};

/// Parses one statement.
pub(super) fn parse(text: &str) -> Result<Ast, ParseError> {
    cortexql::parse(text).map(ast).map_err(|error| syntax_error(text, &error))
}

/// Parses a CortexQL statement nested in PREPARE, DECLARE or COPY; `None` if the part is SQL.
/// Positions count from the start of `sql`. The part was delimited by SQL's rules, and does not
/// parse if CortexQL's rules would end it elsewhere.
pub(super) fn parse_part(sql: &str, part: Span) -> Result<Option<Ast>, ParseError> {
    if language_of(part.of(sql)) == Language::Sql {
        return Ok(None);
    }
    let parsed = cortexql::parse_within(sql, part).map_err(|error| syntax_error(sql, &error))?;
    Ok(Some(ast(parsed)))
}

fn ast(parsed: cortexql::Parsed) -> Ast {
    match parsed.statement.node {
        Statement::Explain { analyze, statement } => {
            let inner = cortexql::Parsed { statement: *statement, parameters: parsed.parameters };
            let options = ExplainOptions { analyze, ..ExplainOptions::default() };
            Ast::Explain { options, statement: Box::new(Ast::CortexQl(Box::new(inner))) }
        }
        Statement::Begin => Ast::Transaction(TransactionStatement::Begin(Default::default())),
        Statement::Commit => Ast::Transaction(TransactionStatement::Commit { chain: false }),
        Statement::Rollback => Ast::Transaction(TransactionStatement::Rollback { chain: false }),
        _ => Ast::CortexQl(Box::new(parsed)),
    }
}

pub(super) fn syntax_error(text: &str, error: &SyntaxError) -> ParseError {
    let state = match error.class() {
        ErrorClass::Syntax => ParseErrorKind::Syntax,
        ErrorClass::InvalidLiteral => ParseErrorKind::Value(ValueErrorKind::InvalidText),
        ErrorClass::OutOfRange => ParseErrorKind::Value(ValueErrorKind::OutOfRange),
        ErrorClass::Limit => ParseErrorKind::Value(ValueErrorKind::LimitExceeded),
    };
    let shown = ParseError::new(state, error.to_string()).at(Some(error.position(text)));
    match &error.hint {
        Some(hint) => shown.with_hint(hint),
        None => shown,
    }
}
