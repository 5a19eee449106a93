//! The type `jsonpath`: the syntax tree of a SQL/JSON path, and its canonical text.

mod lexer;
mod parser;

use std::fmt::{self, Display, Formatter};

pub use parser::parse;

use super::{
    Datum,
    binary::reader,
    json::{Json, write_string},
    module::TypeModule,
};
use crate::{
    error::ValueError,
    key::{
        malformed,
        strings::{bytes_len, decode_bytes, encode_bytes},
    },
    types::SqlType,
};

/// The level that `last` names in `.**{...}`.
pub const LAST_LEVEL: u32 = u32::MAX;

/// A whole path.
#[derive(Clone, Debug)]
pub struct Path {
    /// True if a missing key or a wrong structure is an error.
    pub is_strict: bool,
    pub expr: Expr,
}

/// An expression, which gives a sequence of items, or a predicate.
#[derive(Clone, Debug)]
pub enum Expr {
    /// `$`
    Root,
    /// `@`
    Current,
    Last,
    Variable(String),
    Literal(Json),
    Chain(Box<Expr>, Vec<Accessor>),
    /// A unary `+` or `-`.
    Sign(&'static str, Box<Expr>),
    /// Arithmetic, a comparison, `starts with`, `&&` or `||`.
    Binary(&'static str, Box<Expr>, Box<Expr>),
    Not(Box<Expr>),
    Exists(Box<Expr>),
    IsUnknown(Box<Expr>),
    /// `like_regex` with its pattern and flags.
    Like(Box<Expr>, String, String),
}

/// One step of a chain.
#[derive(Clone, Debug)]
pub enum Accessor {
    Key(String),
    /// `.*`
    AnyKey,
    /// `[*]`
    AnyElement,
    /// Subscripts and ranges of them.
    Elements(Vec<(Expr, Option<Expr>)>),
    /// `.**` with its first and last level.
    Descendants(u32, u32),
    Filter(Expr),
    /// An item method. Only `datetime` has an argument.
    Method(&'static str, Option<String>),
}

const COMPARISON: u8 = 2;
const SIGN: u8 = 5;

fn priority_of(operator: &str) -> u8 {
    match operator {
        "||" => 0,
        "&&" => 1,
        "+" | "-" => 3,
        "*" | "/" | "%" => 4,
        _ => COMPARISON,
    }
}

impl Expr {
    /// Returns true for a condition, whose value is true, false or unknown.
    pub fn is_predicate(&self) -> bool {
        self.priority() <= COMPARISON
            || matches!(self, Expr::Not(_) | Expr::Exists(_) | Expr::IsUnknown(_) | Expr::Like(..))
    }

    fn priority(&self) -> u8 {
        match self {
            Expr::Binary(operator, ..) => priority_of(operator),
            Expr::Sign(..) => SIGN,
            _ => SIGN + 1,
        }
    }

    /// Writes the expression, in parentheses if `encloses` is set and it has an operator.
    fn write(&self, f: &mut Formatter<'_>, encloses: bool) -> fmt::Result {
        if encloses && matches!(self, Expr::Binary(..) | Expr::Sign(..) | Expr::Like(..)) {
            return write!(f, "({self})");
        }
        let operand =
            |f: &mut Formatter<'_>, it: &Expr| it.write(f, it.priority() <= self.priority());
        match self {
            Expr::Root => f.write_str("$"),
            Expr::Current => f.write_str("@"),
            Expr::Last => f.write_str("last"),
            Expr::Variable(name) => f.write_str("$").and_then(|()| write_string(f, name)),
            Expr::Literal(value) => value.fmt(f),
            Expr::Chain(head, accessors) => {
                match head.is_predicate()
                    || head.priority() <= SIGN
                    || matches!(**head, Expr::Literal(Json::Number(_)))
                {
                    true => write!(f, "({head})")?,
                    false => head.fmt(f)?,
                }
                accessors.iter().try_for_each(|it| it.fmt(f))
            }
            Expr::Sign(sign, value) => f.write_str(sign).and_then(|()| operand(f, value)),
            Expr::Binary(operator, left, right) => {
                operand(f, left)?;
                write!(f, " {operator} ")?;
                operand(f, right)
            }
            Expr::Not(condition) => write!(f, "!({condition})"),
            Expr::Exists(path) => write!(f, "exists ({path})"),
            Expr::IsUnknown(condition) => write!(f, "({condition}) is unknown"),
            Expr::Like(value, pattern, flags) => {
                operand(f, value)?;
                f.write_str(" like_regex ")?;
                write_string(f, pattern)?;
                if flags.is_empty() { Ok(()) } else { write!(f, " flag \"{flags}\"") }
            }
        }
    }
}

impl Display for Expr {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.write(f, false)
    }
}

impl Display for Accessor {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let level = |it: &u32| if *it == LAST_LEVEL { "last".to_owned() } else { it.to_string() };
        match self {
            Accessor::Key(key) => f.write_str(".").and_then(|()| write_string(f, key)),
            Accessor::AnyKey => f.write_str(".*"),
            Accessor::AnyElement => f.write_str("[*]"),
            Accessor::Elements(subscripts) => {
                for (index, (from, to)) in subscripts.iter().enumerate() {
                    write!(f, "{}{from}", if index == 0 { '[' } else { ',' })?;
                    to.iter().try_for_each(|to| write!(f, " to {to}"))?;
                }
                f.write_str("]")
            }
            Accessor::Descendants(0, LAST_LEVEL) => f.write_str(".**"),
            Accessor::Descendants(first, last) if first == last => {
                write!(f, ".**{{{}}}", level(first))
            }
            Accessor::Descendants(first, last) => {
                write!(f, ".**{{{} to {}}}", level(first), level(last))
            }
            Accessor::Filter(condition) => write!(f, "?({condition})"),
            Accessor::Method(name, argument) => {
                write!(f, ".{name}(")?;
                argument.iter().try_for_each(|it| write_string(f, it))?;
                f.write_str(")")
            }
        }
    }
}

impl Display for Path {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_strict { "strict " } else { "" })?;
        self.expr.write(f, true)
    }
}

const BINARY_VERSION: u8 = 1;

pub(super) struct Paths;

impl TypeModule for Paths {
    fn parse(&self, _: SqlType, text: &str) -> Result<Datum, ValueError> {
        Ok(Datum::Text(parse(text)?.to_string().into()))
    }

    fn encode_binary(&self, _: SqlType, value: &str, out: &mut Vec<u8>) {
        out.extend([BINARY_VERSION].into_iter().chain(value.bytes()));
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        self.parse(
            ty,
            reader::text(bytes.strip_prefix(&[BINARY_VERSION]).ok_or_else(reader::incorrect)?)?,
        )
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        encode_bytes(out, value.as_bytes());
    }

    fn key_len(&self, _: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        bytes_len(bytes, flip)
    }

    fn decode_key(&self, _: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        Ok(Datum::Text(String::from_utf8(decode_bytes(bytes)?.0).map_err(|_| malformed())?.into()))
    }
}
