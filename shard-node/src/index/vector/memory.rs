//! The memory limit for vector indexes: the process as a whole leaves part of the machine's memory
//! to other programs.

use cortex_limits::{machine, process};
use cortex_shard_api::ShardError;

/// Vector indexes grow until the process uses this percentage of the total memory.
const PERCENT_MAX: usize = 80;

/// The memory check that a shard's indexes run before they grow.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Simulates exhausted memory.
    #[cfg(test)]
    pub is_full: std::sync::atomic::AtomicBool,
}

impl Memory {
    /// Fails if `more` additional bytes would put the process over the limit.
    pub(super) fn check(&self, more: usize) -> Result<(), ShardError> {
        #[cfg(test)]
        if self.is_full.load(std::sync::atomic::Ordering::Relaxed) {
            return check(usize::MAX / 2);
        }
        check(more)
    }
}

/// Succeeds if the system does not report its memory.
fn check(more: usize) -> Result<(), ShardError> {
    let (Some(used), Some(total)) = (machine::resident(), process::limit()) else {
        return Ok(());
    };
    if used.saturating_add(more) <= total / 100 * PERCENT_MAX {
        return Ok(());
    }
    let what = "memory of the process, vector indexes included,".to_owned();
    let limit = format!("{PERCENT_MAX} percent of {} MiB", total >> 20);
    Err(ShardError::LimitExceeded { what, limit })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn more_than_there_is_is_refused() {
        check(0).expect("a test is small");
        check(usize::MAX / 2).expect_err("nobody has so much");
    }
}
