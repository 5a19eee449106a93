//! The spans that follow a statement to its shards.
//!
//! A span names its trace and its parent in fields, because its parent may be in another process.
//! It is never entered: it lasts from its creation until it is dropped.

pub use cortex_limits::footprint::TraceIds;
use tracing::Span;

use crate::ShardId;

/// The `tracing` target of all spans.
pub const TARGET: &str = "traces";

/// Returns a random ID, which is never 0.
pub fn new_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// Counts a shard as used by the current statement, and returns the span of a request to it.
/// `sent` is the trace that came with a request from another process.
#[inline]
pub fn request_span(
    side: &'static str,
    request: &'static str,
    shard: ShardId,
    sent: Option<TraceIds>,
) -> Option<Span> {
    if shard == ShardId::TEMPORARY || shard == ShardId::META {
        return None;
    }
    let own = cortex_limits::footprint::use_shard(shard.0);
    Some(span(side, request, shard, sent.or(own)?))
}

#[cold]
fn span(
    side: &'static str,
    request: &'static str,
    shard: ShardId,
    (trace, parent): TraceIds,
) -> Span {
    tracing::info_span!(
        target: TARGET,
        "request",
        trace_id = %format_args!("{trace:032x}"),
        span_id = %format_args!("{:016x}", new_id()),
        parent_id = %format_args!("{parent:016x}"),
        name = request,
        side,
        shard = shard.0,
    )
}

/// Expands to the trace that a request of `shard_requests!` carries, given its name and arguments.
/// The outer option is `None` for requests that do not count as work of a statement.
#[macro_export]
macro_rules! sent_trace {
    (get $request:ident) => {
        Some($request.context.sent_trace())
    };
    (scan_rows $request:ident) => {
        Some($request.context.sent_trace())
    };
    (read_all $request:ident) => {
        Some($request.context.sent_trace())
    };
    (execute $request:ident) => {
        Some($request.context.sent_trace())
    };
    (run_program $request:ident) => {
        Some($request.context.sent_trace())
    };
    (delegate $request:ident) => {
        Some($request.context.sent_trace())
    };
    (nearest $request:ident) => {
        Some($request.context.sent_trace())
    };
    (lock_rows $request:ident) => {
        Some($request.context.sent_trace())
    };
    (write $request:ident) => {
        Some($request.context.sent_trace())
    };
    (lock_rows_of_tables $requests:ident) => {
        $requests.first().map(|it| it.context.sent_trace())
    };
    (write_all $requests:ident) => {
        $requests.first().map(|it| it.context.sent_trace())
    };
    (check_deferred $request:ident) => {
        Some($request.context.sent_trace())
    };
    (lock_table $context:ident $($_:ident)*) => {
        Some($context.sent_trace())
    };
    (build_index $context:ident $($_:ident)*) => {
        Some($context.sent_trace())
    };
    (rewrite_table $context:ident $($_:ident)*) => {
        Some($context.sent_trace())
    };
    (commit $_:ident) => {
        Some(None)
    };
    ($($_:ident)*) => {
        None
    };
}
