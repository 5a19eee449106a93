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
/// A part of the tree and its depth. A part without operands has the depth 1.
type Deep<T> = (T, usize);

#[derive(Default)]
struct Parser {
    /// The remaining tokens, the next one last.
    tokens: Vec<Token>,
    /// The number of operands that have begun and not ended.
    nesting: usize,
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
    let (expr, _) = parser.expression(0)?;
    if parser.tokens.is_empty() { Ok(Path { is_strict, expr }) } else { Err(parser.unexpected()) }
}

fn too_deep() -> ValueError {
    let message = format!("jsonpath has more than {DEPTH_MAX} nested or chained operations");
    ValueError::new(ValueErrorKind::LimitExceeded, message)
}

fn limited(depth: usize) -> Parsed<usize> {
    if depth > DEPTH_MAX { Err(too_deep()) } else { Ok(depth) }
}

/// Applies an operation with one operand.
fn unary(
    operation: impl FnOnce(Box<Expr>) -> Expr,
    (expr, depth): Deep<Expr>,
) -> Parsed<Deep<Expr>> {
    Ok((operation(expr.into()), limited(depth + 1)?))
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

    fn of_kind(&self, expr: Expr, is_predicate: bool) -> Parsed<Expr> {
        if expr.is_predicate() == is_predicate { Ok(expr) } else { Err(self.unexpected()) }
    }

    fn expression_of_kind(&mut self, is_predicate: bool) -> Parsed<Deep<Expr>> {
        let (expr, depth) = self.expression(0)?;
        Ok((self.of_kind(expr, is_predicate)?, depth))
    }

    fn enclosed(&mut self, is_predicate: bool) -> Parsed<Deep<Expr>> {
        self.expect("(")?;
        let expr = self.expression_of_kind(is_predicate)?;
        self.expect(")").map(|()| expr)
    }

    /// Reads operands that are joined by operators of at least this priority.
    fn expression(&mut self, lowest: u8) -> Parsed<Deep<Expr>> {
        let (mut left, mut depth) = self.operand()?;
        loop {
            let left_priority = left.priority();
            let (joined, right_depth) = if let Some(operator) =
                OPERATORS.into_iter().find(|it| priority_of(it) >= lowest && self.is_at(it))
            {
                let (priority, _) = (priority_of(operator), self.tokens.pop());
                let (right, right_depth) = self.expression(priority + 1)?;
                let side = |expr| self.of_kind(expr, priority < COMPARISON).map(Box::new);
                (Expr::Binary(operator, side(left)?, side(right)?), right_depth)
            } else if lowest <= COMPARISON && self.eat("starts") {
                self.expect("with")?;
                let start = self.take(|token| match token {
                    Token::String(text) => Some(Expr::Literal(Json::String(text.as_str().into()))),
                    Token::Variable(name) => Some(Expr::Variable(name.clone())),
                    _ => None,
                })?;
                (Expr::Binary("starts with", self.of_kind(left, false)?.into(), start.into()), 1)
            } else if lowest <= COMPARISON && self.eat("like_regex") {
                (Expr::Like(self.of_kind(left, false)?.into(), self.string()?, self.flags()?), 1)
            } else {
                return Ok((left, depth));
            };
            // Only a chain of one priority, or parentheses, can make the left side arbitrarily deep.
            let is_chained =
                matches!(joined, Expr::Binary(..)) && left_priority <= joined.priority();
            depth = limited((depth + usize::from(is_chained)).max(right_depth + 1))?;
            left = joined;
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

    fn operand(&mut self) -> Parsed<Deep<Expr>> {
        if self.nesting == NESTING_MAX {
            return Err(too_deep());
        }
        self.nesting += 1;
        self.signed().inspect(|_| self.nesting -= 1)
    }

    fn signed(&mut self) -> Parsed<Deep<Expr>> {
        let Some(sign) = ["+", "-"].into_iter().find(|it| self.eat(it)) else {
            return self.chain();
        };
        match self.operand()? {
            (Expr::Literal(Json::Number(number)), depth) => {
                let number = if sign == "-" { number.neg() } else { number };
                Ok((Expr::Literal(Json::Number(number)), depth))
            }
            (value, depth) => {
                unary(|it| Expr::Sign(sign, it), (self.of_kind(value, false)?, depth))
            }
        }
    }

    fn exists(&mut self) -> Parsed<Deep<Expr>> {
        unary(Expr::Exists, self.enclosed(false)?)
    }

    fn chain(&mut self) -> Parsed<Deep<Expr>> {
        if self.eat("!") {
            let condition = if self.eat("exists") { self.exists() } else { self.enclosed(true) };
            return unary(Expr::Not, condition?);
        } else if self.eat("exists") {
            return self.exists();
        }
        let (head, head_depth) = if self.eat("(") {
            self.expression(0).and_then(|it| self.expect(")").map(|()| it))?
        } else {
            (self.primary()?, 1)
        };
        if self.eat("is") {
            self.expect("unknown")?;
            return unary(Expr::IsUnknown, (self.of_kind(head, true)?, head_depth));
        }
        let (head, mut accessors) = match head {
            Expr::Chain(head, accessors) => (*head, accessors),
            head => (head, Vec::new()),
        };
        let mut depth = head_depth;
        while let Some((accessor, own_depth)) = self.accessor()? {
            accessors.push(accessor);
            depth = limited(depth.max(head_depth + 1).max(own_depth + accessors.len()))?;
        }
        Ok((if accessors.is_empty() { head } else { Expr::Chain(head.into(), accessors) }, depth))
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

    fn accessor(&mut self) -> Parsed<Option<Deep<Accessor>>> {
        Ok(Some(if self.eat("?") {
            let outer = std::mem::replace(&mut self.is_in_filter, true);
            let (condition, depth) = self.enclosed(true)?;
            self.is_in_filter = outer;
            (Accessor::Filter(condition), depth)
        } else if self.eat("[") {
            let accessor =
                if self.eat("*") { (Accessor::AnyElement, 1) } else { self.subscripts()? };
            self.expect("]").map(|()| accessor)?
        } else if self.eat(".") {
            (self.member()?, 1)
        } else {
            return Ok(None);
        }))
    }

    fn subscripts(&mut self) -> Parsed<Deep<Accessor>> {
        let outer = std::mem::replace(&mut self.is_in_subscript, true);
        let (mut all, mut deepest) = (Vec::new(), 1);
        let mut subscript = |parser: &mut Parser| -> Parsed<Expr> {
            let (expr, depth) = parser.expression_of_kind(false)?;
            deepest = deepest.max(depth);
            Ok(expr)
        };
        while all.is_empty() || self.eat(",") {
            all.push((subscript(self)?, self.eat("to").then(|| subscript(self)).transpose()?));
        }
        self.is_in_subscript = outer;
        Ok((Accessor::Elements(all), deepest))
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
