//! The wall clock for stored timestamps, and the timeout of status requests.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long a view or a report waits for a shard or the meta process. A running process answers
/// immediately.
pub const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// Microseconds since 1970-01-01 UTC.
pub fn now_micros() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
}
