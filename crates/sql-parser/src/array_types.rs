//! Reads an array type in both of its spellings: `int[]` and `int ARRAY`.

use sqlparser::{
    ast::{
        ArrayElemTypeDef::{Qualified, SquareBracket},
        DataType,
    },
    tokenizer::{Token, TokenWithSpan},
};

use crate::{dialect::is_word, tokens::is_significant};

/// Returns the type before the last dimension of an array type, or `None` for any other type.
pub fn element_type(ty: &DataType) -> Option<&DataType> {
    match ty {
        DataType::Array(SquareBracket(element, _) | Qualified(element, _)) => Some(element),
        _ => None,
    }
}

/// Returns the type before all dimensions. A type that is no array is returned as it is.
pub fn innermost_type(ty: &mut DataType) -> &mut DataType {
    let mut ty = ty;
    while let DataType::Array(SquareBracket(element, _) | Qualified(element, _)) = ty {
        ty = element;
    }
    ty
}

/// Turns `int ARRAY` into `int[]`, so that no newly stored cast has the keyword.
pub(crate) fn use_brackets(ty: &mut DataType) {
    if let DataType::Array(Qualified(element, size)) = ty {
        *ty = DataType::Array(SquareBracket(element.clone(), *size));
    }
}

/// Removes the keyword from each `CAST(x AS int ARRAY)`. Releases up to 0.3 ignored it, and the
/// definitions that they stored must keep their types.
pub(crate) fn without_ignored_keywords(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    tokens.retain(|it| is_significant(&it.token));
    let is_cast = |it| ["cast", "try_cast", "safe_cast"].iter().any(|word| is_word(it, word));
    let (mut in_cast, mut ignored) = (Vec::new(), Vec::new());
    for (at, token) in tokens.iter().enumerate() {
        match (&token.token, &tokens[..at]) {
            (Token::LParen, before) => in_cast.push(before.last().is_some_and(is_cast)),
            (Token::RParen, before) => {
                if in_cast.pop() == Some(true)
                    && let [.., name, last] = before
                    && is_word(last, "array")
                    && name.token != Token::Period
                {
                    ignored.push(at - 1);
                }
            }
            _ => {}
        }
    }
    let kept = tokens.into_iter().enumerate().filter(|it| ignored.binary_search(&it.0).is_err());
    kept.map(|it| it.1).collect()
}
