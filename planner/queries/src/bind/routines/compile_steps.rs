//! Compiles the instructions of a body into the steps of a program, one step for each.

use cortex_functions::{
    compiled::{Assignments, Handler, Raise, Relation, Rows, Step, Take},
    registry::CastContext,
};
use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TypeMod};
use cortex_sql_parser::plpgsql::{
    self, Condition, Declared, Diagnostic, Iteration, Op, Program, Slot, Source, Sql, Target,
};
use sqlparser::ast::Query;

use super::{
    compile::{Compiled, Unit, refuse},
    inline::{only_expression, query_of},
    signature::{resolve_type, resolve_type_for},
};
use crate::{
    PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        names::{ScopeColumn, stand_in},
        records::Constructor,
        typed::Kind,
    },
    catalog::routines::{DeclaredType, Routine},
};

/// Compiles the body of one function.
struct Body<'b, 'a> {
    binder: &'b mut Binder<'a>,
    unit: &'b mut Unit,
    routine: &'b Routine,
    source: &'b Program,
    returns: TypeMod,
    /// The columns of the loop that the previous instruction has begun.
    columns: Vec<ScopeColumn>,
    /// The `record` variables that hold the row of a loop, each with the end of that loop.
    records: Vec<(Slot, usize)>,
}

fn text(text: &str) -> ScalarExpr {
    ScalarExpr::literal(Datum::Text(text.into()), SqlType::Text)
}

fn error(code: &[u8; 5], message: &str) -> Raise {
    Raise { unless: None, code: *code, message: vec![text(message)], detail: None, hint: None }
}

fn handler(source: &plpgsql::Handler) -> Handler {
    let codes = source.conditions.iter().map(|it| match it {
        Condition::Others => String::new(),
        Condition::State(code) => code.strip_suffix("000").unwrap_or(code).to_owned(),
    });
    Handler { codes: codes.collect(), start: source.start }
}

impl Binder<'_> {
    /// Returns the register of FOUND, and the steps. `parameters` are their actual types.
    pub(super) fn compile_steps(
        &mut self,
        unit: &mut Unit,
        (routine, source): (&Routine, &Program),
        parameters: &[TypeMod],
        returns: TypeMod,
    ) -> Compiled<(usize, Vec<Step>)> {
        self.registers(source.variables.len());
        let found = if source.is_sql { self.registers(1) } else { source.found };
        let (columns, records) = (Vec::new(), Vec::new());
        let mut body = Body { binder: self, unit, routine, source, returns, columns, records };
        body.declare(parameters)?;
        let steps = source.code.iter().enumerate().map(|(at, it)| body.step_or_error(at, &it.op));
        Ok((found, steps.collect::<Compiled<_>>()?))
    }
}

