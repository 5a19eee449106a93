//! The keys, without values, that changed in a segment's range since the segment was built.

use bytes::Bytes;
use cortex_shard_api::LogIndex;

use super::segment::SEGMENT_ROWS;

/// Maximum tracked keys. If more have changed, reading all rows in order is faster.
const NOTED_MAX: usize = SEGMENT_ROWS / 8;

/// A range of log entries, any of which may have made a change. Readers from the first entry on may
/// see it, and only a segment as of the last entry has all of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    first: LogIndex,
    last: LogIndex,
}

impl Span {
    pub(super) fn at(entry: LogIndex) -> Span {
        Span { first: entry, last: entry }
    }

    /// Returns the part of the span that the state `as_of` lacks.
    pub(super) fn behind(self, as_of: LogIndex) -> Option<Span> {
        let first = self.first.max(LogIndex(as_of.0 + 1));
        (first <= self.last).then_some(Span { first, ..self })
    }

    fn union(self, other: Span) -> Span {
        Span { first: self.first.min(other.first), last: self.last.max(other.last) }
    }
}

/// The changed keys of one segment.
#[derive(Default)]
pub(super) struct Delta {
    noted: Vec<(Bytes, Span)>,
    /// The span of changes whose keys are not tracked.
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

    /// Deduplicates repeatedly changed keys. Returns false if too many keys have changed.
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

    /// Returns the keys that may differ for a reader of the state `as_of`, ascending. `None` means
    /// any key.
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

    /// Returns true if a reader of the state `as_of` sees none of the changes.
    pub(super) fn is_later_than(&self, as_of: LogIndex) -> bool {
        self.noted.iter().map(|(_, span)| span).chain(&self.unnoted).all(|span| span.first > as_of)
    }

    /// Returns an upper bound on the number of changed keys, or `None` if it is unknown.
    pub(super) fn n_keys(&self) -> Option<usize> {
        self.unnoted.is_none().then_some(self.noted.len())
    }

    /// Keys with their entries, and the entries of all others.
    pub(super) fn into_parts(self) -> (Vec<(Bytes, Span)>, Option<Span>) {
        (self.noted, self.unnoted)
    }
}
