//! SELECT INTO, which is another spelling of CREATE TABLE AS.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::dialect::is_word;

/// Returns the positions of the tokens outside of parentheses and brackets.
fn outermost(tokens: &[TokenWithSpan]) -> impl Iterator<Item = usize> {
    let mut depth = 0_usize;
    (0..tokens.len()).filter(move |at| {
        match tokens[*at].token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0
    })
}

/// Returns true if the word is at this position and is not a column name.
fn is_keyword(tokens: &[TokenWithSpan], at: usize, word: &str) -> bool {
    let names = |before: &TokenWithSpan| before.token == Token::Period || is_word(before, "as");
    is_word(&tokens[at], word) && !tokens[..at].last().is_some_and(names)
}

/// `SELECT ... INTO [TEMPORARY] [TABLE] t ...` as the CREATE TABLE AS that says the same.
pub(super) fn as_create_table(tokens: &[TokenWithSpan]) -> Option<Vec<TokenWithSpan>> {
    let is = |at: usize, word| at < tokens.len() && is_keyword(tokens, at, word);
    if !is(0, "select") && !is(0, "with") {
        return None;
    }
    let into = outermost(tokens).skip_while(|at| !is(*at, "select")).find(|at| is(*at, "into"))?;
    let is_kind = |at: &usize| {
        ["local", "global", "temp", "temporary", "unlogged"].iter().any(|it| is(*at, it))
    };
    let kinds = into + 1..(into + 1..).find(|at| !is_kind(at) || is(at + 1, "from"))?;
    let name = kinds.end + usize::from(is(kinds.end, "table"));
    let has_schema = tokens.get(name + 1).is_some_and(|it| it.token == Token::Period);
    let end = name + if has_schema { 3 } else { 1 };
    let word = |word| [TokenWithSpan::new(Token::make_keyword(word), tokens[into].span)];
    let head =
        [&word("CREATE"), &tokens[kinds], &word("TABLE"), tokens.get(name..end)?, &word("AS")]
            .concat();
    Some([&head, &tokens[..into], &tokens[end..]].concat())
}
