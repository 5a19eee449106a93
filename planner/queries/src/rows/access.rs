//! Builds the candidate access paths of a table from its keys (`route::keys`).
//!
//! Fixed estimates rank the candidates while there are no statistics. `cost` has the estimates from
//! statistics. The executor's work limit corrects a wrong guess.

mod cost;

use std::{collections::BTreeSet, ops::Range};

use cortex_functions::{
    scalar::{columns_of, is_immutable, replace_columns},
    terms::{TermPlan, gin_indexes},
};
use cortex_shard_api::{
    ScalarExpr, SqlType, TableDescriptor,
    client::Access,
    descriptor::{IndexDescriptor, IndexKey, Placement},
    key::{KeyOrder, row_key_columns},
    version::is_spoken_by_all,
};

use super::{
    Bound, Direction, Expr, Extent, Path, Probe, ShardKeyValue, Values,
    conditions::{Condition, Finder, Test, unconverted},
    is_exactly_keyed,
};
use crate::route::{
    domain::Comparison,
    has_all_rows,
    keys::{self, EQUAL_ROWS, Limits},
};

/// Assumed rows for the kinds of access that `keys` does not rank.
const SLOT_ROWS: f64 = 500.0;
const SKIPPED_ROWS: f64 = 800.0;
const LIMITED_ROWS: f64 = 100_000.0;
pub(super) const TABLE_ROWS: f64 = 1e9;

/// Assumed length of an array.
const ELEMENTS: f64 = 10.0;

/// A table at one place of a join order.
pub(super) struct Table<'a> {
    pub table: &'a TableDescriptor,
    pub registers: Range<usize>,
    /// The terms that may restrict the table, with their numbers.
    pub terms: &'a [(usize, &'a ScalarExpr)],
    pub finder: Finder<'a>,
    /// The order that would make a sort needless.
    pub order: Option<&'a [(ScalarExpr, KeyOrder)]>,
    /// True if a LIMIT ends the scan of rows that come in `order`.
    pub is_limited: bool,
}

/// A key whose parts are expressions over the table's registers.
type Key = keys::Key<ScalarExpr>;

/// The conditions that a probe of one key uses.
#[derive(Clone, Debug)]
struct Lookup {
    prefix: Vec<Condition>,
    bounds: Vec<Condition>,
    /// For each column of the shard key: a position in `prefix`, or a value.
    shard_key: Option<Vec<Result<usize, ScalarExpr>>>,
    rows: f64,
}

/// The way in which a candidate visits the ranges of its keys.
#[derive(Clone, Debug)]
enum Method {
    Ranges,
    /// Searches the row key of a hash table in every slot.
    AcrossSlots,
    /// Selects among the row keys by a search in a GIN index, with these values.
    Terms(TermPlan, Vec<ScalarExpr>),
}

/// One way to read a table.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    paths: Vec<(Key, Vec<Lookup>)>,
    method: Method,
    direction: Option<Direction>,
    pub rows: f64,
    pub extent: Extent,
    /// True if the rows come in the wanted order.
    pub is_ordered: bool,
}

