//! Verifies both sides of a move: counts and checksums the rows, and checks index entries against
//! them.

use bytes::Bytes;
use cortex_functions::session::EvalContext;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::RequestContext,
    descriptor::{IndexDescriptor, IndexState, Placement},
    key::{self, prefix_end},
    moves::{RangeChecksum, TableRanges},
    row,
};
use xxhash_rust::xxh3::Xxh3;

use super::{Ranges, Span};
use crate::{
    core::Core,
    shard::Shard,
    storage::{KeyRange, StorageError, storage_error},
    txn::snapshot::{ReadView, split},
    write::entries,
};

/// Storage id, at the beginning of each key.
const STORAGE_LEN: usize = 4;

/// Storage id and slot: what the keys of rows and of index entries of a hash table have in common.
const SLOT_PREFIX_LEN: usize = 6;

/// Answers `checksum_ranges`.
pub(crate) async fn checksum(
    shard: &Shard,
    context: &RequestContext,
    tables: Vec<TableRanges>,
) -> Result<Vec<RangeChecksum>, ShardError> {
    let view = shard.view(context)?;
    let core = shard.core.clone();
    let check = move || {
        let of = |part: TableRanges| {
            let ranges = Ranges::new(core.id, std::slice::from_ref(&part))?;
            of_table(&core, &view, &part.table, &ranges)
        };
        tables.into_iter().map(of).collect()
    };
    crate::blocking(check).await.map_err(|_| shard.stopped())?
}

fn of_table(
    core: &Core,
    view: &ReadView,
    table: &TableDescriptor,
    ranges: &Ranges,
) -> Result<RangeChecksum, ShardError> {
    let failed = |error: StorageError| storage_error(core.id, error);
    let mut sum = RangeChecksum::default();
    let eval = EvalContext::default();
    let mut expected = vec![RangeChecksum::default(); table.indexes.len()];
    for span in ranges.spans() {
        span.visit_all(view.committed(), span.keys(), |key, stored| {
            let stored = split(key, stored).and_then(|it| view.with_values(it)).map_err(failed)?;
            // A reference table has another storage on each side.
            let key = stored.key.get(STORAGE_LEN..).unwrap_or_default();
            add(&mut sum, key, &stored.value);
            if table.indexes.is_empty() {
                return Ok(());
            }
            let row = row::decode(table, &stored.value)?;
            for entry in entries(table, &row, &stored.key, true, &eval)? {
                add(&mut expected[entry.index], &entry.key, &entry.value);
            }
            Ok(())
        })?;
    }
    for (position, index) in table.indexes.iter().enumerate() {
        // An index that is being filled may lack entries.
        if index.state != IndexState::Public {
            continue;
        }
        let found = of_index(core, view, table, index, ranges)?;
        if found.rows > expected[position].rows {
            return Err(differs(core, table, position, "has an entry without a row"));
        } else if found != expected[position] {
            return Err(differs(core, table, position, "lacks an entry of a row"));
        }
    }
    Ok(sum)
}

/// The sum does not depend on the order, so rows and indexes are both read sequentially.
fn add(sum: &mut RangeChecksum, key: &[u8], value: &[u8]) {
    let mut hash = Xxh3::new();
    hash.update(&(key.len() as u64).to_be_bytes());
    hash.update(key);
    hash.update(value);
    sum.rows += 1;
    sum.checksum = sum.checksum.wrapping_add(hash.digest());
}

fn differs(core: &Core, table: &TableDescriptor, index: usize, what: &str) -> ShardError {
    let name = table.indexes.get(index).map_or("", |index| &index.name);
    let what = format!("index {name} of table {} {what}", table.qualified_name());
    ShardError::Corrupt { shard: core.id, what }
}

/// Sums the entries whose rows are in the ranges.
fn of_index(
    core: &Core,
    view: &ReadView,
    table: &TableDescriptor,
    index: &IndexDescriptor,
    ranges: &Ranges,
) -> Result<RangeChecksum, ShardError> {
    let storage = key::storage_prefix(index.storage);
    let all = || vec![KeyRange::prefix(&storage)];
    let searched = match table.placement {
        Placement::Hash { .. } if index.has_slot(table) => {
            // Entries carry the slot: those of other slots need not be looked at.
            let of = |span: &Span| {
                let start = span.start.get(4..SLOT_PREFIX_LEN)?;
                let start = Bytes::from([&storage[..], start].concat());
                let end = span.end.get(4..SLOT_PREFIX_LEN).map(|end| [&storage[..], end].concat());
                let is_whole = span.end.len() == SLOT_PREFIX_LEN;
                let end = match end {
                    Some(end) if is_whole => Some(Bytes::from(end)),
                    Some(end) => prefix_end(&end),
                    None => prefix_end(&storage),
                };
                Some(KeyRange { start, end })
            };
            let of_slots: Option<Vec<KeyRange>> = ranges.spans().iter().map(of).collect();
            // Parts of one slot would be counted twice.
            let of_slots = of_slots.filter(|ranges| {
                ranges.windows(2).all(|pair| pair[0].end.as_ref() <= Some(&pair[1].start))
            });
            of_slots.unwrap_or_else(all)
        }
        _ => all(),
    };
    let mut sum = RangeChecksum::default();
    for range in searched {
        for entry in view.index_entries(range, false) {
            let entry = entry.map_err(|error| storage_error(core.id, error))?;
            let row_key = key::row_key_of_entry(table, index, &entry.key, &entry.value)?;
            if ranges.contains(&row_key) {
                add(&mut sum, &entry.key, &entry.value);
            }
        }
    }
    Ok(sum)
}
