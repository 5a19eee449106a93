//! Parses CREATE, ALTER and DROP of functions, procedures and aggregates.

use std::mem::discriminant;

use sqlparser::tokenizer::Token;

use super::{
    DefaultsChange, QualifiedName,
    cursor::{Cursor, Parsed},
    routine::{
        BodyForm, CreateAggregate, CreateRoutine, ParameterDefinition, ParameterMode,
        RoutineChange, RoutineClass, RoutineCommand, RoutineName, RoutineOption, RoutineVolatility,
        TypeName,
    },
    schema_object::OptionValue,
};
use crate::{ParseError, ParseErrorKind};

fn invalid_definition(message: &str) -> ParseError {
    ParseError::new(ParseErrorKind::State("42P13"), message)
}

impl Cursor<'_, '_> {
    /// Parses a command for routines or triggers, if one follows.
    pub(super) fn routine_command(&mut self) -> Parsed<Option<RoutineCommand>> {
        if let Some(command) = self.trigger_command()? {
            return Ok(Some(command));
        }
        for class in RoutineClass::ALL.into_iter().chain([RoutineClass::Aggregate]) {
            let word = class.word();
            for (verb, or_replace) in [("create", false), ("create or replace", true)] {
                if class != RoutineClass::Routine && self.eat(&format!("{verb} {word}")) {
                    return Ok(Some(match class {
                        RoutineClass::Aggregate => self.create_aggregate(or_replace)?,
                        _ => self.create_routine(class, or_replace)?,
                    }));
                }
            }
            if self.eat(&format!("alter {word}")) {
                let target = self.routine_name(class)?;
                return Ok(Some(RoutineCommand::Alter { target, change: self.routine_change()? }));
            }
            if self.eat(&format!("drop {word}")) {
                let if_exists = self.if_exists();
                let targets = self.list(|cursor| cursor.routine_name(class))?;
                return Ok(Some(RoutineCommand::Drop {
                    targets,
                    if_exists,
                    cascade: self.cascade(),
                }));
            }
        }
        Ok(None)
    }

    pub(super) fn routine_class(&mut self) -> Option<RoutineClass> {
        RoutineClass::ALL.into_iter().find(|class| self.eat(class.word()))
    }

    pub(super) fn routine_name(&mut self, class: RoutineClass) -> Parsed<RoutineName> {
        let name = self.function_name()?;
        let parameters = match class {
            RoutineClass::Aggregate => Some(self.aggregate_parameters()?),
            _ => self.at_token(&Token::LParen).then(|| self.parameters()).transpose()?,
        };
        Ok(RoutineName { class, name, parameters })
    }

    /// Some keywords, such as `left`, can name a function but no table.
    pub(super) fn function_name(&mut self) -> Parsed<QualifiedName> {
        if self.peek_nth(1) != &Token::LParen {
            return self.qualified_name();
        }
        Ok(QualifiedName { schema: None, position: self.position(), name: self.name_or_word()? })
    }

    fn parameters(&mut self) -> Parsed<Vec<ParameterDefinition>> {
        self.expect_token(&Token::LParen)?;
        let is_empty = self.at_token(&Token::RParen);
        let parameters = if is_empty { Vec::new() } else { self.list(Self::parameter)? };
        self.expect_token(&Token::RParen)?;
        Ok(parameters)
    }

    /// `(*)` means no parameters.
    fn aggregate_parameters(&mut self) -> Parsed<Vec<ParameterDefinition>> {
        self.expect_token(&Token::LParen)?;
        let is_empty =
            self.eat_token(&Token::Mul) || self.at_token(&Token::RParen) || self.at("order");
        let parameters = if is_empty { Vec::new() } else { self.list(Self::parameter)? };
        if self.at("order") {
            return Err(ParseError::unsupported(
                "user-defined ordered-set aggregates are not supported",
                "Define a plain aggregate, and call it with ORDER BY after its arguments.",
            )
            .at(self.position()));
        }
        self.expect_token(&Token::RParen)?;
        Ok(parameters)
    }