impl<'b> Body<'b, '_> {
    /// Returns the expression for which a variable stands, if it has one at this place.
    fn variable(&self, slot: Slot) -> Option<&TypedExpr> {
        self.binder.routines.values.as_ref()?[slot].as_ref()
    }

    fn define(&mut self, slot: Slot, value: Option<TypedExpr>) {
        if let Some(values) = &mut self.binder.routines.values {
            values[slot] = value;
        }
    }

    /// Gives each variable of a fixed type its register.
    fn declare(&mut self, parameters: &[TypeMod]) -> Compiled<()> {
        for (slot, variable) in self.source.variables.iter().enumerate() {
            let ty = match &variable.ty {
                Declared::Parameter if self.variable(slot).is_some() => continue,
                Declared::Parameter => Some(parameters[slot]),
                Declared::Result => Some(self.returns),
                Declared::LikeVariable(other) => self.variable(*other).map(|it| it.ty),
                Declared::Assigned => None,
                Declared::Type(name) => {
                    let namespace = self.binder.body_namespace();
                    let ty = match self.binder.acting_role() {
                        Some(role) => resolve_type_for(role, &namespace, name)?,
                        None => resolve_type(&namespace, name)?,
                    };
                    let DeclaredType::Value(ty, None) = ty else {
                        return self.refuse_variable(slot);
                    };
                    Some(ty).filter(|it| *it != SqlType::Record.into())
                }
            };
            if variable.is_not_null
                || variable.collation.is_some()
                || variable.named_collation.is_some()
            {
                return self.refuse_variable(slot);
            }
            let domain = self.routine.parameters.get(slot).and_then(|it| it.ty.domain());
            self.define(slot, ty.map(|ty| stand_in(slot, ty).with_domain(domain)));
        }
        Ok(())
    }

    fn refuse_variable<T>(&self, slot: Slot) -> Compiled<T> {
        let name = &self.source.variables[slot].name;
        refuse(format!("variable \"{name}\" is a row, or has a domain, NOT NULL or COLLATE"))
    }

    fn query(&mut self, sql: &'b Sql) -> Compiled<&'b Query> {
        self.binder.enter(sql);
        query_of(sql).map_or_else(|| refuse("it has a statement that writes or locks"), Ok)
    }

    fn value(&mut self, sql: &'b Sql) -> Compiled<TypedExpr> {
        let (query, scope) = (self.query(sql)?, Scope::empty());
        let plain =
            only_expression(query).map(|it| self.binder.bind_expr(it, &scope, Clause::Values));
        let take = if self.source.is_sql { Take::First } else { Take::AtMostOne };
        // A query also allows aggregates and sets.
        plain
            .and_then(Result::ok)
            .map_or_else(|| self.binder.compile_value(query, take, &scope), Ok)
    }

    /// Converts with an assignment cast, or else through text.
    fn convert(&mut self, value: TypedExpr, ty: TypeMod) -> Compiled<ScalarExpr> {
        let converted = match self.binder.try_coerce(value, ty, CastContext::Assignment)? {
            Ok(converted) => converted,
            Err(value) => {
                let text = self.binder.cast(value, SqlType::Text.into())?;
                let plain = self.binder.cast(text, ty.ty.into())?;
                self.binder.coerce(plain, ty, CastContext::Assignment)?
            }
        };
        self.binder.operand(self.unit, &converted)
    }

    fn value_as(&mut self, sql: &'b Sql, ty: impl Into<TypeMod>) -> Compiled<ScalarExpr> {
        let value = self.value(sql)?;
        self.convert(value, ty.into())
    }

    /// Compiles a value of any type, which the program prints.
    fn printed(&mut self, sql: &'b Sql) -> Compiled<ScalarExpr> {
        let value = self.value(sql)?;
        let value = self.binder.default_to_text(value)?;
        self.binder.operand(self.unit, &value)
    }

    fn assignment(
        &mut self,
        target: &Target,
        mut value: TypedExpr,
    ) -> Compiled<(usize, ScalarExpr)> {
        let slot = target.variable;
        if matches!(self.source.variables[slot].ty, Declared::Assigned) {
            value = self.binder.default_to_text(value)?;
            self.define(slot, Some(stand_in(slot, value.ty).with_collation(value.collation())));
        }
        let domain: Option<Oid> = self.routine.parameters.get(slot).and_then(|it| it.ty.domain());
        match self.variable(slot).map(|it| it.ty) {
            Some(ty) if target.field.is_none() && domain.is_none() => {
                Ok((slot, self.convert(value, ty)?))
            }
            _ => self.refuse_variable(slot),
        }
    }

    /// Assigns the columns of a row. Targets without a column become NULL.
    fn assignments(
        &mut self,
        targets: &[Target],
        columns: Vec<ScopeColumn>,
    ) -> Compiled<Assignments> {
        let null = || TypedExpr::literal(Datum::Null, SqlType::Unknown);
        let values = columns.into_iter().map(|it| it.expr).chain(std::iter::repeat_with(null));
        targets.iter().zip(values).map(|(target, value)| self.assignment(target, value)).collect()
    }

    fn select(&mut self, sql: &'b Sql, targets: &[Target], take: Take) -> Compiled<Step> {
        let query = self.query(sql)?;
        let (relation, columns) =
            self.binder.compile_relation(self.unit, query, &Scope::empty())?;
        Ok(Step::Select { relation, take, then: self.assignments(targets, columns)? })
    }

    fn begin_loop(&mut self, iteration: &'b Iteration) -> Compiled<Step> {
        let (rows, ty) = match iteration {
            Iteration::Integers { from, to, step, is_reverse } => {
                let (from, to) =
                    (self.value_as(from, SqlType::Int4)?, self.value_as(to, SqlType::Int4)?);
                let step = step.as_ref().map(|it| self.value_as(it, SqlType::Int4)).transpose()?;
                let step =
                    step.unwrap_or_else(|| ScalarExpr::literal(Datum::Int4(1), SqlType::Int4));
                let bounds = Box::new([from, to, step]);
                (Rows::Integers { bounds, is_reverse: *is_reverse }, SqlType::Int4.into())
            }
            Iteration::Elements { array, slice: 0 } => {
                let array = self.value(array)?;
                let Some(ty) = array.ty.ty.element() else {
                    return refuse("FOREACH needs an array");
                };
                (
                    Rows::Elements(self.binder.operand(self.unit, &array)?),
                    TypeMod { ty, ..array.ty },
                )
            }
            Iteration::Rows(Source::Static(sql)) => {
                let query = self.query(sql)?;
                let relation;
                (relation, self.columns) =
                    self.binder.compile_relation(self.unit, query, &Scope::empty())?;
                return Ok(Step::BeginLoop(relation));
            }
            _ => return refuse("it has a loop over a cursor, EXECUTE or slices"),
        };
        let first = self.binder.registers(1);
        self.columns = vec![ScopeColumn { name: String::new(), expr: stand_in(first, ty) }];
        Ok(Step::BeginLoop(Relation { rows, first, n_columns: 1, has_ordinality: false }))
    }

    fn next(&mut self, targets: &[Target], end: usize) -> Compiled<Step> {
        let columns = std::mem::take(&mut self.columns);
        let then = match targets {
            // Inside the loop, the fields of the record are the registers of the row.
            [Target { variable, field: None }] if self.variable(*variable).is_none() => {
                let (names, fields) = columns.into_iter().map(|it| (it.name, it.expr)).unzip();
                let row = Constructor { names, fields, exists: None }.into_record(-1)?;
                let row = self.binder.with_row_type(row);
                self.define(*variable, Some(row));
                self.records.push((*variable, end));
                Vec::new()
            }
            _ => self.assignments(targets, columns)?,
        };
        Ok(Step::Next { then, end })
    }

    fn raise(&mut self, source: &'b plpgsql::Raise) -> Compiled<Step> {
        if source.severity.is_some() {
            // A shard has no client to send the message to, but computing it can fail.
            let unread = self.binder.registers(1);
            let parts = source.arguments.iter().chain(source.options.iter().map(|it| &it.1));
            let parts = parts.map(|it| Ok((unread, self.printed(it)?)));
            return parts.collect::<Compiled<_>>().map(Step::Assign);
        } else if source.condition.is_none() && source.format.is_none() && source.options.is_empty()
        {
            return Ok(Step::RaiseAgain);
        }
        let (mut condition, mut raise) = (source.condition.clone(), error(b"P0001", ""));
        raise.message.clear();
        for (at, piece) in source.format.iter().flatten().enumerate() {
            raise.message.push(text(piece));
            raise.message.extend(source.arguments.get(at).map(|it| self.printed(it)).transpose()?);
        }
        for (at, (option, value)) in source.options.iter().enumerate() {
            let is_repeated = source.options[..at].iter().any(|it| it.0 == *option)
                || *option == Diagnostic::Message && source.format.is_some()
                || *option == Diagnostic::Sqlstate && source.condition.is_some();
            if is_repeated {
                return Ok(Step::Raise(Box::new(error(
                    b"42601",
                    "RAISE option already specified",
                ))));
            }
            match (option, self.printed(value)?) {
                (Diagnostic::Sqlstate, ScalarExpr::Literal { value: Datum::Text(name), .. }) => {
                    condition = Some(name.into());
                }
                (Diagnostic::Message, message) => raise.message = vec![message],
                (Diagnostic::Detail, detail) => raise.detail = Some(detail),
                (Diagnostic::Hint, hint) => raise.hint = Some(hint),
                _ => {
                    return refuse(
                        "RAISE has an option other than MESSAGE, DETAIL, HINT and a constant ERRCODE",
                    );
                }
            }
        }
        let name = condition.as_deref().unwrap_or("P0001");
        let code = if plpgsql::is_sqlstate(name) { Some(name) } else { plpgsql::code_of(name) };
        let Some(code) = code.and_then(|it| it.as_bytes().try_into().ok()) else {
            return refuse(format!("it raises the unknown condition \"{name}\""));
        };
        if raise.message.is_empty() {
            raise.message.push(text(name));
        }
        Ok(Step::Raise(Box::new(Raise { code, ..raise })))
    }

    /// Compiles RETURN without a value, or the end of the body.
    fn end(&mut self) -> Compiled<Step> {
        let output = self.routine.parameters.iter().position(|it| it.mode.is_output());
        match output.and_then(|it| self.variable(it)).cloned() {
            Some(value) => self.convert(value, self.returns).map(Step::Return),
            None => {
                let message = "control reached end of function without RETURN";
                Ok(Step::Raise(Box::new(error(b"2F005", message))))
            }
        }
    }

    /// Like `step`. As in PostgreSQL, a missing function is an error only when it is called: a dump
    /// can create it later. The server then binds the expression again, and needs all functions.
    fn step_or_error(&mut self, at: usize, op: &'b Op) -> Compiled<Step> {
        match self.step(at, op) {
            Err(missing)
                if missing.kind == PlanErrorKind::UndefinedFunction
                    && self.binder.acting_role().is_some() =>
            {
                self.binder
                    .routines
                    .compiling
                    .get_or_insert_default()
                    .routines
                    .insert(Oid::INVALID);
                Ok(Step::Raise(Box::new(error(b"42883", &missing.message))))
            }
            step => step,
        }
    }

    fn step(&mut self, at: usize, op: &'b Op) -> Compiled<Step> {
        while let Some((record, _)) = self.records.pop_if(|it| it.1 <= at) {
            self.define(record, None);
        }
        Ok(match op {
            Op::Declare { variable, default: None } => {
                let ty = self.variable(*variable).map(|it| it.ty);
                let null = ty.map(|ty| TypedExpr::new(Kind::Literal(Datum::Null), ty));
                let null = null.map(|it| self.binder.operand(self.unit, &it)).transpose()?;
                Step::Assign(Vec::from_iter(null.map(|it| (*variable, it))))
            }
            Op::Declare { variable, default: Some(value) } => {
                let (target, value) =
                    (Target { variable: *variable, field: None }, self.value(value)?);
                Step::Assign(vec![self.assignment(&target, value)?])
            }
            Op::Assign { target, value } | Op::AssignElement { target, general: value, .. } => {
                let value = self.value(value)?;
                Step::Assign(vec![self.assignment(target, value)?])
            }
            Op::Jump(to) => Step::Jump(*to),
            Op::JumpUnless { condition, to } => {
                Step::JumpUnless { condition: self.value_as(condition, SqlType::Bool)?, to: *to }
            }
            Op::CaseNotFound => {
                let hint = Some(text("CASE statement is missing ELSE part."));
                Step::Raise(Box::new(Raise { hint, ..error(b"20000", "case not found") }))
            }
            Op::Run { source: Source::Static(sql), into: Some(into) } => self.select(
                sql,
                &into.targets,
                if into.is_strict { Take::ExactlyOne } else { Take::First },
            )?,
            Op::Perform(sql) => self.select(sql, &[], Take::Last)?,
            Op::Result(value) | Op::Return(Some(value)) => {
                Step::Return(self.value_as(value, self.returns)?)
            }
            Op::Return(None) | Op::End => self.end()?,
            Op::Raise(raise) => self.raise(raise)?,
            Op::Assert { condition, message } => {
                let mut raise = error(b"P0004", "assertion failed");
                raise.unless = Some(self.value_as(condition, SqlType::Bool)?);
                if let Some(message) = message {
                    raise.message = vec![self.printed(message)?];
                }
                Step::Raise(Box::new(raise))
            }
            Op::BeginLoop(iteration) => self.begin_loop(iteration)?,
            Op::Next { targets, end } => self.next(targets, *end)?,
            Op::Try { handlers, sqlstate } => {
                Step::Try { handlers: handlers.iter().map(handler).collect(), sqlstate: *sqlstate }
            }
            Op::EndLoop | Op::EndTry | Op::EndHandler => Step::Leave,
            Op::Run { source: Source::Static(sql), into: None } if self.source.is_sql => {
                self.select(sql, &[], Take::Last)?
            }
            _ => return refuse("it has a statement that needs the session"),
        })
    }
}
