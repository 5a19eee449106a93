//! Chooses the access path within a shard (row key ranges, index ranges or a full scan) and encodes
//! its ranges.
//!
//! The columns of a key are examined in order. Each column with a list of values extends the
//! prefix. The first column with only a range ends the prefix.

use std::collections::BTreeMap;

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ShardId, SqlType, TableDescriptor,
    client::Access,
    descriptor::{IndexDescriptor, Placement},
    key::{self, KeyOrder, encode_datum, prefix_end},
};

use super::{
    domain::{Constraint, Cut, Span},
    hash, indexed,
    keys::{self, Key, Limits},
    prune::ShardSlots,
};

/// Maximum encoded ranges per shard. It allows one per slot; with more, a scan is no slower.
const RANGES_MAX: usize = 4096;

/// Maximum ranges per value of the skipped columns. Each range needs its own seek.
const SKIP_RANGES_MAX: usize = 16;

/// Maximum number of prefixes formed from combinations of listed values.
const PREFIXES_MAX: usize = 1000;

/// The access path, for EXPLAIN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Path {
    /// No row can match.
    Empty,
    /// Everything the shards own.
    Full,
    /// This number of slots of a hash table.
    Slots(usize),
    /// This number of rows, each by its whole primary key.
    KeyPoints(usize),
    /// Rows whose key begins with listed values or lies in a range.
    KeyRanges,
    /// A skip scan by later primary key columns. The leading columns can have any value.
    KeySkips,
    /// Entries of an index (position in the descriptor), then their rows.
    Index { index: usize, name: String },
}

impl std::fmt::Display for Path {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Path::Empty => write!(f, "nothing"),
            Path::Full => write!(f, "full scan"),
            Path::Slots(1) => write!(f, "1 slot"),
            Path::Slots(n) => write!(f, "{n} slots"),
            Path::KeyPoints(1) => write!(f, "1 key"),
            Path::KeyPoints(n) => write!(f, "{n} keys"),
            Path::KeyRanges => write!(f, "key range"),
            Path::KeySkips => write!(f, "key, skipping its first columns"),
            Path::Index { name, .. } => write!(f, "index {name}"),
        }
    }
}

/// A key whose parts are positions (see `indexed`) with their types.
type KeyShape = Key<(usize, SqlType)>;

/// The part of a key that a constraint restricts: all combinations of listed values of the leading
/// columns, and a range on the next.
struct KeyPrefix {
    prefixes: Vec<Vec<Datum>>,
    /// Leading columns with listed values.
    n_listed: usize,
    /// The next column is constrained by these spans (and NULL, if true).
    range: Option<(Vec<Span>, bool)>,
}

/// Chooses the access path and encodes it for each shard. `has_all` returns true if a partial index
/// contains all matching rows.
pub fn choose(
    table: &TableDescriptor,
    constraint: &Constraint,
    shards: &BTreeMap<ShardId, Option<ShardSlots>>,
    has_all: &dyn Fn(&IndexDescriptor) -> bool,
) -> (Path, Vec<(ShardId, Access)>) {
    let keys = keys::usable(table, has_all, |key| indexed::part(table, key));
    let ranked = keys.iter().filter(|it| !it.is_key_order).filter_map(|shape| {
        let reach = reach(shape, constraint);
        Some((rank(shape, &reach)?, shape, reach))
    });
    let best = ranked.reduce(|best, next| if next.0 < best.0 { next } else { best });
    if let Some((_, shape, reach)) = best
        && let Some(scans) = encode(table, shape, &reach, shards)
    {
        return (path(table, shape, &reach), scans);
    }
    skips(table, &keys[0], constraint, shards).unwrap_or_else(|| everything(table, shards))
}

/// Plans a skip scan, unless the slots are known.
fn skips(
    table: &TableDescriptor,
    row_key: &KeyShape,
    constraint: &Constraint,
    shards: &BTreeMap<ShardId, Option<ShardSlots>>,
) -> Option<(Path, Vec<(ShardId, Access)>)> {
    if shards.values().flatten().any(|slots| slots.pruned) {
        return None;
    }
    let shape = row_key.skipping(table, |(position, _)| {
        constraint.domain(*position).is_some_and(|it| it.points().is_some())
    })?;
    let reach = reach(&shape, constraint);
    let mut ranges = Vec::new();
    for prefix in &reach.prefixes {
        add_ranges(&mut ranges, &[], &shape, &reach, prefix)?;
    }
    let ranges = sorted(ranges);
    if ranges.is_empty() || ranges.len() > SKIP_RANGES_MAX {
        return None;
    }
    let access = Access::KeySkips { columns: shape.n_skipped, ranges };
    Some((Path::KeySkips, shards.keys().map(|shard| (*shard, access.clone())).collect()))
}

