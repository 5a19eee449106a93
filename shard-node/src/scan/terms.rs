//! Searches in an inverted index. The entries of a term are in the order of their row keys, so the
//! clauses are intersected by seeking each to the greatest row key that another has reached.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    sync::Arc,
};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    key::{
        self,
        terms::{Clause, Term},
    },
};

use super::usable_index;
use crate::{
    storage::{KeyRange, after, storage_error},
    txn::snapshot::{Merged, ReadView},
};

/// A seek costs about as much as reading this many entries.
const STEPS_PER_SEEK: usize = 32;
/// The row keys of prefixes are sorted in memory. A clause that needs more is not used.
const SORTED_BYTES_MAX: usize = 16 << 20;

/// The rows of one term.
enum Postings {
    Stored { term: Term, entries: Box<Merged> },
    Sorted(std::vec::IntoIter<Bytes>),
}

/// What all lists of one search read.
struct Source {
    view: ReadView,
    table: Arc<TableDescriptor>,
    index: usize,
    shard: ShardId,
}

impl Source {
    fn entries(&self, term: &Term, from: &[u8]) -> Merged {
        self.view.index_entries(
            KeyRange { start: term.entry(from), ..KeyRange::prefix(&term.start) },
            false,
        )
    }

    /// Returns `None` if the rows of a prefix exceed what is left of `budget`.
    fn open(&self, term: &Term, budget: &mut usize) -> Result<Option<Postings>, ShardError> {
        let (entries, mut keys) = (self.entries(term, &[]), Vec::new());
        if !term.is_prefix {
            return Ok(Some(Postings::Stored { term: term.clone(), entries: Box::new(entries) }));
        }
        for entry in entries {
            let entry = entry.map_err(|error| storage_error(self.shard, error))?;
            let key = key::row_key_of_entry(
                &self.table,
                &self.table.indexes[self.index],
                &entry.key,
                &entry.value,
            )?;
            let Some(left) = budget.checked_sub(key.len() + size_of::<Bytes>()) else {
                return Ok(None);
            };
            *budget = left;
            keys.push(key);
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(Some(Postings::Sorted(keys.into_iter())))
    }

    /// Advances a list to its first row key that is at least `from`.
    fn seek(&self, postings: &mut Postings, from: &[u8]) -> Result<Option<Bytes>, ShardError> {
        let (term, entries) = match postings {
            Postings::Sorted(keys) => return Ok(keys.find(|it| **it >= *from)),
            Postings::Stored { term, entries } => (&*term, entries),
        };
        let storage = key::storage_prefix(self.table.storage);
        let (wanted, mut n_steps) = (from.get(storage.len()..).unwrap_or_default(), 0);
        while let Some(entry) =
            entries.next().transpose().map_err(|error| storage_error(self.shard, error))?
        {
            let tail = &entry.key[term.start.len()..];
            if tail >= wanted {
                return Ok(Some([&storage, tail].concat().into()));
            }
            n_steps += 1;
            if n_steps == STEPS_PER_SEEK {
                **entries = self.entries(term, from);
            }
        }
        Ok(None)
    }
}

/// The rows that satisfy one clause.
struct Matches {
    lists: Vec<Postings>,
    /// The current row key of each list that has one, with the list's number.
    heads: BinaryHeap<Reverse<(Bytes, usize)>>,
    n_needed: usize,
}

impl Matches {
    /// Returns the first row key from `from` on that enough of the lists have.
    fn seek(&mut self, source: &Source, mut from: Bytes) -> Result<Option<Bytes>, ShardError> {
        loop {
            cortex_limits::check().map_err(cortex_shard_api::ValueError::from)?;
            while let Some(mut head) = self.heads.peek_mut().filter(|it| it.0.0 < from) {
                match source.seek(&mut self.lists[head.0.1], &from)? {
                    Some(key) => head.0.0 = key,
                    None => _ = PeekMut::pop(head),
                }
            }
            // No row before the n-th least head can be in n lists.
            let least = match self.n_needed {
                0 | 1 => self.heads.peek().map(|it| it.0.0.clone()),
                n => {
                    let mut keys: Vec<&Bytes> = self.heads.iter().map(|it| &it.0.0).collect();
                    (keys.len() >= n).then(|| Bytes::clone(keys.select_nth_unstable(n - 1).1))
                }
            };
            match least {
                Some(least) if self.heads.peek().is_some_and(|it| it.0.0 < least) => from = least,
                found => return Ok(found),
            }
        }
    }
}

/// The row keys that satisfy all clauses, in order.
pub(crate) struct RowKeys {
    source: Source,
    clauses: Vec<Matches>,
    ranges: Vec<(Bytes, Bytes)>,
    from: Bytes,
}

impl RowKeys {
    fn read_next(&mut self) -> Result<Option<Bytes>, ShardError> {
        'candidate: loop {
            let range = self.ranges.get(self.ranges.partition_point(|(_, end)| *end <= self.from));
            let Some(wanted) = range.map(|(start, _)| start.max(&self.from).clone()) else {
                return Ok(None);
            };
            for clause in &mut self.clauses {
                let Some(key) = clause.seek(&self.source, wanted.clone())? else { return Ok(None) };
                if key != wanted {
                    self.from = key;
                    continue 'candidate;
                }
            }
            self.from = after(&wanted);
            return Ok(Some(wanted));
        }
    }
}

impl Iterator for RowKeys {
    type Item = Result<Bytes, ShardError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().transpose()
    }
}

/// Starts a search. Returns `None` if no clause can be used.
pub(crate) fn row_keys(
    view: &ReadView,
    table: &Arc<TableDescriptor>,
    index: usize,
    clauses: &[Clause],
    ranges: &[(Bytes, Bytes)],
    shard: ShardId,
) -> Result<Option<RowKeys>, ShardError> {
    usable_index(table, index, shard)?;
    let (source, mut budget, mut usable) = (
        Source { view: view.clone(), table: table.clone(), index, shard },
        SORTED_BYTES_MAX,
        Vec::new(),
    );
    for Clause { terms, n_needed } in clauses {
        let lists = terms
            .iter()
            .map(|it| source.open(it, &mut budget).transpose())
            .collect::<Option<Result<Vec<_>, _>>>();
        let Some(lists) = lists.transpose()? else { continue };
        let heads = (0..lists.len()).map(|number| Reverse((Bytes::new(), number))).collect();
        usable.push(Matches { lists, heads, n_needed: *n_needed });
    }
    Ok((!usable.is_empty()).then(|| RowKeys {
        source,
        clauses: usable,
        ranges: ranges.to_vec(),
        from: Bytes::new(),
    }))
}
