//! Builds the syntax tree of a `jsonpath`.

use super::{
    Accessor, COMPARISON, Expr, LAST_LEVEL, Path,
    lexer::{Token, syntax, tokens},
    priority_of,
};
use crate::{
    error::{ValueError, ValueErrorKind},
    value::json::Json,
};

/// The limit on nested operators and chained accessors, which printing and evaluation recurse into.
const DEPTH_MAX: usize = 200;
/// The limit on the parser's recursion. The canonical text adds parentheses, and must be readable.
const NESTING_MAX: usize = 2 * DEPTH_MAX + 1;
const METHODS: [&str; 8] =
    ["abs", "ceiling", "datetime", "double", "floor", "keyvalue", "size", "type"];
const OPERATORS: [&str; 13] =
    ["||", "&&", "==", "!=", "<", "<=", ">", ">=", "+", "-", "*", "/", "%"];

type Parsed<T> = Result<T, ValueError>;

#[derive(Default)]
struct Parser {
    /// The remaining tokens, the next one last.
    tokens: Vec<Token>,
    /// The number of operands that have begun and not ended.
    nesting: usize,
    /// The depth of the expression that was read last.
    depth: usize,
    is_in_filter: bool,
    is_in_subscript: bool,
}

/// Reads a path.
pub fn parse(text: &str) -> Parsed<Path> {
    let mut parser = Parser { tokens: tokens(text)?, ..Parser::default() };
    if parser.tokens.is_empty() {
        return Err(ValueError::invalid_text("jsonpath", text));
    }
    parser.tokens.reverse();
    let is_strict = !parser.eat("lax") && parser.eat("strict");
    let expr = parser.expression(0)?;
    if parser.tokens.is_empty() { Ok(Path { is_strict, expr }) } else { Err(parser.unexpected()) }
}

fn too_deep() -> ValueError {
    let message = format!("jsonpath has more than {DEPTH_MAX} nested or chained operations");
    ValueError::new(ValueErrorKind::LimitExceeded, message)
}

impl Parser {
    fn unexpected(&self) -> ValueError {
        match self.tokens.last() {
            None => syntax("syntax error at end"),
            Some(Token::Symbol(text)) => syntax(format!("syntax error at or near \"{text}\"")),
            Some(Token::Number(number, _)) => {
                syntax(format!("syntax error at or near \"{number}\""))
            }
            Some(Token::Word(text) | Token::String(text) | Token::Variable(text)) => {
                syntax(format!("syntax error at or near \"{text}\""))
            }
        }
    }

    fn is_at(&self, text: &str) -> bool {
        match self.tokens.last() {
            Some(Token::Symbol(symbol)) => *symbol == text,
            Some(Token::Word(word)) => word.eq_ignore_ascii_case(text),
            _ => false,
        }
    }

    fn eat(&mut self, text: &str) -> bool {
        self.is_at(text) && self.tokens.pop().is_some()
    }

