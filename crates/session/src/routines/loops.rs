//! FOR and FOREACH loops, and cursors.

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    names::Names,
    parse::{ALL_ROWS, Ast, CursorOptions, FetchDirection, Parsed, ParsedText},
};
use cortex_shard_api::{Datum, SqlType, TypeMod, value::ArrayValue};
use cortex_sql_parser::plpgsql::{Direction, Iteration, Slot, Source, Sql, Target};

use super::{
    control::Control,
    frame::Frame,
    nested::Rows,
    values::{self, mismatch, text},
};
use crate::{
    plans::{plan::PreparedPlan, prepare::with_unlocked_identities},
    read::cursor::{open_cursor, opened, run_close},
    session::Session,
};

pub(super) struct Loop {
    pub items: Items,
    pub has_run: bool,
}

pub(super) enum Items {
    Integers {
        next: i64,
        last: i64,
        step: i64,
    },
    Rows(Box<Rows>),
    /// The variable of a cursor, and its value before the loop.
    Cursor(Slot, Datum),
    Elements(std::vec::IntoIter<Datum>, TypeMod),
}

/// Returns how many rows PostgreSQL's loops fetch at once. Later changes do not affect these rows.
fn rows_ahead(session: &Session, has_run: bool) -> u64 {
    match (session.routines.may_commit, has_run) {
        (true, _) => 1,
        (false, false) => 10,
        (false, true) => 50,
    }
}

fn null_value(message: &str) -> PgError {
    PgError::new(SqlState("22004"), message)
}

impl Frame {
    pub async fn begin_loop(
        &mut self,
        session: &mut Session,
        iteration: &Iteration,
    ) -> Result<(), PgError> {
        let items = match iteration {
            Iteration::Integers { from, to, step, is_reverse } => {
                let mut numbers = [1; 3];
                for ((number, sql), what) in numbers
                    .iter_mut()
                    .zip([Some(from), Some(to), step.as_ref()])
                    .zip(["lower bound", "upper bound", "BY value"])
                {
                    let Some(sql) = sql else { continue };
                    let Datum::Int4(value) = self.value_as(session, sql, SqlType::Int4).await?
                    else {
                        return Err(null_value(&format!("{what} of FOR loop cannot be null")));
                    };
                    *number = value.into();
                }
                let [next, last, step] = numbers;
                if step <= 0 {
                    return Err(PgError::new(
                        SqlState::INVALID_PARAMETER_VALUE,
                        "BY value of FOR loop must be greater than zero",
                    ));
                }
                Items::Integers { next, last, step: if *is_reverse { -step } else { step } }
            }
            Iteration::Rows(source) => {
                let mut rows = returning_rows(self.loop_rows(session, source).await?)?;
                rows.collations = self.row_collations.clone();
                Items::Rows(Box::new(rows))
            }
            Iteration::Cursor { cursor, query } => {
                let before = self.values[*cursor].clone();
                self.open(session, *cursor, &Source::Static(query.clone()), None).await?;
                Items::Cursor(*cursor, before)
            }
            Iteration::Elements { array, slice } => {
                let (value, ty) = self.value(session, array, None).await?;
                elements(value, ty.ty, *slice)?
            }
        };
        self.controls.push(Control::Loop(Loop { items, has_run: false }));
        Ok(())
    }

    async fn loop_rows(&mut self, session: &mut Session, source: &Source) -> Result<Rows, PgError> {
        let n_first = rows_ahead(session, false);
        let execution = self.run(session, source, Some(n_first)).await?.1;
        match (session.routines.suspension.take(), source) {
            (None, Source::Static(sql)) => self.keep_rows(session, sql, execution).await,
            (None, _) => Rows::of(execution)?.keep().await,
            (suspended, _) => {
                let (mut cursor, mut rows) = (opened("", execution)?, Rows::default());
                (cursor.suspended, rows.columns) = (suspended, Some(cursor.columns.clone()));
                rows.rest = Some(Box::new(cursor));
                Ok(rows)
            }
        }
    }

    /// Advances the innermost loop if it counts. Returns whether the body runs again.
    #[inline]
    pub fn next_integer(&mut self, targets: &[Target]) -> Option<bool> {
        let Some(Control::Loop(Loop { items: Items::Integers { next, last, step }, has_run })) =
            self.controls.last_mut()
        else {
            return None;
        };
        if (*last - *next) * step.signum() < 0 {
            return Some(false);
        }
        self.values[targets[0].variable] = Datum::Int4(*next as i32);
        (*next, *has_run) = (*next + *step, true);
        Some(true)
    }

