//! The keys of the rows that changed in a table and are not in its vector index yet.
//!
//! A search reads these rows directly from its own view. So its result is correct however far the
//! index lags, and the sequencer only appends a key for each change. Two kinds of rows are read
//! directly:
//!
//! ```text
//!  log index     10      20      30      40
//!  row a          *───────────────────────►    changed at 10, not indexed: readers from 10 on
//!  row b                  *───────*            changed at 20 and 30, indexed as of 30: readers from 20 to below 30
//! ```

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use cortex_shard_api::LogIndex;
use parking_lot::{Mutex, MutexGuard};

/// Maximum tracked keys, at about 100 bytes each. A larger burst of changes makes the index rescan
/// all rows. Tests use a small value.
const KEYS_MAX: usize = if cfg!(test) { 1_000 } else { 1 << 20 };

/// An idle index keeps room for this many keys.
const SPARE_KEYS: usize = 64;

/// A row that was written or deleted.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub at: LogIndex,
    pub key: Bytes,
}

/// The first and the last change of a row since it was indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub first: LogIndex,
    pub last: LogIndex,
}

/// Versions of a row that the index never had.
#[derive(Debug)]
struct Gap {
    key: Bytes,
    from: LogIndex,
    to: LogIndex,
}

/// Written by the sequencer, so that it never waits for readers of the other fields.
#[derive(Debug, Default)]
struct Inbox {
    changes: Vec<Change>,
    /// The last change that was not remembered.
    lost: Option<LogIndex>,
}

#[derive(Debug, Default)]
struct ChangedKeys {
    open: HashMap<Bytes, Span>,
    /// Keys of `open`, oldest first.
    order: VecDeque<Bytes>,
    gaps: Vec<Gap>,
    lost: Option<LogIndex>,
}

#[derive(Debug, Default)]
pub(super) struct Delta {
    /// Locked last, and for a moment.
    inbox: Mutex<Inbox>,
    known: Mutex<ChangedKeys>,
}

impl ChangedKeys {
    fn len(&self) -> usize {
        self.open.len() + self.gaps.len()
    }

    fn take_in(&mut self, Change { at, key }: Change) {
        if self.lost.is_some() || self.len() >= KEYS_MAX {
            *self = ChangedKeys { lost: Some(at), ..ChangedKeys::default() };
            return;
        }
        match self.open.get_mut(&key) {
            Some(span) => span.last = at,
            None => {
                self.order.push_back(key.clone());
                self.open.insert(key, Span { first: at, last: at });
            }
        }
    }
}

impl Delta {
    /// Called by the sequencer before the changes can be seen.
    pub(super) fn append(&self, changes: impl Iterator<Item = Change>) {
        let mut inbox = self.inbox.lock();
        for change in changes {
            if inbox.lost.is_none() && inbox.changes.len() < KEYS_MAX {
                inbox.changes.push(change);
            } else {
                *inbox = Inbox { lost: Some(change.at), ..Inbox::default() };
            }
        }
    }

    /// Like `append`, for changes whose keys are unknown.
    pub(super) fn lose(&self, at: LogIndex) {
        *self.inbox.lock() = Inbox { lost: Some(at), ..Inbox::default() };
    }

