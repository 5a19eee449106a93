//! ANALYZE and VACUUM.

use sqlparser::tokenizer::Token;

use crate::{
    Ast,
    cursor::Cursor,
    error::{ParseError, ParseErrorKind},
    utility::boolean_option,
    utility_ast::{Analyze, AnalyzedTable},
};

/// Options of VACUUM that tune how PostgreSQL frees space. Storage compacts itself.
const VACUUM_OPTIONS: [&str; 7] = [
    "full",
    "freeze",
    "disable_page_skipping",
    "index_cleanup",
    "process_toast",
    "truncate",
    "parallel",
];

pub(super) fn analyze(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    cursor.advance();
    let mut statement = Analyze::default();
    if cursor.take(&Token::LParen) {
        options(cursor, &mut statement)?;
    } else {
        statement.is_verbose = cursor.take_word("verbose");
    }
    Ok(Ast::Analyze(Analyze { tables: tables(cursor)?, ..statement }))
}

pub(super) fn vacuum(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let mut statement = Analyze { is_vacuum: true, ..Analyze::default() };
    let analyzes = if cursor.take(&Token::LParen) {
        options(cursor, &mut statement)?
    } else {
        cursor.take_word("full");
        cursor.take_word("freeze");
        statement.is_verbose = cursor.take_word("verbose");
        cursor.take_word("analyze") || cursor.take_word("analyse")
    };
    let tables = tables(cursor)?;
    if analyzes {
        return Ok(Ast::Analyze(Analyze { tables, ..statement }));
    }
    if tables.iter().any(|table| !table.columns.is_empty()) {
        let message = "ANALYZE option must be specified when a column list is provided";
        return Err(ParseError::new(ParseErrorKind::Unsupported, message));
    }
    let tables = tables.into_iter().map(|table| table.name).collect();
    Ok(Ast::Maintenance { command: "VACUUM", tables, schema: None, concurrently: false })
}

/// Reads the options after the opening parenthesis. Returns the value of the option ANALYZE.
fn options(cursor: &mut Cursor<'_>, statement: &mut Analyze) -> Result<bool, ParseError> {
    let mut analyzes = false;
    loop {
        let name = cursor.identifier()?;
        let is_auto = name == "index_cleanup" && cursor.take_word("auto");
        let is_on = is_auto || boolean_option(cursor)?;
        match name.as_str() {
            "verbose" => statement.is_verbose = is_on,
            // Sampling takes no locks, so there is never a table to skip.
            "skip_locked" => {}
            "analyze" | "analyse" if statement.is_vacuum => analyzes = is_on,
            name if statement.is_vacuum && VACUUM_OPTIONS.contains(&name) => {}
            name => {
                let command = if statement.is_vacuum { "VACUUM" } else { "ANALYZE" };
                let message = format!("unrecognized {command} option \"{name}\"");
                return Err(ParseError::new(ParseErrorKind::Syntax, message));
            }
        }
        if !cursor.take(&Token::Comma) {
            cursor.expect(&Token::RParen)?;
            return Ok(analyzes);
        }
    }
}

/// Reads `table [(column, ...)], ...`, which may be empty.
pub(crate) fn tables(cursor: &mut Cursor<'_>) -> Result<Vec<AnalyzedTable>, ParseError> {
    let mut tables = Vec::new();
    while !cursor.at_end() {
        if !tables.is_empty() {
            cursor.expect(&Token::Comma)?;
        }
        let (name, mut columns) = (cursor.qualified_name()?, Vec::new());
        if cursor.take(&Token::LParen) {
            columns.push(cursor.identifier()?);
            while cursor.take(&Token::Comma) {
                columns.push(cursor.identifier()?);
            }
            cursor.expect(&Token::RParen)?;
        }
        tables.push(AnalyzedTable { name, columns });
    }
    Ok(tables)
}
