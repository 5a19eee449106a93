//! Compiles assignments, conditions, RETURN and embedded SQL.

use cortex_shard_api::quoting::in_quotes;

use super::{
    ASSIGN_PART, Declared, IntoClause, Op, ResultKind, Source, Sql, Target,
    lexer::Kind,
    parser::{Parsed, Parser, error, syntax},
};
use crate::{ParseError, ParseErrorKind, stack::with_stack};

/// The maximum nesting of statements.
const DEPTH_MAX: usize = 1_000;

type Rule = fn(&mut Parser<'_>) -> Parsed<Option<Op>>;

/// The statements that a keyword begins, with their names in an error's CONTEXT.
const RULES: [(&str, &str, Rule); 17] = [
    ("if", "at IF", |it| it.conditional().map(|()| None)),
    ("case", "at CASE", |it| it.case().map(|()| None)),
    ("exit", "at EXIT", |it| it.leave(true).map(|()| None)),
    ("continue", "at CONTINUE", |it| it.leave(false).map(|()| None)),
    ("null", "", |_| Ok(None)),
    ("return", "at RETURN", |it| it.result().map(Some)),
    ("raise", "at RAISE", |it| it.raise().map(Some)),
    ("assert", "at ASSERT", |it| it.assertion().map(Some)),
    ("perform", "at PERFORM", |it| it.perform().map(Some)),
    ("execute", "at EXECUTE", |it| it.execute().map(Some)),
    ("get", "at GET DIAGNOSTICS", |it| it.diagnostics().map(Some)),
    ("open", "at OPEN", |it| it.open().map(Some)),
    ("fetch", "at FETCH", |it| it.fetch(false).map(Some)),
    ("move", "at MOVE", |it| it.fetch(true).map(Some)),
    ("close", "at CLOSE", |it| Ok(Some(Op::Close(it.cursor_variable()?)))),
    ("commit", "at COMMIT", |it| Ok(Some(it.end_transaction(true)))),
    ("rollback", "at ROLLBACK", |it| Ok(Some(it.end_transaction(false)))),
];

impl Parser<'_> {
    /// Compiles statements up to one of the keywords.
    pub(super) fn statements(&mut self, ends: &[&str]) -> Parsed<()> {
        if self.depth == DEPTH_MAX {
            return Err(ParseError::new(ParseErrorKind::TooComplex, "stack depth limit exceeded")
                .with_hint(format!("Statements may nest {DEPTH_MAX} levels deep.")));
        }
        self.depth += 1;
        while !self.at_any(ends) {
            with_stack(|| self.statement())?;
            self.expect(";")?;
        }
        self.depth -= 1;
        Ok(())
    }

    fn statement(&mut self) -> Parsed<()> {
        let label = self.label()?;
        let line = self.peek(0).line;
        self.place = (line, "at assignment");
        let after = 2 * self.dotted().len().max(1) - 1;
        let is_assignment = [":=", "=", "["].iter().any(|sign| self.is(after, sign));
        let op = if is_assignment && label.is_none() {
            self.assignment()?
        } else if self.at_any(&["declare", "begin"]) {
            return self.block(label);
        } else if self.at_any(&["loop", "while", "for", "foreach"]) {
            return self.any_loop(label);
        } else if label.is_some()
            || self.peek(0).kind == Kind::End
            || self.at_any(&["end", "else", "elsif", "when", ";"])
        {
            return Err(self.unexpected());
        } else if let Some((_, place, rule)) = RULES.iter().find(|it| self.eat(it.0)) {
            self.place.1 = place;
            let Some(op) = rule(self)? else { return Ok(()) };
            op
        } else {
            self.embedded()?
        };
        self.emit(op);
        Ok(())
    }

    fn assignment(&mut self) -> Parsed<Op> {
        let start = self.position;
        let target = self.target()?;
        let (whole, path) = (self.text_from(start), self.until(&[":=", "="])?);
        self.assignment_sign()?;
        let value = self.until(&[";"])?;
        if value.is_empty() {
            return Err(self.near("missing expression"));
        }
        let context = format!("PL/pgSQL assignment \"{}\"", self.text_from(start));
        if path.is_empty() {
            return Ok(Op::Assign { target, value: self.select(value, context)? });
        }
        let call = format!("{}({whole}, (part){path}, {value})", in_quotes(ASSIGN_PART));
        let general = self.select(&call, context.clone())?;
        // The fast way may evaluate the index and then give up, so the index must have no effects.
        let index = path.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        match index.filter(|it| !it.contains(['[', ']', ':', '(', '\''])) {
            Some(index) => {
                let (index, value) =
                    (self.select(index, context.clone())?, self.select(value, context)?);
                Ok(Op::AssignElement { target, index, value, general })
            }
            None => Ok(Op::Assign { target, value: general }),
        }
    }

    /// Compiles THEN and its statements. Returns the jump to the end of the construct.
    fn branch(&mut self, condition: Sql, ends: &[&str]) -> Parsed<usize> {
        let (place, skip) = (self.place, self.emit(Op::JumpUnless { condition, to: usize::MAX }));
        self.expect("then")?;
        self.statements(ends)?;
        self.place = place;
        let end = self.emit(Op::Jump(usize::MAX));
        self.land(skip);
        Ok(end)
    }

    fn conditional(&mut self) -> Parsed<()> {
        let mut ends = Vec::new();
        while ends.is_empty() || self.eat("elsif") || self.eat("elseif") {
            let condition = self.expression(&["then"])?;
            ends.push(self.branch(condition, &["elsif", "elseif", "else", "end"])?);
        }
        if self.eat("else") {
            self.statements(&["end"])?;
        }
        ends.into_iter().for_each(|jump| self.land(jump));
        self.expect("end if")
    }

    fn case(&mut self) -> Parsed<()> {
        const OPERAND: &str = "$ operand";
        let outer = self.scope;
        let has_operand = !self.is(0, "when");
        if has_operand {
            let value = self.expression(&["when"])?;
            let variable = self.declare(OPERAND, Declared::Assigned);
            self.emit(Op::Assign { target: Target { variable, field: None }, value });
        }
        let mut ends = Vec::new();
        while self.eat("when") {
            let condition = match has_operand {
                true => {
                    let test = format!("{} IN ({})", in_quotes(OPERAND), self.until(&["then"])?);
                    self.select(&test, format!("SQL expression \"{test}\""))?
                }
                false => self.expression(&["then"])?,
            };
            ends.push(self.branch(condition, &["when", "else", "end"])?);
        }
        match self.eat("else") {
            true => self.statements(&["end"])?,
            false => _ = self.emit(Op::CaseNotFound),
        }
        ends.into_iter().for_each(|jump| self.land(jump));
        self.scope = outer;
        self.expect("end case")
    }

    fn result(&mut self) -> Parsed<Op> {
        let mismatch = |message: &str| Err(error("42804", message));
        let has_outputs = self.header.parameters.iter().any(|it| it.is_output);
        let is_set = self.header.result == ResultKind::Set;
        if self.eat("query") {
            self.place.1 = "at RETURN QUERY";
            return match is_set {
                true => self.source(";").map(Op::ReturnQuery),
                false => mismatch("cannot use RETURN QUERY in a non-SETOF function"),
            };
        }
        if self.eat("next") {
            self.place.1 = "at RETURN NEXT";
            return match (is_set, has_outputs) {
                (false, _) => mismatch("cannot use RETURN NEXT in a non-SETOF function"),
                (true, false) => Ok(Op::ReturnNext(Some(self.expression(&[";"])?))),
                (true, true) if self.is(0, ";") => Ok(Op::ReturnNext(None)),
                (true, true) => {
                    mismatch("RETURN NEXT cannot have a parameter in function with OUT parameters")
                }
            };
        }
        match self.header.result {
            ResultKind::Value | ResultKind::Trigger if !has_outputs => {
                Ok(Op::Return(Some(self.expression(&[";"])?)))
            }
            _ if self.is(0, ";") => Ok(Op::Return(None)),
            ResultKind::Set => {
                Err(error("42804", "RETURN cannot have a parameter in function returning set")
                    .with_hint("Use RETURN NEXT or RETURN QUERY."))
            }
            ResultKind::Procedure => Err(syntax("RETURN cannot have a parameter in a procedure")),
            ResultKind::Void => {
                mismatch("RETURN cannot have a parameter in function returning void")
            }
            _ => mismatch("RETURN cannot have a parameter in function with OUT parameters"),
        }
    }

    fn assertion(&mut self) -> Parsed<Op> {
        let condition = self.expression(&[";", ","])?;
        let message = self.eat(",").then(|| self.expression(&[";"])).transpose()?;
        Ok(Op::Assert { condition, message })
    }

    fn perform(&mut self) -> Parsed<Op> {
        let text = format!("SELECT {}", self.until(&[";"])?);
        self.statement_of(&text).map(Op::Perform)
    }

    fn end_transaction(&mut self, commits: bool) -> Op {
        Op::EndTransaction { commits, chains: !self.eat("and no chain") && self.eat("and chain") }
    }

    fn targets_of_into(&mut self) -> Parsed<IntoClause> {
        Ok(IntoClause { is_strict: self.eat("strict"), targets: self.list(Self::target)? })
    }

    fn execute(&mut self) -> Parsed<Op> {
        let text = self.expression(&[";", "into", "using"])?;
        let (mut into, mut arguments) = (None, Vec::new());
        loop {
            if into.is_none() && self.eat("into") {
                into = Some(self.targets_of_into()?);
            } else if arguments.is_empty() && self.eat("using") {
                arguments = self.list(|parser| parser.expression(&[";", ",", "into"]))?;
            } else {
                return Ok(Op::Run { source: Source::Dynamic { text, arguments }, into });
            }
        }
    }

    /// Compiles an SQL statement, and takes its INTO clause out.
    fn embedded(&mut self) -> Parsed<Op> {
        self.place.1 = match () {
            () if self.is(0, "call") => "at CALL",
            () if self.is(0, "do") => "at DO",
            () => "at SQL statement",
        };
        let (mut start, mut text, mut into) = (self.position, String::new(), None);
        let mut body = ::cortexql::AtomicBody::default();
        while !(self.is(0, ";") && body.ends_statement()) {
            match &self.peek(0).kind {
                Kind::End => return Err(self.near("unexpected end of function definition")),
                Kind::Word(word) => body.read(word),
                _ => {}
            }
            if self.eat("insert into") || self.eat("merge into") {
                continue;
            }
            if !self.is(0, "into") {
                self.position += 1;
                continue;
            }
            if into.is_some() {
                return Err(self.near("INTO specified more than once"));
            }
            text = format!("{} ", self.text_from(start));
            self.position += 1;
            into = Some(self.targets_of_into()?);
            start = self.position;
        }
        text.push_str(self.text_from(start));
        Ok(Op::Run { source: Source::Static(self.statement_of(text.trim_end())?), into })
    }
}