fn reach(shape: &KeyShape, constraint: &Constraint) -> KeyPrefix {
    let mut n_prefixes = 1_usize;
    let (lists, next) = shape.prefix(|(position, _)| {
        let points = constraint.domain(*position)?.points()?;
        n_prefixes = n_prefixes.saturating_mul(points.len());
        (n_prefixes <= PREFIXES_MAX).then_some(points)
    });
    let mut prefixes: Vec<Vec<Datum>> = vec![vec![]];
    for points in &lists {
        let pairs = prefixes.iter().flat_map(|prefix| points.iter().map(move |it| (prefix, it)));
        prefixes = pairs.map(|(prefix, it)| prefix.iter().chain([it]).cloned().collect()).collect();
    }
    let domain = next.and_then(|(position, _)| constraint.domain(*position));
    let range = domain.filter(|it| it.is_bounded()).map(|it| (it.spans().to_vec(), it.has_nulls()));
    KeyPrefix { prefixes, n_listed: lists.len(), range }
}

/// Returns the rank of a key, of which the lowest is best, or `None` if a scan is no slower. An
/// open range is worthwhile on the row key, but not on an index with its row lookups.
fn rank(shape: &KeyShape, reach: &KeyPrefix) -> Option<(f64, Limits, bool)> {
    let limits = match &reach.range {
        Some((spans, false)) if spans.iter().all(Span::is_bounded) => Limits::Closed,
        Some(_) if shape.index.is_none() || reach.n_listed > 0 => Limits::Open,
        None if reach.n_listed > 0 => Limits::Absent,
        Some(_) | None => return None,
    };
    let rows = keys::assumed_rows(shape.is_unique_by(reach.n_listed), reach.n_listed, limits);
    Some((rows, limits, !shape.is_preferred()))
}

fn path(table: &TableDescriptor, shape: &KeyShape, reach: &KeyPrefix) -> Path {
    match shape.index {
        Some(index) => {
            let name = table.indexes.get(index).map_or(String::new(), |index| index.name.clone());
            Path::Index { index, name }
        }
        None if shape.is_unique_by(reach.n_listed) => Path::KeyPoints(reach.prefixes.len()),
        None => Path::KeyRanges,
    }
}

/// Without a usable key, scans the known slots, or else everything.
fn everything(
    table: &TableDescriptor,
    shards: &BTreeMap<ShardId, Option<ShardSlots>>,
) -> (Path, Vec<(ShardId, Access)>) {
    let mut n_slots = 0;
    let mut scans = Vec::new();
    for (shard, slots) in shards {
        let access = match slots {
            Some(ShardSlots { slots, pruned: true }) if table.has_slot() => {
                n_slots += slots.len();
                let ranges = slots.iter().filter_map(|slot| {
                    let start = key::slot_prefix(table.storage, *slot);
                    Some((Bytes::copy_from_slice(&start), prefix_end(&start)?))
                });
                Access::KeyRanges(ranges.collect())
            }
            Some(_) | None => Access::Full,
        };
        scans.push((*shard, access));
    }
    let path = if n_slots > 0 { Path::Slots(n_slots) } else { Path::Full };
    (path, scans)
}

/// Encodes the ranges of each shard. Returns `None` if there are too many or they cannot be
/// expressed.
fn encode(
    table: &TableDescriptor,
    shape: &KeyShape,
    reach: &KeyPrefix,
    shards: &BTreeMap<ShardId, Option<ShardSlots>>,
) -> Option<Vec<(ShardId, Access)>> {
    let mut scans = Vec::new();
    for (shard, slots) in shards {
        let mut ranges = Vec::new();
        match slots.as_ref().filter(|_| shape.has_slot) {
            None => {
                let start = key::storage_prefix(shape.storage);
                let is_here = |prefix: &&Vec<Datum>| match (&table.placement, shape.index) {
                    (Placement::Hash { map, .. }, None) => slot_of_prefix(table, shape, prefix)
                        .is_none_or(|slot| map.owner.get(usize::from(slot.0)) == Some(shard)),
                    _ => true,
                };
                for prefix in reach.prefixes.iter().filter(is_here) {
                    add_ranges(&mut ranges, &start, shape, reach, prefix)?;
                }
            }
            Some(ShardSlots { slots, .. }) => {
                for prefix in &reach.prefixes {
                    let own = slot_of_prefix(table, shape, prefix);
                    for slot in slots.iter().filter(|slot| own.is_none_or(|own| own == **slot)) {
                        let start = key::slot_prefix(shape.storage, *slot);
                        add_ranges(&mut ranges, &start, shape, reach, prefix)?;
                    }
                    if ranges.len() > RANGES_MAX {
                        return None;
                    }
                }
            }
        }
        let ranges = sorted(ranges);
        if ranges.len() > RANGES_MAX {
            return None;
        }
        let access = match shape.index {
            _ if ranges.is_empty() => Access::Empty,
            None => Access::KeyRanges(ranges),
            Some(index) => Access::IndexRanges { index, ranges },
        };
        scans.push((*shard, access));
    }
    Some(scans)
}

