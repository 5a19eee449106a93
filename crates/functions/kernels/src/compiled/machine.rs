//! Runs the steps of a program.

use std::cell::Cell;

use cortex_errors::SqlState;
use cortex_shard_api::{
    Datum, ScalarExpr, ValueError, ValueErrorKind,
    client::Row,
    value::{ArrayValue, text},
};

use super::{Assignments, Handler, Program, Raise, Relation, Step, Take, malformed, query::Cursor};
use crate::{scalar, session::EvalContext};

/// The steps and rows of one call, with the calls inside it. A shard holds locks meanwhile, and
/// must come to the same result each time, so the limit is a count and not a time.
const WORK_MAX: u32 = 2_000_000;

/// A call checks for cancellation after this much work.
const WORK_PER_CHECK: u32 = 1_024;

thread_local! {
    /// The work of the outermost call, while one runs.
    static WORK: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Ends the count of work, also if a cancellation unwinds the stack.
struct Outermost;

impl Drop for Outermost {
    fn drop(&mut self) {
        WORK.set(None);
    }
}

/// Counts one step or row. Fails with 54000 at the limit.
pub(super) fn charge() -> Result<(), ValueError> {
    let work = WORK.get().unwrap_or_default() + 1;
    WORK.set(Some(work));
    if work > WORK_MAX {
        let message = format!(
            "function in an index, check or generated column exceeds the limit of {WORK_MAX} steps"
        );
        return Err(ValueError::new(ValueErrorKind::LimitExceeded, message)
            .with_hint("Look for an endless loop, or compute the value in a trigger."));
    }
    if work.is_multiple_of(WORK_PER_CHECK) {
        cortex_limits::check()?;
    }
    Ok(())
}

/// True if the error depends only on the inputs. A handler must not turn another one into a result.
fn is_catchable(error: &ValueError) -> bool {
    use ValueErrorKind::{DiskFull, Internal, OutOfMemory, QueryCanceled, Unsupported};
    !matches!(error.kind, DiskFull | Internal | OutOfMemory | QueryCanceled | Unsupported)
        && WORK.get() <= Some(WORK_MAX)
}

pub(super) fn raised(code: &[u8; 5], message: impl Into<String>) -> ValueError {
    ValueError::new(ValueErrorKind::Raised(*code), message)
}

/// A construct that the program has entered.
enum Control<'p> {
    Loop { relation: &'p Relation, rows: Cursor, has_run: bool },
    Try { handlers: &'p [Handler], sqlstate: usize },
    Handler(ValueError),
}

pub(super) struct Machine<'p> {
    program: &'p Program,
    pub context: &'p EvalContext,
    registers: Row,
    controls: Vec<Control<'p>>,
    next: usize,
}

pub(super) fn run(
    program: &Program,
    args: &[Datum],
    context: &EvalContext,
) -> Result<Datum, ValueError> {
    let _outermost = WORK.get().is_none().then(|| {
        WORK.set(Some(0));
        Outermost
    });
    let registers = vec![Datum::Null; program.n_registers];
    let mut machine = Machine { program, context, registers, controls: Vec::new(), next: 0 };
    machine.set(program.found, Datum::Bool(false))?;
    for (register, value) in program.inputs.iter().zip(args) {
        machine.set(*register, value.clone())?;
    }
    loop {
        match charge().and_then(|()| machine.step()) {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => {}
            Err(error) => machine.catch(error)?,
        }
    }
}

impl Machine<'_> {
    pub fn value(&self, expr: &ScalarExpr) -> Result<Datum, ValueError> {
        scalar::evaluate(expr, &self.registers, &[], self.context)
    }

    pub fn holds(&self, condition: &ScalarExpr) -> Result<bool, ValueError> {
        Ok(matches!(self.value(condition)?, Datum::Bool(true)))
    }

    pub fn set(&mut self, register: usize, value: Datum) -> Result<(), ValueError> {
        *self.registers.get_mut(register).ok_or_else(malformed)? = value;
        Ok(())
    }

    /// Puts a row into the registers of its relation. Missing values are NULL.
    pub fn load(&mut self, relation: &Relation, row: Row) -> Result<(), ValueError> {
        let mut values = row.into_iter();
        (0..relation.n_columns)
            .try_for_each(|at| self.set(relation.first + at, values.next().unwrap_or_default()))
    }

    fn assign(&mut self, assignments: &Assignments) -> Result<(), ValueError> {
        assignments.iter().try_for_each(|(register, expr)| self.set(*register, self.value(expr)?))
    }

    /// Runs the next step. Returns the result if the step ends the program.
    fn step(&mut self) -> Result<Option<Datum>, ValueError> {
        let step = self.program.steps.get(self.next).ok_or_else(malformed)?;
        self.next += 1;
        match step {
            Step::Assign(assignments) => self.assign(assignments)?,
            Step::Jump(to) => self.next = *to,
            Step::JumpUnless { condition, to } => {
                if !self.holds(condition)? {
                    self.next = *to;
                }
            }
            Step::Return(value) => return self.value(value).map(Some),
            Step::Select { relation, take, then } => {
                self.select(relation, *take)?;
                self.assign(then)?;
            }
            Step::BeginLoop(relation) => {
                let rows = self.open(relation, usize::MAX)?;
                self.controls.push(Control::Loop { relation, rows, has_run: false });
            }
            Step::Next { then, end } => self.advance(then, *end)?,
            Step::Try { handlers, sqlstate } => {
                self.controls.push(Control::Try { handlers, sqlstate: *sqlstate });
            }
            Step::Leave => {
                if let Some(Control::Loop { has_run, .. }) = self.controls.pop() {
                    self.set(self.program.found, Datum::Bool(has_run))?;
                }
            }
            Step::Raise(raise) => self.raise(raise)?,
            Step::RaiseAgain => return Err(self.handled()),
        }
        Ok(None)
    }

    fn select(&mut self, relation: &Relation, take: Take) -> Result<(), ValueError> {
        let row = if let Take::Array(element) = take {
            let values = self.open(relation, usize::MAX)?.flatten().collect();
            Some(vec![Datum::Array(Box::new(ArrayValue::flat(element, values)))])
        } else if take == Take::Last {
            self.open(relation, usize::MAX)?.last()
        } else {
            let mut rows = self.open(relation, if take == Take::First { 1 } else { 2 })?;
            match (take, rows.next(), rows.next()) {
                (Take::AtMostOne, _, Some(_)) => {
                    let message = "more than one row returned by a subquery used as an expression";
                    return Err(ValueError::new(ValueErrorKind::Cardinality, message));
                }
                (Take::ExactlyOne, None, _) => {
                    return Err(raised(b"P0002", "query returned no rows"));
                }
                (Take::ExactlyOne, _, Some(_)) => {
                    return Err(raised(b"P0003", "query returned more than one row"));
                }
                (_, row, _) => row,
            }
        };
        self.set(self.program.found, Datum::Bool(row.is_some()))?;
        self.load(relation, row.unwrap_or_default())
    }

    fn advance(&mut self, then: &Assignments, end: usize) -> Result<(), ValueError> {
        let Some(Control::Loop { relation, rows, has_run }) = self.controls.last_mut() else {
            return Err(malformed());
        };
        let (relation, row) = (*relation, rows.next());
        // A query without rows sets its targets to NULL.
        let assigns = row.is_some() || !*has_run && matches!(relation.rows, super::Rows::Query(_));
        *has_run |= row.is_some();
        if row.is_none() {
            self.next = end;
        }
        if assigns {
            self.load(relation, row.unwrap_or_default())?;
            self.assign(then)?;
        }
        Ok(())
    }

    fn text_of(&self, expr: &ScalarExpr) -> Result<String, ValueError> {
        let mut printed = String::new();
        match self.value(expr)? {
            Datum::Null => printed.push_str("<NULL>"),
            value => text::format(&value, expr.ty().ty, &self.context.settings, &mut printed),
        }
        Ok(printed)
    }

    fn raise(&self, raise: &Raise) -> Result<(), ValueError> {
        if raise.unless.as_ref().map_or(Ok(false), |it| self.holds(it))? {
            return Ok(());
        }
        let message = raise.message.iter().map(|it| self.text_of(it));
        Err(ValueError {
            kind: ValueErrorKind::Raised(raise.code),
            message: message.collect::<Result<_, _>>()?,
            detail: raise.detail.as_ref().map(|it| self.text_of(it)).transpose()?,
            hint: raise.hint.as_ref().map(|it| self.text_of(it)).transpose()?,
        })
    }

    /// Returns the error that the innermost running handler has caught.
    fn handled(&self) -> ValueError {
        let caught = self.controls.iter().rev().find_map(|it| match it {
            Control::Handler(error) => Some(error.clone()),
            _ => None,
        });
        let message = "RAISE without parameters cannot be used outside an exception handler";
        caught.unwrap_or_else(|| raised(b"0Z002", message))
    }

    /// Continues with the handler of an error, or returns the error.
    fn catch(&mut self, error: ValueError) -> Result<(), ValueError> {
        let code = SqlState::of_value(error.kind);
        let matches = |start: &String| match start.is_empty() {
            true => code != SqlState::ASSERT_FAILURE,
            false => code.0.starts_with(start),
        };
        while is_catchable(&error)
            && let Some(control) = self.controls.pop()
        {
            if let Control::Try { handlers, sqlstate } = control
                && let Some(handler) = handlers.iter().find(|it| it.codes.iter().any(matches))
            {
                self.set(sqlstate, Datum::Text(code.0.into()))?;
                self.set(sqlstate + 1, Datum::Text(error.message.as_str().into()))?;
                self.controls.push(Control::Handler(error));
                self.next = handler.start;
                return Ok(());
            }
        }
        Err(error)
    }
}
