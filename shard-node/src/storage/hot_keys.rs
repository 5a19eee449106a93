//! Detects a memtable that consists mostly of keys that were inserted and deleted again.
//!
//! A memtable keeps a deleted key until it is flushed, and a scan visits all such keys. So a queue
//! with ten rows can be as slow as a table with a million. Such a memtable is flushed early.
//! Updates never trigger this: scans seek past old versions, and each flush leads to compactions.

/// Number of recent keys deleted before a flush is due. That costs a scan a few hundred
/// microseconds, and causes a few small flushes per second under the fastest writers.
const REWRITES_MAX: u32 = 4_000;

/// Number of remembered keys, each in the slot given by its checksum. A longer queue is a table
/// that is slow to scan anyway.
const PLACES: usize = 1 << 12;

/// The writes to one keyspace since its last flush.
pub(super) struct HotKeys {
    last: Box<[u32; PLACES]>,
    n_rewrites: u32,
}

impl Default for HotKeys {
    fn default() -> HotKeys {
        HotKeys { last: Box::new([0; PLACES]), n_rewrites: 0 }
    }
}

impl HotKeys {
    /// Records a write.
    pub fn note(&mut self, key: &[u8], is_delete: bool) {
        let checksum = crc32fast::hash(key);
        let last = &mut self.last[checksum as usize % PLACES];
        self.n_rewrites += u32::from(is_delete && *last == checksum);
        *last = checksum;
    }

    /// Returns true if a flush is due, and in that case resets the tracking.
    pub fn take_due(&mut self) -> bool {
        let is_due = self.n_rewrites >= REWRITES_MAX;
        if is_due {
            *self = HotKeys::default();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deletes_of_recent_keys_count() {
        let mut keys = HotKeys::default();
        (0..10 * REWRITES_MAX).for_each(|n| keys.note(&n.to_be_bytes(), n % 2 == 0));
        (0..=REWRITES_MAX).for_each(|_| keys.note(b"counter", false));
        assert!(!keys.take_due());
        // A queue of 100: each key comes and goes.
        let queue = (0..REWRITES_MAX / 4 * 5).flat_map(|n| [(n + 100, false), (n, true)]);
        queue.for_each(|(n, is_delete)| keys.note(&(n + (1 << 30)).to_be_bytes(), is_delete));
        assert!(keys.take_due() && !keys.take_due());
    }
}
