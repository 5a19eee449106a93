//! Parses DECLARE, FETCH, MOVE and CLOSE. The token cursor is in `cursor`.

use sqlparser::tokenizer::Token;

use super::{ast::Ast, cursor::Cursor, utility::parse_rest};
use crate::{
    error::{ParseError, ParseErrorKind},
    utility_ast::{ALL_ROWS, CursorOptions, FetchDirection},
};

/// `DECLARE name [BINARY] [INSENSITIVE|ASENSITIVE] [[NO] SCROLL] CURSOR [WITH|WITHOUT HOLD] FOR
/// query`
pub(super) fn declare(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    const OPTIONS: [&[&str]; 5] =
        [&["no", "scroll"], &["scroll"], &["binary"], &["insensitive"], &["asensitive"]];
    let name = cursor.identifier()?;
    let mut said = [false; OPTIONS.len()];
    while let Some(option) = OPTIONS.iter().position(|words| cursor.take_words(words)) {
        said[option] = true;
    }
    let [no_scroll, scroll, binary, insensitive, asensitive] = said;
    cursor.expect_word("cursor")?;
    let hold = cursor.take_words(&["with", "hold"]);
    if !hold {
        cursor.take_words(&["without", "hold"]);
    }
    cursor.expect_word("for")?;
    let query = Box::new(parse_rest(cursor)?);
    let both = |options: &str| {
        let message = format!("cannot specify both {options}");
        Err(ParseError::new(ParseErrorKind::InvalidCursorDefinition, message))
    };
    if scroll && no_scroll {
        return both("SCROLL and NO SCROLL");
    }
    if insensitive && asensitive {
        return both("ASENSITIVE and INSENSITIVE");
    }
    let scroll = (scroll || no_scroll).then_some(scroll);
    let options = CursorOptions { binary, insensitive, scroll, hold };
    Ok(Ast::DeclareCursor { name, options, query })
}

/// `FETCH [direction] [FROM|IN] name`, and MOVE.
pub(super) fn fetch(cursor: &mut Cursor<'_>, discard: bool) -> Result<Ast, ParseError> {
    let direction = direction(cursor)?;
    let _ = cursor.take_word("from") || cursor.take_word("in");
    let name = cursor.identifier()?;
    cursor.expect_end()?;
    Ok(Ast::Fetch { cursor: name, direction, discard })
}

fn direction(cursor: &mut Cursor<'_>) -> Result<FetchDirection, ParseError> {
    // A word that stands alone is the cursor's name.
    let is_alone = cursor.peek_at(1).is_none() && !cursor.is_word("all");
    if is_alone && matches!(cursor.peek(), Some(Token::Word(_))) {
        return Ok(FetchDirection::Forward(1));
    }
    let fixed = [
        ("next", FetchDirection::Forward(1)),
        ("prior", FetchDirection::Backward(1)),
        ("first", FetchDirection::Absolute(1)),
        ("last", FetchDirection::Absolute(-1)),
    ];
    if let Some((_, direction)) = fixed.into_iter().find(|(word, _)| cursor.take_word(word)) {
        return Ok(direction);
    }
    if cursor.take_word("absolute") {
        let number = number(cursor)?;
        return number.map(FetchDirection::Absolute).ok_or_else(|| cursor.unexpected());
    }
    if cursor.take_word("relative") {
        let number = number(cursor)?;
        return number.map(FetchDirection::Relative).ok_or_else(|| cursor.unexpected());
    }
    if cursor.take_word("backward") {
        return Ok(FetchDirection::ahead(-count(cursor)?));
    }
    cursor.take_word("forward");
    count(cursor).map(FetchDirection::ahead)
}

/// ALL, a number, or nothing, which is one row.
fn count(cursor: &mut Cursor<'_>) -> Result<i64, ParseError> {
    if cursor.take_word("all") {
        return Ok(ALL_ROWS as i64);
    }
    Ok(number(cursor)?.unwrap_or(1))
}

/// An integer of 32 bits, if there is a number.
fn number(cursor: &mut Cursor<'_>) -> Result<Option<i64>, ParseError> {
    let too_long = cursor.unexpected();
    match cursor.integer() {
        Some(number) if i32::try_from(number).is_err() => Err(too_long),
        number => Ok(number),
    }
}

/// `CLOSE name`, or ALL.
pub(super) fn close(cursor: &mut Cursor<'_>) -> Result<Ast, ParseError> {
    let name = if cursor.take_word("all") { None } else { Some(cursor.identifier()?) };
    cursor.expect_end()?;
    Ok(Ast::CloseCursor { name })
}