    fn expect(&mut self, text: &str) -> Parsed<()> {
        if self.eat(text) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes the next token if `convert` accepts it.
    fn take<T>(&mut self, convert: impl FnOnce(&Token) -> Option<T>) -> Parsed<T> {
        let value = self.tokens.last().and_then(convert).ok_or_else(|| self.unexpected())?;
        self.tokens.pop();
        Ok(value)
    }

    fn string(&mut self) -> Parsed<String> {
        self.take(|token| if let Token::String(text) = token { Some(text.clone()) } else { None })
    }

    /// Counts an operation on the last expression. Its earlier operands give it the depth `least`.
    fn count_operation(&mut self, least: usize) -> Parsed<()> {
        self.depth = least.max(self.depth + 1);
        if self.depth > DEPTH_MAX { Err(too_deep()) } else { Ok(()) }
    }

    fn of_kind(&self, expr: Expr, is_predicate: bool) -> Parsed<Box<Expr>> {
        if expr.is_predicate() == is_predicate { Ok(expr.into()) } else { Err(self.unexpected()) }
    }

    fn enclosed(&mut self, is_predicate: bool) -> Parsed<Box<Expr>> {
        self.expect("(")?;
        let expr = self.expression(0)?;
        let expr = self.of_kind(expr, is_predicate)?;
        self.expect(")").map(|()| expr)
    }

    /// Reads operands that are joined by operators of at least this priority.
    fn expression(&mut self, lowest: u8) -> Parsed<Expr> {
        let mut left = self.operand()?;
        loop {
            // Only a chain of one priority, or parentheses, can make the left side arbitrarily deep.
            let (left_depth, left_priority) = (self.depth, left.priority());
            self.depth = 1;
            left = if let Some(operator) =
                OPERATORS.into_iter().find(|it| priority_of(it) >= lowest && self.is_at(it))
            {
                let (priority, _) = (priority_of(operator), self.tokens.pop());
                let right = self.expression(priority + 1)?;
                Expr::Binary(
                    operator,
                    self.of_kind(left, priority < COMPARISON)?,
                    self.of_kind(right, priority < COMPARISON)?,
                )
            } else if lowest <= COMPARISON && self.eat("starts") {
                self.expect("with")?;
                let start = self.take(|token| match token {
                    Token::String(text) => Some(Expr::Literal(Json::String(text.as_str().into()))),
                    Token::Variable(name) => Some(Expr::Variable(name.clone())),
                    _ => None,
                })?;
                Expr::Binary("starts with", self.of_kind(left, false)?, start.into())
            } else if lowest <= COMPARISON && self.eat("like_regex") {
                Expr::Like(self.of_kind(left, false)?, self.string()?, self.flags()?)
            } else {
                self.depth = left_depth;
                return Ok(left);
            };
            let is_chained = matches!(left, Expr::Binary(..)) && left_priority <= left.priority();
            self.count_operation(left_depth + usize::from(is_chained))?;
        }
    }

    fn flags(&mut self) -> Parsed<String> {
        let flags = if self.eat("flag") { self.string()? } else { String::new() };
        if let Some(unknown) = flags.chars().find(|it| !"ismxq".contains(*it)) {
            return Err(ValueError::new(
                ValueErrorKind::Syntax,
                "invalid input syntax for type jsonpath",
            )
            .with_detail(format!(
                "Unrecognized flag character \"{unknown}\" in LIKE_REGEX predicate."
            )));
        } else if flags.contains('x') && !flags.contains('q') {
            return Err(ValueError::new(
                ValueErrorKind::Unsupported,
                "XQuery \"x\" flag (expanded regular expressions) is not implemented",
            )
            .with_hint("Remove the flag and the whitespace in the pattern."));
        }
        Ok("ismxq".chars().filter(|it| flags.contains(*it)).collect())
    }

    fn operand(&mut self) -> Parsed<Expr> {
        if self.nesting == NESTING_MAX {
            return Err(too_deep());
        }
        self.nesting += 1;
        self.signed().inspect(|_| self.nesting -= 1)
    }

    fn signed(&mut self) -> Parsed<Expr> {
        let Some(sign) = ["+", "-"].into_iter().find(|it| self.eat(it)) else {
            return self.chain();
        };
        Ok(match self.operand()? {
            Expr::Literal(Json::Number(number)) => {
                Expr::Literal(Json::Number(if sign == "-" { number.neg() } else { number }))
            }
            value => Expr::Sign(sign, self.unary(value, false)?),
        })
    }

    /// Returns the last expression as the only operand of an operation.
    fn unary(&mut self, expr: Expr, is_predicate: bool) -> Parsed<Box<Expr>> {
        self.count_operation(0)?;
        self.of_kind(expr, is_predicate)
    }

    fn exists(&mut self) -> Parsed<Expr> {
        let path = self.enclosed(false)?;
        self.unary(*path, false).map(Expr::Exists)
    }

    fn chain(&mut self) -> Parsed<Expr> {
        if self.eat("!") {
            let condition =
                if self.eat("exists") { self.exists()? } else { *self.enclosed(true)? };
            return self.unary(condition, true).map(Expr::Not);
        } else if self.eat("exists") {
            return self.exists();
        }
        let head = if self.eat("(") {
            self.expression(0).and_then(|it| self.expect(")").map(|()| it))?
        } else {
            self.depth = 1;
            self.primary()?
        };
        if self.eat("is") {
            return self
                .expect("unknown")
                .and_then(|()| self.unary(head, true))
                .map(Expr::IsUnknown);
        }
        let (head, mut accessors) = match head {
            Expr::Chain(head, accessors) => (*head, accessors),
            head => (head, Vec::new()),
        };
        let (head_depth, mut depth) = (self.depth, self.depth);
        self.depth = 1;
        while let Some(accessor) = self.accessor()? {
            self.depth += accessors.len();
            self.count_operation(depth.max(head_depth + 1))?;
            depth = std::mem::replace(&mut self.depth, 1);
            accessors.push(accessor);
        }
        self.depth = depth;
        Ok(if accessors.is_empty() { head } else { Expr::Chain(head.into(), accessors) })
    }

    fn primary(&mut self) -> Parsed<Expr> {
        let misplaced = |message| Err(ValueError::new(ValueErrorKind::Syntax, message));
        if self.eat("@") {
            return if self.is_in_filter {
                Ok(Expr::Current)
            } else {
                misplaced("@ is not allowed in root expressions")
            };
        } else if self.eat("last") {
            return if self.is_in_subscript {
                Ok(Expr::Last)
            } else {
                misplaced("LAST is allowed only in array subscripts")
            };
        }
        self.take(|token| match token {
            Token::Symbol("$") => Some(Expr::Root),
            Token::Variable(name) => Some(Expr::Variable(name.clone())),
            Token::String(text) => Some(Expr::Literal(Json::String(text.as_str().into()))),
            Token::Number(number, _) => Some(Expr::Literal(Json::Number(number.clone()))),
            Token::Word(word) if word == "null" => Some(Expr::Literal(Json::Null)),
            Token::Word(word) => word.parse().ok().map(|it| Expr::Literal(Json::Bool(it))),
            Token::Symbol(_) => None,
        })
    }

    fn accessor(&mut self) -> Parsed<Option<Accessor>> {
        Ok(Some(if self.eat("?") {
            let outer = std::mem::replace(&mut self.is_in_filter, true);
            let condition = self.enclosed(true)?;
            self.is_in_filter = outer;
            Accessor::Filter(*condition)
        } else if self.eat("[") {
            let accessor = if self.eat("*") { Accessor::AnyElement } else { self.subscripts()? };
            self.expect("]").map(|()| accessor)?
        } else if self.eat(".") {
            self.member()?
        } else {
            return Ok(None);
        }))
    }

    fn subscripts(&mut self) -> Parsed<Accessor> {
        let (outer, mut all) = (std::mem::replace(&mut self.is_in_subscript, true), Vec::new());
        let subscript = |parser: &mut Parser| {
            let earlier = parser.depth;
            let expr = parser.expression(0)?;
            parser.depth = parser.depth.max(earlier);
            parser.of_kind(expr, false).map(|it| *it)
        };
        while all.is_empty() || self.eat(",") {
            all.push((subscript(self)?, self.eat("to").then(|| subscript(self)).transpose()?));
        }
        self.is_in_subscript = outer;
        Ok(Accessor::Elements(all))
    }

    fn level(&mut self) -> Parsed<u32> {
        match self.eat("last") {
            true => Ok(LAST_LEVEL),
            false => self.take(|token| {
                if let Token::Number(number, true) = token {
                    number.to_integer("integer").ok()
                } else {
                    None
                }
            }),
        }
    }

    /// Reads what follows a period.
    fn member(&mut self) -> Parsed<Accessor> {
        if self.eat("*") {
            return Ok(Accessor::AnyKey);
        } else if self.eat("**") {
            if !self.eat("{") {
                return Ok(Accessor::Descendants(0, LAST_LEVEL));
            }
            let first = self.level()?;
            let last = if self.eat("to") { self.level()? } else { first };
            return self.expect("}").map(|()| Accessor::Descendants(first, last));
        }
        let method = METHODS.into_iter().find(|it| self.is_at(it));
        let key = self.take(|token| {
            if let Token::Word(text) | Token::String(text) = token {
                Some(text.clone())
            } else {
                None
            }
        })?;
        let Some(method) = method.filter(|_| self.eat("(")) else { return Ok(Accessor::Key(key)) };
        let template =
            (method == "datetime" && !self.is_at(")")).then(|| self.string()).transpose()?;
        self.expect(")").map(|()| Accessor::Method(method, template))
    }
}
