//! Binds and runs the expressions and SQL statements of a routine.

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar::{self, Compiled};
use cortex_planner::bind::{
    Binder,
    routines::{VariableType, Variables, stable_type},
};
use cortex_session_api::{
    parse,
    parse::{Ast, Parsed},
    statement::{Execution, Prepared},
};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod, client::Row};
use cortex_sql_parser::plpgsql::{Conflict, Op, Slot, Source, Sql};
use futures::future::BoxFuture;
use sqlparser::ast;

use super::{
    Lent, evaluate,
    frame::{Caller, Frame, reports_second_row},
    nested::{Rows, run_nested},
    reports::add_context,
    values::{convert, shown},
};
use crate::{
    command::{Checkpoint, snapshot::StatementSnapshot},
    plans::{
        access::Access,
        plan::{Plan, PreparedPlan},
        prepare::prepare_in,
    },
    retry::rekey::RekeyRetries,
    session::{Session, environment::Environment},
    settings::Settings,
};

/// A bound statement or expression.
#[derive(Debug)]
pub(super) struct Statement {
    /// The types that the variables without a fixed type had when it was bound.
    assumed: Vec<(Slot, VariableType)>,
    form: Form,
    /// The result of `reports_second_row`, for a query whose LIMIT can depend on it.
    reports_second_row: Option<bool>,
}

#[derive(Debug)]
enum Form {
    /// Its parameters are the variables.
    Computed(Compiled, VariableType),
    /// An expression that calls functions of the user.
    Calling(ScalarExpr, VariableType, Access),
    Query(Arc<Prepared>),
}

fn read_variables(expr: &mut ScalarExpr, read: &[Slot]) {
    if let ScalarExpr::Parameter { index, .. } = expr {
        *index = read[*index];
    }
    scalar::children_mut(expr).into_iter().for_each(|child| read_variables(child, read));
}

impl Frame {
    fn variables(&self, settings: &Settings, sql: Option<&Sql>) -> Variables {
        let conflict = self.program.conflict.unwrap_or_else(|| {
            match settings.get("plpgsql.variable_conflict").as_deref() {
                Some("use_variable") => Conflict::UseVariable,
                Some("use_column") => Conflict::UseColumn,
                _ => Conflict::Error,
            }
        });
        Variables {
            program: self.program.clone(),
            scope: sql.map(|it| it.scope),
            types: self.types.clone(),
            conflict,
            tables: self.tables.clone(),
            collation: self.collation(),
        }
    }

    /// Binds an expression that needs no query. Also returns the variables that it reads.
    fn bind_simple(
        &self,
        env: &Environment<'_>,
        sql: &Sql,
        wanted: Option<TypeMod>,
    ) -> Option<(Form, Vec<Slot>)> {
        let Ast::Sql(statement) = &**sql.ast.as_ref().ok()? else { return None };
        let ast::Statement::Query(query) = &**statement else { return None };
        let namespace = env.namespace();
        let mut binder = Binder::for_principal(
            env.settings.principal(),
            &namespace,
            &self.eval.settings,
            sql.text.clone(),
            Vec::new(),
        );
        binder.routines.variables = Some(self.variables(env.settings, Some(sql)));
        let (mut expr, ty) = cortex_limits::guard(|| binder.bind_simple_expression(query, wanted))
            .ok()?
            .filter(|it| !scalar::waits(&it.0))?;
        read_variables(&mut expr, &binder.routines.read);
        let access = Access::new(&mut binder);
        let changes_setting = sql.text.to_ascii_lowercase().contains("set_config");
        let form = match binder.routines.has_calls || changes_setting || access.has_findings() {
            true => Form::Calling(expr, ty, access),
            false => Form::Computed(Compiled::new(&expr), ty),
        };
        Some((form, binder.routines.read))
    }

