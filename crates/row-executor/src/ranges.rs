//! Evaluates the probes of a path to encoded key ranges for each shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use cortex_kernels::terms::{TermPlan, TermSearch};
use cortex_shard_api::{
    Datum, ShardId, SqlType, TableDescriptor,
    descriptor::Placement,
    ids::Slot,
    key::{self, KeyOrder, NOT_NULL_MARKERS, encode_datum, prefix_end},
};

use crate::{
    Halt,
    pattern::{above_prefix, like_prefix},
    plan::{
        Block, Bound, Comparison, Expr, Path, Probe, ShardKeyValue, Source, Step, TableAccess,
        Values,
    },
    run::Run,
};

/// Work of one seek.
const RANGE_WORK: usize = 4;

/// Sorted, disjoint ranges `[start, end)`. For a path of points, each start is a row key.
pub(super) type Ranges = Vec<(Bytes, Bytes)>;

/// A value for a key column, or its position relative to all values of the column's type.
pub enum Fitted {
    Value(Datum),
    Below,
    Above,
}

/// Converts an integer to the width of a key column. Other values already have the column's type.
pub fn fit(value: Datum, ty: SqlType) -> Fitted {
    let number = match value {
        Datum::Int2(number) => i64::from(number),
        Datum::Int4(number) => i64::from(number),
        Datum::Int8(number) => number,
        value => return Fitted::Value(value),
    };
    let fitted = match ty {
        SqlType::Int2 => i16::try_from(number).map(Datum::Int2).ok(),
        SqlType::Int4 => i32::try_from(number).map(Datum::Int4).ok(),
        _ => Some(Datum::Int8(number)),
    };
    fitted.map_or(if number < 0 { Fitted::Below } else { Fitted::Above }, Fitted::Value)
}

/// Returns the key value that equals `value`, if there is one.
fn equal_key(value: Datum, ty: SqlType) -> Option<Datum> {
    match fit(value, ty) {
        Fitted::Value(Datum::Null) | Fitted::Below | Fitted::Above => None,
        Fitted::Value(value) => Some(value),
    }
}

/// The evaluated values of a probe.
struct Evaluated {
    /// The values of each prefix column.
    lists: Vec<Vec<Datum>>,
    /// `None` if the next column may also be NULL.
    bounds: Option<Vec<(Comparison, Datum)>>,
    /// The values of the shard key that are not in the prefix.
    shard_key: Vec<Datum>,
}

