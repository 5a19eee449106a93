//! Finds calls with effects, whose number and order a client can observe (docs/adr/0030).
//!
//! `random()` is volatile but has no effects: a call for a row that is never used changes nothing.

use std::sync::Arc;

use cortex_kernels::{
    registry::{RoutineCall, is_routine},
    scalar::calls,
};
use cortex_shard_api::ScalarExpr;
use datafusion::{
    logical_expr::{Expr, ScalarUDF},
    physical_expr::{PhysicalExpr, ScalarFunctionExpr},
};

use crate::{lower::function_calls, walk::Walk};

/// Prefixes of the built-in functions with effects. `currval` and `lastval` have none, but depend
/// on the defaults of a write, which are computed outside of its query.
const BUILT_IN: [&str; 12] = [
    "currval(",
    "lastval(",
    "nextval(",
    "pg_advisory_",
    "pg_cancel_backend(",
    "pg_notify(",
    "pg_sleep",
    "pg_terminate_backend(",
    "pg_try_advisory_",
    "set_config(",
    "setseed(",
    "setval(",
];

/// A class of calls.
#[derive(Clone, Copy, Debug)]
pub enum Calls {
    /// Volatile routines, and built-in functions that change state or wait.
    WithEffects,
    /// Calls with effects, and calls whose result can depend on those effects.
    Ordered,
    /// Calls that must not run before the row that they update is locked: those with effects, and
    /// those that read the clock.
    AfterLock,
}

impl Calls {
    pub fn contain(self, signature: &str) -> bool {
        let is_one_of = |names: &[&str]| names.iter().any(|name| signature.starts_with(name));
        let is_added = match self {
            Calls::WithEffects => false,
            Calls::Ordered => is_routine(signature) || is_one_of(&["current_setting("]),
            Calls::AfterLock => is_one_of(&["clock_timestamp(", "timeofday("]),
        };
        is_added
            || is_one_of(&BUILT_IN)
            || RoutineCall::of(signature).is_some_and(|it| it.is_volatile)
    }

    pub fn in_scalar(self, expr: &ScalarExpr) -> bool {
        calls(expr, &|signature| self.contain(signature))
    }

    pub fn in_logical(self, expr: &Expr) -> bool {
        has_call(expr, &|signature| self.contain(signature))
    }

    pub fn in_physical(self, expr: &Arc<dyn PhysicalExpr>) -> bool {
        expr.exists(|it| {
            Ok(it
                .downcast_ref::<ScalarFunctionExpr>()
                .is_some_and(|call| self.in_function(call.fun())))
        })
        .unwrap_or(true)
    }

    fn in_function(self, function: &ScalarUDF) -> bool {
        function_calls(function, &|signature| self.contain(signature))
    }
}

/// Returns true if the expression calls a function whose signature passes the test.
#[doc(hidden)]
pub fn has_call(expr: &Expr, test: &dyn Fn(&str) -> bool) -> bool {
    expr.exists(|it| {
        Ok(matches!(it, Expr::ScalarFunction(call) if function_calls(&call.func, test)))
    })
    .unwrap_or(true)
}
