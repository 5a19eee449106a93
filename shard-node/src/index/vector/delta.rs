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

/// Keys that are remembered; some 100 bytes each. Whoever changes more at a time makes the index look at all rows again. Tests do so
/// soon.
const KEYS_MAX: usize = if cfg!(test) { 1_000 } else { 1 << 20 };

/// A row that was written or deleted.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub at: LogIndex,
    pub key: Bytes,
}

/// The first and the last change of a row since the index took it in.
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

/// Written by the sequencer, which waits for nobody who looks through the rest.
#[derive(Debug, Default)]
struct Inbox {
    changes: Vec<Change>,
    /// The last change that was not remembered.
    lost: Option<LogIndex>,
}

#[derive(Debug, Default)]
struct Known {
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
    known: Mutex<Known>,
}

impl Known {
    fn len(&self) -> usize {
        self.open.len() + self.gaps.len()
    }

    fn take_in(&mut self, Change { at, key }: Change) {
        if self.lost.is_some() || self.len() >= KEYS_MAX {
            *self = Known { lost: Some(at), ..Known::default() };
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

    /// Everything up to now.
    fn known(&self) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        let Inbox { changes, lost } = std::mem::take(&mut *self.inbox.lock());
        changes.into_iter().for_each(|change| known.take_in(change));
        if lost.is_some() {
            *known = Known { lost, ..Known::default() };
        }
        known
    }

    /// The last change that was not remembered, if there were too many: the index knows nothing of what came before.
    pub(super) fn lost(&self) -> Option<LogIndex> {
        self.known().lost
    }

    /// Rows to be taken in.
    pub(super) fn len(&self) -> usize {
        self.known().open.len()
    }

    /// Begins to remember again if changes were lost; the last that was. First `give_up` takes away what searches would use: with
    /// it they would miss those changes, and nothing would tell them.
    pub(super) fn recover(&self, give_up: impl FnOnce()) -> Option<LogIndex> {
        let mut known = self.known();
        let lost = known.lost;
        if lost.is_some() {
            give_up();
            *known = Known::default();
        }
        lost
    }

    /// Gives up the memory.
    pub(super) fn clear(&self) {
        *self.known() = Known::default();
    }

    /// Rows that a reader at log index `at` looks at itself. `None`: more than `n_max`, or nobody knows.
    pub(super) fn unseen(&self, at: LogIndex, n_max: usize) -> Option<Vec<Bytes>> {
        let known = self.known();
        if known.lost.is_some() || known.len() > n_max {
            return None;
        }
        let open = known.open.iter().filter(|(_, span)| span.first <= at).map(|(key, _)| key);
        let gaps = known.gaps.iter().filter(|gap| gap.from <= at && at < gap.to);
        Some(open.chain(gaps.map(|gap| &gap.key)).cloned().collect())
    }

    /// The next rows to take in, all of whose changes are in the state as of `applied`. They stay here until they are `taken`.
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

    /// `next` gave them away too early.
    pub(super) fn put_back(&self, rows: Vec<(Bytes, Span)>) {
        self.known().order.extend(rows.into_iter().map(|(key, _)| key));
    }

    /// The index has these rows as of their last change. `oldest` is the oldest reader there is.
    pub(super) fn taken(&self, rows: Vec<(Bytes, Span)>, oldest: LogIndex) {
        let known = &mut *self.known();
        if known.lost.is_some() {
            return;
        }
        for (key, taken) in rows {
            match known.open.get_mut(&key) {
                Some(span) if span.last > taken.last => {
                    // It changed again: when for the first time is not known, but not before this.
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
    fn a_reader_looks_at_what_changed_before_it_until_the_index_has_it() {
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
    fn more_changes_than_are_remembered_are_known_to_be_lost() {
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