    /// Returns the bound statement. `wanted` is `Some` for an expression.
    fn bound(
        &mut self,
        env: &Environment<'_>,
        sql: &Sql,
        wanted: Option<Option<TypeMod>>,
    ) -> Result<Arc<Statement>, PgError> {
        let known = self.instance.statements[sql.id].as_ref();
        if let Some(known) =
            known.filter(|it| it.assumed.iter().all(|(slot, ty)| self.types[*slot] == *ty))
            && known.reports_second_row.is_none_or(|it| it == reports_second_row(env.settings))
        {
            return Ok(known.clone());
        }
        let (form, read) = match wanted.and_then(|wanted| self.bind_simple(env, sql, wanted)) {
            Some(simple) => simple,
            None => {
                let parsed = Parsed { sql: sql.text.clone(), offset: 0, ast: sql.ast.clone()? };
                let prepared = self.prepare_statement(env, parsed, sql)?;
                let read = PreparedPlan::of(&prepared)?.access.read.to_vec();
                (Form::Query(Arc::new(prepared)), read)
            }
        };
        let assumed = read
            .into_iter()
            .filter(|it| self.is_dynamic(*it))
            .map(|it| (it, self.types[it].clone()))
            .collect();
        let is_query =
            matches!(&form, Form::Query(it) if PreparedPlan::of(it)?.plan.query().is_some());
        let statement = Statement {
            assumed,
            form,
            reports_second_row: is_query.then(|| reports_second_row(env.settings)),
        };
        Ok(self.instance.statements[sql.id].insert(Arc::new(statement)).clone())
    }

    /// Adds a LIMIT if only the first row is used. Later rows could fail or have effects.
    fn prepare_statement(
        &self,
        env: &Environment<'_>,
        mut parsed: Parsed,
        sql: &Sql,
    ) -> Result<Prepared, PgError> {
        let variables = Arc::new(self.variables(env.settings, Some(sql)));
        let prepared = prepare_in(env, &parsed, Vec::new(), Some(variables.clone()))?;
        let n_used = match &self.program.code[self.next.saturating_sub(1)].op {
            Op::Run { source: Source::Static(own), into: Some(into) } if own.id == sql.id => {
                1 + u8::from(into.is_strict || reports_second_row(env.settings))
            }
            Op::Result(own)
                if own.id == sql.id
                    && !self.routine.returns_set
                    && self.result.ty.ty != SqlType::Void =>
            {
                1
            }
            _ => return Ok(prepared),
        };
        let plan = PreparedPlan::of(&prepared)?;
        let Plan::Query(bound) = &*plan.plan else { return Ok(prepared) };
        let has_effects = bound.locks_rows() || bound.has_effects() || plan.access.code.calls;
        if let Ast::Sql(statement) = Arc::make_mut(&mut parsed.ast)
            && let ast::Statement::Query(query) = &mut **statement
            && query.limit_clause.is_none()
            && query.fetch.is_none()
            // A sort computes all rows anyway, and a LIMIT would make a vector search approximate.
            && (has_effects || query.order_by.is_none())
        {
            let limit = Some(ast::Expr::value(ast::Value::Number(n_used.to_string(), false)));
            query.limit_clause =
                Some(ast::LimitClause::LimitOffset { limit, offset: None, limit_by: Vec::new() });
            return prepare_in(env, &parsed, Vec::new(), Some(variables));
        }
        Ok(prepared)
    }

    /// Computes an expression that is bound already, and needs neither the session nor a row type.
    #[inline]
    pub fn computed(&mut self, sql: &Sql) -> Option<Result<(Datum, TypeMod), PgError>> {
        match self.instance.statements[sql.id].as_deref()? {
            Statement {
                assumed,
                form: Form::Computed(expr, VariableType { ty, fields: None, .. }),
                ..
            } if assumed.is_empty() => Some(
                expr.evaluate(&mut self.values, &self.eval)
                    .map(|value| (value, *ty))
                    .map_err(PgError::from),
            ),
            _ => None,
        }
    }

