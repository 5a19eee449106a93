//! Compiles blocks: declarations and exception handlers.

use std::sync::Arc;

use cortex_shard_api::{SqlType, quoting::quote_literal};

use super::{
    Condition, Conflict, CursorQuery, Declared, Handler, Op, ResultKind, Slot, TRIGGER_VARIABLES,
    conditions::{codes_of, is_sqlstate},
    lexer::Kind,
    parser::{Enclosing, Parsed, Parser, error, syntax},
};
use crate::{ddl::routine::TypeName, parse_fragment};

impl Parser<'_> {
    /// Compiles the whole body.
    pub(super) fn body(&mut self) -> Parsed<()> {
        self.program.found = self.declare("found", Declared::plain(SqlType::Bool));
        if self.header.result == ResultKind::Trigger {
            for (name, ty) in TRIGGER_VARIABLES {
                self.declare(name, Declared::plain(ty));
            }
        } else if self.text.contains("$0") {
            self.declare("$0", Declared::Result);
        }
        while self.eat("#") {
            self.compiler_option()?;
        }
        let label = self.label()?;
        self.block(label)?;
        self.eat(";");
        if self.peek(0).kind != Kind::End {
            return Err(self.unexpected());
        }
        self.place = (0, "");
        self.emit(Op::End);
        Ok(())
    }

    fn compiler_option(&mut self) -> Parsed<()> {
        let conflicts = [
            ("variable_conflict error", Conflict::Error),
            ("variable_conflict use_variable", Conflict::UseVariable),
            ("variable_conflict use_column", Conflict::UseColumn),
        ];
        if let Some((_, conflict)) = conflicts.into_iter().find(|it| self.eat(it.0)) {
            self.program.conflict = Some(conflict);
        } else if self.eat("print_strict_params on") {
            self.program.prints_strict_parameters = Some(true);
        } else {
            self.expect("print_strict_params off")?;
            self.program.prints_strict_parameters = Some(false);
        }
        Ok(())
    }

    pub(super) fn label(&mut self) -> Parsed<Option<String>> {
        if !self.eat("<<") {
            return Ok(None);
        }
        let label = self.name()?;
        self.expect(">>").map(|()| Some(label))
    }

    /// Parses the optional label after END, and lets the construct's exits lead here.
    pub(super) fn end_labelled(&mut self) -> Parsed<()> {
        let Some(Enclosing::Labelled { label, exits, .. }) = self.enclosing.pop() else {
            return Err(self.unexpected());
        };
        exits.into_iter().for_each(|jump| self.land(jump));
        match (self.name_at(0).is_some().then(|| self.name()).transpose()?, label) {
            (Some(end), None) => {
                Err(syntax(format!("end label \"{end}\" specified for unlabeled block")))
            }
            (Some(end), Some(label)) if end != label => {
                Err(syntax(format!("end label \"{end}\" differs from block's label \"{label}\"")))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn block(&mut self, label: Option<String>) -> Parsed<()> {
        let outer = self.scope;
        self.enter(label.as_deref());
        let mut declared = Vec::new();
        if self.is(0, "declare") {
            while !self.is(0, "begin") {
                if !self.eat("declare") {
                    self.declaration(&mut declared)?;
                }
            }
        }
        self.place = (self.peek(0).line, "during statement block entry");
        self.expect("begin")?;
        self.enclosing.push(Enclosing::Labelled { label, next: None, exits: Vec::new() });
        // Whether the block has handlers shows only after its statements. Until then, this jump
        // to the next instruction stands for `Try`.
        let start = self.emit(Op::Jump(self.program.code.len() + 1));
        self.enclosing.push(Enclosing::State(Op::Jump(start)));
        self.statements(&["end", "exception"])?;
        self.enclosing.pop();
        let has_handlers = self.eat("exception");
        self.settle_exits(start, has_handlers);
        if has_handlers {
            self.handlers(start)?;
        }
        self.expect("end")?;
        self.scope = outer;
        self.end_labelled()
    }

    /// Replaces the placeholders that jumps out of the block at `start` have left.
    fn settle_exits(&mut self, start: usize, has_handlers: bool) {
        for (at, instruction) in self.program.code.iter_mut().enumerate().skip(start) {
            if matches!(instruction.op, Op::Jump(to) if to == start) {
                instruction.op = if has_handlers { Op::EndTry } else { Op::Jump(at + 1) };
            }
        }
    }

    fn handlers(&mut self, start: usize) -> Parsed<()> {
        self.emit(Op::EndTry);
        let (mut handlers, mut ends) = (Vec::new(), vec![self.emit(Op::Jump(usize::MAX))]);
        let [sqlstate, _] = ["sqlstate", "sqlerrm"].map(|name| {
            let slot = self.declare(name, Declared::plain(SqlType::Text));
            self.program.variables[slot].is_constant = true;
            slot
        });
        self.enclosing.push(Enclosing::State(Op::EndHandler));
        while handlers.is_empty() || self.is(0, "when") {
            self.expect("when")?;
            let mut conditions = self.conditions()?;
            while self.eat("or") {
                conditions.extend(self.conditions()?);
            }
            self.expect("then")?;
            handlers.push(Handler { conditions, start: self.program.code.len() });
            self.statements(&["end", "when"])?;
            self.emit(Op::EndHandler);
            ends.push(self.emit(Op::Jump(usize::MAX)));
        }
        self.enclosing.pop();
        ends.into_iter().for_each(|jump| self.land(jump));
        self.program.code[start].op = Op::Try { handlers, sqlstate };
        Ok(())
    }

    fn conditions(&mut self) -> Parsed<Vec<Condition>> {
        if self.eat("others") {
            return Ok(vec![Condition::Others]);
        }
        Ok(match self.condition()? {
            code if is_sqlstate(&code) => vec![Condition::State(code)],
            name => codes_of(&name).map(|code| Condition::State(code.to_owned())).collect(),
        })
    }

    /// Parses the name of a condition, or `SQLSTATE 'code'`.
    pub(super) fn condition(&mut self) -> Parsed<String> {
        if self.eat("sqlstate") {
            let code = self.string()?;
            return if is_sqlstate(&code) {
                Ok(code)
            } else {
                Err(syntax("invalid SQLSTATE code"))
            };
        }
        let name = self.name()?;
        if codes_of(&name).next().is_none() {
            return Err(error("42704", format!("unrecognized exception condition \"{name}\"")));
        }
        Ok(name)
    }

    fn declaration(&mut self, declared: &mut Vec<String>) -> Parsed<()> {
        self.place = (self.peek(0).line, "during statement block local variable initialization");
        if self.name_at(0).is_some_and(|name| declared.iter().any(|other| other == name)) {
            return Err(self.near("duplicate declaration"));
        }
        let name = self.name()?;
        if self.eat("alias for") {
            let missing = format!("variable \"{}\" does not exist", self.dotted().join("."));
            let slot = self.variable().map_err(|_| error("42704", missing))?;
            self.name_slot(&name, slot);
        } else if self.at_any(&["cursor", "scroll", "no"]) {
            self.cursor_declaration(&name)?;
        } else {
            self.variable_declaration(&name)?;
        }
        declared.push(name);
        self.expect(";")
    }

    fn variable_declaration(&mut self, name: &str) -> Parsed<()> {
        let is_constant = self.eat("constant");
        let ty = self.data_type(&[";", ":=", "=", "default", "not", "collate"])?;
        let collation = self.until(&[";", ":=", "=", "default", "not"])?;
        let collation = parse_fragment(collation, |cursor| cursor.collation_clause())?;
        let is_not_null = self.eat("not null");
        let has_default = self.eat(":=") || self.eat("=") || self.eat("default");
        let default = has_default.then(|| self.expression(&[";"])).transpose()?;
        if is_not_null && !has_default {
            let message = format!(
                "variable \"{name}\" must have a default value, since it's declared NOT NULL"
            );
            return Err(error("22004", message));
        }
        let slot = self.declare(name, ty);
        let variable = &mut self.program.variables[slot];
        (variable.is_constant, variable.is_not_null) = (is_constant, is_not_null);
        (variable.collation, variable.named_collation) = collation;
        self.emit(Op::Declare { variable: slot, default });
        Ok(())
    }

    fn data_type(&mut self, ends: &[&str]) -> Parsed<Declared> {
        let start = self.position;
        if let Ok(slot) = self.variable()
            && self.eat("% type")
        {
            return Ok(Declared::LikeVariable(slot));
        }
        self.position = start;
        let ty: TypeName = match self.until(ends)? {
            "" => return Err(self.near("missing data type declaration")),
            text => parse_fragment(text, |cursor| cursor.declared_type())?,
        };
        Ok(Declared::Type(ty))
    }

    fn cursor_declaration(&mut self, name: &str) -> Parsed<()> {
        let scroll = self.scroll_option();
        self.expect("cursor")?;
        let outer = self.scope;
        self.enter(Some(name));
        let mut parameters: Vec<Slot> = Vec::new();
        if self.eat("(") {
            parameters = self.list(|parser| {
                let (name, ty) = (parser.name()?, parser.data_type(&[",", ")"])?);
                Ok(parser.declare(&name, ty))
            })?;
            self.expect(")")?;
        }
        if !self.eat("is") {
            self.expect("for")?;
        }
        let text = self.until(&[";"])?;
        let query = self.statement_of(text)?;
        self.scope = outer;
        // The portal of a bound cursor has the variable's name.
        let default = Some(self.select(&quote_literal(name), String::new())?);
        let variable = self.declare(name, Declared::plain(SqlType::Refcursor));
        self.program.variables[variable].cursor =
            Some(Arc::new(CursorQuery { query, parameters, scroll }));
        self.emit(Op::Declare { variable, default });
        Ok(())
    }

    pub(super) fn scroll_option(&mut self) -> Option<bool> {
        if self.eat("no scroll") { Some(false) } else { self.eat("scroll").then_some(true) }
    }
}
