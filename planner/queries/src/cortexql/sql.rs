//! Builds SQL as tokens, each with its position in the CortexQL source.
//!
//! User input becomes tokens and is never tokenized again, so no value can inject SQL and no
//! quoting is needed.

use cortex_shard_api::SqlType;
use cortex_sql_parser::{
    ParseError, ParseErrorKind, ddl::DdlCommand, ddl_from_tokens, statement_from_tokens, tokenize,
};
use cortexql::{Span, ast::ParameterIndex};
use sqlparser::{
    ast::Statement,
    tokenizer::{Location, Span as SqlSpan, Token, TokenWithSpan},
};

use crate::{PlanError, PlanErrorKind};

/// SQL under construction.
#[derive(Clone, Debug, Default)]
pub(super) struct Sql {
    tokens: Vec<Placed>,
    /// The position of the next tokens in the CortexQL source.
    span: Span,
}

#[derive(Clone, Debug)]
struct Placed {
    token: Token,
    span: Span,
}

impl Sql {
    /// Returns an empty builder whose tokens get the position `span`.
    pub fn at(span: Span) -> Sql {
        Sql { tokens: Vec::new(), span }
    }

    /// Appends fixed SQL.
    pub fn sql(mut self, text: &'static str) -> Sql {
        // The SQL is a constant. If it is invalid, the parser fails in the first test that uses it.
        let tokens = tokenize(text).unwrap_or_default().into_iter().map(|token| token.token);
        let tokens = tokens.filter(|token| !matches!(token, Token::Whitespace(_)));
        let span = self.span;
        self.tokens.extend(tokens.map(|token| Placed { token, span }));
        self
    }

    /// Appends an identifier in its stored form.
    pub fn name(self, name: &str) -> Sql {
        self.push(Token::make_word(name, Some('"')))
    }

    /// Appends a string constant.
    pub fn text(self, text: impl Into<String>) -> Sql {
        self.push(Token::SingleQuotedString(text.into()))
    }

    /// Appends a number in JSON notation.
    pub fn number(self, digits: &str) -> Sql {
        match digits.strip_prefix('-') {
            // In parentheses, because a cast binds tighter than a sign.
            Some(rest) => self
                .push(Token::LParen)
                .push(Token::Minus)
                .push(Token::Number(rest.to_owned(), false))
                .push(Token::RParen),
            None => self.push(Token::Number(digits.to_owned(), false)),
        }
    }

    pub fn parameter(self, index: ParameterIndex) -> Sql {
        self.push(Token::Placeholder(format!("${index}")))
    }

    /// Appends a parameter with a cast, such as `$1::int8`.
    pub fn cast(self, index: ParameterIndex, ty: SqlType) -> Sql {
        self.parameter(index).sql("::").name(ty.catalog_name())
    }

    /// Appends other SQL and keeps its positions.
    pub fn add(mut self, other: &Sql) -> Sql {
        self.tokens.extend(other.tokens.iter().cloned());
        self
    }

    /// Returns a copy with another source position.
    pub fn moved(&self, span: Span) -> Sql {
        let tokens = self.tokens.iter().map(|placed| Placed { token: placed.token.clone(), span });
        Sql { tokens: tokens.collect(), span }
    }

    /// True if both have the same tokens, ignoring positions.
    pub fn is_same(&self, other: &Sql) -> bool {
        let tokens = self.tokens.iter().zip(&other.tokens);
        self.tokens.len() == other.tokens.len()
            && tokens.into_iter().all(|(a, b)| a.token == b.token)
    }

    /// True if the SQL is a bare column name.
    pub fn is_name(&self) -> bool {
        matches!(&self.tokens[..], [Placed { token: Token::Word(_), .. }])
    }

    /// Appends parts with a separator between them.
    pub fn list<'a>(
        mut self,
        parts: impl IntoIterator<Item = &'a Sql>,
        separator: &'static str,
    ) -> Sql {
        for (position, part) in parts.into_iter().enumerate() {
            if position > 0 {
                self = self.sql(separator);
            }
            self = self.add(part);
        }
        self
    }

    fn push(mut self, token: Token) -> Sql {
        self.tokens.push(Placed { token, span: self.span });
        self
    }

    /// Parses the tokens as a query or a write.
    pub fn statement(self, source: &str) -> Result<Box<Statement>, PlanError> {
        statement_from_tokens(source, self.located(source)).map(Box::new).map_err(wrong)
    }

    /// Parses the tokens as a schema change. Its errors have no position, as in PostgreSQL.
    pub fn schema_change(self) -> Result<DdlCommand, PlanError> {
        let tokens = self.tokens.into_iter();
        let tokens = tokens.map(|placed| TokenWithSpan::new(placed.token, SqlSpan::empty()));
        Ok(ddl_from_tokens("", tokens.collect())?)
    }

    /// Converts positions to sqlparser's spans. All are put on line 1, where the column equals the
    /// character position.
    fn located(self, source: &str) -> Vec<TokenWithSpan> {
        let characters = Characters::new(source, &self.tokens);
        let location = |offset| Location::new(1, characters.before(offset) + 1);
        let place = |span: Span| SqlSpan::new(location(span.start), location(span.end));
        self.tokens
            .into_iter()
            .map(|placed| TokenWithSpan::new(placed.token, place(placed.span)))
            .collect()
    }
}

/// Returns the error for generated SQL that does not parse.
fn wrong(error: ParseError) -> PlanError {
    match error.kind {
        ParseErrorKind::TooComplex => {
            PlanError::new(PlanErrorKind::TooComplex, "statement is too complex")
        }
        _ => PlanError::new(
            PlanErrorKind::Internal,
            format!("a CortexQL statement was lowered to invalid SQL: {error}"),
        ),
    }
}

/// Converts the byte offsets of tokens to character positions in one pass over the source.
struct Characters {
    /// Byte offsets with the characters before them, ascending. Empty: each character is one byte.
    known: Vec<(usize, u64)>,
}

impl Characters {
    fn new(source: &str, tokens: &[Placed]) -> Characters {
        if source.is_ascii() {
            return Characters { known: Vec::new() };
        }
        let spans = tokens.iter().map(|placed| placed.span);
        let mut offsets: Vec<usize> = spans.flat_map(|span| [span.start, span.end]).collect();
        offsets.sort_unstable();
        offsets.dedup();
        let (mut characters, mut last) = (0, 0);
        let known = offsets.into_iter().map(|offset| {
            let between = source.get(last..offset).map_or(0, |text| text.chars().count());
            (characters, last) = (characters + between as u64, offset);
            (offset, characters)
        });
        Characters { known: known.collect() }
    }

    fn before(&self, offset: usize) -> u64 {
        match self.known.binary_search_by_key(&offset, |(known, _)| *known) {
            Ok(found) => self.known[found].1,
            Err(_) => offset as u64,
        }
    }
}

/// A JSON string literal.
pub(super) fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
