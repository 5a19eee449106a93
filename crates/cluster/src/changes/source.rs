//! A stream's view of one shard: its unmerged transactions, and the positions that a slot can store.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    changes::{ChangeCursor, Relation},
    hybrid_clock::Stamp,
    ids::Lsn,
};

use super::events::CatalogEvent;

/// A shard with so many buffered bytes is not read.
const BUFFERED_BYTES_MAX: usize = 512 << 10;

/// Positions that wait for the client's confirmation. Beyond that, a restart only reads more.
const UNCONFIRMED_MAX: usize = 4096;

/// Without changes, a position is stored after this much log. An idle cluster then writes nothing.
const SAVED_STEP_BYTES: u64 = 64 << 10;

pub(super) fn is_worth_saving(old: &ChangeCursor, new: &ChangeCursor) -> bool {
    new.n_bytes != old.n_bytes || new.held.lsn.0 >= old.held.lsn.0 + SAVED_STEP_BYTES
}

/// A transaction of the meta shard, or a part of a data shard's.
#[derive(Debug)]
pub(super) struct Part {
    pub stamp: Stamp,
    /// The size of the whole transaction.
    pub n_bytes: u64,
    pub body: Body,
    /// The cursor after this part, if an answer has ended there with a whole transaction.
    pub next: Option<ChangeCursor>,
}

#[derive(Debug)]
pub(super) enum Body {
    Rows { relations: Vec<Arc<Relation>>, records: Bytes },
    Catalog(CatalogEvent),
}

impl Part {
    fn memory(&self) -> usize {
        size_of::<Part>()
            + if let Body::Rows { records, .. } = &self.body { records.len() } else { 0 }
    }
}

#[derive(Debug, Default)]
pub(super) struct Source {
    /// The position after the buffered parts.
    pub cursor: ChangeCursor,
    pub has_more: bool,
    parts: VecDeque<Part>,
    n_bytes: usize,
    /// The newest position before which all parts are taken, until `note_passed`.
    passed: Option<ChangeCursor>,
    /// Each position with the LSN that the client must confirm before the slot can store it.
    unconfirmed: VecDeque<(Lsn, ChangeCursor)>,
    pub confirmed: ChangeCursor,
    /// The position in the slot's record, and in the shard's log hold.
    pub saved: ChangeCursor,
    pub held: ChangeCursor,
}

impl Source {
    pub(super) fn at(cursor: ChangeCursor) -> Source {
        Source { cursor, confirmed: cursor, saved: cursor, ..Source::default() }
    }

    pub(super) fn has_room(&self) -> bool {
        self.n_bytes < BUFFERED_BYTES_MAX
    }

    pub(super) fn parts(&self) -> &VecDeque<Part> {
        &self.parts
    }

    /// Returns a stamp that no unmerged transaction of the shard is below.
    pub(super) fn lowest_stamp(&self) -> Stamp {
        self.parts.front().map_or(self.cursor.stamp, |it| it.stamp)
    }

    pub(super) fn add(&mut self, parts: Vec<Part>, next: ChangeCursor, has_more: bool) {
        self.n_bytes += parts.iter().map(Part::memory).sum::<usize>();
        self.parts.extend(parts);
        (self.cursor, self.has_more) = (next, has_more);
        if next.log.part.is_none() {
            *self.parts.back_mut().map_or(&mut self.passed, |it| &mut it.next) = Some(next);
        }
    }

    pub(super) fn take(&mut self) -> Option<Part> {
        let part = self.parts.pop_front()?;
        self.n_bytes -= part.memory();
        self.passed = part.next.or(self.passed);
        Some(part)
    }

    /// Records that the taken parts are merged, up to `lsn`.
    pub(super) fn note_passed(&mut self, lsn: Lsn) {
        let Some(cursor) = self.passed.take() else { return };
        let is_full = self.unconfirmed.len() >= UNCONFIRMED_MAX;
        self.unconfirmed.pop_back_if(|it| is_full || it.0 == lsn);
        self.unconfirmed.push_back((lsn, cursor));
    }

    pub(super) fn confirm(&mut self, lsn: Lsn) {
        while let Some((_, cursor)) = self.unconfirmed.pop_front_if(|it| it.0 <= lsn) {
            self.confirmed = cursor;
        }
    }
}
