//! LISTEN, UNLISTEN and NOTIFY. Each function starts after the statement's first word.

use sqlparser::tokenizer::Token;

use crate::{ast::Ast, cursor::Cursor, error::ParseError};

pub(super) fn listen(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let channel = cursor.identifier()?;
    cursor.expect_end()?;
    Ok(Ast::Listen(channel))
}

pub(super) fn unlisten(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let channel = if cursor.take(&Token::Mul) { None } else { Some(cursor.identifier()?) };
    cursor.expect_end()?;
    Ok(channel.map_or(Ast::Unlisten, Ast::UnlistenChannel))
}

pub(super) fn notify(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let channel = cursor.identifier()?;
    let payload = match cursor.take(&Token::Comma) {
        true => cursor.string().ok_or_else(|| cursor.unexpected())?,
        false => String::new(),
    };
    cursor.expect_end()?;
    Ok(Ast::Notify { channel, payload })
}
