//! Compiles the body of a routine in SQL.

use super::{
    Conflict, Header, Instruction, Op, Program, Source, Sql,
    lexer::{Kind, tokens},
};
use crate::{ParseError, ParseErrorKind};

const RETURN: &str = "at RETURN";

impl Program {
    /// Returns the SQL statements of the body, each with true if it is a SELECT written as RETURN.
    pub fn sql_statements(&self) -> impl Iterator<Item = (&Sql, bool)> {
        self.code.iter().filter_map(|it| match &it.op {
            Op::Result(sql) | Op::Run { source: Source::Static(sql), .. } => {
                Some((sql, it.place == RETURN))
            }
            _ => None,
        })
    }
}

/// Compiles statements that semicolons separate. RETURN is a statement only in a body without
/// quotes.
pub fn compile_sql(
    body: &str,
    header: &Header<'_>,
    allows_return: bool,
) -> Result<Program, ParseError> {
    let mut program = Program::with_parameters(header, true);
    program.conflict = Some(Conflict::UseColumn);
    let (scope, tokens) = (program.names.len() - 1, tokens(body)?);
    let pieces = tokens.split(|it| it.kind == Kind::End || &body[it.start..it.end] == ";");
    let mut statements = Vec::new();
    for piece in pieces {
        let (Some(first), Some(last)) = (piece.first(), piece.last()) else { continue };
        let text = match &first.kind {
            Kind::Word(word) if word == "return" && allows_return => {
                format!("SELECT{}", &body[first.end..last.end])
            }
            Kind::Word(word) if word == "return" => {
                let message = "syntax error at or near \"RETURN\"";
                return Err(ParseError::new(ParseErrorKind::Syntax, message));
            }
            _ => body[first.start..last.end].to_owned(),
        };
        let context =
            format!("SQL function \"{}\" statement {}", header.name, statements.len() + 1);
        let is_return = matches!(&first.kind, Kind::Word(word) if word == "return");
        statements
            .push((program.add_sql(&text, context, scope)?, if is_return { RETURN } else { "" }));
    }
    let result = statements.pop().map_or((Op::End, ""), |(sql, place)| (Op::Result(sql), place));
    let run = |(sql, place)| (Op::Run { source: Source::Static(sql), into: None }, place);
    let ops = statements.into_iter().map(run).chain([result]);
    program.code = ops.map(|(op, place)| Instruction { line: 0, place, op }).collect();
    Ok(program)
}
