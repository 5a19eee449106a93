//! The state of the PL/pgSQL compiler, and its operations on tokens, names and code.

use sqlparser::tokenizer::Token as SqlToken;

use super::{
    Declared, Header, Instruction, NameScope, Op, Program, Slot, Sql, Target,
    lexer::{Kind, Token},
};
use crate::{ParseError, ParseErrorKind, tokenize};

pub(super) type Parsed<T> = Result<T, ParseError>;

/// A construct around the statement that is being compiled.
#[expect(clippy::large_enum_variant, reason = "one exists for each level of nesting")]
pub(super) enum Enclosing {
    /// A block or a loop. `exits` are the jumps to its end; `next` is where a loop continues.
    Labelled { label: Option<String>, next: Option<usize>, exits: Vec<usize> },
    /// State at run time that a jump out of the construct must end with this operation.
    State(Op),
}

pub(super) struct Parser<'a> {
    pub text: &'a str,
    pub header: &'a Header<'a>,
    pub program: Program,
    pub scope: NameScope,
    pub enclosing: Vec<Enclosing>,
    /// The line and the name of the current statement.
    pub place: (u32, &'static str),
    pub depth: usize,
    pub position: usize,
    tokens: Vec<Token>,
}

pub(super) fn syntax(message: impl Into<String>) -> ParseError {
    ParseError::new(ParseErrorKind::Syntax, message)
}