    fn create_aggregate(&mut self, or_replace: bool) -> Parsed<RoutineCommand> {
        let name = self.function_name()?;
        // The oldest syntax has one list, in which BASETYPE is the parameter.
        let has_one_list = self.peek_nth(2) == &Token::Eq;
        let mut parameters = if has_one_list { Vec::new() } else { self.aggregate_parameters()? };
        let mut options = self.definition_options()?;
        if has_one_list {
            let at = options.iter().position(|it| it.name == "basetype");
            let is_any = |name: &str| name.eq_ignore_ascii_case("any");
            match at.and_then(|at| options.remove(at).value) {
                Some(OptionValue::Type(ty)) => {
                    parameters.push(ParameterDefinition {
                        name: None,
                        mode: None,
                        ty,
                        default: None,
                    });
                }
                Some(OptionValue::Text(name) | OptionValue::Name(QualifiedName { name, .. }))
                    if is_any(&name) => {}
                _ => return Err(invalid_definition("aggregate input type must be specified")),
            }
        }
        let aggregate = CreateAggregate { name, or_replace, parameters, options };
        Ok(RoutineCommand::CreateAggregate(Box::new(aggregate)))
    }

    fn parameter_mode(&mut self) -> Option<ParameterMode> {
        use ParameterMode::{In, InOut, Out, Variadic};
        let modes =
            [("in out", InOut), ("inout", InOut), ("in", In), ("out", Out), ("variadic", Variadic)];
        modes.into_iter().find(|(words, _)| self.eat(words)).map(|(_, mode)| mode)
    }

    fn parameter(&mut self) -> Parsed<ParameterDefinition> {
        let mut mode = self.parameter_mode();
        // The first word is a name unless a whole type stands alone.
        let unnamed = self.attempt(|cursor| {
            let ty = cursor.declared_type().ok()?;
            let is_last = matches!(cursor.peek_nth(0), Token::Comma | Token::RParen | Token::Eq);
            (is_last || cursor.at("default") || cursor.at("order")).then_some(ty)
        });
        let (name, ty) = match unnamed {
            Some(ty) => (None, ty),
            None => {
                let name = self.name_or_word()?;
                mode = mode.or_else(|| self.parameter_mode());
                (Some(name), self.declared_type()?)
            }
        };
        let has_default = self.eat("default") || self.eat_token(&Token::Eq);
        let default = has_default.then(|| self.expr()).transpose()?;
        Ok(ParameterDefinition { name, mode, ty, default })
    }

    /// Parses a type, `name%TYPE` or `name%ROWTYPE`.
    pub fn declared_type(&mut self) -> Parsed<TypeName> {
        let copied = self.attempt(|cursor| {
            let mut parts = vec![cursor.name_or_word().ok()?];
            while cursor.eat_token(&Token::Period) {
                parts.push(cursor.name_or_word().ok()?);
            }
            if !cursor.eat_token(&Token::Mod) {
                return None;
            }
            if cursor.eat("type") {
                return Some(TypeName::OfColumn(parts));
            }
            let name = QualifiedName { name: parts.pop()?, schema: parts.pop(), position: None };
            cursor.eat("rowtype").then_some(TypeName::OfRow(name))
        });
        if let Some(copied) = copied {
            return Ok(copied);
        }
        let parsed = self.type_name()?;
        if parsed.serial {
            let message = "type \"serial\" does not exist";
            return Err(ParseError::new(ParseErrorKind::UndefinedObject, message));
        }
        Ok(parsed.named.map_or(TypeName::BuiltIn(parsed.ty), TypeName::Named))
    }

    fn create_routine(&mut self, class: RoutineClass, or_replace: bool) -> Parsed<RoutineCommand> {
        let mut routine = CreateRoutine {
            name: self.function_name()?,
            or_replace,
            is_procedure: class == RoutineClass::Procedure,
            parameters: self.parameters()?,
            returns: None,
            returns_set: false,
            language: None,
            options: Vec::new(),
            body: None,
        };
        if !routine.is_procedure && !self.at_nth(1, "null") && self.eat("returns") {
            self.result(&mut routine)?;
        }
        while !self.at_end() {
            if self.eat("language") {
                let language = self.option_value()?;
                if routine.language.replace(language).is_some() {
                    return Err(self.redundant());
                }
            } else if let Some(body) = self.body(routine.language.as_deref())? {
                if routine.body.replace(body).is_some() {
                    return Err(invalid_definition("duplicate function body specified"));
                }
            } else if self.at("window") && routine.is_procedure {
                return Err(invalid_definition("invalid attribute in procedure definition"));
            } else {
                self.routine_option(&mut routine.options)?;
            }
        }
        Ok(RoutineCommand::Create(Box::new(routine)))
    }

