//! Calls that pass an array for a variadic parameter: `concat(VARIADIC ARRAY['a', 'b'])`.

use cortex_shard_api::version::is_spoken_by_all;
use cortex_sql_parser::marks::variadic_array;
use sqlparser::ast::{Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Spanned};

use super::{Binder, Clause, Scope, TypedExpr};
use crate::{PlanError, PlanErrorKind};

/// The protocol version since which every process has the functions that spread an array.
const SPREAD_SINCE: u32 = 11;

/// Prefix of the function that calls another function with the elements of an array.
pub(crate) const SPREAD_PREFIX: &str = "cortex_variadic_";

/// Functions that are declared `VARIADIC "any"`. All other variadic functions take the array
/// itself.
const OF_ANY_TYPE: [&str; 9] = [
    "concat",
    "concat_ws",
    "format",
    "json_build_array",
    "json_build_object",
    "jsonb_build_array",
    "jsonb_build_object",
    "num_nonnulls",
    "num_nulls",
];

/// Returns the call without the word VARIADIC, or `None` if the call does not have that word.
fn without_keyword(function: &Function) -> Option<Function> {
    let FunctionArguments::List(list) = &function.args else { return None };
    let (FunctionArg::Unnamed(FunctionArgExpr::Expr(last))
    | FunctionArg::Named { arg: FunctionArgExpr::Expr(last), .. }) = list.args.last()?
    else {
        return None;
    };
    let array = FunctionArgExpr::Expr(variadic_array(last)?.clone());
    let mut plain = function.clone();
    if let FunctionArguments::List(list) = &mut plain.args
        && let Some(FunctionArg::Unnamed(arg) | FunctionArg::Named { arg, .. }) =
            list.args.last_mut()
    {
        *arg = array;
    }
    Some(plain)
}

impl Binder<'_> {
    /// Binds a call whose last argument is written with VARIADIC. Returns `None` for other calls.
    pub(super) fn bind_variadic(
        &mut self,
        name: &str,
        function: &Function,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let Some(mut plain) = without_keyword(function) else { return Ok(None) };
        if !OF_ANY_TYPE.contains(&name) {
            return self.bind_function(&plain, scope, clause).map(Some);
        }
        if !is_spoken_by_all(SPREAD_SINCE) {
            return Err(PlanError::unsupported(
                "VARIADIC cannot be used before all processes of the cluster are upgraded",
                "Upgrade the other processes first; cortex.nodes shows them.",
            ));
        }
        let spread = format!("{SPREAD_PREFIX}{name}");
        plain.name = vec![Ident::with_span(function.name.span(), &spread)].into();
        self.bind_function(&plain, scope, clause).map(Some).map_err(|error| {
            match error.kind == PlanErrorKind::UndefinedFunction && error.message.contains(&spread)
            {
                true => {
                    let message = "VARIADIC argument must be an array";
                    PlanError::new(PlanErrorKind::DatatypeMismatch, message).at(error.position)
                }
                false => error,
            }
        })
    }
}