    /// Evaluates an expression. An untyped constant gets the type `wanted`.
    pub fn value<'a>(
        &'a mut self,
        session: &'a mut Session,
        sql: &'a Sql,
        wanted: Option<TypeMod>,
    ) -> BoxFuture<'a, Result<(Datum, VariableType), PgError>> {
        Box::pin(async move {
            let statement = self
                .bound(&session.environment(), sql, Some(wanted))
                .map_err(|error| add_context(error, &sql.context))?;
            match &statement.form {
                Form::Computed(expr, ty) => {
                    Ok((expr.evaluate(&mut self.values, &self.eval)?, ty.clone()))
                }
                Form::Calling(expr, ty, access) => {
                    access.check(&session.environment())?;
                    session.routines.stack.push(self.caller(None));
                    let value = self.evaluate_calls(session, expr).await;
                    session.routines.stack.pop();
                    self.follow_session(session)?;
                    Ok((value?, ty.clone()))
                }
                Form::Query(_) => {
                    let mut rows = self.rows_of(session, sql).await?;
                    let [column] = &*rows.columns() else {
                        return Err(PgError::new(
                            SqlState::SYNTAX_ERROR,
                            format!("query returned {} columns", rows.columns().len()),
                        ));
                    };
                    let (ty, row) = (stable_type(column.ty), rows.next().await?);
                    if rows.next().await?.is_some() {
                        return Err(PgError::new(
                            SqlState::CARDINALITY_VIOLATION,
                            "query returned more than one row",
                        ));
                    }
                    Ok((row.and_then(|mut it| it.pop()).unwrap_or_default(), ty.into()))
                }
            }
        })
    }

    /// Evaluates an expression whose STABLE functions share one snapshot.
    async fn evaluate_calls(
        &mut self,
        session: &mut Session,
        expr: &ScalarExpr,
    ) -> Result<Datum, PgError> {
        let mut rekeys = RekeyRetries::default();
        loop {
            let can_retry = session.command.snapshot.is_none() && !session.gateway.is_delegate;
            let checkpoint = can_retry.then(|| Checkpoint::new(session)).transpose()?;
            let snapshot = StatementSnapshot::current(session);
            let outer = (session.command.snapshot.replace(snapshot), session.command.is_pinned);
            rekeys.begin_attempt(session).await;
            let value = evaluate(session, expr, &[], &self.values, &self.eval).await;
            let checked = session.command.check_rekeys();
            (session.command.snapshot, session.command.is_pinned) = outer;
            let Err(error) = checked else { return value };
            let Some(checkpoint) = checkpoint else { return Err(error) };
            Box::pin(checkpoint.restore(session)).await?;
            Box::pin(rekeys.after(session, error)).await?;
        }
    }

    pub async fn value_as(
        &mut self,
        session: &mut Session,
        sql: &Sql,
        ty: SqlType,
    ) -> Result<Datum, PgError> {
        let (value, from) = self.value(session, sql, Some(ty.into())).await?;
        convert(value, from.ty, ty.into(), &self.eval)
    }

    /// Returns the output text of an expression's value, or `None` for NULL.
    pub async fn text_of(
        &mut self,
        session: &mut Session,
        sql: &Sql,
    ) -> Result<Option<String>, PgError> {
        let (value, ty) = self.value(session, sql, None).await?;
        Ok((!value.is_null()).then(|| shown(&value, ty.ty.ty, &self.eval)))
    }

    pub fn caller(&self, statement: Option<Arc<str>>) -> Caller {
        let instruction = &self.program.code[self.next.saturating_sub(1)];
        Caller {
            routine: self.routine.clone(),
            line: instruction.line,
            place: instruction.place,
            statement,
        }
    }

    fn check_allowed(&self, plan: &PreparedPlan) -> Result<(), PgError> {
        let is_query = match (&*plan.plan, &*plan.parsed.ast) {
            (_, Ast::Transaction(_)) => {
                return Err(PgError::unsupported(
                    "unsupported transaction command in a routine",
                    "In PL/pgSQL, use an EXCEPTION block, or COMMIT in a procedure.",
                ));
            }
            (_, Ast::Copy(_)) => {
                return Err(PgError::unsupported(
                    "cannot COPY to/from client in a routine",
                    "Use INSERT or SELECT.",
                ));
            }
            (Plan::Query(query), _) => !query.locks_rows(),
            (Plan::FastRow(_) | Plan::FastSelect(_) | Plan::FastSearch(_), _)
            | (_, Ast::Show { .. }) => true,
            _ => false,
        };
        if is_query || self.routine.is_volatile() {
            return Ok(());
        }
        let verb = plan.parsed.sql.split_whitespace().next().unwrap_or_default().to_uppercase();
        Err(PgError::unsupported(
            format!("{verb} is not allowed in a non-volatile function"),
            "Declare the function VOLATILE.",
        ))
    }

    /// `n_first` is the number of rows that a cursor or a loop reads at once.
    pub async fn execute(
        &mut self,
        session: &mut Session,
        prepared: &Arc<Prepared>,
        parameters: Row,
        context: Arc<str>,
        n_first: Option<u64>,
    ) -> Result<Execution, PgError> {
        if let Ast::Prepare { .. } = &*PreparedPlan::of(prepared)?.parsed.ast {
            session.routines.refuse_if_restricted("execute PREPARE")?;
        }
        self.row_collations = PreparedPlan::of(prepared)?.access.collations.clone();
        self.check_allowed(PreparedPlan::of(prepared)?)
            .inspect_err(|_| session.routines.lent = None)?;
        session.routines.stack.push(self.caller(Some(context.clone())));
        if let Some(n_rows) = n_first {
            session.routines.suspension = crate::read::suspended::Suspension::after(n_rows);
            session.routines.suspension.is_eager = n_rows > 0;
        }
        let execution = run_nested(session, prepared, parameters.into()).await;
        (session.routines.lent, session.routines.suspension.n_rows) = (None, None);
        session.routines.stack.pop();
        let execution = execution.map_err(|error| add_context(error, &context))?;
        self.follow_session(session).map(|()| execution)
    }

    /// Returns a statement of the body with the values of its parameters.
    pub fn prepared(
        &mut self,
        session: &mut Session,
        sql: &Sql,
    ) -> Result<(Arc<Prepared>, Row), PgError> {
        let statement = self
            .bound(&session.environment(), sql, None)
            .map_err(|error| add_context(error, &sql.context))?;
        let Form::Query(prepared) = &statement.form else {
            return Err(PgError::internal("a statement was bound as an expression"));
        };
        if let Plan::Ddl(_) = *PreparedPlan::of(prepared)?.plan {
            let variables = self.variables(&session.settings, Some(sql));
            session.routines.lent = Some(Lent { variables, values: self.values.clone() });
        }
        Ok((
            prepared.clone(),
            PreparedPlan::of(prepared)?
                .access
                .read
                .iter()
                .map(|it| self.values[*it].clone())
                .collect(),
        ))
    }

    pub async fn rows_of(&mut self, session: &mut Session, sql: &Sql) -> Result<Rows, PgError> {
        let (prepared, parameters) = self.prepared(session, sql)?;
        let execution =
            self.execute(session, &prepared, parameters, sql.context.clone(), None).await?;
        self.keep_rows(session, sql, execution).await
    }

    pub async fn keep_rows(
        &mut self,
        session: &mut Session,
        sql: &Sql,
        execution: Execution,
    ) -> Result<Rows, PgError> {
        let rows = Rows::of(execution)?.keep().await;
        let rows = rows.map_err(|error| add_context(error, &sql.context))?;
        // While the rows were read, the query may have called `set_config` or waited for a REVOKE.
        self.follow_session(session)?;
        Ok(rows)
    }

    /// Runs a written or computed statement. Returns the last statement of a computed text, which
    /// has run.
    pub async fn run(
        &mut self,
        session: &mut Session,
        source: &Source,
        n_first: Option<u64>,
    ) -> Result<(Option<Arc<Prepared>>, Execution), PgError> {
        let (text, arguments) = match source {
            Source::Dynamic { text, arguments } => (text, arguments),
            Source::Static(sql) => {
                let (prepared, parameters) = self.prepared(session, sql)?;
                return Ok((
                    Some(prepared.clone()),
                    self.execute(session, &prepared, parameters, sql.context.clone(), n_first)
                        .await?,
                ));
            }
        };
        let text = self.text_of(session, text).await?.ok_or_else(|| {
            PgError::new(SqlState("22004"), "query string argument of EXECUTE is null")
        })?;
        let (mut values, mut types) = (Vec::new(), Vec::new());
        for argument in arguments {
            let (value, ty) = self.value(session, argument, None).await?;
            values.push(value);
            types.push(ty);
        }
        let (context, mut last): (Arc<str>, _) =
            (format!("SQL statement \"{text}\"").into(), (None, Execution::Empty));
        let statements = cortex_limits::guard(|| parse::parse_sql_text(&text))?
            .map_err(|error| add_context(error, &context))?;
        let n_first = n_first.filter(|_| statements.len() == 1);
        for parsed in statements {
            Rows::of(last.1)?.finish().await?;
            let variables =
                Variables { types: types.clone(), ..self.variables(&session.settings, None) };
            let prepared = Arc::new(
                prepare_in(
                    &session.environment(),
                    &parsed,
                    Vec::new(),
                    Some(Arc::new(variables.clone())),
                )
                .map_err(|error| add_context(error, &context))?,
            );
            if let Plan::Ddl(_) = *PreparedPlan::of(&prepared)?.plan {
                session.routines.lent = Some(Lent { variables, values: values.clone() });
            }
            let parameters = PreparedPlan::of(&prepared)?
                .access
                .read
                .iter()
                .map(|it| values[*it].clone())
                .collect();
            let may_commit = std::mem::take(&mut session.routines.may_commit);
            let execution =
                self.execute(session, &prepared, parameters, context.clone(), n_first).await;
            session.routines.may_commit = may_commit;
            last = (Some(prepared), execution?);
        }
        Ok(last)
    }

    pub async fn rows(&mut self, session: &mut Session, source: &Source) -> Result<Rows, PgError> {
        match source {
            Source::Static(sql) => self.rows_of(session, sql).await,
            dynamic => Rows::of(self.run(session, dynamic, None).await?.1)?.keep().await,
        }
    }
}