impl Run<'_> {
    /// Evaluates a search in a GIN index.
    pub(crate) async fn term_search(
        &mut self,
        table: &TableDescriptor,
        plan: &TermPlan,
        exprs: &[Expr],
    ) -> Result<TermSearch, Halt> {
        let mut values = Vec::with_capacity(exprs.len());
        for expr in exprs {
            values.push(self.value(expr).await?);
        }
        let search = plan.search(table, &values);
        self.charge(search.clauses.iter().map(|it| it.terms.len() * RANGE_WORK).sum())?;
        Ok(search)
    }

    /// Returns the ranges of row keys on each shard, if they alone select the rows of a block.
    pub async fn key_ranges(&mut self, block: &Block) -> Option<BTreeMap<ShardId, Ranges>> {
        let [step @ Step { source: Source::Table(access), .. }] = &block.steps[..] else {
            return None;
        };
        let [
            path @ Path {
                index: None,
                n_skipped: 0,
                merges_slots: false,
                is_points: false,
                terms: None,
                ..
            },
        ] = &access.paths[..]
        else {
            return None;
        };
        let is_exact = block.is_separable()
            && access.reads_paths()
            && [&block.filter, &step.on, &step.filter].iter().all(|it| it.is_empty())
            && path.exprs().iter().all(|expr| expr.subqueries.is_empty());
        if is_exact { self.ranges(access, path).await.ok() } else { None }
    }

    pub(crate) async fn ranges(
        &mut self,
        access: &TableAccess,
        path: &Path,
    ) -> Result<BTreeMap<ShardId, Ranges>, Halt> {
        let mut by_shard: BTreeMap<ShardId, Ranges> = BTreeMap::new();
        // The identity of a row is that of its primary copy, on which it is locked and written.
        let copy = self.options.copies_on.filter(|shard| {
            let is_here =
                matches!(&access.table.placement, Placement::Reference(all) if all.contains(shard));
            is_here && !access.needs_identity
        });
        // A deferred constraint lists its keys only at the commit.
        let global = path.index.filter(|at| {
            let index = &access.table.indexes[*at];
            access.table.is_global(index) && !index.is_deferrable()
        });
        let mut unlocated = Ranges::new();
        for probe in &path.probes {
            let Some(values) = self.probe(&access.table, path, probe).await? else { continue };
            let n_prefixes = values.lists.iter().map(Vec::len).fold(1, usize::saturating_mul);
            self.charge(n_prefixes.saturating_mul(RANGE_WORK))?;
            for number in 0..n_prefixes {
                let mut rest = number;
                let pick = |list: &'_ Vec<Datum>| {
                    let position = rest % list.len();
                    rest /= list.len();
                    position
                };
                let positions = values.lists.iter().map(pick);
                let prefix: Vec<&Datum> =
                    values.lists.iter().zip(positions).map(|(list, at)| &list[at]).collect();
                let location = locate(&access.table, probe, &prefix, &values.shard_key);
                let slot = location.and_then(|(_, slot)| slot);
                let Some(range) = range(&access.table, path, slot, &prefix, &values) else {
                    continue;
                };
                let is_key = |at: usize| prefix.len() == access.table.indexes[at].columns.len();
                if location.is_none()
                    && global.is_some_and(is_key)
                    && !prefix.iter().any(|it| it.is_null())
                {
                    unlocated.push(range);
                    continue;
                }
                let shards = match &location {
                    Some((shard, _)) => std::slice::from_ref(shard),
                    None if copy.is_some() => copy.as_slice(),
                    None => owners(access, path, &range),
                };
                self.charge(shards.len().saturating_sub(1) * RANGE_WORK)?;
                for shard in shards {
                    by_shard.entry(*shard).or_default().push(range.clone());
                }
            }
        }
        if let Some(index) = global.filter(|_| !unlocated.is_empty()) {
            let keys = Vec::from_iter(unlocated.iter().map(|(start, _)| start.clone()));
            let located = self.host.locate(&access.table, index, &keys).await?;
            for (at, range) in unlocated.into_iter().enumerate() {
                let shards = located.as_ref().map_or(&access.shards[..], |all| &all[at]);
                self.charge(shards.len() * RANGE_WORK)?;
                shards.iter().for_each(|it| by_shard.entry(*it).or_default().push(range.clone()));
            }
        }
        by_shard.values_mut().for_each(make_disjoint);
        Ok(by_shard)
    }

    /// Returns `None` if no row can match.
    async fn probe(
        &mut self,
        table: &TableDescriptor,
        path: &Path,
        probe: &Probe,
    ) -> Result<Option<Evaluated>, Halt> {
        let mut lists = Vec::with_capacity(probe.prefix.len());
        for (values, (ty, _)) in probe.prefix.iter().zip(&path.columns) {
            let mut list = Vec::new();
            match values {
                Values::Null => list.push(Datum::Null),
                Values::List(exprs) => {
                    for expr in exprs {
                        list.extend(equal_key(self.value(expr).await?, *ty));
                    }
                }
                Values::Elements(array) => {
                    if let Datum::Array(array) = self.value(array).await? {
                        list.extend(array.elements.into_iter().filter_map(|it| equal_key(it, *ty)));
                    }
                }
            }
            lists.push(list);
        }
        let mut bounds = None;
        for bound in &probe.bounds {
            let ty = path.columns[probe.prefix.len()].0;
            let Some(more) = self.bound(bound, ty).await? else { return Ok(None) };
            bounds.get_or_insert_with(Vec::new).extend(more);
        }
        let mut shard_key = Vec::new();
        for (part, position) in probe.shard_key.iter().flatten().zip(table.shard_key()) {
            if let ShardKeyValue::Value(value) = part {
                let ty = table.columns[*position].ty.ty;
                let Some(value) = equal_key(self.value(value).await?, ty) else { return Ok(None) };
                shard_key.push(value);
            }
        }
        Ok(Some(Evaluated { lists, bounds, shard_key }))
    }

    /// Returns the comparisons of a bound, or `None` if no value fulfills it.
    async fn bound(
        &mut self,
        bound: &Bound,
        ty: SqlType,
    ) -> Result<Option<Vec<(Comparison, Datum)>>, Halt> {
        let (pattern, is_like) = match bound {
            Bound::NotNull => return Ok(Some(Vec::new())),
            Bound::Compare(comparison, value) => {
                let is_upper = matches!(comparison, Comparison::Less | Comparison::LessOrEqual);
                return Ok(match fit(self.value(value).await?, ty) {
                    Fitted::Value(Datum::Null) => None,
                    Fitted::Value(value) => Some(vec![(*comparison, value)]),
                    Fitted::Above => is_upper.then(Vec::new),
                    Fitted::Below => (!is_upper).then(Vec::new),
                });
            }
            Bound::Like(pattern) => (pattern, true),
            Bound::StartsWith(start) => (start, false),
        };
        let Datum::Text(pattern) = self.value(pattern).await? else { return Ok(None) };
        let (prefix, is_whole) =
            if is_like { like_prefix(&pattern) } else { (pattern.into(), false) };
        let high = match is_whole {
            true => Some((Comparison::LessOrEqual, prefix.clone())),
            false => above_prefix(&prefix).map(|end| (Comparison::Less, end)),
        };
        let both = [(Comparison::GreaterOrEqual, prefix)].into_iter().chain(high);
        Ok(Some(both.map(|(comparison, text)| (comparison, Datum::Text(text.into()))).collect()))
    }
}

