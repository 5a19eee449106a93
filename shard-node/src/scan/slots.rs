//! Reads a hash table in the order of its primary key, by merging the shard's slots.

use std::{cmp::Ordering, collections::BinaryHeap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor, client::StoredRow, descriptor::Placement, ids::Slot, key,
};

use super::{Rows, by_key};
use crate::{storage::KeyRange, txn::snapshot::ReadView};

/// With fewer rows in the shard, sorting all of them is cheaper than a seek in each slot.
const SORTED_ROWS_MAX: usize = 512;

/// The next row of one slot. The greatest head is the next row of the merge.
struct Head {
    row: StoredRow,
    rest: Rows,
    /// Length of the storage and the slot in the row key.
    header: usize,
    reverse: bool,
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        let order = self.row.key[self.header..].cmp(&other.row.key[self.header..]);
        if self.reverse { order } else { order.reverse() }
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

/// Answers `Access::AcrossSlots`.
pub(super) fn merge(
    view: &ReadView,
    table: &Arc<TableDescriptor>,
    ranges: &[(Bytes, Bytes)],
    reverse: bool,
    shard: ShardId,
) -> Result<Rows, ShardError> {
    let Placement::Hash { map, .. } = &table.placement else {
        let what = format!("table {} has no slots", table.qualified_name());
        return Err(ShardError::Internal { shard, what });
    };
    if let Some(rows) = sort_small_table(view, table, ranges, reverse, shard)? {
        return Ok(Box::new(rows.into_iter().map(Ok)));
    }
    let (header, mut heads) = (key::row_key_header(table), BinaryHeap::new());
    for (slot, _) in (0..).map(Slot).zip(&map.owner).filter(|(_, owner)| **owner == shard) {
        let ranges = ranges.iter().map(|range| in_slot(table, slot, range)).collect();
        let mut rest = by_key(view, table, ranges, reverse, shard);
        heads.extend(rest.next().transpose()?.map(|row| Head { row, rest, header, reverse }));
    }
    Ok(Box::new(std::iter::from_fn(move || {
        let mut first = heads.peek_mut()?;
        Some(match first.rest.next() {
            Some(next) => next.map(|next| std::mem::replace(&mut first.row, next)),
            None => Ok(std::collections::binary_heap::PeekMut::pop(first).row),
        })
    })))
}

/// Returns `None` if the shard has too many rows.
fn sort_small_table(
    view: &ReadView,
    table: &Arc<TableDescriptor>,
    ranges: &[(Bytes, Bytes)],
    reverse: bool,
    shard: ShardId,
) -> Result<Option<Vec<StoredRow>>, ShardError> {
    let all = KeyRange::prefix(&key::storage_prefix(table.storage));
    let rows = by_key(view, table, vec![all], false, shard).take(SORTED_ROWS_MAX + 1);
    let mut rows = rows.collect::<Result<Vec<_>, _>>()?;
    if rows.len() > SORTED_ROWS_MAX {
        return Ok(None);
    }
    rows.retain(|row| {
        let key = key::without_slot(&row.key);
        let next = ranges.partition_point(|(_, end)| *end <= key);
        ranges.get(next).is_some_and(|(start, _)| *start <= key)
    });
    let header = key::row_key_header(table);
    rows.sort_unstable_by(|left, right| left.key[header..].cmp(&right.key[header..]));
    if reverse {
        rows.reverse();
    }
    Ok(Some(rows))
}

/// Inserts a slot into a range of row keys without slots.
fn in_slot(table: &TableDescriptor, slot: Slot, (start, end): &(Bytes, Bytes)) -> KeyRange {
    let (storage, prefix) =
        (key::storage_prefix(table.storage), key::slot_prefix(table.storage, slot));
    let insert =
        |bound: &Bytes| Some(Bytes::from([&prefix, bound.strip_prefix(&storage)?].concat()));
    let whole = KeyRange::prefix(&prefix);
    KeyRange { start: insert(start).unwrap_or(whole.start), end: insert(end).or(whole.end) }
}
