//! Tracks the rows without a vector. They sort last, so a search with too few results must scan
//! if one of them may match.
//!
//! Applications often insert rows first and compute their embeddings later.

use std::collections::HashSet;

use bytes::Bytes;
use cortex_shard_api::LogIndex;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// With more, the index assumes such rows until it is loaded or built again.
const ROWS_MAX: usize = 200_000;

/// Up to this many rows are tested one by one.
const KEYS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct NullVectors(Mutex<State>);

#[derive(Default)]
struct State {
    /// The hashes of the row keys.
    rows: HashSet<u64>,
    /// The keys of some of these rows.
    keys: HashSet<Bytes>,
    /// Readers before this log index may see further rows.
    known_from: u64,
}

impl NullVectors {
    pub fn add(&self, key: &[u8]) {
        let mut state = self.0.lock();
        if state.rows.len() == ROWS_MAX {
            *state = State { known_from: u64::MAX, ..State::default() };
        } else if state.known_from < u64::MAX {
            state.rows.insert(xxh3_64(key));
            if state.keys.len() < KEYS_MAX {
                state.keys.insert(Bytes::copy_from_slice(key));
            }
        }
    }

    /// Notes that a row has a vector or is gone, from a log index on.
    pub fn remove(&self, key: &[u8], at: LogIndex) {
        let mut state = self.0.lock();
        if state.rows.remove(&xxh3_64(key)) {
            state.keys.remove(key);
            state.known_from = state.known_from.max(at.0);
        }
    }

    /// Returns the keys of all such rows that a reader may see, if they are known.
    pub fn keys_at(&self, at: LogIndex) -> Option<Vec<Bytes>> {
        let state = self.0.lock();
        let are_known = state.keys.len() == state.rows.len() && at.0 >= state.known_from;
        are_known.then(|| state.keys.iter().cloned().collect())
    }

    pub fn n_keys(&self) -> usize {
        self.0.lock().keys.len()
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
        assert_eq!([6, 7].map(|at| rows.keys_at(LogIndex(at))), [None, Some(vec!["b".into()])]);
        rows.remove(b"b", LogIndex(5));
        assert!(rows.may_exist_at(LogIndex(6)) && !rows.may_exist_at(LogIndex(7)));
        (0..=KEYS_MAX).for_each(|n| rows.add(&n.to_le_bytes()));
        assert_eq!(rows.keys_at(LogIndex(9)), None);
        (0..=ROWS_MAX).for_each(|n| rows.add(&n.to_le_bytes()));
        assert!(rows.may_exist_at(LogIndex(9)));
    }
}