/// Returns the shard of a prefix, with its slot in a hash table, if the shard key is known.
fn locate(
    table: &TableDescriptor,
    probe: &Probe,
    prefix: &[&Datum],
    others: &[Datum],
) -> Option<(ShardId, Option<Slot>)> {
    let (mut others, mut values) = (others.iter(), Vec::new());
    for (part, position) in probe.shard_key.as_ref()?.iter().zip(table.shard_key()) {
        let value = match part {
            ShardKeyValue::Prefix(at) => prefix[*at],
            ShardKeyValue::Value(_) => others.next()?,
        };
        values.push((value, table.columns[*position].ty.ty));
    }
    match &table.placement {
        Placement::Hash { map, .. } => {
            let slot = key::slot(&values);
            Some((*map.owner.get(usize::from(slot.0))?, Some(slot)))
        }
        Placement::Range { map, .. } => {
            let mut encoded = Vec::new();
            for (value, ty) in values {
                encode_datum(&mut encoded, value, ty, KeyOrder::default());
            }
            Some((*map.owner.get(key::range_of(map, &encoded))?, None))
        }
        Placement::Home(_) | Placement::Reference(_) => None,
    }
}

/// Returns the shards that can hold a range whose shard key is unknown. A shard may repeat.
fn owners<'a>(
    access: &'a TableAccess,
    path: &Path,
    (start, end): &(Bytes, Bytes),
) -> &'a [ShardId] {
    let (Placement::Range { map, .. }, None, 0) =
        (&access.table.placement, path.index, path.n_skipped)
    else {
        return &access.shards;
    };
    let storage = key::storage_prefix(access.table.storage);
    let first = start.strip_prefix(&storage).map_or(0, |tail| key::range_of(map, tail));
    let before = |tail: &[u8]| map.splits.partition_point(|split| split.as_slice() < tail);
    let last = end.strip_prefix(&storage).map_or(map.splits.len(), before);
    map.owner.get(first..=last).unwrap_or(&access.shards)
}

/// Returns the range of one prefix, or `None` if it is empty.
fn range(
    table: &TableDescriptor,
    path: &Path,
    slot: Option<Slot>,
    prefix: &[&Datum],
    values: &Evaluated,
) -> Option<(Bytes, Bytes)> {
    let index = path.index.map(|index| &table.indexes[index]);
    let mut start = Vec::with_capacity(48);
    if path.n_skipped == 0 {
        start.extend(key::storage_prefix(index.map_or(table.storage, |index| index.storage)));
    }
    if let Some(slot) =
        slot.filter(|_| index.map_or(table.has_slot(), |index| index.has_slot(table)))
    {
        start.extend(slot.0.to_be_bytes());
    }
    for (value, (ty, order)) in prefix.iter().zip(&path.columns) {
        encode_datum(&mut start, value, *ty, *order);
    }
    let Some(bounds) = &values.bounds else {
        let end = if path.is_points { Bytes::new() } else { prefix_end(&start)? };
        return Some((start.into(), end));
    };
    let (ty, order) = path.columns[prefix.len()];
    let marked = |marker: u8| Bytes::from([&start[..], &[marker]].concat());
    let (mut low, mut high) = (marked(NOT_NULL_MARKERS.start), marked(NOT_NULL_MARKERS.end));
    for (comparison, value) in bounds {
        let mut at = start.clone();
        encode_datum(&mut at, value, ty, order);
        match if order.descending { comparison.flipped() } else { *comparison } {
            Comparison::Less => high = high.min(at.into()),
            Comparison::LessOrEqual => high = high.min(prefix_end(&at)?),
            Comparison::Greater => low = low.max(prefix_end(&at)?),
            Comparison::GreaterOrEqual => low = low.max(at.into()),
            Comparison::Equal | Comparison::NotEqual => {}
        }
    }
    (low < high).then_some((low, high))
}

fn make_disjoint(ranges: &mut Ranges) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1 || next.0 == kept.0;
        if overlaps && next.1 > kept.1 {
            kept.1 = next.1.clone();
        }
        overlaps
    });
}
