//! The keys, without values, that changed in a segment's range since the segment was built.

use bytes::Bytes;
use cortex_shard_api::LogIndex;

use super::segment::SEGMENT_ROWS;

/// Keys that are noted. When more have changed, reading all rows in order is quicker.
const NOTED_MAX: usize = SEGMENT_ROWS / 8;

/// Entries of the log, any of which may have made a change. Readers from the first on lack it, and
/// only a segment as of the last has all of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    first: LogIndex,
    last: LogIndex,
}

impl Span {
    pub(super) fn at(entry: LogIndex) -> Span {
        Span { first: entry, last: entry }
    }

    /// What the state `as_of` lacks of it.
    pub(super) fn behind(self, as_of: LogIndex) -> Option<Span> {
        let first = self.first.max(LogIndex(as_of.0 + 1));
        (first <= self.last).then_some(Span { first, ..self })
    }

    fn union(self, other: Span) -> Span {
        Span { first: self.first.min(other.first), last: self.last.max(other.last) }
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Delta {
    noted: Vec<(Bytes, Span)>,
    /// When keys have changed that are not noted.
    unnoted: Option<Span>,
}

impl Delta {
    pub(super) fn note(&mut self, key: Bytes, span: Span) {
        if self.unnoted.is_none() && self.make_room() {
            self.noted.push((key, span));
        } else {
            self.note_any(span);
        }
    }

    /// Any of the keys may have changed.
    pub(super) fn note_any(&mut self, span: Span) {
        self.unnoted = Some(self.unnoted.map_or(span, |known| known.union(span)));
    }

    /// A key that changes again and again takes one place. False if too many have changed.
    fn make_room(&mut self) -> bool {
        if self.noted.len() < 2 * NOTED_MAX {
            return true;
        }
        self.noted.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        self.noted.dedup_by(|(key, span), (kept_key, kept)| {
            let is_same = key == kept_key;
            if is_same {
                *kept = kept.union(*span);
            }
            is_same
        });
        self.noted.len() < NOTED_MAX
    }

    /// The keys that a reader of the state `as_of` may see otherwise, ascending; `None`: any.
    pub(super) fn keys(&self, as_of: LogIndex) -> Option<Vec<Bytes>> {
        if self.unnoted.is_some_and(|span| span.first <= as_of) {
            return None;
        }
        let seen = self.noted.iter().filter(|(_, span)| span.first <= as_of);
        let mut keys: Vec<Bytes> = seen.map(|(key, _)| key.clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        Some(keys)
    }

    /// Whether a reader of the state `as_of` sees none of it.
    pub(super) fn is_later_than(&self, as_of: LogIndex) -> bool {
        self.noted.iter().map(|(_, span)| span).chain(&self.unnoted).all(|span| span.first > as_of)
    }

    /// At most so many keys have changed; `None`: any number.
    pub(super) fn n_keys(&self) -> Option<usize> {
        self.unnoted.is_none().then_some(self.noted.len())
    }

    /// Keys with their entries, and the entries of all others.
    pub(super) fn into_parts(self) -> (Vec<(Bytes, Span)>, Option<Span>) {
        (self.noted, self.unnoted)
    }
}