    /// Returns all changes so far.
    fn known(&self) -> MutexGuard<'_, ChangedKeys> {
        let mut known = self.known.lock();
        let Inbox { changes, lost } = std::mem::take(&mut *self.inbox.lock());
        changes.into_iter().for_each(|change| known.take_in(change));
        if lost.is_some() {
            *known = ChangedKeys { lost, ..ChangedKeys::default() };
        }
        known
    }

    /// Returns the last change that was dropped because of overflow. All earlier changes are
    /// unknown to the index.
    pub(super) fn lost(&self) -> Option<LogIndex> {
        self.known().lost
    }

    /// Returns the number of rows waiting to be indexed.
    pub(super) fn len(&self) -> usize {
        self.known().open.len()
    }

    /// Resumes tracking after changes were lost, and returns the last lost change. It first calls
    /// `give_up` to withdraw the index from searches, which would otherwise silently miss those
    /// changes.
    pub(super) fn recover(&self, give_up: impl FnOnce()) -> Option<LogIndex> {
        let mut known = self.known();
        let lost = known.lost;
        if lost.is_some() {
            give_up();
            *known = ChangedKeys::default();
        }
        lost
    }

    /// Frees the memory.
    pub(super) fn clear(&self) {
        *self.known() = ChangedKeys::default();
    }

    /// Returns the rows that a reader at log index `at` must read directly. Returns `None` if there
    /// are more than `n_max` or they are unknown.
    pub(super) fn unseen(&self, at: LogIndex, n_max: usize) -> Option<Vec<Bytes>> {
        let known = self.known();
        if known.lost.is_some() || known.len() > n_max {
            return None;
        }
        let open = known.open.iter().filter(|(_, span)| span.first <= at).map(|(key, _)| key);
        let gaps = known.gaps.iter().filter(|gap| gap.from <= at && at < gap.to);
        Some(open.chain(gaps.map(|gap| &gap.key)).cloned().collect())
    }

    /// Returns the next rows to index, all of whose changes are in the state as of `applied`. They
    /// stay in the delta until `taken` is called.
    pub(super) fn next(&self, applied: LogIndex, n_max: usize) -> Vec<(Bytes, Span)> {
        let known = &mut *self.known();
        let mut next = Vec::new();
        for _ in 0..known.order.len() {
            if next.len() == n_max {
                break;
            }
            let Some(key) = known.order.pop_front() else { break };
            match known.open.get(&key) {
                Some(span) if span.last <= applied => next.push((key, *span)),
                Some(_) => known.order.push_back(key),
                None => {}
            }
        }
        next
    }

    /// Requeues rows that `next` returned too early.
    pub(super) fn put_back(&self, rows: Vec<(Bytes, Span)>) {
        self.known().order.extend(rows.into_iter().map(|(key, _)| key));
    }

    /// Records that these rows are indexed as of their last change. `oldest` is the oldest reader.
    pub(super) fn taken(&self, rows: Vec<(Bytes, Span)>, oldest: LogIndex) {
        let known = &mut *self.known();
        if known.lost.is_some() {
            return;
        }
        for (key, taken) in rows {
            match known.open.get_mut(&key) {
                Some(span) if span.last > taken.last => {
                    // The row changed again. Its first new change is unknown, but not earlier than
                    // this.
                    span.first = LogIndex(taken.last.0 + 1);
                    known.order.push_back(key.clone());
                }
                Some(_) => {
                    known.open.remove(&key);
                }
                None => {}
            }
            if taken.first < taken.last && oldest < taken.last {
                known.gaps.push(Gap { key, from: taken.first, to: taken.last });
            }
        }
        known.gaps.retain(|gap| gap.to > oldest);
        // Every index would otherwise keep the memory of its largest burst of changes.
        let room = 2 * known.len() + SPARE_KEYS;
        if known.order.capacity().max(known.gaps.capacity()) > 2 * room {
            known.open.shrink_to(room);
            known.order.shrink_to(room);
            known.gaps.shrink_to(room);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    fn changes(of: &[(&'static str, u64)]) -> impl Iterator<Item = Change> {
        of.iter().map(|(name, at)| Change { at: LogIndex(*at), key: key(name) })
    }

    fn unseen(delta: &Delta, at: u64) -> Vec<Bytes> {
        let mut keys = delta.unseen(LogIndex(at), 100).expect("few");
        keys.sort();
        keys
    }

    #[test]
    fn reader_sees_earlier_changes_until_they_are_indexed() {
        let delta = Delta::default();
        delta.append(changes(&[("a", 10), ("b", 20), ("b", 30), ("c", 40)]));
        assert_eq!(unseen(&delta, 9), [] as [Bytes; 0]);
        assert_eq!(unseen(&delta, 25), [key("a"), key("b")]);
        let next = delta.next(LogIndex(35), 10);
        assert_eq!(next.len(), 2, "c is not in the state of that moment");
        assert_eq!(unseen(&delta, 35), [key("a"), key("b")], "not before they are taken");
        delta.append(changes(&[("a", 50)]));
        delta.taken(next, LogIndex(25));
        assert_eq!(unseen(&delta, 15), [key("a")], "it changed again, perhaps by now");
        assert_eq!(unseen(&delta, 25), [key("a"), key("b")], "b as of 20 was never taken in");
        assert_eq!(unseen(&delta, 30), [key("a")]);
        assert_eq!(unseen(&delta, 60), [key("a"), key("c")]);
        let next = delta.next(LogIndex(60), 10);
        delta.taken(next, LogIndex(60));
        assert_eq!((delta.len(), unseen(&delta, 25).len()), (0, 0));
    }

    #[test]
    fn indexed_burst_returns_its_memory() {
        let (delta, at) = (Delta::default(), LogIndex(1));
        delta.append((0..KEYS_MAX).map(|n| Change { at, key: n.to_string().into() }));
        while delta.len() > 0 {
            delta.taken(delta.next(at, 100), at);
        }
        let known = delta.known();
        assert!(known.open.capacity().max(known.order.capacity()) <= 4 * SPARE_KEYS);
    }

    #[test]
    fn overflow_of_changes_is_detected() {
        let delta = Delta::default();
        let many = |n: u64| {
            let key = |at: u64| Bytes::copy_from_slice(&at.to_be_bytes());
            (0..n).map(move |at| Change { at: LogIndex(at), key: key(at) })
        };
        delta.append(many(KEYS_MAX as u64));
        assert_eq!((delta.lost(), delta.len()), (None, KEYS_MAX));
        delta.append(many(5));
        assert_eq!((delta.lost(), delta.unseen(LogIndex(5), 100)), (Some(LogIndex(4)), None));
        let mut n_given_up = 0;
        assert_eq!(delta.recover(|| n_given_up += 1), Some(LogIndex(4)));
        assert_eq!(delta.recover(|| n_given_up += 1), None);
        assert_eq!((n_given_up, delta.unseen(LogIndex(5), 100)), (1, Some(Vec::new())));
    }
}