pub(super) fn error(code: &'static str, message: impl Into<String>) -> ParseError {
    ParseError::new(ParseErrorKind::State(code), message)
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str, tokens: Vec<Token>, header: &'a Header<'a>) -> Parser<'a> {
        let program = Program::with_parameters(header, false);
        let (scope, enclosing) = (program.names.len() - 1, Vec::new());
        Parser {
            text,
            header,
            program,
            scope,
            enclosing,
            place: (0, ""),
            depth: 0,
            position: 0,
            tokens,
        }
    }

    pub fn peek(&self, ahead: usize) -> &Token {
        &self.tokens[(self.position + ahead).min(self.tokens.len() - 1)]
    }

    /// True if a keyword in lower case, or a symbol, is so many tokens ahead.
    pub fn is(&self, ahead: usize, wanted: &str) -> bool {
        let token = self.peek(ahead);
        match &token.kind {
            Kind::Word(word) => word == wanted,
            Kind::Other => &self.text[token.start..token.end] == wanted,
            Kind::QuotedWord(_) | Kind::String | Kind::End => false,
        }
    }

    pub fn at_any(&self, wanted: &[&str]) -> bool {
        wanted.iter().any(|it| self.is(0, it))
    }

    /// Skips the tokens, which spaces separate, if they all follow.
    pub fn eat(&mut self, wanted: &str) -> bool {
        let is_found = wanted.split(' ').enumerate().all(|(ahead, it)| self.is(ahead, it));
        if is_found {
            self.position += wanted.split(' ').count();
        }
        is_found
    }

    pub fn expect(&mut self, wanted: &str) -> Parsed<()> {
        if self.eat(wanted) { Ok(()) } else { Err(self.unexpected()) }
    }

    pub fn unexpected(&self) -> ParseError {
        self.near("syntax error")
    }

    pub fn near(&self, message: &str) -> ParseError {
        match self.peek(0) {
            Token { kind: Kind::End, .. } => syntax(format!("{message} at end of input")),
            token => {
                syntax(format!("{message} at or near \"{}\"", &self.text[token.start..token.end]))
            }
        }
    }

    pub fn name_at(&self, ahead: usize) -> Option<&str> {
        match &self.peek(ahead).kind {
            Kind::Word(name) | Kind::QuotedWord(name) => Some(name),
            _ => None,
        }
    }

    pub fn name(&mut self) -> Parsed<String> {
        let name = self.name_at(0).ok_or_else(|| self.unexpected())?.to_owned();
        self.position += 1;
        Ok(name)
    }

    /// Returns the parts of the dotted name that follows, without skipping it.
    pub fn dotted(&self) -> Vec<String> {
        let mut parts = Vec::new();
        while let Some(name) = self.name_at(2 * parts.len())
            && (parts.is_empty() || self.is(2 * parts.len() - 1, "."))
        {
            parts.push(name.to_owned());
        }
        parts
    }

    pub fn string(&mut self) -> Parsed<String> {
        let start = self.position;
        while self.peek(0).kind == Kind::String {
            self.position += 1;
        }
        match tokenize(self.text_from(start))?.into_iter().next().map(|it| it.token) {
            Some(SqlToken::SingleQuotedString(text) | SqlToken::EscapedStringLiteral(text)) => {
                Ok(text)
            }
            Some(SqlToken::DollarQuotedString(text)) => Ok(text.value),
            _ => Err(self.unexpected()),
        }
    }

    /// Returns the text from the token at `start` up to the current one.
    pub fn text_from(&self, start: usize) -> &'a str {
        match self.position > start {
            true => &self.text[self.tokens[start].start..self.tokens[self.position - 1].end],
            false => "",
        }
    }

    /// Skips to the next of these tokens outside of parentheses, and returns the skipped text.
    pub fn until(&mut self, ends: &[&str]) -> Parsed<&'a str> {
        let (start, mut depth) = (self.position, 0_usize);
        while depth > 0 || !self.at_any(ends) {
            if self.at_any(&["(", "["]) {
                depth += 1;
            } else if self.at_any(&[")", "]"]) {
                depth = depth.checked_sub(1).ok_or_else(|| self.near("mismatched parentheses"))?;
            } else if self.peek(0).kind == Kind::End || self.is(0, ";") {
                return Err(match depth {
                    0 => syntax(format!(
                        "missing \"{}\" at end of SQL expression",
                        ends[0].to_uppercase()
                    )),
                    _ => self.near("mismatched parentheses"),
                });
            }
            self.position += 1;
        }
        Ok(self.text_from(start))
    }

    /// Compiles the expression before one of the tokens.
    pub fn expression(&mut self, ends: &[&str]) -> Parsed<Sql> {
        match self.until(ends)? {
            "" => Err(self.near("missing expression")),
            text => self.select(text, format!("SQL expression \"{text}\"")),
        }
    }

    pub fn select(&mut self, list: &str, context: String) -> Parsed<Sql> {
        self.program.add_sql(&format!("SELECT {list}"), context, self.scope)
    }

    pub fn statement_of(&mut self, text: &str) -> Parsed<Sql> {
        if text.is_empty() {
            return Err(self.near("missing SQL statement"));
        }
        self.program.add_sql(text, format!("SQL statement \"{text}\""), self.scope)
    }

    /// Appends an instruction, and returns its position.
    pub fn emit(&mut self, op: Op) -> usize {
        let (line, place) = self.place;
        self.program.code.push(Instruction { line, place, op });
        self.program.code.len() - 1
    }

    /// Makes the jump at a position lead to the next instruction.
    pub fn land(&mut self, jump: usize) {
        let here = self.program.code.len();
        if let Op::Jump(to) | Op::JumpUnless { to, .. } | Op::Next { end: to, .. } =
            &mut self.program.code[jump].op
        {
            *to = here;
        }
    }

    /// Begins a level of names.
    pub fn enter(&mut self, label: Option<&str>) {
        self.scope = self.program.add_name(label.unwrap_or_default(), None, Some(self.scope));
    }

    pub fn name_slot(&mut self, name: &str, slot: Slot) {
        self.scope = self.program.add_name(name, Some(slot), Some(self.scope));
    }

    pub fn declare(&mut self, name: &str, ty: Declared) -> Slot {
        let slot = self.program.add_variable(name, ty);
        self.name_slot(name, slot);
        slot
    }

    /// Returns the variable that the next tokens begin with, and the number of its name's parts.
    pub fn variable_ahead(&self) -> Option<(Slot, usize)> {
        let parts = self.dotted();
        if parts.is_empty() { None } else { self.program.variable(self.scope, &parts) }
    }

    /// Parses the name of a variable.
    pub fn variable(&mut self) -> Parsed<Slot> {
        let Some((slot, n_parts)) = self.variable_ahead() else {
            return Err(match self.dotted().join(".") {
                name if name.is_empty() => self.unexpected(),
                name => syntax(format!("\"{name}\" is not a known variable")),
            });
        };
        self.position += 2 * n_parts - 1;
        Ok(slot)
    }

    /// Parses a variable or a field that may be assigned to.
    pub fn target(&mut self) -> Parsed<Target> {
        let variable = self.variable()?;
        self.check_assignable(variable)?;
        Ok(Target { variable, field: self.eat(".").then(|| self.name()).transpose()? })
    }

    pub fn check_assignable(&self, slot: Slot) -> Parsed<()> {
        match &self.program.variables[slot] {
            it if it.is_constant => {
                Err(error("22005", format!("variable \"{}\" is declared CONSTANT", it.name)))
            }
            _ => Ok(()),
        }
    }

    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }
}
