//! Compiles loops, EXIT and CONTINUE, and the statements for cursors.

use std::sync::Arc;

use cortex_shard_api::SqlType;

use super::{
    CursorQuery, Declared, Direction, Iteration, Op, Slot, Source, Target,
    parser::{Enclosing, Parsed, Parser, error, syntax},
};
use crate::{ALL_ROWS, FetchDirection, ddl::routine::TypeName};

impl Parser<'_> {
    /// Compiles a statement that begins with LOOP, WHILE, FOR or FOREACH.
    pub(super) fn any_loop(&mut self, label: Option<String>) -> Parsed<()> {
        let outer = self.scope;
        self.enter(label.as_deref());
        let (mut next, mut exits) = (self.program.code.len(), Vec::new());
        let has_state = self.at_any(&["for", "foreach"]);
        if has_state {
            let (iteration, targets) =
                if self.eat("for") { self.for_control()? } else { self.foreach_control()? };
            self.emit(Op::BeginLoop(Box::new(iteration)));
            next = self.emit(Op::Next { targets, end: usize::MAX });
            exits.push(next);
            self.enclosing.push(Enclosing::State(Op::EndLoop));
        } else if self.eat("while") {
            self.place.1 = "at WHILE";
            let condition = self.expression(&["loop"])?;
            exits.push(self.emit(Op::JumpUnless { condition, to: usize::MAX }));
        } else {
            self.place.1 = "at LOOP";
        }
        let place = self.place;
        self.expect("loop")?;
        self.enclosing.push(Enclosing::Labelled { label, next: Some(next), exits });
        self.statements(&["end"])?;
        self.expect("end loop")?;
        self.place = place;
        self.emit(Op::Jump(next));
        self.end_labelled()?;
        if has_state {
            self.enclosing.pop();
            self.emit(Op::EndLoop);
        }
        self.scope = outer;
        Ok(())
    }

    fn for_control(&mut self) -> Parsed<(Iteration, Vec<Target>)> {
        let (start, first) = (self.position, self.name()?);
        let is_single = self.is(0, "in");
        self.until(&["in"])?;
        self.position += 1;
        let control = self.position;
        let bound = self.variable().ok().and_then(|slot| Some((slot, self.bound_cursor(slot)?)));
        if let (Some((cursor, declared)), true) = (bound, is_single) {
            self.place.1 = "at FOR over cursor";
            self.cursor_arguments(cursor, &declared)?;
            let variable = self.declare(&first, Declared::plain(SqlType::Record));
            let iteration = Iteration::Cursor { cursor, query: declared.query.clone() };
            return Ok((iteration, vec![Target { variable, field: None }]));
        }
        self.position = control;
        self.until(&["loop", ".."])?;
        let is_integer = self.is(0, "..");
        if is_integer && !is_single {
            return Err(syntax("integer FOR loop must have only one target variable"));
        }
        if is_integer {
            self.position = control;
            return self.integer_control(&first);
        }
        self.position = start;
        if self.variable_ahead().is_none() {
            return Err(syntax(
                "loop variable of loop over rows must be a record variable or list of scalar variables",
            ));
        }
        let targets = self.list(Self::target)?;
        self.expect("in")?;
        self.place.1 = if self.is(0, "execute") {
            "at FOR over EXECUTE statement"
        } else {
            "at FOR over SELECT rows"
        };
        Ok((Iteration::Rows(self.source("loop")?), targets))
    }

    fn integer_control(&mut self, name: &str) -> Parsed<(Iteration, Vec<Target>)> {
        self.place.1 = "at FOR with integer loop variable";
        let is_reverse = self.eat("reverse");
        let from = self.expression(&[".."])?;
        self.position += 1;
        let to = self.expression(&["loop", "by"])?;
        let step = self.eat("by").then(|| self.expression(&["loop"])).transpose()?;
        let variable = self.declare(name, Declared::plain(SqlType::Int4));
        Ok((
            Iteration::Integers { from, to, step, is_reverse },
            vec![Target { variable, field: None }],
        ))
    }

    fn foreach_control(&mut self) -> Parsed<(Iteration, Vec<Target>)> {
        self.place.1 = "at FOREACH over array";
        self.expect("foreach")?;
        let targets = self.list(Self::target)?;
        let slice = match self.eat("slice") {
            true => self.until(&["in"])?.parse().map_err(|_| self.unexpected())?,
            false => 0,
        };
        self.expect("in array")?;
        Ok((Iteration::Elements { array: self.expression(&["loop"])?, slice }, targets))
    }

    /// Parses a query, or EXECUTE with its arguments, up to a token.
    pub(super) fn source(&mut self, end: &str) -> Parsed<Source> {
        if !self.eat("execute") {
            let text = self.until(&[end])?;
            return self.statement_of(text).map(Source::Static);
        }
        let text = self.expression(&[end, "using"])?;
        let arguments = match self.eat("using") {
            true => self.list(|parser| parser.expression(&[end, ","]))?,
            false => Vec::new(),
        };
        Ok(Source::Dynamic { text, arguments })
    }

    /// Compiles EXIT or CONTINUE after its keyword.
    pub(super) fn leave(&mut self, is_exit: bool) -> Parsed<()> {
        let wanted = (!self.at_any(&["when", ";"])).then(|| self.name()).transpose()?;
        let found = self.enclosing.iter().rposition(|it| match it {
            Enclosing::Labelled { next, .. } if wanted.is_none() => next.is_some(),
            Enclosing::Labelled { label, .. } => *label == wanted,
            Enclosing::State(_) => false,
        });
        let level = found.ok_or_else(|| match (&wanted, is_exit) {
            (Some(label), _) => syntax(format!("there is no label \"{label}\" attached to any block or loop enclosing this statement")),
            (None, true) => syntax("EXIT cannot be used outside a loop, unless it has a label"),
            (None, false) => syntax("CONTINUE cannot be used outside a loop"),
        })?;
        let condition = self.eat("when").then(|| self.expression(&[";"])).transpose()?;
        let skip =
            condition.map(|condition| self.emit(Op::JumpUnless { condition, to: usize::MAX }));
        for inner in (level..self.enclosing.len()).rev() {
            if let Enclosing::State(end) = &self.enclosing[inner] {
                self.emit(end.clone());
            }
        }
        let jump = self.emit(Op::Jump(usize::MAX));
        match &mut self.enclosing[level] {
            Enclosing::Labelled { exits, .. } if is_exit => exits.push(jump),
            Enclosing::Labelled { next: Some(next), .. } => {
                self.program.code[jump].op = Op::Jump(*next)
            }
            _ => {
                let label = wanted.unwrap_or_default();
                return Err(syntax(format!("block label \"{label}\" cannot be used in CONTINUE")));
            }
        }
        skip.into_iter().for_each(|skip| self.land(skip));
        Ok(())
    }

    fn bound_cursor(&self, slot: Slot) -> Option<Arc<CursorQuery>> {
        self.program.variables[slot].cursor.clone()
    }

    pub(super) fn cursor_variable(&mut self) -> Parsed<Slot> {
        let slot = self.variable()?;
        let variable = &self.program.variables[slot];
        match &variable.ty {
            Declared::Type(TypeName::BuiltIn(ty)) if ty.ty != SqlType::Refcursor => Err(error(
                "42804",
                format!("variable \"{}\" must be of type cursor or refcursor", variable.name),
            )),
            _ => Ok(slot),
        }
    }

    /// Compiles the arguments of a bound cursor as assignments to its parameters.
    fn cursor_arguments(&mut self, cursor: Slot, declared: &CursorQuery) -> Parsed<()> {
        let name = self.program.variables[cursor].name.clone();
        let parameters = &declared.parameters;
        match (self.eat("("), parameters.is_empty()) {
            (false, true) => return Ok(()),
            (false, false) => return Err(syntax(format!("cursor \"{name}\" has arguments"))),
            (true, true) => return Err(syntax(format!("cursor \"{name}\" has no arguments"))),
            (true, false) => {}
        }
        let mut given = Vec::new();
        while given.is_empty() || self.eat(",") {
            let next = parameters.get(given.len());
            let mut variable =
                *next.ok_or_else(|| syntax(format!("too many arguments for cursor \"{name}\"")))?;
            if self.is(1, ":=") {
                let wanted = self.name()?;
                self.position += 1;
                let found =
                    parameters.iter().find(|it| self.program.variables[**it].name == wanted);
                variable = *found.ok_or_else(|| {
                    syntax(format!("cursor \"{name}\" has no argument named \"{wanted}\""))
                })?;
            }
            if given.contains(&variable) {
                let parameter = &self.program.variables[variable].name;
                return Err(syntax(format!(
                    "value for parameter \"{parameter}\" of cursor \"{name}\" specified more than once"
                )));
            }
            given.push(variable);
            let value = self.expression(&[")", ","])?;
            self.emit(Op::Assign { target: Target { variable, field: None }, value });
        }
        if given.len() < parameters.len() {
            return Err(syntax(format!("not enough arguments for cursor \"{name}\"")));
        }
        self.expect(")")
    }

    pub(super) fn open(&mut self) -> Parsed<Op> {
        let cursor = self.cursor_variable()?;
        if let Some(declared) = self.bound_cursor(cursor) {
            self.cursor_arguments(cursor, &declared)?;
            let source = Source::Static(declared.query.clone());
            return Ok(Op::Open { cursor, source, scroll: declared.scroll });
        }
        let scroll = self.scroll_option();
        self.expect("for")?;
        Ok(Op::Open { cursor, source: self.source(";")?, scroll })
    }

    pub(super) fn fetch(&mut self, is_move: bool) -> Parsed<Op> {
        let (direction, is_single) = self.direction()?;
        let _ = self.eat("from") || self.eat("in");
        let cursor = self.cursor_variable()?;
        if is_move {
            return Ok(Op::Fetch { cursor, direction, targets: Vec::new() });
        }
        self.expect("into")?;
        if !is_single {
            return Err(error("0A000", "FETCH statement cannot return multiple rows"));
        }
        Ok(Op::Fetch { cursor, direction, targets: self.list(Self::target)? })
    }

    /// Returns the direction, and whether it selects at most one row.
    fn direction(&mut self) -> Parsed<(Direction, bool)> {
        use FetchDirection::{Absolute, Backward, Forward, Relative};
        let fixed = [
            ("next", Forward(1)),
            ("prior", Backward(1)),
            ("first", Absolute(1)),
            ("last", Absolute(-1)),
            ("all", Forward(ALL_ROWS)),
            ("forward all", Forward(ALL_ROWS)),
            ("backward all", Backward(ALL_ROWS)),
            ("forward from", Forward(1)),
            ("forward in", Forward(1)),
            ("backward from", Backward(1)),
            ("backward in", Backward(1)),
        ];
        if let Some((words, direction)) = fixed.into_iter().find(|it| self.eat(it.0)) {
            return Ok((Direction::Fixed(direction), !words.ends_with("all")));
        }
        if self.at_any(&["from", "in"]) || self.variable_ahead().is_some() {
            return Ok((Direction::Fixed(Forward(1)), true));
        }
        let (direction, is_single): (fn(i64) -> FetchDirection, bool) = if self.eat("absolute") {
            (Absolute, true)
        } else if self.eat("relative") {
            (Relative, true)
        } else if self.eat("backward") {
            (|count| FetchDirection::ahead(count.saturating_neg()), false)
        } else {
            self.eat("forward");
            (FetchDirection::ahead, false)
        };
        Ok((Direction::Counted(direction, self.expression(&["from", "in"])?), is_single))
    }
}
