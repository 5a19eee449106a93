//! The shards that a statement has used, and its trace, as seen by all of its tasks.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::scope;

/// Shard IDs are counted modulo 64 times this number.
const N_WORDS: usize = 4;

/// The trace of a statement and the ID of the statement's span in it.
pub type TraceIds = (u128, u64);

/// Part of a `Monitor`. The session resets it when a statement begins.
#[derive(Debug, Default)]
pub struct Footprint {
    shards: [AtomicU64; N_WORDS],
    /// The halves of the trace ID, then the span ID. The span ID is 0 without a trace.
    trace: [AtomicU64; 3],
}

impl Footprint {
    pub fn begin(&self, trace: Option<TraceIds>) {
        let (trace, span) = trace.unwrap_or_default();
        self.shards.iter().for_each(|word| word.store(0, Ordering::Relaxed));
        for (word, value) in self.trace.iter().zip([(trace >> 64) as u64, trace as u64, span]) {
            word.store(value, Ordering::Relaxed);
        }
    }

    /// Returns the number of distinct shards that have received a request.
    pub fn n_shards(&self) -> u32 {
        self.shards
            .iter()
            .map(|word| word.load(Ordering::Relaxed))
            .filter(|it| *it != 0)
            .map(u64::count_ones)
            .sum()
    }

    fn trace(&self) -> Option<TraceIds> {
        let word = |index: usize| self.trace[index].load(Ordering::Relaxed);
        (word(2) != 0).then(|| (u128::from(word(0)) << 64 | u128::from(word(1)), word(2)))
    }
}

/// Records that the current statement uses a shard, and returns the statement's trace.
pub fn use_shard(shard: u32) -> Option<TraceIds> {
    scope::with_current(|monitor| {
        let (word, bit) =
            (&monitor.footprint.shards[shard as usize / 64 % N_WORDS], 1 << (shard % 64));
        if word.load(Ordering::Relaxed) & bit == 0 {
            word.fetch_or(bit, Ordering::Relaxed);
        }
        monitor.footprint.trace()
    })?
}

/// Returns the trace of the current statement.
pub fn current_trace() -> Option<TraceIds> {
    scope::with_current(|monitor| monitor.footprint.trace())?
}
