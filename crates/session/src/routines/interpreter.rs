//! Runs the instructions of a routine.

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::{OutputColumn, routines::VariableType},
    catalog::routines::TRIGGER,
};
use cortex_shard_api::{Datum, SqlType, client::Row, value::row_type};
use cortex_sql_parser::plpgsql::{IntoClause, Op, Source, Sql, Target};

use super::{
    frame::{Frame, extra_check},
    nested::Rows,
    reports::add_context,
    values::{self, convert, mismatch},
};
use crate::{
    plans::plan::{Plan, PreparedPlan},
    session::Session,
};

/// A routine checks its limits and lets other tasks run after this many instructions.
const STEPS_PER_TURN: u32 = 4_096;

enum Flow {
    Continue,
    Return(Datum),
    /// The handled error, whose CONTEXT is complete.
    RaiseAgain(PgError),
}

impl Frame {
    /// Runs the body and returns its value. The rows of a set are in `set`.
    pub async fn interpret(&mut self, session: &mut Session) -> Result<Datum, PgError> {
        let (program, mut n_steps) = (self.program.clone(), 0_u32);
        loop {
            let op = &program.code[self.next].op;
            self.next += 1;
            n_steps = n_steps.wrapping_add(1);
            if n_steps.is_multiple_of(STEPS_PER_TURN) {
                cortex_limits::check()?;
                tokio::task::yield_now().await;
            }
            let flow = match self.step_at_once(op) {
                Ok(true) => continue,
                Ok(false) => Box::pin(self.step(session, op)).await,
                Err(error) => Err(error),
            };
            let error = match flow {
                Ok(Flow::Continue) => continue,
                Ok(Flow::Return(value)) => {
                    while !self.controls.is_empty() {
                        self.leave(session)?;
                    }
                    return Ok(value);
                }
                Ok(Flow::RaiseAgain(error)) => error,
                Err(error) => add_context(error, &self.caller(None).describe(&session.catalog())),
            };
            Box::pin(self.catch(session, error)).await?;
        }
    }

