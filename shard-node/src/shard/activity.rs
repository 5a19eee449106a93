//! Finds the age of the work that a switchover would abort.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use cortex_shard_api::ShardError;
use parking_lot::Mutex;

use super::gate::Admitted;

/// The start times of the open snapshots and fragments, oldest first.
#[derive(Default)]
pub(super) struct Readers(Mutex<Vec<Weak<Instant>>>);

impl Readers {
    /// Registers a reader until the result is dropped.
    pub fn begin(&self) -> Arc<Instant> {
        let (begun, mut all) = (Arc::new(Instant::now()), self.0.lock());
        if all.len() == all.capacity() {
            all.retain(|it| it.strong_count() > 0);
            // The free space spreads the cost of this pass.
            let n_open = all.len();
            all.reserve(n_open);
        }
        all.push(Arc::downgrade(&begun));
        begun
    }
}

impl Admitted<'_> {
    pub(super) async fn longest_activity(&self) -> Result<Duration, ShardError> {
        let reader = self.readers.0.lock().iter().find_map(|it| Some(*it.upgrade()?));
        let oldest = self.transactions.lock().values().map(|it| it.begun).chain(reader).min();
        Ok(oldest.map_or(Duration::ZERO, |it| it.elapsed()))
    }
}
