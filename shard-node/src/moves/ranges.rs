//! The rows that a move covers: key ranges, or the slots of a table whose keys omit them.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    descriptor::SLOTS,
    ids::Slot,
    key::{prefix_end, slot_of_row, slot_prefix, storage_prefix},
    moves::TableRanges,
};

use crate::storage::{KeyRange, Keyspace, StorageSnapshot, after, storage_error};

/// A visit pauses after this many bytes of rows that stay.
const PASSED_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };

/// After so many rows of one shard key that stays, a seek passes its other rows.
const PASSED_ROWS_MAX: usize = 16;

/// A part of one table.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub start: Bytes,
    pub end: Bytes,
    pub table: Arc<TableDescriptor>,
    /// For each slot, whether it moves. `None` if all rows from `start` to `end` do.
    slots: Option<Box<[bool]>>,
    shard: ShardId,
}

impl Span {
    pub(crate) fn keys(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: Some(self.end.clone()) }
    }

    /// If the row with this key stays, returns a prefix of the key under which all rows do.
    pub(crate) fn staying<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let slots = self.slots.as_ref()?;
        let (slot, prefix) = slot_of_row(&self.table, key);
        (!slots[usize::from(slot.0)]).then_some(prefix)
    }

    /// Visits the moving rows of a range, until the visitor breaks or many other rows were read.
    /// Returns the key at which to continue, or `None` at the end.
    pub(super) fn visit(
        &self,
        snapshot: &dyn StorageSnapshot,
        KeyRange { start, end }: KeyRange,
        mut visitor: impl FnMut(Bytes, Bytes) -> Result<ControlFlow<()>, ShardError>,
    ) -> Result<Option<Bytes>, ShardError> {
        let from =
            |start| snapshot.range(Keyspace::Rows, KeyRange { start, end: end.clone() }, false);
        let (mut entries, mut passed_bytes) = (from(start), 0);
        let (mut shard_key, mut n_passed) = (Vec::new(), 0);
        while let Some(entry) = entries.next() {
            let (key, stored) = entry.map_err(|error| storage_error(self.shard, error))?;
            let pauses = match self.staying(&key) {
                None => visitor(key.clone(), stored)?.is_break(),
                Some(prefix) => {
                    n_passed = if prefix == shard_key { n_passed + 1 } else { 1 };
                    prefix.clone_into(&mut shard_key);
                    if n_passed == PASSED_ROWS_MAX
                        && let Some(next) = prefix_end(prefix)
                    {
                        entries = from(next);
                    }
                    passed_bytes += key.len() + stored.len();
                    passed_bytes >= PASSED_BYTES_MAX
                }
            };
            if pauses {
                return Ok(
                    Some(after(&key)).filter(|next| end.as_ref().is_none_or(|end| next < end))
                );
            }
        }
        Ok(None)
    }

    /// Like `visit`, without pauses.
    pub(super) fn visit_all(
        &self,
        snapshot: &dyn StorageSnapshot,
        mut range: KeyRange,
        mut visitor: impl FnMut(Bytes, Bytes) -> Result<(), ShardError>,
    ) -> Result<(), ShardError> {
        let mut visitor = |key, stored| visitor(key, stored).map(ControlFlow::Continue);
        while let Some(next) = self.visit(snapshot, range.clone(), &mut visitor)? {
            range.start = next;
        }
        Ok(())
    }
}

/// The ranges of a request, in key order.
#[derive(Clone, Debug)]
pub(crate) struct Ranges {
    requested: Vec<(Bytes, Bytes)>,
    spans: Vec<Span>,
}

impl Ranges {
    /// Errors: ranges outside of their table, empty, or overlapping.
    pub(crate) fn new(shard: ShardId, tables: &[TableRanges]) -> Result<Ranges, ShardError> {
        let refuse = |what: &str| ShardError::Internal { shard, what: what.to_owned() };
        let mut requested: Vec<_> = tables.iter().flat_map(|it| it.ranges.clone()).collect();
        requested.sort();
        let mut all = Ranges { requested, spans: Vec::new() };
        for TableRanges { table, ranges } in tables.iter().filter(|it| !it.ranges.is_empty()) {
            let KeyRange { start: first, end: last } =
                KeyRange::prefix(&storage_prefix(table.storage));
            let is_valid = |(start, end): &(Bytes, Bytes)| {
                *start >= first && start < end && last.as_ref().is_none_or(|last| end <= last)
            };
            if !ranges.iter().all(is_valid) {
                return Err(refuse("a moving range is empty or not in its table"));
            }
            let span =
                |(start, end), slots| Span { start, end, table: table.clone(), slots, shard };
            if table.omits_slot {
                let prefix = |slot| slot_prefix(table.storage, Slot(slot));
                let slots =
                    (0..SLOTS).map(|slot| all.overlaps(&prefix(slot), &prefix(slot + 1))).collect();
                let last = last.ok_or_else(|| refuse("storage IDs are exhausted"))?;
                all.spans.push(span((first, last), Some(slots)));
            } else {
                all.spans.extend(ranges.iter().map(|range| span(range.clone(), None)));
            }
        }
        all.spans.sort_by(|a, b| a.start.cmp(&b.start));
        if all.requested.windows(2).any(|pair| pair[0].1 > pair[1].0)
            || all.spans.windows(2).any(|pair| pair[0].end > pair[1].start)
        {
            return Err(refuse("moving ranges overlap"));
        }
        Ok(all)
    }

    /// Returns the span of a row that moves.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&Span> {
        self.from(key).next().filter(|span| span.start[..] <= *key && span.staying(key).is_none())
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.find(key).is_some()
    }

    /// Compares with a range of another request.
    pub(super) fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let first = self.requested.partition_point(|range| range.1[..] <= *start);
        self.requested.get(first).is_some_and(|range| range.0[..] < *end)
    }

    /// Returns the spans from the first one that ends after a key.
    pub(super) fn from(&self, key: &[u8]) -> std::slice::Iter<'_, Span> {
        self.spans[self.spans.partition_point(|span| span.end[..] <= *key)..].iter()
    }

    pub(crate) fn spans(&self) -> &[Span] {
        &self.spans
    }
}
