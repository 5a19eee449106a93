//! Adjusts sqlparser's tokens to match PostgreSQL's lexer.
//!
//! String literals separated by a line break are one literal. A sign after an operator stays a
//! sign, as in `a>=-1`.

use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Whitespace};

/// `'a'` and on a later line `'b'` are one literal, as in the standard; on one line they are a syntax error.
pub(super) fn join_strings(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut joined: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        let Token::SingleQuotedString(text) = &token.token else {
            joined.push(token);
            continue;
        };
        match continued(&joined) {
            Some(first) => {
                joined.truncate(first + 1);
                if let Some(TokenWithSpan { token: Token::SingleQuotedString(start), span }) =
                    joined.last_mut()
                {
                    start.push_str(text);
                    span.end = token.span.end;
                }
            }
            None => joined.push(token),
        }
    }
    joined
}

/// An operator ends with a sign only if it holds one of these, as PostgreSQL's lexer has it.
const NOT_OF_SQL: &str = "~!@#%^&|`?";

/// `>=-` is `>=` and a sign.
pub(super) fn split_signs(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_signed = |token: &Token| {
        matches!(token, Token::CustomBinaryOperator(text)
            if text.ends_with(['+', '-']) && !text.contains(|c| NOT_OF_SQL.contains(c)))
    };
    if !tokens.iter().any(|token| is_signed(&token.token)) {
        return tokens;
    }
    let mut split = Vec::with_capacity(tokens.len() + 1);
    for token in tokens {
        let Token::CustomBinaryOperator(text) = &token.token else {
            split.push(token);
            continue;
        };
        if !is_signed(&token.token) {
            split.push(token);
            continue;
        }
        let operator = text.trim_end_matches(['+', '-']);
        // `+-` and `--` are signs alone; the first is the operator.
        let operator = text.get(..operator.len().max(1)).unwrap_or(text);
        let mut place = token.span.start;
        let mut push = |token: Token, length: usize| {
            let start = place;
            place.column += length as u64;
            split.push(TokenWithSpan { token, span: Span::new(start, place) });
        };
        push(operator_token(operator), operator.len());
        for sign in text.chars().skip(operator.len()) {
            push(if sign == '+' { Token::Plus } else { Token::Minus }, 1);
        }
    }
    split
}

/// `*=` and `*<` are single operators, which compare rows by their bytes. `t.*=u.*` is not one.
pub(super) fn join_stars(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut is_wildcard = false;
    tokens.dedup_by(|next, star| {
        let is_comparison = matches!(
            next.token,
            Token::Eq | Token::Neq | Token::Lt | Token::LtEq | Token::Gt | Token::GtEq
        );
        let joins = is_comparison && !is_wildcard && star.token == Token::Mul;
        is_wildcard = star.token == Token::Period;
        if joins {
            star.token = Token::CustomBinaryOperator(format!("*{}", next.token));
            star.span.end = next.span.end;
        }
        joins
    });
    tokens
}

fn operator_token(text: &str) -> Token {
    match text {
        "<" => Token::Lt,
        ">" => Token::Gt,
        "=" => Token::Eq,
        "<=" => Token::LtEq,
        ">=" => Token::GtEq,
        "<>" => Token::Neq,
        "+" => Token::Plus,
        "-" => Token::Minus,
        "*" => Token::Mul,
        "/" => Token::Div,
        "<<" => Token::ShiftLeft,
        ">>" => Token::ShiftRight,
        other => Token::CustomBinaryOperator(other.to_owned()),
    }
}

/// Finds the string literal that the next one continues: only whitespace with at least one line
/// break follows it.
fn continued(tokens: &[TokenWithSpan]) -> Option<usize> {
    let mut line_ends = 0;
    for (index, token) in tokens.iter().enumerate().rev() {
        match &token.token {
            Token::Whitespace(Whitespace::Newline | Whitespace::SingleLineComment { .. }) => {
                line_ends += 1
            }
            Token::Whitespace(Whitespace::Space | Whitespace::Tab) => {}
            Token::SingleQuotedString(_) if line_ends > 0 => return Some(index),
            _ => return None,
        }
    }
    None
}

pub(super) const JUNK_AFTER_NUMBER: &str = "trailing junk after numeric literal";

