//! The clock for leases and election timeouts.
//!
//! A leader's lease and a follower's silence are durations, each measured on the clock of its own
//! process. Clocks are never compared; they must only run at about the same rate. Tests advance
//! them manually.

#[cfg(test)]
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use std::time::{Duration, Instant};

/// A monotonic clock. Clones share the same time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clock {
    #[cfg(test)]
    moved: Option<Moved>,
}

/// A clock that advances only manually.
#[cfg(test)]
#[derive(Clone, Debug)]
struct Moved {
    begun: Instant,
    micros: Arc<AtomicU64>,
}

impl Clock {
    pub(crate) fn now(&self) -> Instant {
        #[cfg(test)]
        if let Some(moved) = &self.moved {
            return moved.begun + Duration::from_micros(moved.micros.load(Ordering::Acquire));
        }
        Instant::now()
    }

    pub(crate) fn since(&self, earlier: Instant) -> Duration {
        self.now().saturating_duration_since(earlier)
    }
}

#[cfg(test)]
impl Clock {
    pub(crate) fn by_hand() -> Clock {
        Clock { moved: Some(Moved { begun: Instant::now(), micros: Arc::default() }) }
    }

    pub(crate) fn advance(&self, time: Duration) {
        let moved = self.moved.as_ref().expect("a clock that is moved by hand");
        moved.micros.fetch_add(time.as_micros() as u64, Ordering::AcqRel);
    }
}
