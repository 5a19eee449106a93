//! Parses `LOCK [TABLE] [ONLY] name [*] [, ...] [IN mode MODE] [NOWAIT]`.

use cortex_shard_api::TableMode;
use sqlparser::tokenizer::Token;

use super::{ast::Ast, cursor::Cursor};
use crate::{error::ParseError, utility_ast::LockTable};

pub(super) fn parse(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    cursor.take_word("table");
    let (mut tables, mut only) = (Vec::new(), Vec::new());
    loop {
        let is_only = cursor.take_word("only");
        let in_parentheses = is_only && cursor.take(&Token::LParen);
        only.extend(is_only.then_some(tables.len()));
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
    Ok(Ast::LockTable(LockTable { tables, only, mode, nowait }))
}

pub(crate) fn mode(cursor: &mut Cursor<'_>) -> Result<TableMode, ParseError> {
    let named = |cursor: &mut Cursor<'_>, mode: TableMode| {
        let words: Vec<&str> = mode.words().split(' ').chain(["MODE"]).collect();
        cursor.take_words(&words)
    };
    let found = TableMode::ALL.into_iter().find(|mode| named(cursor, *mode));
    found.ok_or_else(|| cursor.unexpected())
}