    /// Advances any other loop.
    pub async fn next_item(
        &mut self,
        session: &mut Session,
        targets: &[Target],
    ) -> Result<bool, PgError> {
        let Some(Control::Loop(state)) = self.controls.last_mut() else {
            return Err(PgError::internal("no loop is open"));
        };
        let has_run = std::mem::replace(&mut state.has_run, true);
        let (columns, row) = match &mut state.items {
            Items::Rows(rows) => {
                self.row_collations = rows.collations.clone();
                let mut row = rows.next().await?;
                if row.is_none() && rows.rest.is_some() {
                    rows.fetch_ahead(session, rows_ahead(session, has_run)).await?;
                    row = rows.next().await?;
                }
                (rows.columns(), row)
            }
            Items::Cursor(cursor, _) => {
                let cursor = *cursor;
                let mut rows =
                    self.fetched(session, cursor, FetchDirection::Forward(1), false).await?;
                (rows.columns(), rows.next().await?)
            }
            Items::Elements(elements, ty) if elements.len() > 0 => {
                let (value, ty) = (elements.next().unwrap_or_default(), *ty);
                match targets {
                    [target]
                        if self.type_of(target).is_some_and(|it| {
                            it.ty.element().is_some() != ty.ty.element().is_some()
                        }) =>
                    {
                        return Err(mismatch(if ty.ty.element().is_some() {
                            "FOREACH ... SLICE loop variable must be of an array type"
                        } else {
                            "FOREACH loop variable must not be of an array type"
                        }));
                    }
                    [target] => self.assign(session, target, value, &ty.into()).await?,
                    several => {
                        self.assign_each(session, several, values::fields_of(&value)).await?
                    }
                }
                return Ok(true);
            }
            Items::Elements(..) | Items::Integers { .. } => {
                state.has_run = has_run;
                return Ok(false);
            }
        };
        let has_row = row.is_some();
        if let Some(Control::Loop(state)) = self.controls.last_mut() {
            state.has_run = has_run || has_row;
        }
        if has_row || !has_run {
            self.assign_row(session, targets, &columns, row).await?;
        }
        Ok(has_row)
    }

    /// Reads the remaining rows of the loops over cursors, which close with their transaction.
    pub async fn hold_loop_cursors(&mut self, session: &mut Session) -> Result<(), PgError> {
        for at in 0..self.controls.len() {
            if let Control::Loop(Loop { items: Items::Rows(rows), .. }) = &mut self.controls[at] {
                rows.fetch_ahead(session, ALL_ROWS).await?;
            }
            if let Control::Loop(Loop { items: Items::Cursor(slot, before), has_run }) =
                &self.controls[at]
            {
                let (slot, before, has_run) = (*slot, before.clone(), *has_run);
                let rest =
                    self.fetched(session, slot, FetchDirection::Forward(ALL_ROWS), false).await?;
                self.values[slot] = before;
                self.controls[at] =
                    Control::Loop(Loop { items: Items::Rows(Box::new(rest)), has_run });
            }
        }
        Ok(())
    }

    pub fn end_loop(&mut self, names: &Names, state: Loop) {
        self.set_found(state.has_run);
        if let Items::Cursor(slot, before) = state.items
            && let Datum::Text(name) = std::mem::replace(&mut self.values[slot], before)
        {
            names.take_portal(&name);
        }
    }

    fn cursor_name(&self, cursor: Slot) -> Result<String, PgError> {
        match &self.values[cursor] {
            Datum::Text(name) => Ok(name.to_string()),
            _ => Err(null_value(&format!(
                "cursor variable \"{}\" is null",
                self.program.variables[cursor].name
            ))),
        }
    }

