//! Runs only the subqueries that the evaluation of an expression reaches.
//!
//! The error of a user's function ends the statement. A subquery with such a call must therefore
//! not run for a row that skips its branch of CASE, or its operand of COALESCE, AND or OR.

use cortex_kernels::scalar::{calls_routine, children, repeated::has_again};
use cortex_shard_api::{Datum, ScalarExpr};
use futures::future::BoxFuture;

use crate::{Halt, plan::Expr, run::Run};

fn has_subquery(part: &ScalarExpr, expr: &Expr) -> bool {
    match part {
        ScalarExpr::Column { position, .. } => {
            expr.subqueries.iter().any(|it| it.register == *position)
        }
        _ => children(part).into_iter().any(|it| has_subquery(it, expr)),
    }
}

impl Run<'_> {
    /// `part` is a node of `expr`.
    pub(crate) fn run_reached_subqueries<'r>(
        &'r mut self,
        part: &'r ScalarExpr,
        expr: &'r Expr,
    ) -> BoxFuture<'r, Result<(), Halt>> {
        Box::pin(async move {
            let parts = children(part);
            let Some(last) = parts.iter().rposition(|it| has_subquery(it, expr)) else {
                let ScalarExpr::Column { position, .. } = part else { return Ok(()) };
                let own = expr.subqueries.iter().find(|it| it.register == *position);
                return match own {
                    Some(subquery) => self.run_subquery(subquery).await,
                    None => Ok(()),
                };
            };
            if let ScalarExpr::Case { branches, otherwise, .. } = part {
                for (condition, value) in branches {
                    if matches!(self.reached_value(condition, expr).await?, Datum::Bool(true)) {
                        return self.run_reached_subqueries(value, expr).await;
                    }
                }
                return match otherwise {
                    Some(value) => self.run_reached_subqueries(value, expr).await,
                    None => Ok(()),
                };
            }
            let decides: Option<fn(Datum) -> bool> = match part {
                ScalarExpr::And(_) => Some(|it| matches!(it, Datum::Bool(false))),
                ScalarExpr::Or(_) => Some(|it| matches!(it, Datum::Bool(true))),
                ScalarExpr::Coalesce { .. } => Some(|it| !it.is_null()),
                // An operand alone would lack the repeated value.
                _ if has_again(part) => return Err(Halt::Invalid),
                _ => None,
            };
            for operand in &parts[..last] {
                match decides {
                    Some(decides) if decides(self.reached_value(operand, expr).await?) => {
                        return Ok(());
                    }
                    Some(_) => {}
                    None => self.run_reached_subqueries(operand, expr).await?,
                }
            }
            self.run_reached_subqueries(parts[last], expr).await
        })
    }

    async fn reached_value(&mut self, part: &ScalarExpr, expr: &Expr) -> Result<Datum, Halt> {
        self.run_reached_subqueries(part, expr).await?;
        if calls_routine(part) { self.call(part).await } else { self.evaluate(part) }
    }
}