impl Table<'_> {
    /// Returns the candidate access paths. The list is never empty.
    pub fn candidates(&self) -> Vec<Candidate> {
        let (common, keys) = (self.finder.common(self.terms), self.keys());
        let on = |key: &Key, lookups| self.candidate(vec![(key.clone(), lookups)], &common);
        let mut candidates = Vec::new();
        for key in &keys {
            candidates.extend(self.lookup(key, &common).map(|lookup| on(key, vec![lookup])));
        }
        for branches in self.terms.iter().filter_map(|(_, term)| self.finder.branches(term)) {
            let branches: Vec<_> = branches.iter().map(|it| [&common[..], it].concat()).collect();
            for key in &keys {
                let lookups = branches.iter().map(|branch| self.lookup(key, branch));
                candidates.extend(lookups.collect::<Option<_>>().map(|lookups| on(key, lookups)));
            }
            let best = |branch: &Vec<Condition>| {
                let lookups = keys.iter().filter_map(|key| Some((key, self.lookup(key, branch)?)));
                let (key, lookup) = lookups.min_by(|a, b| a.1.rows.total_cmp(&b.1.rows))?;
                Some((key.clone(), vec![lookup]))
            };
            let union = branches.iter().map(best).collect::<Option<_>>();
            candidates.extend(union.map(|paths| self.candidate(paths, &common)));
        }
        candidates.extend(self.skipping(&keys[0], &common));
        candidates.extend(self.across_slots(&keys[0], &common));
        // Unions and index scans gain nothing if they cover the whole table.
        candidates.retain(|it| it.extent != Extent::Whole);
        let whole = Lookup { prefix: vec![], bounds: vec![], shard_key: None, rows: TABLE_ROWS };
        candidates.extend(self.term_searches(&keys[0], &common, &whole));
        candidates.insert(0, on(&keys[0], vec![whole]));
        candidates
    }

    /// Returns the searches in GIN indexes. They find rows in the order of the row key.
    fn term_searches(&self, row_key: &Key, common: &[Condition], whole: &Lookup) -> Vec<Candidate> {
        let usable = gin_indexes(self.table).filter(|(_, index)| self.has_all(index));
        let searches = usable.filter_map(|(number, index)| {
            let keys = index.keys().map(|(key, _)| self.part(key));
            let condition = ScalarExpr::And(self.terms.iter().map(|it| it.1.clone()).collect());
            let (mut plan, values) =
                TermPlan::new((number, &Vec::from_iter(keys)), &condition, self.finder.is_value)?;
            plan.covered.iter_mut().for_each(|at| *at = self.terms[*at].0);
            let mut lookup = self.lookup(row_key, common).unwrap_or_else(|| whole.clone());
            if is_unique(row_key, &lookup.prefix) {
                return None;
            }
            lookup.rows = lookup.rows.min(EQUAL_ROWS) * 0.9;
            let mut candidate = self.candidate(vec![(row_key.clone(), vec![lookup])], common);
            candidate.method = Method::Terms(plan, values);
            // The entries of terms are only intersected forward.
            if candidate.direction == Some(Direction::Backward) {
                (candidate.direction, candidate.is_ordered) = (None, false);
            }
            Some(candidate)
        });
        searches.collect()
    }

    /// Returns a search for a later column of the primary key, which is fast if the columns before
    /// it have few values.
    fn skipping(&self, row_key: &Key, common: &[Condition]) -> Option<Candidate> {
        let key = row_key.skipping(self.table, |part| {
            common.iter().any(|it| it.target.is_same(part) && count_values(&it.test).is_some())
        })?;
        let mut lookup = self.lookup(&key, common)?;
        // The search also returns rows outside of its ranges.
        lookup.prefix.iter_mut().chain(&mut lookup.bounds).for_each(|it| it.exact_term = None);
        (lookup.shard_key, lookup.rows) = (None, SKIPPED_ROWS);
        let is_ordered = self.order.is_some_and(<[_]>::is_empty);
        let (paths, extent) = (vec![(key, vec![lookup])], Extent::Narrow);
        let method = Method::Ranges;
        Some(Candidate { paths, method, direction: None, rows: SKIPPED_ROWS, extent, is_ordered })
    }

    /// Returns a scan in primary key order of a hash table that has no index for it yet. It needs
    /// a seek in every slot, which only pays if a LIMIT ends it.
    fn across_slots(&self, row_key: &Key, common: &[Condition]) -> Option<Candidate> {
        let order = self.order.filter(|order| !order.is_empty() && self.is_limited)?;
        (row_key.has_slot && is_spoken_by_all(Access::LATER_VARIANTS_SINCE)).then_some(())?;
        self.table.key_order_index().is_none().then_some(())?;
        let key = Key { is_unique: false, has_slot: false, ..row_key.clone() };
        let lookup = self.lookup(&key, common).filter(|lookup| lookup.shard_key.is_none())?;
        let direction = Some(self.direction(&key, std::slice::from_ref(&lookup), order, common)?);
        let (paths, extent) = (vec![(key, vec![lookup])], Extent::Limited);
        let (method, rows) = (Method::AcrossSlots, 2.0 * LIMITED_ROWS);
        Some(Candidate { paths, method, direction, rows, extent, is_ordered: true })
    }

    fn column(&self, position: usize) -> ScalarExpr {
        let ty = self.table.columns[position].ty;
        ScalarExpr::Column { position: self.registers.start + position, ty }
    }

    fn row_key(&self) -> Vec<(ScalarExpr, KeyOrder)> {
        let columns = row_key_columns(self.table).into_iter();
        columns.map(|position| (self.column(position), KeyOrder::default())).collect()
    }

    fn part(&self, key: IndexKey<'_>) -> ScalarExpr {
        match key {
            IndexKey::Column(position) => self.column(position),
            IndexKey::Expression(it) => replace_columns(&it.expr, &|at| self.column(at)),
        }
    }

    fn keys(&self) -> Vec<Key> {
        keys::usable(self.table, &|index| self.has_all(index), |key| Some(self.part(key)))
    }

    /// True if the index contains all matching rows.
    fn has_all(&self, index: &IndexDescriptor) -> bool {
        index.predicate.is_none() || has_all_rows(self.table, index, Some(&self.filter_over_row()))
    }

    /// True if the predicate of a partial index reads all columns that the condition tests.
    fn is_in_predicate(&self, key: &Key, condition: &Condition) -> bool {
        key.partial.as_ref().is_some_and(|read| {
            let is_read = |register| read.iter().any(|at| self.registers.start + at == register);
            columns_of(&condition.target).into_iter().all(is_read)
        })
    }

    /// Returns the terms that read only this table, over its stored row.
    fn filter_over_row(&self) -> ScalarExpr {
        let stored = |register: usize| {
            let position = register - self.registers.start;
            ScalarExpr::Column { position, ty: self.table.columns[position].ty }
        };
        // The plan outlives the session's time zone, on which other terms may depend.
        let is_fit = |term: &ScalarExpr| (self.finder.is_target)(term) && is_immutable(term);
        let own = self.terms.iter().filter(|(_, term)| is_fit(term));
        ScalarExpr::And(own.map(|(_, term)| replace_columns(term, &stored)).collect())
    }

    /// Follows the columns of a key as far as the conditions list their values. Returns `None` if
    /// the key would have to be searched in every slot.
    fn lookup(&self, key: &Key, conditions: &[Condition]) -> Option<Lookup> {
        let (prefix, next) = key.prefix(|part| {
            let on_part = conditions.iter().filter(|it| it.target.is_same(part));
            let listed = on_part.filter_map(|it| Some((it, count_values(&it.test)?)));
            listed.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(best, _)| best.clone())
        });
        let on_next = conditions.iter().filter(|it| next.is_some_and(|at| it.target.is_same(at)));
        let bounds: Vec<Condition> = on_next.cloned().collect();
        let shard_key = self.shard_key(&prefix, conditions);
        // With one shard key, the row key finds the same rows without a second lookup.
        let has_one_slot = shard_key.is_some() && prefix.iter().all(|it| it.test.is_fixed());
        if key.has_slot && shard_key.is_none() || has_one_slot && key.is_key_order {
            return None;
        }
        let mut rows = estimate(self, key, &prefix, &bounds, conditions);
        if key.has_slot {
            rows = rows.min(SLOT_ROWS);
        }
        Some(Lookup { prefix, bounds, shard_key, rows })
    }

    fn shard_key(
        &self,
        prefix: &[Condition],
        conditions: &[Condition],
    ) -> Option<Vec<Result<usize, ScalarExpr>>> {
        let (Placement::Hash { key, .. } | Placement::Range { key, .. }) = &self.table.placement
        else {
            return None;
        };
        let value = |position: &usize| {
            let column = self.column(*position);
            let listed = prefix.iter().position(|it| it.target.is_same(&column)).map(Ok);
            listed.or_else(|| {
                conditions.iter().find_map(|it| match &it.test {
                    Test::Equal(values) if values.len() == 1 && it.target.is_same(&column) => {
                        Some(Err(values[0].clone()))
                    }
                    _ => None,
                })
            })
        };
        key.iter().map(value).collect()
    }

    fn candidate(&self, paths: Vec<(Key, Vec<Lookup>)>, common: &[Condition]) -> Candidate {
        let rows: f64 = paths.iter().flat_map(|(_, lookups)| lookups).map(|it| it.rows).sum();
        let (is_ordered, direction) = match (self.order, paths.as_slice()) {
            (Some([]), _) => (true, None),
            (Some(order), [(key, lookups)]) => {
                let direction = self.direction(key, lookups, order, common);
                (direction.is_some(), direction)
            }
            _ => (false, None),
        };
        let is_index_scan = paths.len() > 1 || paths[0].0.index.is_some();
        let is_pointless = is_index_scan && direction.is_none();
        let (rows, extent) = match rows < TABLE_ROWS / 2.0 {
            true if direction.is_some() => (rows / 2.0, Extent::Narrow),
            true => (rows, Extent::Narrow),
            false if is_ordered && self.is_limited && !is_pointless => {
                (LIMITED_ROWS, Extent::Limited)
            }
            false => (TABLE_ROWS, Extent::Whole),
        };
        Candidate { paths, method: Method::Ranges, direction, rows, extent, is_ordered }
    }

    /// Returns the direction in which a key delivers the rows in `order`.
    fn direction(
        &self,
        key: &Key,
        lookups: &[Lookup],
        order: &[(ScalarExpr, KeyOrder)],
        common: &[Condition],
    ) -> Option<Direction> {
        let has = |expr: &ScalarExpr, test: &dyn Fn(&Test) -> bool| {
            common.iter().any(|it| it.target.is_same(expr) && test(&it.test))
        };
        let is_fixed = |expr: &ScalarExpr| has(expr, &Test::is_fixed);
        let is_one_slot = !self.table.has_slot()
            || self.table.shard_key().iter().all(|at| is_fixed(&self.column(*at)));
        if key.has_slot && (!is_one_slot || lookups.iter().any(|it| it.shard_key.is_none())) {
            return None;
        }
        // Entries with equal values are ordered by their row key, which may begin with the slot.
        let tail = if key.index.is_some() && is_one_slot { self.row_key() } else { Vec::new() };
        let ends_with_row_key = key.index.is_none() || is_one_slot || key.is_key_order;
        let mut parts = key.parts.iter().chain(&tail).filter(|(part, _)| !is_fixed(part));
        let mut is_backward = None;
        for (expr, wanted) in order {
            let expr = unconverted(expr);
            if is_fixed(expr) {
                continue;
            }
            let Some((part, stored)) = parts.next() else {
                // The whole primary key leaves no ties for another column of the table to break.
                let is_total = ends_with_row_key && !self.table.primary_key.is_empty();
                (is_total && (self.finder.is_target)(expr)).then_some(())?;
                continue;
            };
            let backward = wanted.descending != stored.descending;
            let has_nulls = !self.is_not_null(part) && !has(part, &|it| !matches!(it, Test::Null));
            if !part.is_same(expr)
                || *is_backward.get_or_insert(backward) != backward
                || has_nulls && wanted.nulls_first != (stored.nulls_first != backward)
            {
                return None;
            }
        }
        Some(if is_backward == Some(true) { Direction::Backward } else { Direction::Forward })
    }

    fn is_not_null(&self, part: &ScalarExpr) -> bool {
        matches!(part, ScalarExpr::Column { position, .. }
            if self.table.columns[position - self.registers.start].not_null)
    }
}

