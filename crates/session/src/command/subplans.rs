//! Runs the subqueries that the planner has turned into calls (`cortex_planner::query::Subplan`).

use std::{collections::HashSet, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::registry::RoutineCall;
use cortex_planner::query::{Subplan, SubplanResult};
use cortex_shard_api::{Datum, SqlType, value::ArrayValue};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{CommandPlan, running};
use crate::{plans::plan::QueryPlan, session::Session, write::source::Source};

#[derive(Debug)]
pub(crate) struct SubplanQuery {
    pub query: QueryPlan,
    pub n_arguments: usize,
    result: SubplanResult,
}

impl From<Subplan> for SubplanQuery {
    fn from(plan: Subplan) -> SubplanQuery {
        SubplanQuery {
            n_arguments: plan.n_arguments(),
            query: QueryPlan::new(plan.query),
            result: plan.result,
        }
    }
}

/// The last value of a subplan.
#[derive(Debug, Default)]
struct Cached {
    value: Arc<OnceCell<Datum>>,
    /// See `SubplanResult::Fields`.
    fields_read: HashSet<i64>,
    args: Vec<Datum>,
}

/// The subplans of one command.
#[derive(Clone, Debug)]
pub(crate) struct Subplans {
    plan: Arc<CommandPlan>,
    parameters: Arc<[Datum]>,
    values: Arc<[Mutex<Cached>]>,
}

impl Subplans {
    pub fn new(plan: Arc<CommandPlan>, parameters: Arc<[Datum]>) -> Subplans {
        Subplans {
            values: plan.subplans.iter().map(|_| Mutex::default()).collect(),
            plan,
            parameters,
        }
    }

    /// Returns the value of a call, which `run` computes unless a subplan has it already.
    pub async fn cached<E, F: Future<Output = Result<Datum, E>>>(
        &self,
        call: RoutineCall,
        args: Vec<Datum>,
        run: impl FnOnce(RoutineCall, Vec<Datum>) -> F,
    ) -> Result<Datum, E> {
        match self.cell(&call, &args) {
            Some(cell) => cell.get_or_try_init(|| run(call, args)).await.cloned(),
            None => run(call, args).await,
        }
    }

    fn cell(&self, call: &RoutineCall, args: &[Datum]) -> Option<Arc<OnceCell<Datum>>> {
        let at = number(args).filter(|_| call.routine == RoutineCall::SUBPLAN)?;
        let mut cached = self.values.get(at)?.lock();
        match (self.plan.subplans[at].result, args) {
            (SubplanResult::Fields, [args @ .., Datum::Int8(field)]) => {
                let is_same = cached.args.len() == args.len()
                    && cached.args.iter().zip(args).all(|(old, new)| old.is_identical(new));
                if !is_same || cached.fields_read.contains(field) {
                    *cached = Cached { args: args.to_vec(), ..Cached::default() };
                }
                cached.fields_read.insert(*field);
            }
            // An uncorrelated subplan runs once.
            (_, [_]) => {}
            _ => return None,
        }
        Some(cached.value.clone())
    }
}

fn number(args: &[Datum]) -> Option<usize> {
    let Some(Datum::Int8(number)) = args.first() else { return None };
    usize::try_from(*number).ok()
}

/// Runs a subplan on the statement's snapshot. It reads only the rows that decide its value.
pub(crate) fn run_subplan<'a>(
    session: &'a mut Session,
    call: &'a RoutineCall,
    args: Vec<Datum>,
) -> BoxFuture<'a, Result<Datum, PgError>> {
    Box::pin(async move {
        let command = running(&session.command)?;
        let Subplans { plan, parameters, .. } = &command.subplans;
        let SubplanQuery { query, result, .. } = number(&args)
            .and_then(|it| plan.subplans.get(it))
            .ok_or_else(|| PgError::internal("the statement has no such subplan"))?;
        let types: Vec<SqlType> =
            plan.types.iter().copied().chain(call.args[1..].iter().map(|it| it.ty)).collect();
        let parameters = [&parameters[..], &args[1..]].concat();
        let mut rows = Source::open(session, query, (&types, &parameters), false, None).await?;
        let (mut values, mut has_null) = (Vec::new(), false);
        while let Some(rows) = rows.next_rows(session).await? {
            for value in rows.into_iter().flatten() {
                match (result, value) {
                    (SubplanResult::DecidedBy(wanted), Datum::Bool(value)) if value == *wanted => {
                        return Ok(Datum::Bool(value));
                    }
                    (SubplanResult::DecidedBy(_), value) => has_null |= value.is_null(),
                    (SubplanResult::Scalar | SubplanResult::Fields, _) if !values.is_empty() => {
                        let message =
                            "more than one row returned by a subquery used as an expression";
                        return Err(PgError::new(SqlState::CARDINALITY_VIOLATION, message));
                    }
                    (_, value) => values.push(value),
                }
            }
        }
        Ok(match result {
            SubplanResult::Scalar | SubplanResult::Fields => values.pop().unwrap_or_default(),
            SubplanResult::DecidedBy(_) if has_null => Datum::Null,
            SubplanResult::DecidedBy(wanted) => Datum::Bool(!wanted),
            SubplanResult::All => {
                Datum::Array(Box::new(ArrayValue::flat(query.columns[0].ty.ty, values)))
            }
        })
    })
}
