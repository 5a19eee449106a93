//! Evaluates scalar expressions that call the user's functions.

use cortex_errors::PgError;
use cortex_functions::{
    registry::RoutineCall,
    scalar::{self, calls_routine, repeated},
    session::{EvalContext, Stop},
};
use cortex_shard_api::{Datum, ScalarExpr, client::Row};
use futures::future::BoxFuture;

use super::{call::call_function, served::StopOnDrop};
use crate::{
    command::snapshot::open_everywhere,
    session::{Session, reads::Reads},
};

/// Returns true if `scalar::evaluate` cannot compute the expression, or would block the session.
pub(crate) fn needs_session(expr: &ScalarExpr) -> bool {
    calls_routine(expr) || scalar::waits(expr)
}

/// Makes a call that blocks its thread, so that the session can still be canceled.
async fn wait_in_task(
    reads: &Reads<'_>,
    call: ScalarExpr,
    eval: &EvalContext,
) -> Result<Datum, PgError> {
    open_everywhere(reads).await;
    let eval = EvalContext { stop: Stop::default(), ..eval.clone() };
    let _stop = StopOnDrop(eval.stop.clone(), None);
    let task = reads.gateway.queries.spawn(async move { scalar::evaluate(&call, &[], &[], &eval) });
    Ok(task.await.map_err(|_| PgError::internal("a waiting function panicked"))??)
}

/// Evaluates an expression. Only the branches that are taken call their functions.
pub(crate) fn evaluate<'a>(
    session: &'a mut Session,
    expr: &'a ScalarExpr,
    row: &'a [Datum],
    parameters: &'a [Datum],
    eval: &'a EvalContext,
) -> BoxFuture<'a, Result<Datum, PgError>> {
    Box::pin(async move {
        if !needs_session(expr) {
            return session.functions.evaluate(expr, row, parameters, eval).await;
        }
        if let Some(value) = repeated::value_of(expr) {
            let value = evaluate(session, value, row, parameters, eval).await?;
            if let Some(checks) = repeated::element_checks(expr, &value) {
                for check in checks {
                    evaluate(session, &check, row, parameters, eval).await?;
                }
                return Ok(Datum::Bool(true));
            }
            let known = repeated::with_value(expr, value);
            return evaluate(session, &known, row, parameters, eval).await;
        }
        match expr {
            ScalarExpr::Case { branches, otherwise, .. } => {
                for (condition, value) in branches {
                    if let Datum::Bool(true) =
                        evaluate(session, condition, row, parameters, eval).await?
                    {
                        return evaluate(session, value, row, parameters, eval).await;
                    }
                }
                match otherwise {
                    Some(value) => evaluate(session, value, row, parameters, eval).await,
                    None => Ok(Datum::Null),
                }
            }
            ScalarExpr::Call { function, args, .. }
                if let Some(call) = RoutineCall::of(function) =>
            {
                let args = evaluate_all(session, args, row, parameters, eval).await?;
                if call.is_volatile {
                    open_everywhere(&session.reads()).await;
                }
                let command = session.command.running.clone();
                let run = |call: RoutineCall, args| async move {
                    call_function(session, &call, args).await
                };
                match command {
                    Some(command) => command.subplans.cached(call, args, run).await,
                    None => run(call, args).await,
                }
            }
            _ => {
                let mut known = expr.clone();
                for child in scalar::children_mut(&mut known) {
                    let value = evaluate(session, child, row, parameters, eval).await?;
                    match (expr, &value) {
                        (ScalarExpr::And(_), Datum::Bool(false))
                        | (ScalarExpr::Or(_), Datum::Bool(true)) => return Ok(value),
                        (ScalarExpr::Coalesce { .. }, _) if !value.is_null() => return Ok(value),
                        _ => *child = ScalarExpr::Literal { value, ty: child.ty() },
                    }
                }
                if scalar::waits(&known) {
                    return wait_in_task(&session.reads(), known, eval).await;
                }
                Ok(scalar::evaluate(&known, row, parameters, eval)?)
            }
        }
    })
}

pub(crate) async fn evaluate_all(
    session: &mut Session,
    exprs: &[ScalarExpr],
    row: &[Datum],
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Row, PgError> {
    let mut values = Vec::with_capacity(exprs.len());
    for expr in exprs {
        values.push(match needs_session(expr) {
            true => evaluate(session, expr, row, parameters, eval).await?,
            false => session.functions.evaluate(expr, row, parameters, eval).await?,
        });
    }
    Ok(values)
}
