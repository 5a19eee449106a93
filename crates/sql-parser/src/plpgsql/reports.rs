//! Compiles RAISE and GET DIAGNOSTICS.

use super::{
    Diagnostic, Op, Raise,
    lexer::Kind,
    parser::{Parsed, Parser, syntax},
};

const LEVELS: [(&str, Option<&str>); 6] = [
    ("exception", None),
    ("warning", Some("WARNING")),
    ("notice", Some("NOTICE")),
    ("info", Some("INFO")),
    ("log", Some("LOG")),
    ("debug", Some("DEBUG")),
];

/// Each item with its names in GET DIAGNOSTICS and, if it has one, in RAISE.
const ITEMS: [(Diagnostic, &str, &str); 12] = [
    (Diagnostic::RowCount, "row_count", ""),
    (Diagnostic::CallStack, "pg_context", ""),
    (Diagnostic::Context, "pg_exception_context", ""),
    (Diagnostic::Sqlstate, "returned_sqlstate", "errcode"),
    (Diagnostic::Message, "message_text", "message"),
    (Diagnostic::Detail, "pg_exception_detail", "detail"),
    (Diagnostic::Hint, "pg_exception_hint", "hint"),
    (Diagnostic::Column, "column_name", "column"),
    (Diagnostic::Constraint, "constraint_name", "constraint"),
    (Diagnostic::DataType, "pg_datatype_name", "datatype"),
    (Diagnostic::Table, "table_name", "table"),
    (Diagnostic::Schema, "schema_name", "schema"),
];

impl Diagnostic {
    /// Returns the name of the option of RAISE.
    pub fn option_name(self) -> String {
        ITEMS.iter().find(|it| it.0 == self).map_or("", |it| it.2).to_uppercase()
    }
}

/// Splits a format at its placeholders. `%%` is a percent sign.
fn pieces(format: &str) -> Vec<String> {
    let (mut pieces, mut piece) = (Vec::new(), String::new());
    let mut characters = format.chars().peekable();
    while let Some(character) = characters.next() {
        match character == '%' && characters.next_if_eq(&'%').is_none() {
            true => pieces.push(std::mem::take(&mut piece)),
            false => piece.push(character),
        }
    }
    pieces.push(piece);
    pieces
}

impl Parser<'_> {
    pub(super) fn raise(&mut self) -> Parsed<Op> {
        let (arguments, options) = (Vec::new(), Vec::new());
        let mut raise = Raise { severity: None, condition: None, format: None, arguments, options };
        if self.is(0, ";") {
            return Ok(Op::Raise(Box::new(raise)));
        }
        raise.severity = LEVELS.into_iter().find(|it| self.eat(it.0)).and_then(|it| it.1);
        if self.peek(0).kind == Kind::String {
            let pieces = pieces(&self.string()?);
            while self.eat(",") {
                raise.arguments.push(self.expression(&[";", ",", "using"])?);
            }
            if raise.arguments.len() + 1 != pieces.len() {
                let amount = if raise.arguments.len() < pieces.len() { "few" } else { "many" };
                return Err(syntax(format!("too {amount} parameters specified for RAISE")));
            }
            raise.format = Some(pieces);
        } else if !self.is(0, "using") {
            raise.condition = Some(self.condition()?);
        }
        if self.eat("using") {
            raise.options = self.list(|parser| {
                let found = ITEMS.iter().find(|it| parser.eat(it.2));
                let item =
                    found.ok_or_else(|| parser.near("unrecognized RAISE statement option"))?.0;
                parser.assignment_sign()?;
                Ok((item, parser.expression(&[";", ","])?))
            })?;
        }
        Ok(Op::Raise(Box::new(raise)))
    }

    pub(super) fn assignment_sign(&mut self) -> Parsed<()> {
        if self.eat(":=") { Ok(()) } else { self.expect("=") }
    }

    /// Compiles GET DIAGNOSTICS after its first word.
    pub(super) fn diagnostics(&mut self) -> Parsed<Op> {
        let is_stacked = !self.eat("current") && self.eat("stacked");
        if is_stacked {
            self.place.1 = "at GET STACKED DIAGNOSTICS";
        }
        self.expect("diagnostics")?;
        let items = self.list(|parser| {
            let target = parser.target()?;
            parser.assignment_sign()?;
            let found = ITEMS.iter().find(|it| parser.eat(it.1));
            let (item, name, _) =
                *found.ok_or_else(|| parser.near("unrecognized GET DIAGNOSTICS item"))?;
            if item != Diagnostic::CallStack && (item == Diagnostic::RowCount) == is_stacked {
                let (name, area) =
                    (name.to_uppercase(), if is_stacked { "STACKED" } else { "CURRENT" });
                return Err(syntax(format!(
                    "diagnostics item {name} is not allowed in GET {area} DIAGNOSTICS"
                )));
            }
            Ok((target, item))
        })?;
        Ok(Op::Diagnostics { is_stacked, items })
    }
}
