//! Tracks the rows without a vector. They sort last, so a search with too few results must scan
//! for them. Applications often insert rows first and compute their embeddings later.

use std::collections::HashSet;

use cortex_shard_api::LogIndex;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// With more, the index assumes such rows until it is loaded or built again.
const ROWS_MAX: usize = 200_000;

#[derive(Default)]
pub(super) struct NullVectors(Mutex<State>);

#[derive(Default)]
struct State {
    /// The hashes of the row keys.
    rows: HashSet<u64>,
    /// Readers before this log index may see further rows.
    known_from: u64,
}

impl NullVectors {
    pub fn add(&self, key: &[u8]) {
        let mut state = self.0.lock();
        if state.rows.len() == ROWS_MAX {
            *state = State { rows: HashSet::new(), known_from: u64::MAX };
        } else if state.known_from < u64::MAX {
            state.rows.insert(xxh3_64(key));
        }
    }

    /// Notes that a row has a vector or is gone, from a log index on.
    pub fn remove(&self, key: &[u8], at: LogIndex) {
        let mut state = self.0.lock();
        if state.rows.remove(&xxh3_64(key)) {
            state.known_from = state.known_from.max(at.0);
        }
    }

    pub fn may_exist_at(&self, at: LogIndex) -> bool {
        let state = self.0.lock();
        !state.rows.is_empty() || at.0 < state.known_from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readers_after_the_last_removal_see_no_rows() {
        let rows = NullVectors::default();
        for key in [b"a", b"b", b"a"] {
            rows.add(key);
        }
        rows.remove(b"a", LogIndex(7));
        assert!(rows.may_exist_at(LogIndex(9)));
        rows.remove(b"b", LogIndex(5));
        assert!(rows.may_exist_at(LogIndex(6)) && !rows.may_exist_at(LogIndex(7)));
        (0..=ROWS_MAX).for_each(|n| rows.add(&n.to_le_bytes()));
        assert!(rows.may_exist_at(LogIndex(9)));
    }
}