    pub async fn open(
        &mut self,
        session: &mut Session,
        cursor: Slot,
        source: &Source,
        scroll: Option<bool>,
    ) -> Result<(), PgError> {
        // Cursors belong to the client, and no attempt can undo their moves.
        session.require_gateway()?;
        let variable = &self.program.variables[cursor];
        if variable.is_constant && self.values[cursor].is_null() {
            return Err(PgError::new(
                SqlState("22005"),
                format!("variable \"{}\" is declared CONSTANT", variable.name),
            ));
        }
        let name = self.cursor_name(cursor).unwrap_or_else(|_| {
            session.routines.n_portals += 1;
            format!("<unnamed portal {}>", session.routines.n_portals)
        });
        session.names().check_new_portal(&name)?;
        let begun = std::time::Instant::now();
        let (prepared, execution) = match source {
            Source::Static(sql) => {
                let (prepared, parameters) = self.prepared(session, sql)?;
                let names_cursor = |(sql, _): (&Sql, bool)| {
                    sql.text.split_whitespace().any(|it| it.eq_ignore_ascii_case("current"))
                };
                let unlocked = self
                    .program
                    .sql_statements()
                    .any(names_cursor)
                    .then(|| with_unlocked_identities(&session.environment(), &prepared));
                let prepared = unlocked.flatten().unwrap_or(prepared);
                (
                    Some(prepared.clone()),
                    self.execute(session, &prepared, parameters, sql.context.clone(), Some(0))
                        .await?,
                )
            }
            dynamic => self.run(session, dynamic, Some(0)).await?,
        };
        let prepared = prepared.filter(|it| it.columns.is_some()).ok_or_else(not_a_query)?;
        let Parsed { sql, ast, .. } = PreparedPlan::of(&prepared)?.parsed.clone();
        let (options, query) = (
            CursorOptions { scroll, ..CursorOptions::default() },
            Box::new(ParsedText { sql: sql.clone(), ast: Ast::clone(&ast) }),
        );
        let declare = Parsed {
            sql,
            offset: 0,
            ast: Arc::new(Ast::DeclareCursor { name: name.clone(), options, query }),
        };
        open_cursor(session, &declare, &prepared, execution, begun).await?;
        self.values[cursor] = text(&name);
        Ok(())
    }

    async fn fetched(
        &mut self,
        session: &mut Session,
        cursor: Slot,
        direction: FetchDirection,
        discard: bool,
    ) -> Result<Rows, PgError> {
        session.require_gateway()?;
        let name = self.cursor_name(cursor)?;
        if let Some(query) = session.names().portal_statement(&name) {
            self.row_collations = PreparedPlan::of(&query)?.access.collations.clone();
        }
        let mut rows = Rows::of(Box::pin(session.run_fetch(&name, direction, discard)).await?)?;
        rows.collations = self.row_collations.clone();
        Ok(rows)
    }

    pub async fn fetch(
        &mut self,
        session: &mut Session,
        cursor: Slot,
        direction: &Direction,
        targets: &[Target],
    ) -> Result<(), PgError> {
        let direction = match direction {
            Direction::Fixed(direction) => *direction,
            Direction::Counted(make, count) => {
                match self.value_as(session, count, SqlType::Int8).await? {
                    Datum::Int8(count) => make(count),
                    _ => return Err(null_value("relative or absolute cursor position is null")),
                }
            }
        };
        let mut rows = self.fetched(session, cursor, direction, targets.is_empty()).await?;
        let row = rows.next().await?;
        self.row_count = rows.n_changed.unwrap_or(row.is_some().into());
        self.set_found(self.row_count > 0);
        self.assign_row(session, targets, &rows.columns(), row).await
    }

    pub fn close(&self, names: &Names, cursor: Slot) -> Result<(), PgError> {
        run_close(names, Some(&self.cursor_name(cursor)?)).map(drop)
    }
}

fn not_a_query() -> PgError {
    PgError::new(
        SqlState::INVALID_CURSOR_DEFINITION,
        "cannot open a statement that returns no rows as cursor",
    )
}

fn returning_rows(rows: Rows) -> Result<Rows, PgError> {
    if rows.columns.is_some() { Ok(rows) } else { Err(not_a_query()) }
}

/// Returns the elements of an array, or its slices of `slice` dimensions.
fn elements(value: Datum, ty: TypeMod, slice: usize) -> Result<Items, PgError> {
    let array = match value {
        Datum::Null => return Err(null_value("FOREACH expression must not be null")),
        Datum::Array(array) => array,
        _ => {
            return Err(mismatch(format!(
                "FOREACH expression must yield an array, not type {}",
                ty.ty.sql_name()
            )));
        }
    };
    if slice == 0 {
        return Ok(Items::Elements(
            array.elements.into_iter(),
            TypeMod { ty: array.element, ..ty },
        ));
    }
    let dimensions: Vec<_> = array.dimensions().collect();
    let Some((first, inner)) =
        dimensions.len().checked_sub(slice).and_then(|at| dimensions[at..].split_first())
    else {
        return Err(PgError::new(
            SqlState("2202E"),
            format!("slice dimension ({slice}) is out of the valid range 0..{}", dimensions.len()),
        ));
    };
    let length = inner
        .iter()
        .chain([first])
        .map(|it| (it.upper_bound() - it.lower_bound + 1).unsigned_abs() as usize)
        .product();
    let part = |elements: &[Datum]| {
        Datum::Array(Box::new(ArrayValue {
            element: array.element,
            lower_bound: first.lower_bound,
            elements: elements.to_vec(),
            inner: inner.into(),
        }))
    };
    Ok(Items::Elements(array.elements.chunks(length).map(part).collect::<Vec<_>>().into_iter(), ty))
}
