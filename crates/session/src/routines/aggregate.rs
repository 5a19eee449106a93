//! Folds the collected arguments of a user's aggregate (docs/adr/0058).

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_functions::{
    registry::{self, BoundCall, RoutineCall},
    session::EvalContext,
};
use cortex_planner::catalog::{routines::Routine, security::Privileges};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, value::record};

use super::call::{call_unchecked, routine_of};
use crate::session::Session;

/// The transition function or the final function.
enum Function {
    /// The expression calls it with the columns of a row.
    BuiltIn(Arc<BoundCall>, ScalarExpr),
    Routine(Arc<Routine>, RoutineCall),
}

fn malformed() -> PgError {
    PgError::new(SqlState("XX000"), "malformed call of an aggregate")
}

impl Function {
    fn new(session: &Session, aggregate: &Routine, signature: &str) -> Result<Function, PgError> {
        if let Some(call) = RoutineCall::of(signature) {
            // As in PostgreSQL, the privilege is that of the aggregate's owner.
            let catalog = session.catalog();
            catalog.authority(aggregate.owner).require(call.routine, Privileges::EXECUTE)?;
            return Ok(Function::Routine(routine_of(&catalog, call.routine)?, call));
        }
        let call = registry::bound_call(signature).ok_or_else(malformed)?;
        let column =
            |(position, ty): (usize, &SqlType)| ScalarExpr::Column { position, ty: (*ty).into() };
        let args = call.args.iter().enumerate().map(column).collect();
        let expr = ScalarExpr::Call { function: signature.into(), args, ty: call.returns.into() };
        Ok(Function::BuiltIn(call, expr))
    }

    fn types(&self) -> Vec<SqlType> {
        match self {
            Function::BuiltIn(call, _) => call.args.clone(),
            Function::Routine(_, call) => call.args.iter().map(|it| it.ty).collect(),
        }
    }

    fn is_strict(&self) -> bool {
        match self {
            Function::BuiltIn(call, _) => call.strict,
            Function::Routine(routine, _) => routine.options.is_strict,
        }
    }

    async fn call(
        &self,
        session: &mut Session,
        eval: &EvalContext,
        mut args: Vec<Datum>,
    ) -> Result<Datum, PgError> {
        match (self, &mut args[..]) {
            // A kernel would copy the state for each row. Medians are built this way.
            (Function::BuiltIn(call, _), [Datum::Array(state), value])
                if call.name == "array_append"
                    && state.inner.is_empty()
                    && !state.elements.is_empty() =>
            {
                state.elements.push(std::mem::take(value));
                Ok(args.swap_remove(0))
            }
            (Function::BuiltIn(_, expr), _) => {
                session.functions.evaluate(expr, &args, &[], eval).await
            }
            (Function::Routine(routine, call), _) => {
                call_unchecked(session, routine.clone(), call, args, false).await
            }
        }
    }
}

/// The arguments are those that `bind::routines::aggregate` builds.
pub(super) async fn fold(
    session: &mut Session,
    aggregate: &Routine,
    args: Vec<Datum>,
) -> Result<Datum, PgError> {
    let Ok([rows, mut state, Datum::Text(step), finish]) = <[Datum; 4]>::try_from(args) else {
        return Err(malformed());
    };
    let (step, eval) = (Function::new(session, aggregate, &step)?, session.eval_context());
    let is_packed = !matches!(step.types()[..], [_, only] if only.element().is_none());
    let mut takes_first_value = step.is_strict() && state.is_null();
    let rows = if let Datum::Array(rows) = rows { rows.elements } else { Vec::new() };
    for row in rows {
        // Lets a timeout or a cancel request end a long fold.
        tokio::task::consume_budget().await;
        let values: Vec<Datum> = match row {
            Datum::Text(row) if is_packed => record::fields(&row).map(|it| it.value()).collect(),
            value => vec![value],
        };
        if step.is_strict() && values.iter().any(Datum::is_null) {
            continue;
        }
        state = match std::mem::take(&mut takes_first_value) {
            true => values.into_iter().next().unwrap_or_default(),
            false => step.call(session, &eval, [state].into_iter().chain(values).collect()).await?,
        };
    }
    let Datum::Text(finish) = finish else { return Ok(state) };
    let (finish, mut args) = (Function::new(session, aggregate, &finish)?, vec![state]);
    args.resize(finish.types().len(), Datum::Null);
    finish.call(session, &eval, args).await
}