/// Returns how many values a test lists; `None` if it is a bound.
fn count_values(test: &Test) -> Option<f64> {
    match test {
        Test::Equal(values) => Some(values.len() as f64),
        Test::Null => Some(1.0),
        Test::Element(_) => Some(ELEMENTS),
        Test::NotNull | Test::Compare(..) | Test::Like(_) | Test::StartsWith(_) => None,
    }
}

/// True if each combination of the prefix matches at most one row.
fn is_unique(key: &Key, prefix: &[Condition]) -> bool {
    key.is_unique_by(prefix.len()) && prefix.iter().all(|it| !matches!(it.test, Test::Null))
}

fn estimate(
    table: &Table<'_>,
    key: &Key,
    prefix: &[Condition],
    bounds: &[Condition],
    conditions: &[Condition],
) -> f64 {
    let n_prefixes: f64 = prefix.iter().filter_map(|it| count_values(&it.test)).product();
    let is_selective =
        |it: &&Condition| !matches!(it.test, Test::Null) && it.target.ty().ty != SqlType::Bool;
    // `WHERE state = 'ready'` selects as much in the predicate of an index as in its key.
    let is_implied = |it: &&Condition| {
        it.test.is_fixed()
            && table.is_in_predicate(key, it)
            && !prefix.iter().any(|listed| listed.target.is_same(&it.target))
    };
    let n_selective =
        prefix.iter().chain(conditions.iter().filter(is_implied)).filter(is_selective).count();
    let limits = |sides: [Comparison; 2]| {
        bounds.iter().any(|bound| match &bound.test {
            Test::Compare(comparison, _) => sides.contains(comparison),
            test => matches!(test, Test::Like(_) | Test::StartsWith(_)),
        })
    };
    let lower = limits([Comparison::Greater, Comparison::GreaterOrEqual]);
    let upper = limits([Comparison::Less, Comparison::LessOrEqual]);
    let limits = match (lower, upper) {
        (true, true) => Limits::Closed,
        (true, false) | (false, true) => Limits::Open,
        (false, false) if prefix.is_empty() && key.partial.is_none() => return TABLE_ROWS,
        (false, false) => Limits::Absent,
    };
    let rows = keys::assumed_rows(is_unique(key, prefix), n_selective, limits);
    n_prefixes * rows * if key.is_preferred() { 0.9 } else { 1.0 }
}

