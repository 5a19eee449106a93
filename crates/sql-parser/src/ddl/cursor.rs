//! A token cursor for DDL, with PostgreSQL's identifier rules and error messages.

use cortex_shard_api::quoting::is_reserved;
use sqlparser::{
    ast::{Expr, Query, VisitMut},
    dialect::{Dialect, Precedence},
    parser::{Parser, ParserError},
    tokenizer::{Location, Token},
};

use super::{QualifiedName, SourceExpr};
use crate::database_names::{DatabaseName, take_database_names};
use crate::{CortexDialect, ParseError, ParseErrorKind, print_expr, print_query};

pub use cortex_shard_api::value::text::NAME_LEN_MAX as NAME_BYTES_MAX;

// `cortexql` depends on no other crate of the workspace, so it has a copy of the limit.
const _: () = assert!(NAME_BYTES_MAX == ::cortexql::limits::NAME_BYTES_MAX);

/// Truncates a name to the maximum length, at a character boundary.
pub fn truncate_name(mut name: String) -> String {
    if name.len() > NAME_BYTES_MAX {
        let end = (0..=NAME_BYTES_MAX).rev().find(|end| name.is_char_boundary(*end)).unwrap_or(0);
        name.truncate(end);
    }
    name
}

pub type Parsed<T> = Result<T, ParseError>;

/// Reads tokens of one statement.
pub struct Cursor<'p, 'd> {
    parser: &'p mut Parser<'d>,
    sql: &'p str,
    /// The names read so far that began with a database.
    pub database_names: Vec<DatabaseName>,
}

impl<'p, 'd> Cursor<'p, 'd> {
    pub fn new(parser: &'p mut Parser<'d>, sql: &'p str) -> Self {
        Cursor { parser, sql, database_names: Vec::new() }
    }

    /// The unquoted word at the cursor, in lower case.
    pub fn peek_word(&self) -> Option<String> {
        self.nth_word(0)
    }

