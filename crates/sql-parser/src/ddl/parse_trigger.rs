//! Parses CREATE, ALTER and DROP TRIGGER.

use sqlparser::tokenizer::Token;

use super::{
    QualifiedName,
    cursor::{Cursor, Parsed},
    routine::{CreateTrigger, RoutineCommand, TriggerEvent, TriggerTiming},
};
use crate::{ParseError, ParseErrorKind};

impl Cursor<'_, '_> {
    pub(super) fn trigger_command(&mut self) -> Parsed<Option<RoutineCommand>> {
        for (verb, or_replace) in [("create", false), ("create or replace", true)] {
            for (kind, is_constraint) in [("trigger", false), ("constraint trigger", true)] {
                if self.eat(&format!("{verb} {kind}")) {
                    let trigger = self.create_trigger(or_replace, is_constraint)?;
                    return Ok(Some(RoutineCommand::CreateTrigger(Box::new(trigger))));
                }
            }
        }
        if self.eat("alter trigger") {
            let (name, table) = self.trigger_name()?;
            self.expect("rename to")?;
            return Ok(Some(RoutineCommand::RenameTrigger { name, table, to: self.name()? }));
        }
        if !self.eat("drop trigger") {
            return Ok(None);
        }
        let if_exists = self.if_exists();
        let (name, table) = self.trigger_name()?;
        // Nothing depends on a trigger.
        self.cascade();
        Ok(Some(RoutineCommand::DropTrigger { name, table, if_exists }))
    }

    /// Parses `name ON table`.
    pub(super) fn trigger_name(&mut self) -> Parsed<(String, QualifiedName)> {
        let name = self.name()?;
        self.expect("on")?;
        Ok((name, self.qualified_name()?))
    }

    fn create_trigger(&mut self, or_replace: bool, is_constraint: bool) -> Parsed<CreateTrigger> {
        use TriggerTiming::{After, Before, InsteadOf};
        let name = self.name()?;
        let timings = if is_constraint { &[After][..] } else { &[Before, After, InsteadOf] };
        let timing = timings.iter().find(|it| self.eat(it.keyword()));
        let timing = *timing.ok_or_else(|| self.unexpected())?;
        let (events, columns) = self.trigger_events()?;
        self.expect("on")?;
        let table = self.qualified_name()?;
        let has_referenced = is_constraint && self.eat("from");
        let referenced = has_referenced.then(|| self.qualified_name()).transpose()?;
        let deferral = if is_constraint { self.constraint_tail()? } else { None };
        let has_tables = !is_constraint && self.eat("referencing");
        let [old_table, new_table] =
            if has_tables { self.transition_tables()? } else { [None, None] };
        let is_for_each_row = self.eat("for each row") || self.eat("for row");
        if !is_for_each_row && is_constraint {
            return Err(self.unexpected());
        }
        let _ = is_for_each_row || self.eat("for each statement") || self.eat("for statement");
        let condition = self.policy_condition("when")?;
        if !self.eat("execute function") {
            self.expect("execute procedure")?;
        }
        let function = self.function_name()?;
        self.expect_token(&Token::LParen)?;
        let is_empty = self.at_token(&Token::RParen);
        let argument = |cursor: &mut Self| cursor.string().or_else(|_| cursor.option_value());
        let arguments = if is_empty { Vec::new() } else { self.list(argument)? };
        self.expect_token(&Token::RParen)?;
        Ok(CreateTrigger {
            name,
            or_replace,
            is_constraint,
            timing,
            events,
            columns,
            table,
            referenced,
            deferral,
            old_table,
            new_table,
            is_for_each_row,
            condition,
            function,
            arguments,
        })
    }

    fn trigger_events(&mut self) -> Parsed<(Vec<TriggerEvent>, Vec<String>)> {
        use TriggerEvent::{Delete, Insert, Truncate, Update};
        let (mut events, mut columns) = (Vec::new(), Vec::new());
        while events.is_empty() || self.eat("or") {
            let found =
                [Insert, Delete, Update, Truncate].into_iter().find(|it| self.eat(it.keyword()));
            let event = found.ok_or_else(|| self.unexpected())?;
            if events.contains(&event) {
                let message = "duplicate trigger events specified";
                return Err(ParseError::new(ParseErrorKind::Syntax, message).at(self.position()));
            }
            if event == Update && self.eat("of") {
                columns = self.list(Self::name)?;
            }
            events.push(event);
        }
        events.sort_unstable();
        Ok((events, columns))
    }

    /// Returns the names of the old and the new table.
    fn transition_tables(&mut self) -> Parsed<[Option<String>; 2]> {
        let mut names = [None, None];
        while let Some(side) = ["old", "new"].iter().position(|it| self.eat(it)) {
            if self.at("row") {
                return Err(ParseError::unsupported(
                    "ROW variable naming in the REFERENCING clause is not supported",
                    "Use OLD TABLE or NEW TABLE for naming transition tables.",
                ));
            }
            self.expect("table")?;
            self.eat("as");
            if names[side].replace(self.name()?).is_some() {
                let message =
                    format!("{} TABLE cannot be specified multiple times", ["OLD", "NEW"][side]);
                return Err(ParseError::new(ParseErrorKind::InvalidObjectDefinition, message));
            }
        }
        if names == [None, None] { Err(self.unexpected()) } else { Ok(names) }
    }
}
