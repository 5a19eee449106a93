//! The memory limit for vector indexes: the process as a whole leaves part of the machine's memory
//! to other programs.

use cortex_limits::process;
use cortex_shard_api::ShardError;
use parking_lot::{Condvar, Mutex};

/// Vector indexes grow until the process uses this percentage of the total memory.
const PERCENT_MAX: usize = 80;

/// A saved index loads up to this percentage. The margin lets an index that grew to `PERCENT_MAX`
/// load again, although the log replay has used memory too.
const LOAD_PERCENT_MAX: usize = 90;

/// Bytes of the indexes that the shards of this process are loading.
static LOADING: Mutex<usize> = Mutex::new(0);
static LOAD_ENDED: Condvar = Condvar::new();

/// Memory that other loads must leave free until this value is dropped.
pub(super) struct Reservation(usize);

impl Drop for Reservation {
    fn drop(&mut self) {
        *LOADING.lock() -= self.0;
        LOAD_ENDED.notify_all();
    }
}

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

    /// Reserves the memory of a saved index, or fails before any of it is allocated.
    pub(super) fn reserve_for_load(&self, bytes: usize) -> Result<Reservation, ShardError> {
        let mut loading = LOADING.lock();
        while let Err(error) = check_against(loading.saturating_add(bytes), LOAD_PERCENT_MAX) {
            if *loading == 0 {
                return Err(error);
            }
            // A running load counts twice: as reserved, and in part as resident.
            LOAD_ENDED.wait(&mut loading);
        }
        *loading += bytes;
        Ok(Reservation(bytes))
    }
}

fn check(more: usize) -> Result<(), ShardError> {
    check_against(more, PERCENT_MAX)
}

/// Shrinks caches if necessary. Succeeds if the system does not report its memory.
fn check_against(more: usize, percent: usize) -> Result<(), ShardError> {
    let Some(total) = process::limit() else { return Ok(()) };
    if process::fits(more, percent) {
        return Ok(());
    }
    let what = "memory of the process, vector indexes included,".to_owned();
    let limit = format!("{percent} percent of {} MiB", total >> 20);
    Err(ShardError::LimitExceeded { what, limit })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn reservation_beyond_the_limit_is_rejected() {
        check(0).expect("a test is small");
        check(usize::MAX / 2).expect_err("nobody has so much");
    }

    #[test]
    fn load_beyond_the_limit_is_rejected_and_reserves_nothing() {
        assert!(Memory::default().reserve_for_load(usize::MAX / 2).is_err());
        assert!(Memory::default().reserve_for_load(1 << 20).is_ok());
    }
}