    fn result(&mut self, routine: &mut CreateRoutine) -> Parsed<()> {
        if !self.eat("table") {
            routine.returns_set = self.eat("setof");
            routine.returns = Some(self.declared_type()?);
            return Ok(());
        }
        if routine.parameters.iter().any(|it| it.mode.is_some_and(ParameterMode::is_output)) {
            let message = "OUT and INOUT arguments aren't allowed in TABLE functions";
            return Err(ParseError::new(ParseErrorKind::Syntax, message));
        }
        self.expect_token(&Token::LParen)?;
        let columns = self.list(|cursor| {
            let (name, ty) = (Some(cursor.name_or_word()?), cursor.declared_type()?);
            Ok(ParameterDefinition { name, mode: Some(ParameterMode::Table), ty, default: None })
        })?;
        routine.parameters.extend(columns);
        routine.returns_set = true;
        self.expect_token(&Token::RParen)
    }

    fn body(&mut self, language: Option<&str>) -> Parsed<Option<(BodyForm, String)>> {
        if self.eat("as") {
            let text = self.string()?;
            // A function in C names a library and a symbol. The planner rejects the language.
            if self.eat_token(&Token::Comma) {
                self.string()?;
                if matches!(language, Some("sql" | "plpgsql")) {
                    return Err(invalid_definition("only one AS item needed for this language"));
                }
            }
            return Ok(Some((BodyForm::Quoted, text)));
        }
        if self.at("return") {
            return Ok(Some((BodyForm::Return, self.text_until(|cursor| cursor.at_end()))));
        }
        if !self.eat("begin atomic") {
            return Ok(None);
        }
        let is_last = |cursor: &Self| {
            cursor.at("end")
                && (1..).map(|n| cursor.peek_nth(n)).find(|it| **it != Token::SemiColon)
                    == Some(&Token::EOF)
        };
        let text = self.text_until(is_last);
        self.expect("end")?;
        let text = text.trim_matches(|it: char| it == ';' || it.is_whitespace());
        Ok(Some((BodyForm::Atomic, text.to_owned())))
    }

    pub(super) fn redundant(&self) -> ParseError {
        ParseError::new(ParseErrorKind::Syntax, "conflicting or redundant options")
            .at(self.position())
    }

    fn routine_option(&mut self, options: &mut Vec<RoutineOption>) -> Parsed<()> {
        use RoutineOption::{Leakproof, SecurityDefiner, Strict, Volatility};
        let fixed = [
            ("immutable", Volatility(RoutineVolatility::Immutable)),
            ("stable", Volatility(RoutineVolatility::Stable)),
            ("volatile", Volatility(RoutineVolatility::Volatile)),
            ("strict", Strict(true)),
            ("returns null on null input", Strict(true)),
            ("called on null input", Strict(false)),
            ("security definer", SecurityDefiner(true)),
            ("external security definer", SecurityDefiner(true)),
            ("security invoker", SecurityDefiner(false)),
            ("external security invoker", SecurityDefiner(false)),
            ("leakproof", Leakproof(true)),
            ("not leakproof", Leakproof(false)),
        ];
        let option = if let Some((_, option)) = fixed.into_iter().find(|it| self.eat(it.0)) {
            option
        } else if self.eat("parallel") {
            RoutineOption::Parallel(self.name_or_word()?)
        } else if self.eat("cost") {
            RoutineOption::Cost(self.option_value()?)
        } else if self.eat("rows") {
            RoutineOption::Rows(self.option_value()?)
        } else if self.eat("reset all") {
            RoutineOption::Setting(DefaultsChange::ResetAll)
        } else if self.eat("reset") {
            RoutineOption::Setting(DefaultsChange::Reset(self.setting_name()?))
        } else if self.eat("set") {
            RoutineOption::Setting(self.set_default()?)
        } else if let Some(word) = ["window", "support", "transform"].iter().find(|it| self.at(it))
        {
            let message = format!("{} is not supported for functions", word.to_uppercase());
            return Err(ParseError::unsupported(message, "Leave the clause out."));
        } else {
            return Err(self.unexpected());
        };
        let is_repeated = options.iter().any(|other| discriminant(other) == discriminant(&option));
        if is_repeated && !matches!(option, RoutineOption::Setting(_)) {
            return Err(self.redundant());
        }
        options.push(option);
        Ok(())
    }

    fn routine_change(&mut self) -> Parsed<RoutineChange> {
        if self.eat("rename to") {
            return self.name().map(RoutineChange::RenameTo);
        } else if self.eat("owner to") {
            return self.role_name().map(RoutineChange::OwnerTo);
        } else if self.eat("set schema") {
            return self.name().map(RoutineChange::SetSchema);
        }
        let mut options = Vec::new();
        while options.is_empty() || !(self.eat("restrict") || self.at_end()) {
            self.routine_option(&mut options)?;
        }
        Ok(RoutineChange::Options(options))
    }
}