impl Candidate {
    /// Returns the numbers of the terms that need not be checked on the rows.
    pub fn answered_terms(&self) -> Vec<usize> {
        let mut lookups = self.paths.iter().flat_map(|(_, lookups)| lookups);
        let answered = |lookup: &Lookup| -> Vec<usize> {
            let is_exact = |it: &&Condition| matches!(it.test, Test::Compare(..) | Test::NotNull);
            let exact = lookup.prefix.iter().chain(lookup.bounds.iter().filter(is_exact));
            exact.filter_map(|it| it.exact_term).collect()
        };
        let mut terms = lookups.next().map(answered).unwrap_or_default();
        for others in lookups.map(answered) {
            terms.retain(|term| others.contains(term));
        }
        terms
    }

    /// Returns the numbers of the terms that need no check if the search in a GIN index is exact.
    pub fn searched_terms(&self) -> Vec<usize> {
        match &self.method {
            Method::Terms(plan, _) if self.extent != Extent::Whole => plan.covered.clone(),
            _ => Vec::new(),
        }
    }

    /// Returns the values of the prefixes.
    pub fn values(&self) -> impl Iterator<Item = &ScalarExpr> {
        let lookups = self.paths.iter().flat_map(|(_, lookups)| lookups);
        lookups.flat_map(|it| &it.prefix).flat_map(|it| match &it.test {
            Test::Equal(values) => values.as_slice(),
            Test::Element(array) => std::slice::from_ref(array),
            _ => &[],
        })
    }

