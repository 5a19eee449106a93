//! Functions that processes of an earlier release lack.
//!
//! A stored or shipped expression names its functions. During a rolling upgrade a statement may
//! therefore call only the functions that every process of the cluster has.

use cortex_shard_api::version::{VERSION_UNSAID, is_spoken_by_all};

use super::{ResolveError, ResolvedCall};

/// Returns the first protocol version whose processes have the function.
fn since(name: &str, call: &ResolvedCall) -> u32 {
    let of_name = match (name, call.arg_types.len()) {
        ("overlaps" | "interval_hash", _)
        | ("float4send" | "float8send" | "int2send" | "int4send" | "int8send", _)
        | ("is_normalized" | "jsonb_set_lax" | "normalize" | "unistr", _)
        | ("cortex_array_between" | "cortex_assign_slices" | "cortex_collation_keys", _)
        | ("width_bucket" | "timestamp" | "timestamptz", 2) => 11,
        _ => VERSION_UNSAID,
    };
    of_name.max(call.returns.since())
}

/// Rejects a call of a function since version 11 or later that a process of the cluster lacks.
pub(super) fn check(name: &str, call: ResolvedCall) -> Result<ResolvedCall, ResolveError> {
    match since(name, &call) {
        version if version < 11 || is_spoken_by_all(version) => Ok(call),
        _ => Err(ResolveError::Undefined(format!(
            "function {} is not available until all processes of the cluster are upgraded",
            call.signature
        ))),
    }
}
