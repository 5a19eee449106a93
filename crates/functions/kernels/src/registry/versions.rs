//! Functions that processes of an earlier release lack.
//!
//! A stored or shipped expression names its functions. During a rolling upgrade a statement may
//! therefore call only the functions that every process of the cluster has.

use cortex_shard_api::{SqlType, version::is_spoken_by_all};

use super::{ResolveError, ResolvedCall};

/// Rejects a call of a function since version 11 or later that a process of the cluster lacks.
pub(super) fn check(since: u32, call: ResolvedCall) -> Result<ResolvedCall, ResolveError> {
    match since.max(call.returns.since()) {
        version if version < 11 || is_spoken_by_all(version) => Ok(call),
        // Earlier releases have these functions, with the result type text.
        _ if call.returns == SqlType::PgLsn
            && matches!(call.arg_types[..], [] | [SqlType::Text]) =>
        {
            Ok(ResolvedCall { returns: SqlType::Text, ..call })
        }
        _ => Err(ResolveError::Undefined(format!(
            "function {} is not available until all processes of the cluster are upgraded",
            call.signature
        ))),
    }
}
