//! Scheduling state of an index: it is queued at most once, and one worker at a time processes it.

use std::sync::atomic::{AtomicU8, Ordering};

const IDLE: u8 = 0;
const QUEUED: u8 = 1;
const WORKING: u8 = 2;
/// There is more to do since the worker began.
const WOKEN: u8 = 3;

#[derive(Debug, Default)]
pub(super) struct Turn(AtomicU8);

impl Turn {
    fn step(&self, next: impl Fn(u8) -> u8) -> u8 {
        let step = |state| Some(next(state));
        self.0.try_update(Ordering::AcqRel, Ordering::Acquire, step).unwrap_or(IDLE)
    }

    /// Records new work. Returns true if the caller must queue the index.
    pub(super) fn wake(&self) -> bool {
        let before = self.step(|state| match state {
            IDLE => QUEUED,
            WORKING => WOKEN,
            other => other,
        });
        before == IDLE
    }

    /// A worker has taken it out of the queue.
    pub(super) fn begin(&self) {
        self.0.store(WORKING, Ordering::Release);
    }

    /// The worker is done. Whether the index is to be put into the queue again.
    pub(super) fn end(&self) -> bool {
        self.step(|state| if state == WOKEN { QUEUED } else { IDLE }) == WOKEN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakeup_during_work_is_not_lost() {
        let turn = Turn::default();
        assert!(turn.wake() && !turn.wake(), "queued once");
        turn.begin();
        assert!(!turn.wake(), "the worker has it");
        assert!(turn.end(), "and it comes again");
        turn.begin();
        assert!(!turn.end());
        assert!(turn.wake());
    }
}