    /// The unquoted word `n` tokens ahead, in lower case.
    pub fn nth_word(&self, n: usize) -> Option<String> {
        match &self.parser.peek_nth_token_ref(n).token {
            Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_lowercase()),
            _ => None,
        }
    }

    pub fn at(&self, word: &str) -> bool {
        self.at_nth(0, word)
    }

    pub fn at_nth(&self, n: usize, word: &str) -> bool {
        match &self.parser.peek_nth_token_ref(n).token {
            Token::Word(found) => {
                found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word)
            }
            _ => false,
        }
    }

    /// Takes these words if they all come next.
    pub fn eat(&mut self, words: &str) -> bool {
        let count = words.split(' ').count();
        if words.split(' ').enumerate().all(|(n, word)| self.at_nth(n, word)) {
            for _ in 0..count {
                self.parser.next_token();
            }
            return true;
        }
        false
    }

    pub fn expect(&mut self, words: &str) -> Parsed<()> {
        if self.eat(words) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// The token `n` ahead.
    pub fn peek_nth(&self, n: usize) -> &Token {
        &self.parser.peek_nth_token_ref(n).token
    }

    /// An identifier, reserved words included.
    pub fn name_or_word(&mut self) -> Parsed<String> {
        match self.peek_word() {
            Some(word) => {
                self.skip();
                Ok(truncate_name(word))
            }
            None => self.name(),
        }
    }

    pub fn at_token(&self, token: &Token) -> bool {
        self.parser.peek_token_ref().token == *token
    }

    pub fn eat_token(&mut self, token: &Token) -> bool {
        self.parser.consume_token(token)
    }

    pub fn expect_token(&mut self, token: &Token) -> Parsed<()> {
        if self.eat_token(token) { Ok(()) } else { Err(self.unexpected()) }
    }

    pub fn at_end(&self) -> bool {
        matches!(self.parser.peek_token_ref().token, Token::EOF | Token::SemiColon)
    }

    pub fn expect_end(&self) -> Parsed<()> {
        if self.at_end() { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Moves over the token at the cursor.
    pub fn skip(&mut self) {
        self.parser.next_token();
    }

    /// Runs a rule, and returns to the current token if it gives `None`.
    pub fn attempt<T>(&mut self, rule: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let (start, n_names) = (self.parser.index(), self.database_names.len());
        let parsed = rule(self);
        while parsed.is_none() && self.parser.index() > start {
            self.parser.prev_token();
            self.database_names.truncate(n_names);
        }
        parsed
    }

    /// Skips tokens until the condition holds or the input ends, and returns their text.
    pub fn text_until(&mut self, is_end: impl Fn(&Self) -> bool) -> String {
        let start = self.parser.peek_token_ref().span.start;
        let mut end = start;
        while !is_end(self) && !self.at_token(&Token::EOF) {
            end = self.parser.next_token().span.end;
        }
        self.source(start, end).unwrap_or_default()
    }

    /// Returns a syntax error (42601) at the cursor.
    pub fn unexpected(&self) -> ParseError {
        let token = self.parser.peek_token();
        if matches!(token.token, Token::EOF) {
            return ParseError::new(ParseErrorKind::Syntax, "syntax error at end of input")
                .at(Some(self.sql.chars().count() + 1));
        }
        ParseError::new(
            ParseErrorKind::Syntax,
            format!("syntax error at or near \"{}\"", token.token),
        )
        .at(self.position())
    }

    /// Returns the cursor's character position, from 1.
    pub fn position(&self) -> Option<usize> {
        Some(self.offset(self.parser.peek_token_ref().span.start)? + 1)
    }

    /// Characters in front of a location.
    fn offset(&self, location: Location) -> Option<usize> {
        if location.line == 0 {
            return None;
        }
        let mut before = 0;
        for (number, line) in self.sql.split('\n').enumerate() {
            if number as u64 + 1 == location.line {
                return Some(before + location.column as usize - 1);
            }
            before += line.chars().count() + 1;
        }
        None
    }

    /// Reads an identifier, folded to lower case unless it is quoted.
    pub fn name(&mut self) -> Parsed<String> {
        let token = self.parser.peek_token();
        match token.token {
            Token::Word(word) => {
                if word.quote_style.is_none() && is_reserved(&word.value.to_ascii_lowercase()) {
                    return Err(self.unexpected());
                }
                self.parser.next_token();
                let name =
                    if word.quote_style.is_some() { word.value } else { word.value.to_lowercase() };
                Ok(truncate_name(name))
            }
            _ => Err(self.unexpected()),
        }
    }

    /// Reads names that are joined by dots. A reserved word needs no quotes after a dot.
    pub(super) fn dotted_name(&mut self) -> Parsed<Vec<String>> {
        let mut parts = vec![self.name()?];
        while self.eat_token(&Token::Period) {
            parts.push(self.name_or_word()?);
        }
        Ok(parts)
    }

    pub fn qualified_name(&mut self) -> Parsed<QualifiedName> {
        let position = self.position();
        let mut parts = self.dotted_name()?;
        self.database_names.extend(DatabaseName::new(&parts, 2));
        let name = parts.pop().unwrap_or_default();
        let schema = parts.pop();
        Ok(QualifiedName { schema, name, position })
    }

    pub fn names_in_parentheses(&mut self) -> Parsed<Vec<String>> {
        self.expect_token(&Token::LParen)?;
        let names = self.list(Self::name)?;
        self.expect_token(&Token::RParen)?;
        Ok(names)
    }

    /// Reads one or more comma-separated items.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat_token(&Token::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub fn if_exists(&mut self) -> bool {
        self.eat("if exists")
    }

    pub fn if_not_exists(&mut self) -> bool {
        self.eat("if not exists")
    }

    /// `CASCADE` → true, `RESTRICT` or nothing → false.
    pub fn cascade(&mut self) -> bool {
        if self.eat("cascade") {
            return true;
        }
        self.eat("restrict");
        false
    }

    pub fn string(&mut self) -> Parsed<String> {
        match self.parser.peek_token().token {
            Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => {
                self.parser.next_token();
                Ok(text)
            }
            Token::DollarQuotedString(text) => {
                self.parser.next_token();
                Ok(text.value)
            }
            _ => Err(self.unexpected()),
        }
    }

    pub fn integer(&mut self) -> Parsed<i64> {
        let negative = if self.eat_token(&Token::Minus) {
            true
        } else {
            self.eat_token(&Token::Plus);
            false
        };
        match self.parser.peek_token().token {
            Token::Number(text, _) => {
                let text = if negative { format!("-{text}") } else { text };
                let value = text.parse().map_err(|_| self.unexpected())?;
                self.parser.next_token();
                Ok(value)
            }
            _ => Err(self.unexpected()),
        }
    }

    /// The value of a storage parameter: a string, a number, a word.
    pub fn option_value(&mut self) -> Parsed<String> {
        let negative = self.eat_token(&Token::Minus);
        let value = match self.parser.peek_token().token {
            Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text,
            Token::Number(text, _) => text,
            Token::Word(word) if word.quote_style.is_some() => word.value,
            Token::Word(word) => word.value.to_lowercase(),
            _ => return Err(self.unexpected()),
        };
        self.parser.next_token();
        Ok(if negative { format!("-{value}") } else { value })
    }

    /// `(name [= value], ...)`
    pub fn options(&mut self) -> Parsed<Vec<(String, String)>> {
        self.expect_token(&Token::LParen)?;
        let options = self.list(|cursor| {
            let name = cursor.dotted_name()?.join(".");
            let value = if cursor.eat_token(&Token::Eq) {
                cursor.option_value()?
            } else {
                "true".to_owned()
            };
            Ok((name, value))
        })?;
        self.expect_token(&Token::RParen)?;
        Ok(options)
    }

    /// An expression as in CHECK (...).
    pub fn expr(&mut self) -> Parsed<SourceExpr> {
        let start = self.parser.peek_token_ref().span.start;
        let expr = self.parser.parse_expr().map_err(|error| self.parser_error(error))?;
        self.finish_expr(start, expr)
    }

    /// Reads an expression as in DEFAULT, which NOT NULL or COLLATE may follow.
    pub fn default_expr(&mut self) -> Parsed<SourceExpr> {
        let start = self.parser.peek_token_ref().span.start;
        let lowest = CortexDialect.prec_value(Precedence::Is);
        let mut expr =
            self.parser.parse_subexpr(lowest).map_err(|error| self.parser_error(error))?;
        if remove_final_collate(&mut expr) {
            self.parser.prev_token();
            while !self.at("collate") {
                self.parser.prev_token();
            }
        }
        self.finish_expr(start, expr)
    }

    fn finish_expr(&mut self, start: Location, mut expr: Expr) -> Parsed<SourceExpr> {
        // In stored text, `CAST(x AS int ARRAY)` has the meaning that 0.3 gave it.
        let may_change = |sql: &mut String| {
            let sql = sql.to_ascii_lowercase();
            sql.contains("cast") && sql.contains("array")
        };
        let mut sql = self.source_without_databases(start, &mut expr);
        sql.take_if(may_change);
        Ok(SourceExpr { sql: sql.unwrap_or_else(|| print_expr(&expr)), expr })
    }

    /// Removes the databases from the names in a tree that was just read. Returns the source text
    /// of the tree if it still matches.
    fn source_without_databases(
        &mut self,
        start: Location,
        node: &mut impl VisitMut,
    ) -> Option<String> {
        let names = take_database_names(node);
        if !names.is_empty() {
            self.database_names.extend(names);
            return None;
        }
        self.source(start, self.parser.peek_token_ref().span.start)
    }

    /// The text between two locations; to the end if the second has none.
    fn source(&self, start: Location, end: Location) -> Option<String> {
        let start = self.offset(start)?;
        let end = self.offset(end).unwrap_or(usize::MAX);
        let text: String = self.sql.chars().skip(start).take(end.checked_sub(start)?).collect();
        Some(text.trim_end_matches(|c: char| c.is_whitespace() || c == ';').to_owned())
    }

    /// A query with its text, up to where it ends.
    pub fn query(&mut self) -> Parsed<(Box<Query>, String)> {
        let start = self.parser.peek_token_ref().span.start;
        let mut query =
            crate::grammar::query(self.parser).map_err(|error| self.parser_error(error))?;
        let sql =
            self.source_without_databases(start, &mut query).unwrap_or_else(|| print_query(&query));
        Ok((query, sql))
    }

    /// Reads the query of CREATE TABLE AS, which may be `EXECUTE name (arguments)`.
    pub fn query_or_execute(&mut self) -> Parsed<Box<Query>> {
        match self.at("execute") {
            true => crate::grammar::execute(self.parser).map_err(|error| self.parser_error(error)),
            false => Ok(self.query()?.0),
        }
    }

    fn parser_error(&self, error: ParserError) -> ParseError {
        match error {
            ParserError::RecursionLimitExceeded => {
                ParseError::new(ParseErrorKind::TooComplex, "stack depth limit exceeded")
            }
            _ => crate::positions::syntax_error(self.sql, &error),
        }
    }

    /// Skips past the parenthesis that closes the one just consumed, including nested ones.
    pub fn skip_parentheses(&mut self) -> Parsed<()> {
        let mut depth = 1usize;
        while depth > 0 {
            match self.parser.peek_token_ref().token {
                Token::LParen => depth += 1,
                Token::RParen => depth -= 1,
                Token::EOF => return Err(self.unexpected()),
                _ => {}
            }
            self.parser.next_token();
        }
        Ok(())
    }
}

/// Removes a COLLATE clause that ends the text of an expression. Returns true if there was one.
fn remove_final_collate(expr: &mut Expr) -> bool {
    match expr {
        Expr::Collate { expr: operand, .. } => {
            *expr = std::mem::replace(operand, Expr::Tuple(Vec::new()));
            true
        }
        Expr::BinaryOp { right: last, .. } | Expr::UnaryOp { expr: last, .. } => {
            remove_final_collate(last)
        }
        _ => false,
    }
}