    /// Runs an instruction that only computes. Returns false if `step` must run it.
    #[inline]
    fn step_at_once(&mut self, op: &Op) -> Result<bool, PgError> {
        match op {
            Op::Jump(to) => self.next = *to,
            Op::Next { targets, end } if let Some(goes_on) = self.next_integer(targets) => {
                if !goes_on {
                    self.next = *end;
                }
            }
            Op::JumpUnless { condition, to } if let Some(computed) = self.computed(condition) => {
                let (value, ty) = computed?;
                if !matches!(
                    convert(value, ty, SqlType::Bool.into(), &self.eval)?,
                    Datum::Bool(true)
                ) {
                    self.next = *to;
                }
            }
            Op::Assign { target, value }
                if self.is_plain(target)
                    && row_type::RowTypeId::of(self.types[target.variable].ty).is_none()
                    && let Some(computed) = self.computed(value) =>
            {
                let (value, ty) = computed?;
                self.values[target.variable] =
                    convert(value, ty, self.types[target.variable].ty, &self.eval)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn step(&mut self, session: &mut Session, op: &Op) -> Result<Flow, PgError> {
        cortex_limits::check()?;
        match op {
            Op::Jump(to) => self.next = *to,
            Op::Declare { variable, default } => {
                let target = Target { variable: *variable, field: None };
                self.reset(*variable);
                match default {
                    Some(value) => self.assign_value(session, &target, value).await?,
                    None => {
                        self.check_domain(
                            session,
                            &Datum::Null,
                            self.types[*variable].ty,
                            self.types[*variable].domain,
                        )
                        .await?
                    }
                }
            }
            Op::Assign { target, value } => self.assign_value(session, target, value).await?,
            Op::AssignElement { target, index, value, general } => {
                if !Box::pin(self.assign_element(session, target, index, value)).await? {
                    self.assign_value(session, target, general).await?;
                }
            }
            Op::JumpUnless { condition, to } => {
                if !matches!(
                    self.value_as(session, condition, SqlType::Bool).await?,
                    Datum::Bool(true)
                ) {
                    self.next = *to;
                }
            }
            Op::CaseNotFound => {
                return Err(PgError::new(SqlState::CASE_NOT_FOUND, "case not found")
                    .with_hint("CASE statement is missing ELSE part."));
            }
            Op::Run { source, into } => {
                Box::pin(self.run_statement(session, source, into.as_ref())).await?
            }
            Op::Perform(sql) => {
                self.row_count = Box::pin(self.rows_of(session, sql)).await?.finish().await?;
                self.set_found(self.row_count > 0);
            }
            Op::Result(sql) => {
                return Box::pin(self.sql_result(session, sql)).await.map(Flow::Return);
            }
            Op::Return(value) => {
                return self.returned(session, value.as_ref()).await.map(Flow::Return);
            }
            Op::ReturnNext(value) => {
                let value = self.returned(session, value.as_ref()).await?;
                self.add_to_set(value)?;
            }
            Op::ReturnQuery(source) => Box::pin(self.return_query(session, source)).await?,
            Op::End => return self.end().map(Flow::Return),
            Op::Raise(raise) => {
                return Ok(Box::pin(self.raise(session, raise))
                    .await?
                    .map_or(Flow::Continue, Flow::RaiseAgain));
            }
            Op::Assert { condition, message } => {
                self.assert(session, condition, message.as_ref()).await?
            }
            Op::Diagnostics { items, .. } => {
                for (target, item) in items {
                    let (ty, value) = self.diagnostic(&session.environment(), *item)?;
                    self.assign(session, target, value, &ty.into()).await?;
                }
            }
            Op::BeginLoop(iteration) => Box::pin(self.begin_loop(session, iteration)).await?,
            Op::Next { targets, end } => {
                if !Box::pin(self.next_item(session, targets)).await? {
                    self.next = *end;
                }
            }
            Op::Try { .. } => self.begin_try(session).await?,
            Op::EndLoop | Op::EndTry | Op::EndHandler => self.leave(session)?,
            Op::Open { cursor, source, scroll } => {
                Box::pin(self.open(session, *cursor, source, *scroll)).await?
            }
            Op::Fetch { cursor, direction, targets } => {
                Box::pin(self.fetch(session, *cursor, direction, targets)).await?
            }
            Op::Close(cursor) => {
                session.require_gateway()?;
                self.close(session.names(), *cursor)?;
            }
            Op::EndTransaction { commits, chains } => {
                Box::pin(self.end_transaction(session, *commits, *chains)).await?
            }
        }
        Ok(Flow::Continue)
    }

    async fn assign_value(
        &mut self,
        session: &mut Session,
        target: &Target,
        sql: &Sql,
    ) -> Result<(), PgError> {
        let (value, ty) = self.value(session, sql, self.type_of(target)).await?;
        self.assign(session, target, value, &ty).await
    }

    /// Sets or appends an element in place, so that filling an array takes linear time. Returns
    /// false in any other case.
    async fn assign_element(
        &mut self,
        session: &mut Session,
        target: &Target,
        index: &Sql,
        value: &Sql,
    ) -> Result<bool, PgError> {
        let (slot, ty) = (target.variable, self.types[target.variable].ty);
        let Some(element) = ty
            .ty
            .element()
            .filter(|_| self.is_plain(target))
            .map(|it| cortex_shard_api::TypeMod { ty: it, ..ty })
        else {
            return Ok(false);
        };
        let place = match (self.value_as(session, index, SqlType::Int4).await?, &self.values[slot])
        {
            (Datum::Int4(index), Datum::Array(array))
                if array.inner.is_empty() && !array.elements.is_empty() =>
            {
                usize::try_from(i64::from(index) - i64::from(array.lower_bound))
                    .ok()
                    .filter(|it| *it <= array.elements.len())
            }
            _ => None,
        };
        let Some(place) = place else { return Ok(false) };
        let (value, from) = self.value(session, value, Some(element)).await?;
        let value = convert(value, from.ty, element, &self.eval)?;
        if element.ty == SqlType::Record {
            self.check_converted(session, &value, &from, &element.into()).await?;
        }
        if let Datum::Array(array) = &mut self.values[slot] {
            array.elements.resize(array.elements.len().max(place + 1), Datum::Null);
            array.elements[place] = value;
        }
        Ok(true)
    }

    async fn assert(
        &mut self,
        session: &mut Session,
        condition: &Sql,
        message: Option<&Sql>,
    ) -> Result<(), PgError> {
        let is_off = matches!(
            session.settings.get("plpgsql.check_asserts").as_deref(),
            Some("off" | "false")
        );
        if is_off
            || matches!(self.value_as(session, condition, SqlType::Bool).await?, Datum::Bool(true))
        {
            return Ok(());
        }
        let message = match message {
            Some(message) => self.text_of(session, message).await?,
            None => None,
        };
        Err(PgError::new(
            SqlState::ASSERT_FAILURE,
            message.unwrap_or_else(|| "assertion failed".to_owned()),
        ))
    }

    async fn run_statement(
        &mut self,
        session: &mut Session,
        source: &Source,
        into: Option<&IntoClause>,
    ) -> Result<(), PgError> {
        let is_static = matches!(source, Source::Static(_));
        if let (Source::Static(sql), false) = (source, self.program.is_sql)
            && sql.text.get(..4).is_some_and(|it| it.eq_ignore_ascii_case("call"))
        {
            return self.call_procedure(session, sql).await;
        }
        let mut rows = self.rows(session, source).await?;
        let first = rows.next().await?;
        let n_rows = u64::from(first.is_some()) + rows.finish().await?;
        // SELECT INTO reads one row. EXECUTE reads all rows.
        let n_read = if is_static && into.is_some() { n_rows.min(1) } else { n_rows };
        self.row_count = rows.n_changed.unwrap_or(n_read);
        if is_static && (rows.columns.is_some() || rows.n_changed.is_some()) {
            self.set_found(self.row_count > 0);
        }
        let syntax = |message: &str| PgError::new(SqlState::SYNTAX_ERROR, message);
        match (into, &rows.columns) {
            (None, Some(_)) if is_static && !self.program.is_sql => Err(syntax(
                "query has no destination for result data",
            )
            .with_hint("If you want to discard the results of a SELECT, use PERFORM instead.")),
            (None, _) => Ok(()),
            (Some(_), None) => Err(syntax("INTO used with a command that cannot return data")),
            (Some(into), _) if into.is_strict && n_rows == 0 => {
                Err(PgError::new(SqlState::NO_DATA_FOUND, "query returned no rows"))
            }
            (Some(into), Some(columns)) => {
                if n_rows > 1 {
                    let error =
                        PgError::new(SqlState::TOO_MANY_ROWS, "query returned more than one row")
                            .with_hint("Make sure the query returns a single row, or use LIMIT 1.");
                    if into.is_strict || is_static && rows.n_changed.is_some() {
                        return Err(error);
                    }
                    if is_static {
                        extra_check(&session.settings, &session.functions, "too_many_rows", error)?;
                    }
                }
                self.assign_row(session, &into.targets, columns, first).await
            }
        }
    }

    /// Runs CALL, and assigns the outputs to the variables that are its arguments.
    async fn call_procedure(&mut self, session: &mut Session, sql: &Sql) -> Result<(), PgError> {
        let (prepared, _) = self.prepared(session, sql)?;
        let Plan::Call(call) = &*PreparedPlan::of(&prepared)?.plan else {
            return Err(PgError::internal("CALL has another plan"));
        };
        let mut targets = Vec::new();
        for (receiver, output) in call.receivers.iter().zip(&call.outputs) {
            let name = match receiver {
                Some(sqlparser::ast::Expr::Identifier(name)) => {
                    Some(cortex_sql_parser::fold_ident(name))
                }
                Some(sqlparser::ast::Expr::Value(value)) => Some(value.to_string()),
                _ => None,
            };
            let (variable, _) = name.and_then(|it| self.program.variable(sql.scope, &[it])).filter(|it| !self.program.variables[it.0].is_constant).ok_or_else(|| {
                PgError::new(SqlState::SYNTAX_ERROR, format!("procedure parameter \"{}\" is an output parameter but corresponding argument is not writable", output.name))
            })?;
            targets.push(Target { variable, field: None });
        }
        let mut rows = self.rows_of(session, sql).await?;
        let given = values::typed(&rows.columns(), rows.next().await?.unwrap_or_default());
        self.assign_each(session, &targets, given).await
    }

    fn end(&self) -> Result<Datum, PgError> {
        let routine = &self.routine;
        if self.program.is_sql && routine.outputs().count() == 0 {
            return Ok(Datum::Null);
        }
        if routine.returns_set
            || self.result.ty.ty == SqlType::Void
            || routine.outputs().count() > 0
        {
            return self.outputs();
        }
        let what = if routine.returns == TRIGGER { "trigger procedure" } else { "function" };
        Err(PgError::new(
            SqlState::FUNCTION_EXECUTED_NO_RETURN_STATEMENT,
            format!("control reached end of {what} without RETURN"),
        ))
    }

    /// Returns the value of RETURN or RETURN NEXT.
    async fn returned(
        &mut self,
        session: &mut Session,
        sql: Option<&Sql>,
    ) -> Result<Datum, PgError> {
        let Some(sql) = sql else { return self.outputs() };
        let VariableType { ty, .. } = self.result;
        let (value, from) =
            self.value(session, sql, (ty.ty != SqlType::Record).then_some(ty)).await?;
        let value = match ty.ty {
            SqlType::Record if value.is_null() || from.ty == ty && ty.typmod >= 0 => value,
            SqlType::Record if from.ty.ty != SqlType::Record => {
                return Err(mismatch(
                    "cannot return non-composite value from function returning composite type",
                ));
            }
            SqlType::Record if let Some(fields) = values::row_fields(&self.result, &self.eval) => {
                let given = values::fields_of(&value);
                let message = if self.routine.returns == TRIGGER {
                    "returned row structure does not match the structure of the triggering table"
                } else {
                    "returned record type does not match expected record type"
                };
                values::require_fields(given.iter().map(|it| it.0), &fields, message)?;
                values::fit(given, &fields, &self.eval)?
            }
            _ => convert(value, from.ty, ty, &self.eval)?,
        };
        let to = self.result.clone();
        self.check_converted(session, &value, &from, &to).await?;
        Ok(value)
    }

    /// Converts a row of a query to a value of the result type.
    fn result_of(&self, columns: &[OutputColumn], mut row: Row) -> Result<Datum, PgError> {
        let (ty, fields) = (self.result.ty, values::row_fields(&self.result, &self.eval));
        let is_whole = matches!(columns, [only] if only.ty.ty == SqlType::Record)
            && !matches!(fields.as_deref(), Some([only]) if only.ty.ty == SqlType::Record);
        match fields {
            _ if ty.ty == SqlType::Void => Ok(row.pop().unwrap_or_default()),
            Some(fields) if !is_whole || !row[0].is_null() => {
                let given =
                    if is_whole { values::fields_of(&row[0]) } else { values::typed(columns, row) };
                if given.len() != fields.len() {
                    return Err(PgError::new(
                        SqlState::INVALID_FUNCTION_DEFINITION,
                        "return type mismatch in function declared to return record",
                    ));
                }
                values::fit(given, &fields, &self.eval)
            }
            None if ty.ty == SqlType::Record && !is_whole => {
                Ok(row_type::build(&values::column_fields(columns), &row)?)
            }
            _ if columns.len() == 1 => convert(row.remove(0), columns[0].ty, ty, &self.eval),
            _ => Err(PgError::new(
                SqlState::INVALID_FUNCTION_DEFINITION,
                "return type mismatch in function",
            )
            .with_detail("Final statement must return exactly one column.")),
        }
    }

    async fn add_rows(&mut self, session: &mut Session, mut rows: Rows) -> Result<(), PgError> {
        let has_domains = self.has_domains(&self.result);
        let (columns, n_before) = (rows.columns(), self.set.len());
        while let Some(row) = rows.next().await? {
            cortex_limits::check()?;
            let value = self.result_of(&columns, row)?;
            if has_domains {
                self.check_result(session, &value, &columns).await?;
            }
            self.add_to_set(value)?;
        }
        self.row_count = (self.set.len() - n_before) as u64;
        self.set_found(self.row_count > 0);
        Ok(())
    }

    async fn return_query(
        &mut self,
        session: &mut Session,
        source: &Source,
    ) -> Result<(), PgError> {
        let rows = self.rows(session, source).await?;
        if rows.columns.is_none() {
            return Err(PgError::new(
                SqlState::SYNTAX_ERROR,
                "the statement of RETURN QUERY does not return rows",
            ));
        }
        let single = || {
            [row_type::RowField { name: String::new(), ty: self.result.ty, domain: None }].into()
        };
        if let Some(fields) = values::row_fields(&self.result, &self.eval)
            .or_else(|| (self.result.ty.ty != SqlType::Record).then(single))
        {
            values::require_fields(
                rows.columns().iter().map(|it| it.ty),
                &fields,
                "structure of query does not match function result type",
            )?;
        }
        self.add_rows(session, rows).await
    }

    /// Runs the last statement of an SQL function.
    async fn sql_result(&mut self, session: &mut Session, sql: &Sql) -> Result<Datum, PgError> {
        let mut rows = self.rows_of(session, sql).await?;
        let value = match self.routine.returns_set {
            // The result is NULL, unless the last statement itself returns a void value.
            _ if self.result.ty.ty == SqlType::Void
                && !matches!(&*rows.columns(), [only] if only.ty.ty == SqlType::Void) =>
            {
                Datum::Null
            }
            true => return self.add_rows(session, rows).await.map(|()| Datum::Null),
            false => rows
                .next()
                .await?
                .map(|row| self.result_of(&rows.columns(), row))
                .transpose()?
                .unwrap_or_default(),
        };
        if self.has_domains(&self.result) {
            self.check_result(session, &value, &rows.columns()).await?;
        }
        Ok(value)
    }
}
