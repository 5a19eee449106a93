//! Parses `LOCK [TABLE] [ONLY] name [*] [, ...] [IN mode MODE] [NOWAIT]`.

use cortex_shard_api::TableMode;
use sqlparser::tokenizer::Token;

use super::{ast::Ast, cursor::Cursor};
use crate::{error::ParseError, utility_ast::LockTable};

pub(super) fn parse(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    cursor.take_word("table");
    let mut tables = Vec::new();
    loop {
        // ONLY has no effect, because tables have no children.
        let in_parentheses = cursor.take_word("only") && cursor.take(&Token::LParen);
        tables.push(cursor.qualified_name()?);
        if in_parentheses {
            cursor.expect(&Token::RParen)?;
        } else {
            cursor.take(&Token::Mul);
        }
        if !cursor.take(&Token::Comma) {
            break;
        }
    }
    let mode = if cursor.take_word("in") { mode(cursor)? } else { TableMode::AccessExclusive };
    let nowait = cursor.take_word("nowait");
    cursor.expect_end()?;
    Ok(Ast::LockTable(LockTable { tables, mode, nowait }))
}

pub(crate) fn mode(cursor: &mut Cursor<'_>) -> Result<TableMode, ParseError> {
    let named = |cursor: &mut Cursor<'_>, mode: TableMode| {
        let words: Vec<&str> = mode.words().split(' ').chain(["MODE"]).collect();
        cursor.take_words(&words)
    };
    let found = TableMode::ALL.into_iter().find(|mode| named(cursor, *mode));
    found.ok_or_else(|| cursor.unexpected())
}
