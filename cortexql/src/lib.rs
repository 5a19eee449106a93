//! Parses CortexQL into a syntax tree with spans, and prints the tree as canonical text.
//!
//! The crate also decides whether a statement is CortexQL or SQL. The planner resolves names and
//! lowers statements, and callers assign SQLSTATEs. The crate uses no DataFusion, sockets or clock.
//!
//! Invariants: `parse(print(ast)) == ast`, no input panics, and all recursion is limited.
//! `GRAMMAR.md` is the grammar, and is tested against the parser. The modules are listed in reading
//! order.

pub mod limits;

mod token;

mod keyword;

mod lexer;

mod json;

mod path;

mod components;

mod duration;

pub mod ast;

mod display;

mod quote;

mod error;

mod similar;

mod parser;

mod language;

mod split;

pub use error::{ErrorClass, Expected, JsonProblem, PathProblem, Problem, SyntaxError};
pub use keyword::Keyword;
pub use language::{Language, begins_as_sql, language_of};
pub use parser::{
    ParameterRole, ParameterUse, Parsed, parse, parse_all, parse_piece, parse_within,
};
pub use split::{AtomicBody, Piece, Preference, split};
pub use token::{Span, Spanned};
