//! PostgreSQL's grammar of queries and writes, on sqlparser's tokens and syntax tree.
//!
//! sqlparser has no hooks for the clauses of a query, so they are read here. Its expression parser
//! calls back through `dialect` wherever an expression holds a name, a call or a subquery.
//! The token stream has no whitespace.

mod call;

mod from;
mod json_table;
pub(crate) mod sql_json;

pub(crate) mod operand;

mod query;

mod parentheses;

mod search_cycle;

mod merge;
mod write;

use sqlparser::{
    ast::{Ident, ObjectName},
    parser::{Parser, ParserError},
    tokenizer::{Token, TokenWithSpan},
};

pub(crate) use self::{
    call::{call_of, plain},
    query::{execute, query},
    write::statement,
};
use crate::{ParseError, ParseErrorKind, dialect::is_word};

type Parsing<T> = Result<T, ParserError>;

/// Separates the fields of a `ParseError` inside of sqlparser's error, which is only a string.
const FIELD_SEPARATOR: char = '\0';

/// The classes of errors that the grammar raises.
const KINDS: [ParseErrorKind; 6] = [
    ParseErrorKind::Syntax,
    ParseErrorKind::Unsupported,
    ParseErrorKind::TooComplex,
    ParseErrorKind::UndefinedObject,
    ParseErrorKind::DuplicateColumn,
    ParseErrorKind::Value(cortex_shard_api::ValueErrorKind::WrongObjectType),
];

/// Returns an error that passes through sqlparser with its class, message and hint.
fn refusal(kind: ParseErrorKind, message: &str, hint: &str, token: &TokenWithSpan) -> ParserError {
    let kind = KINDS.iter().position(|known| *known == kind).unwrap_or(0).to_string();
    let fields = ["", &kind, message, hint, &token.span.start.to_string()];
    ParserError::ParserError(fields.join(&FIELD_SEPARATOR.to_string()))
}

/// Returns the error that `refusal` wrote into a message, without its position.
pub(crate) fn refused(message: &str) -> Option<ParseError> {
    let mut fields = message.strip_prefix(FIELD_SEPARATOR)?.split(FIELD_SEPARATOR);
    let kind = KINDS.get(fields.next()?.parse::<usize>().ok()?)?;
    let error = ParseError::new(*kind, fields.next()?);
    Some(match fields.next()? {
        "" => error,
        hint => error.with_hint(hint),
    })
}

fn syntax(message: &str, token: &TokenWithSpan) -> ParserError {
    refusal(ParseErrorKind::Syntax, message, "", token)
}

fn unsupported(message: &str, hint: &str, token: &TokenWithSpan) -> ParserError {
    refusal(ParseErrorKind::Unsupported, message, hint, token)
}

/// Returns a syntax error at a token, in the format of sqlparser's errors.
pub(crate) fn unexpected(token: &TokenWithSpan) -> ParserError {
    ParserError::ParserError(format!("Unexpected token, found: {token}{}", token.span.start))
}

fn is_any_word(token: &TokenWithSpan, words: &[&str]) -> bool {
    words.iter().any(|word| is_word(token, word))
}

fn is_string(token: &Token) -> bool {
    matches!(
        token,
        Token::SingleQuotedString(_)
            | Token::EscapedStringLiteral(_)
            | Token::UnicodeStringLiteral(_)
            | Token::DollarQuotedString(_)
    )
}

/// Reads words by their spelling. sqlparser's list of keywords is not PostgreSQL's.
trait Words: Sized {
    /// Returns the token `n` positions ahead.
    fn ahead(&self, n: usize) -> &TokenWithSpan;

    /// Moves over `n` tokens.
    fn skip(&mut self, n: usize);

    /// True if these words, separated by spaces, come next.
    fn at(&self, words: &str) -> bool {
        words.split(' ').enumerate().all(|(n, word)| is_word(self.ahead(n), word))
    }

    fn at_any(&self, words: &[&str]) -> bool {
        is_any_word(self.ahead(0), words)
    }

    fn is(&self, n: usize, token: &Token) -> bool {
        self.ahead(n).token == *token
    }

    /// Consumes these words if they all come next.
    fn eat(&mut self, words: &str) -> bool {
        let is_next = self.at(words);
        if is_next {
            self.skip(words.split(' ').count());
        }
        is_next
    }

    /// Consumes the first of the alternatives that comes next, and returns its value.
    fn choose<T: Clone>(&mut self, alternatives: &[(&str, T)]) -> Option<T> {
        alternatives.iter().find(|(words, _)| self.eat(words)).map(|(_, value)| value.clone())
    }

    fn require(&mut self, words: &str) -> Parsing<()> {
        words.split(' ').try_for_each(|word| if self.eat(word) { Ok(()) } else { self.fail() })
    }

    /// Returns a syntax error at the next token.
    fn fail<T>(&self) -> Parsing<T> {
        Err(unexpected(self.ahead(0)))
    }

    /// Applies the rule after these words, if they come next.
    fn after<T>(
        &mut self,
        words: &str,
        rule: impl FnOnce(&mut Self) -> Parsing<T>,
    ) -> Parsing<Option<T>> {
        self.eat(words).then(|| rule(self)).transpose()
    }

    /// Reads one or more items with commas between them.
    fn list<T>(&mut self, mut rule: impl FnMut(&mut Self) -> Parsing<T>) -> Parsing<Vec<T>> {
        let mut items = vec![rule(self)?];
        while self.is(0, &Token::Comma) {
            self.skip(1);
            items.push(rule(self)?);
        }
        Ok(items)
    }

    /// Reads a list after these words; the list is empty if the words do not come next.
    fn list_after<T>(
        &mut self,
        words: &str,
        rule: impl FnMut(&mut Self) -> Parsing<T>,
    ) -> Parsing<Vec<T>> {
        if self.eat(words) { self.list(rule) } else { Ok(Vec::new()) }
    }

    /// Consumes and returns a token that must come next.
    fn take(&mut self, token: &Token) -> Parsing<TokenWithSpan> {
        let found = if self.is(0, token) { self.ahead(0).clone() } else { self.fail()? };
        self.skip(1);
        Ok(found)
    }

    fn parenthesized<T>(&mut self, rule: impl FnOnce(&mut Self) -> Parsing<T>) -> Parsing<T> {
        self.take(&Token::LParen)?;
        let inner = rule(self)?;
        self.take(&Token::RParen)?;
        Ok(inner)
    }

    fn ident(&mut self) -> Parsing<Ident> {
        let TokenWithSpan { token: Token::Word(word), span } = self.ahead(0) else {
            return self.fail();
        };
        let ident = word.to_ident(*span);
        self.skip(1);
        Ok(ident)
    }

    /// Reads `a`, `a.b` or `a.b.c`, and stops before `.*`.
    fn dotted(&mut self) -> Parsing<Vec<Ident>> {
        let mut parts = vec![self.ident()?];
        while self.is(0, &Token::Period) && !self.is(1, &Token::Mul) {
            self.skip(1);
            parts.push(self.ident()?);
        }
        Ok(parts)
    }

    fn name(&mut self) -> Parsing<ObjectName> {
        self.dotted().map(ObjectName::from)
    }
}

impl Words for Parser<'_> {
    fn ahead(&self, n: usize) -> &TokenWithSpan {
        self.token_at(self.index() + n)
    }

    fn skip(&mut self, n: usize) {
        (0..n).for_each(|_| self.advance_token());
    }
}
