//! Strings and identifiers with Unicode escapes: `U&'d\0061t'`, `U&"d!0061t" UESCAPE '!'`.
//!
//! sqlparser knows neither UESCAPE nor such identifiers, so its lexer returns `U`, `&` and the
//! quoted text as three tokens.

use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use crate::dialect::is_word;

/// The position and message of an error.
type Invalid = (Location, &'static str);

const BAD_ESCAPE: &str = "invalid Unicode escape";
const BAD_VALUE: &str = "invalid Unicode escape value";
const BAD_PAIR: &str = "invalid Unicode surrogate pair";

/// Replaces each string or identifier with Unicode escapes by one token with the decoded text.
pub(crate) fn decode_all(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, Invalid> {
    let begins = |at: usize| match tokens.get(at..at + 2) {
        Some([u, and]) if and.token == Token::Ampersand && is_word(u, "u") => {
            tokens.get(at + 2).is_some_and(|next| match &next.token {
                Token::Word(word) => word.quote_style.is_some(),
                other => matches!(other, Token::SingleQuotedString(_)),
            })
        }
        _ => false,
    };
    if !(0..tokens.len()).any(begins) {
        return Ok(tokens);
    }
    let mut decoded = Vec::with_capacity(tokens.len());
    let mut at = 0;
    while let Some(first) = tokens.get(at) {
        if !begins(at) {
            decoded.push(first.clone());
            at += 1;
            continue;
        }
        let (escape, last) = escape_character(&tokens, at + 2)?;
        let text = |text: &str| decode(text, escape).map_err(|message| (first.span.start, message));
        let token = match &tokens[at + 2].token {
            Token::Word(word) => Token::make_word(&text(&word.value)?, Some('"')),
            Token::SingleQuotedString(raw) => Token::UnicodeStringLiteral(text(raw)?),
            other => other.clone(),
        };
        decoded.push(TokenWithSpan::new(token, first.span.union(&tokens[last].span)));
        at = last + 1;
    }
    Ok(decoded)
}

/// Returns the escape character for the text at an index, and the index of its last token.
fn escape_character(tokens: &[TokenWithSpan], text: usize) -> Result<(char, usize), Invalid> {
    let rest = tokens.iter().enumerate().skip(text + 1);
    let mut rest = rest.filter(|(_, token)| !matches!(token.token, Token::Whitespace(_)));
    let Some((_, keyword)) = rest.next().filter(|(_, token)| is_word(token, "uescape")) else {
        return Ok(('\\', text));
    };
    let Some((last, TokenWithSpan { token: Token::SingleQuotedString(escape), span })) =
        rest.next()
    else {
        return Err((keyword.span.end, "UESCAPE must be followed by a simple string literal"));
    };
    match escape.as_bytes() {
        [byte]
            if !byte.is_ascii_hexdigit()
                && !byte.is_ascii_whitespace()
                && !b"+'\"".contains(byte) =>
        {
            Ok((char::from(*byte), last))
        }
        _ => Err((span.start, "invalid Unicode escape character")),
    }
}

fn decode(mut rest: &str, escape: char) -> Result<String, &'static str> {
    // UTF-16, because two escapes may form a surrogate pair.
    let mut units: Vec<u16> = Vec::with_capacity(rest.len());
    while let Some((plain, escaped)) = rest.split_once(escape) {
        units.extend(plain.encode_utf16());
        if let Some(after) = escaped.strip_prefix(escape) {
            units.push(escape as u16);
            rest = after;
            continue;
        }
        let (escaped, length) = escaped.strip_prefix('+').map_or((escaped, 4), |long| (long, 6));
        let (digits, after) = escaped.split_at_checked(length).ok_or(BAD_ESCAPE)?;
        let code = digits.chars().try_fold(0, |code, digit| Some(code * 16 + digit.to_digit(16)?));
        match code.ok_or(BAD_ESCAPE)? {
            0 => return Err(BAD_VALUE),
            code @ 1..=0xFFFF => units.push(code as u16),
            code => {
                let character = char::from_u32(code).ok_or(BAD_VALUE)?;
                units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
            }
        }
        rest = after;
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).map_err(|_| BAD_PAIR)
}