/// The slot of a prefix that holds the whole shard key.
fn slot_of_prefix(
    table: &TableDescriptor,
    shape: &KeyShape,
    prefix: &[Datum],
) -> Option<cortex_shard_api::ids::Slot> {
    let Placement::Hash { key, .. } = &table.placement else { return None };
    let values = key.iter().map(|position| {
        let at = shape.parts.iter().position(|((column, _), _)| column == position)?;
        Some((prefix.get(at)?.clone(), shape.parts.get(at)?.0.1))
    });
    Some(hash::slot_of(&values.collect::<Option<Vec<_>>>()?))
}

/// Appends the ranges of one prefix after `start`. Returns `None` if a range has no end.
fn add_ranges(
    ranges: &mut Vec<(Bytes, Bytes)>,
    start: &[u8],
    shape: &KeyShape,
    reach: &KeyPrefix,
    prefix: &[Datum],
) -> Option<()> {
    let mut bytes = start.to_vec();
    for (value, ((_, ty), order)) in prefix.iter().zip(&shape.parts) {
        encode_datum(&mut bytes, value, *ty, *order);
    }
    let Some((spans, nulls)) = &reach.range else {
        let is_row = shape.index.is_none()
            && (shape.is_unique || shape.n_skipped > 0)
            && prefix.len() == shape.parts.len();
        let end = if is_row { successor(&bytes) } else { prefix_end(&bytes)? };
        ranges.push((bytes.into(), end));
        return Some(());
    };
    let ((_, ty), order) = *shape.parts.get(prefix.len())?;
    for span in spans {
        let from = span_start(&bytes, span, ty, order);
        let to = match span_end(&bytes, span, ty, order) {
            Some(end) => Bytes::from(end),
            None => prefix_end(&bytes)?,
        };
        if from < to {
            ranges.push((from.into(), to));
        }
    }
    if *nulls {
        encode_datum(&mut bytes, &Datum::Null, ty, order);
        let end = prefix_end(&bytes)?;
        ranges.push((bytes.into(), end));
    }
    Some(())
}

/// The next byte string: `[key, successor)` holds the key alone.
fn successor(key: &[u8]) -> Bytes {
    let mut end = Vec::with_capacity(key.len() + 1);
    end.extend_from_slice(key);
    end.push(0);
    end.into()
}

/// Returns the start key of the span after a prefix, for a column with this order. For an open span
/// the key is too early, because NULLs may precede the span.
pub fn span_start(prefix: &[u8], span: &Span, ty: SqlType, order: KeyOrder) -> Vec<u8> {
    let cut = if order.descending { &span.high } else { &span.low };
    cut_position(prefix, cut, ty, order).unwrap_or_else(|| prefix.to_vec())
}

/// Returns the end key of the span after a prefix. `None` means the end of the prefix.
pub fn span_end(prefix: &[u8], span: &Span, ty: SqlType, order: KeyOrder) -> Option<Vec<u8>> {
    let cut = if order.descending { &span.low } else { &span.high };
    cut_position(prefix, cut, ty, order)
}

fn cut_position(prefix: &[u8], cut: &Cut, ty: SqlType, order: KeyOrder) -> Option<Vec<u8>> {
    let Cut::At { value, after, .. } = cut else { return None };
    let mut bytes = prefix.to_vec();
    encode_datum(&mut bytes, value, ty, order);
    if *after != order.descending {
        prefix_end(&bytes).map(|end| end.to_vec())
    } else {
        Some(bytes)
    }
}

/// Ascending and disjoint.
fn sorted(mut ranges: Vec<(Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
    ranges.sort();
    let mut disjoint: Vec<(Bytes, Bytes)> = Vec::with_capacity(ranges.len());
    for (start, end) in ranges {
        match disjoint.last_mut() {
            Some(last) if start < last.1 => last.1 = end.max(last.1.clone()),
            _ => disjoint.push((start, end)),
        }
    }
    disjoint
}
