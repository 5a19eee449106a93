//! Turns SQL strings into syntax trees with source positions, and syntax trees into SQL strings.
//!
//! No other crate does either. All entry points share one grammar, so SQL that is valid in a query
//! is valid in a view, a check or a default. `cortex_planner::bind` resolves names and types.

mod error;

pub mod dialect;

mod grammar;

mod bounds;

pub mod marks;

#[doc(hidden)]
pub mod array_types;

pub mod overriding;

pub mod collation;

pub mod database_names;

pub mod ddl;

mod print;

mod equality;

pub mod walk;

mod ast;

mod language;

mod sql;

mod cortexql;

mod lexing;
mod missing_syntax;

mod constants;

pub mod fingerprint;

mod cursor;

mod unicode_escapes;

mod select_into;

mod copy;

mod lock;

#[doc(hidden)]
pub mod subscription;

#[doc(hidden)]
pub mod options;

mod notify;
pub mod plpgsql;

mod analyze;

mod sql_cursor;

mod copy_ast;
mod identifiers;
mod positions;
mod stack;
mod tokens;
mod utility;
mod utility_ast;

use std::sync::Arc;

use ::cortexql::{Language, Piece, Preference, begins_as_sql};
pub use cortex_shard_api::quoting::{in_quotes, quote_identifier, quote_literal};

pub use self::{
    ast::{Ast, Parsed, ParsedText},
    constants::{Constant, Template, template},
    dialect::CortexDialect,
    error::{ParseError, ParseErrorKind},
    print::{
        print_ast, print_ddl, print_expr, print_ident, print_query, print_select_item,
        print_statement, print_type,
    },
    sql::{
        ddl_from_tokens, parse_dumped_view, parse_expr, parse_fragment, parse_query,
        parse_statements, parse_stored_expr, parse_stored_query, parse_type, statement_from_tokens,
    },
};
pub use crate::{
    copy_ast::{CopyDirection, CopyFormat, CopyOptions, CopySource, CopyStatement},
    identifiers::fold_ident,
    tokens::tokenize,
    utility_ast::{
        ALL_ROWS, Analyze, AnalyzedTable, CursorOptions, DiscardTarget, ExplainFormat,
        ExplainOptions, FetchDirection, IsolationLevel, LockTable, SetScope, SetValue,
        TransactionModes, TransactionStatement,
    },
};

/// Parses every statement of a query text, in either language. Returns none for only whitespace and
/// comments.
pub fn parse(text: &str, preference: Preference) -> Result<Vec<Parsed>, ParseError> {
    let Some(pieces) = language::pieces(text, preference)? else {
        return parse_statements(text);
    };
    let mut characters = Characters { text, bytes: 0, characters: 0 };
    let parsed = pieces.iter().map(|piece| {
        let parsed = statement(piece, &mut characters);
        let is_sql = || begins_as_sql(piece.span.of(text));
        parsed.map_err(|error| match preference {
            Preference::CortexQl if piece.language == Language::CortexQl && is_sql() => error
                .with_hint(
                    "This session accepts only CortexQL. SET cortex.language = 'auto' to allow SQL.",
                ),
            _ => error,
        })
    });
    parsed.collect()
}

/// Parses one statement, with positions relative to its own start.
fn statement(piece: &Piece, characters: &mut Characters<'_>) -> Result<Parsed, ParseError> {
    let sql: Arc<str> = piece.span.of(characters.text).into();
    let offset = characters.before(piece.span.start);
    let ast = match piece.language {
        Language::Sql => sql::parse_text(&sql),
        Language::CortexQl => cortexql::parse(&sql),
    };
    let ast = Arc::new(ast.map_err(|error| error.shifted(offset))?);
    Ok(Parsed { sql, offset, ast })
}

/// Counts the characters before ascending places, reading the text once.
struct Characters<'a> {
    text: &'a str,
    bytes: usize,
    characters: usize,
}

impl Characters<'_> {
    fn before(&mut self, offset: usize) -> usize {
        let between = self.text.get(self.bytes..offset).unwrap_or_default();
        self.characters += between.chars().count();
        self.bytes = offset;
        self.characters
    }
}