/// Returns the first token that PostgreSQL's lexer rejects and sqlparser's accepts, with the
/// message.
///
/// Without this check, `123abc` would be 123 with an alias.
pub(super) fn first_invalid(tokens: &[TokenWithSpan]) -> Option<(Span, &'static str)> {
    tokens.iter().enumerate().find_map(|(at, TokenWithSpan { token, span })| match token {
        Token::Number(digits, has_suffix) => match tokens.get(at + 1) {
            Some(next) if next.span.start == span.end && begins_with_letter(&next.token) => {
                Some((span.union(&next.span), JUNK_AFTER_NUMBER))
            }
            _ => (*has_suffix || radix_of(digits).is_some()).then_some((*span, JUNK_AFTER_NUMBER)),
        },
        Token::Placeholder(name) => {
            let number = name.strip_prefix('$')?;
            let is_junk = number.starts_with(|c: char| c.is_ascii_digit())
                && !number.bytes().all(|byte| byte.is_ascii_digit());
            is_junk.then_some((*span, "trailing junk after parameter"))
        }
        Token::Word(word) if word.value.is_empty() => {
            Some((*span, "zero-length delimited identifier"))
        }
        _ => None,
    })
}

fn begins_with_letter(token: &Token) -> bool {
    match token {
        Token::Word(word) => word.quote_style.is_none(),
        Token::EscapedStringLiteral(_)
        | Token::UnicodeStringLiteral(_)
        | Token::SingleQuotedByteStringLiteral(_)
        | Token::HexStringLiteral(_) => true,
        _ => false,
    }
}

/// Turns `N'text'` into `bpchar 'text'`: such a constant is of type character.
pub(super) fn type_national_strings(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| matches!(token.token, Token::NationalStringLiteral(_))) {
        return tokens;
    }
    let mut typed = Vec::with_capacity(tokens.len() + 1);
    for TokenWithSpan { mut token, span } in tokens {
        if let Token::NationalStringLiteral(text) = token {
            typed.push(TokenWithSpan::new(Token::make_word("bpchar", None), span));
            token = Token::SingleQuotedString(text);
        }
        typed.push(TokenWithSpan::new(token, span));
    }
    typed
}

/// Rewrites `1_000`, `0xFF`, `0o17` and `0b101` in decimal digits. Too large ones keep their prefix.
pub(super) fn plain_numbers(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    for token in &mut tokens {
        if let Token::Number(digits, false) = &mut token.token {
            digits.retain(|it| it != '_');
            if let Some(radix) = radix_of(digits)
                && let Ok(value) = u128::from_str_radix(&digits[2..], radix)
            {
                *digits = value.to_string();
            }
        }
    }
    tokens
}

fn radix_of(number: &str) -> Option<u32> {
    match number.get(..2)? {
        "0x" | "0X" => Some(16),
        "0o" | "0O" => Some(8),
        "0b" | "0B" => Some(2),
        _ => None,
    }
}

/// Joins the parts of an operator that sqlparser does not know, such as `===`. A part that can
/// begin an operand stays apart, as in earlier releases.
pub(super) fn join_operators(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let symbol = |token: &Token| match token {
        Token::Whitespace(_)
        | Token::Word(_)
        | Token::Number(..)
        | Token::SingleQuotedString(_)
        | Token::Comma
        | Token::LParen
        | Token::RParen
        | Token::Plus
        | Token::Mul => None,
        other => {
            Some(other.to_string()).filter(|it| !it.is_empty() && it.chars().all(is_of_operator))
        }
    };
    tokens.dedup_by(|next, first| {
        let Some((start, rest)) =
            symbol(&first.token).and_then(|it| Some((it, symbol(&next.token)?)))
        else {
            return false;
        };
        let begins_operand =
            ["-", "~", "@", "|/", "||/", "!!", "%%", "%#"].contains(&rest.as_str());
        // The cost of joining grows with the name.
        let joins = !begins_operand && start.len() + rest.len() <= OPERATOR_BYTES_MAX;
        if joins {
            *first = TokenWithSpan::new(
                Token::CustomBinaryOperator(start + &rest),
                first.span.union(&next.span),
            );
        }
        joins
    });
    tokens
}

const OPERATOR_BYTES_MAX: usize = 63;

pub(crate) fn is_of_operator(character: char) -> bool {
    "+-*/<>=".contains(character) || NOT_OF_SQL.contains(character)
}