    /// Returns the paths. `read` are the table's registers that the statement reads.
    pub fn into_paths(
        self,
        table: &TableDescriptor,
        (first, read): (usize, &BTreeSet<usize>),
        expr: &mut dyn FnMut(&ScalarExpr) -> Expr,
    ) -> Vec<Path> {
        let mut paths = Vec::new();
        for (key, lookups) in self.paths {
            let is_column = |part: &&ScalarExpr| matches!(part, ScalarExpr::Column { .. });
            let parts = key.parts.iter().map(|(part, _)| part).filter(is_column);
            let in_key = row_key_columns(table).into_iter().map(|position| first + position);
            let stored: BTreeSet<usize> = parts.flat_map(columns_of).chain(in_key).collect();
            let included = key.index.map_or(&[][..], |index| &table.indexes[index].included);
            let is_stored = |register: &usize| {
                included.contains(&(register - first))
                    || stored.contains(register)
                        && is_exactly_keyed(table.columns[register - first].ty.ty)
            };
            let is_index_only = key.index.is_some()
                && table.ttl.is_none()
                && read.iter().all(is_stored)
                && is_spoken_by_all(Access::LATER_VARIANTS_SINCE);
            let is_points =
                key.index.is_none() && lookups.iter().all(|it| is_unique(&key, &it.prefix));
            paths.push(Path {
                index: key.index,
                n_skipped: key.n_skipped,
                merges_slots: matches!(self.method, Method::AcrossSlots),
                columns: key.parts.iter().map(|(part, order)| (part.ty().ty, *order)).collect(),
                probes: lookups.into_iter().map(|lookup| lookup.into_probe(expr)).collect(),
                is_points,
                is_index_only,
                direction: self.direction,
                terms: match &self.method {
                    Method::Terms(plan, values) => {
                        Some((plan.clone(), values.iter().map(&mut *expr).collect()))
                    }
                    Method::Ranges | Method::AcrossSlots => None,
                },
            });
        }
        paths
    }
}

impl Lookup {
    fn into_probe(self, expr: &mut dyn FnMut(&ScalarExpr) -> Expr) -> Probe {
        let (mut prefix, mut bounds) = (Vec::new(), Vec::new());
        for test in self.prefix.into_iter().chain(self.bounds).map(|it| it.test) {
            match test {
                Test::Equal(values) => {
                    prefix.push(Values::List(values.iter().map(&mut *expr).collect()));
                }
                Test::Element(array) => prefix.push(Values::Elements(expr(&array))),
                Test::Null => prefix.push(Values::Null),
                Test::NotNull => bounds.push(Bound::NotNull),
                Test::Compare(how, value) => bounds.push(Bound::Compare(how, expr(&value))),
                Test::Like(pattern) => bounds.push(Bound::Like(expr(&pattern))),
                Test::StartsWith(start) => bounds.push(Bound::StartsWith(expr(&start))),
            }
        }
        let value = |part: Result<usize, ScalarExpr>| match part {
            Ok(position) => ShardKeyValue::Prefix(position),
            Err(value) => ShardKeyValue::Value(expr(&value)),
        };
        let shard_key = self.shard_key.map(|parts| parts.into_iter().map(value).collect());
        Probe { prefix, bounds, shard_key }
    }
}
