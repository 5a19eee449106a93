//! Compiles the bodies of routines into a flat list of instructions.
//!
//! The gateway interprets the list, and the binder inlines simple ones. A body in SQL becomes
//! such a list too.

mod blocks;
mod conditions;
mod lexer;
mod loops;
mod parser;
mod program;
mod reports;
mod sql_body;
mod statements;

pub use self::{
    conditions::{Condition, code_of, is_sqlstate},
    program::*,
    sql_body::compile_sql,
};
use crate::ParseError;

/// Compiles a PL/pgSQL body.
pub fn compile(body: &str, header: &Header<'_>) -> Result<Program, ParseError> {
    let mut parser = parser::Parser::new(body, lexer::tokens(body)?, header);
    parser.body()?;
    Ok(parser.program)
}
