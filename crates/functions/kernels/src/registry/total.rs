//! Decides whether a call can fail on an individual row (`Totality`).

use cortex_shard_api::SqlType;

use super::BoundCall;
use crate::kernels::{call::Implementation, table::Totality};

/// Returns true if the call cannot fail on an individual row. `only` is the position of the only
/// varying argument, if there is exactly one.
pub fn is_total(call: &BoundCall, only: Option<usize>) -> bool {
    match call.implementation {
        // Records can have fields of different types.
        Implementation::Compare(_) => call.args[0] != SqlType::Record,
        Implementation::ArrayComparison { .. } => {
            call.inner.as_ref().is_some_and(|inner| is_total(inner, None))
        }
        Implementation::Scalar(_) => match call.totality {
            Totality::MayFail => false,
            Totality::Total => true,
            Totality::TotalIn(position) => only == Some(position),
        },
        Implementation::Cast
        | Implementation::Set(_)
        | Implementation::Session
        | Implementation::Aggregate
        | Implementation::Window => false,
    }
}
