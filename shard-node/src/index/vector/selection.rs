//! Finds the rows that may pass a search's filter: from the columns in memory, and where these
//! cannot decide, from a btree or GIN index.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use cortex_functions::terms::search_clauses;
use cortex_shard_api::{
    LogIndex, ShardError,
    key::{row_key_of_entry, storage_ranges},
    vector::NearestQuery,
};
use cortex_vector_index::KeySet;
use parking_lot::Mutex;

use super::{
    index_ranges::{Ranges, index_ranges},
    indexed::Indexed,
    rows::Numbered,
    search::Search,
};
use crate::{scan::terms::row_keys, storage::KeyRange, txn::snapshot::ReadView};

/// If an index finds more than this part of all rows, testing the search's candidates is cheaper.
const INDEXED_SHARE: usize = 20;

/// Together they take at most 4 bytes for each row.
const LOOKUPS_KEPT: usize = 20;

/// A lookup with more ranges, or with more rows that have no number, is not kept.
const KEYS_KEPT: usize = 256;

/// The rows that may pass a filter.
#[derive(Default)]
pub(super) struct Selection {
    /// `None` means all rows.
    pub numbers: Option<KeySet>,
    /// Further rows, whose newest version in the index is not the reader's.
    pub unnumbered: HashSet<Bytes>,
}

/// The last btree lookups. A row version never changes, so a later reader only has to add the newer
/// numbers.
#[derive(Default)]
pub(super) struct Lookups(Mutex<VecDeque<(Ranges, Arc<Lookup>)>>);

struct Lookup {
    at: LogIndex,
    rows: Numbered,
    /// True if the index has too many matches.
    is_useless: bool,
}

impl Indexed {
    pub(super) fn select(
        &self,
        search: &Search,
        view: &ReadView,
        query: &NearestQuery,
    ) -> Result<Selection, ShardError> {
        let (rows, mut selection) = (&self.built.contents.rows, Selection::default());
        let filter = search.asked.filter.as_ref().map(|it| (it, &query.parameters[..]));
        if filter.is_none() && rows.is_all_owned(&search.table, search.shard) {
            return Ok(selection);
        }
        let n_max = rows.counts().open / INDEXED_SHARE;
        let by_terms = keys_by_terms(search, view, query, n_max)?;
        let matching = rows.matching(
            &search.table,
            search.shard,
            filter.filter(|_| by_terms.is_none()),
            self.at,
        );
        let mut found = by_terms.map(|keys| self.numbered(Some(keys)));
        if let Some(filter) =
            filter.filter(|_| !matching.is_decided && matching.set.len() > INDEXED_SHARE * query.k)
        {
            for (index, ranges) in index_ranges(&search.table, filter, &search.eval) {
                let lookup = self.look_up(search, view, (index, ranges), n_max)?;
                found = found
                    .into_iter()
                    .chain(Some(lookup).filter(|it| !it.is_useless))
                    .min_by_key(|it| it.rows.numbers.len());
            }
        }
        let Some(Lookup { rows: found, .. }) = found.as_deref() else {
            return Ok(Selection { numbers: Some(matching.set), ..selection });
        };
        let others =
            found.others.iter().filter(|key| !self.apart.contains(*key) && search.is_owned(key));
        selection.unnumbered.extend(others.cloned());
        let numbers = found
            .numbers
            .iter()
            .map(|it| u64::from(*it))
            .chain(found.end as u64..rows.len() as u64);
        Ok(Selection {
            numbers: Some(numbers.filter(|it| matching.set.contains(*it)).collect()),
            ..selection
        })
    }

    fn numbered(&self, keys: Option<Vec<Bytes>>) -> Arc<Lookup> {
        let is_useless = keys.is_none();
        let rows = self.built.contents.rows.numbered(keys.unwrap_or_default(), self.at);
        Arc::new(Lookup { at: self.at, rows, is_useless })
    }

    fn look_up(
        &self,
        search: &Search,
        view: &ReadView,
        (index, ranges): (usize, Ranges),
        n_max: usize,
    ) -> Result<Arc<Lookup>, ShardError> {
        let (table, contents) = (&search.table, &self.built.contents);
        let kept =
            contents.lookups.0.lock().iter().find(|it| it.0 == ranges).map(|it| it.1.clone());
        // Each newer number that does not match may cost a row read.
        let is_current = |it: &Arc<Lookup>| {
            it.at <= self.at
                && contents.rows.len() - it.rows.end
                    <= if it.is_useless { n_max } else { it.rows.numbers.len() }
        };
        if let Some(kept) = kept.filter(is_current) {
            return Ok(kept);
        }
        let entries = ranges
            .iter()
            .cloned()
            .flat_map(|(start, end)| view.index_entries(KeyRange { start, end: Some(end) }, false));
        let mut keys = Vec::new();
        for entry in entries.take(n_max + 1) {
            let entry = entry.map_err(|error| search.storage_error(error))?;
            keys.push(row_key_of_entry(table, &table.indexes[index], &entry.key, &entry.value)?);
        }
        let lookup = self.numbered(Some(keys).filter(|it| it.len() <= n_max));
        let is_shared = lookup.is_useless || !self.has_own_rows && lookup.rows.newest <= self.at;
        if is_shared && ranges.len() + lookup.rows.others.len() <= KEYS_KEPT {
            let mut kept = contents.lookups.0.lock();
            kept.retain(|it| it.0 != ranges);
            kept.push_front((ranges, lookup.clone()));
            kept.truncate(LOOKUPS_KEPT);
        }
        Ok(lookup)
    }
}

/// Returns the rows that a GIN index finds for the filter, unless they exceed `n_max`.
fn keys_by_terms(
    search: &Search,
    view: &ReadView,
    query: &NearestQuery,
    n_max: usize,
) -> Result<Option<Vec<Bytes>>, ShardError> {
    let (table, values) = (&search.table, (&query.parameters[..], &search.eval));
    let found =
        search.asked.filter.as_ref().and_then(|it| search_clauses(table, it, values, &|_| false));
    let Some((plan, terms)) = found else { return Ok(None) };
    let keys = row_keys(
        view,
        table,
        plan.index,
        &terms.clauses,
        &storage_ranges(table.storage),
        search.shard,
    )?;
    let keys: Option<Vec<Bytes>> = keys.map(|it| it.take(n_max + 1).collect()).transpose()?;
    Ok(keys.filter(|it| it.len() <= n_max))
}
