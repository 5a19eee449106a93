//! The hybrid logical clock of this process (docs/adr/0054).
//!
//! Every message between processes carries the clock, so a cause has a lower stamp than its effect.
//! The clock starts with the first stamp. Without a log hold there is none, and nothing is sent.

use std::{
    sync::atomic::{AtomicI64, Ordering::SeqCst},
    time::UNIX_EPOCH,
};

/// Microseconds since 1970 by the fastest clock that has reached the process, or 0 for none.
pub type Stamp = i64;

/// Operators are warned of stamps that are this far ahead. Synchronized clocks differ by far less.
pub const SKEW_SECONDS_MAX: i64 = 5;

static LATEST: AtomicI64 = AtomicI64::new(0);

/// True if a shard of the cluster has stamped its log since this process or a peer started.
pub fn is_started() -> bool {
    LATEST.load(SeqCst) > 0
}

/// Makes all later stamps higher than this one.
pub fn observe(stamp: Stamp) {
    LATEST.fetch_max(stamp, SeqCst);
}

fn observe_wall_clock() {
    observe(UNIX_EPOCH.elapsed().map_or(0, |it| it.as_micros() as Stamp));
}

/// Returns the value for a message. With the wall clock in it, a commit's stamp is above every
/// earlier `now()` of its gateway.
pub fn current() -> Stamp {
    if is_started() {
        observe_wall_clock();
    }
    LATEST.load(SeqCst)
}

/// Returns a new stamp, and starts the clock.
pub fn tick() -> Stamp {
    observe_wall_clock();
    LATEST.fetch_add(1, SeqCst).saturating_add(1)
}
