//! Searches in an inverted index. The entries of a term are in the order of their row keys, so the
//! clauses are intersected by seeking each to the greatest row key that another has reached.

mod posting;
mod postings;

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    sync::Arc,
};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    key::{STORAGE_LEN, storage_prefix, terms::Clause},
};

use self::{
    posting::Posting,
    postings::{Postings, Source},
};
use super::usable_index;
use crate::txn::snapshot::ReadView;

/// The row keys of prefixes are sorted in memory. A clause that needs more is not used.
const SORTED_BYTES_MAX: usize = 32 << 20;

/// Each term has a chunk of its row keys in memory. With thousands of terms, the chunks are smaller.
const CHUNK_KEYS_MAX: usize = 1 << 10;
const ALL_CHUNKS_KEYS_MAX: usize = 1 << 18;

/// The rows that satisfy one clause.
struct Matches {
    lists: Vec<Postings>,
    /// The current key of each list that has one, with the list's number. It is empty at first.
    heads: BinaryHeap<Reverse<(Posting, usize)>>,
    n_needed: usize,
}

impl Matches {
    /// Returns `from` if enough of the lists have it, and otherwise a later key before which no
    /// row matches.
    #[inline(always)]
    fn seek(&mut self, source: &Source, from: &Posting) -> Result<Option<&Posting>, ShardError> {
        if self.lists.len() == 1 && self.n_needed <= 1 {
            return self.lists[0].seek(source, from);
        }
        self.seek_in_all(source, from)
    }

    fn seek_in_all(
        &mut self,
        source: &Source,
        from: &Posting,
    ) -> Result<Option<&Posting>, ShardError> {
        cortex_limits::check().map_err(cortex_shard_api::ValueError::from)?;
        while let Some(mut head) =
            self.heads.peek_mut().filter(|it| it.0.0 < *from || it.0.0 == Posting::default())
        {
            match self.lists[head.0.1].seek(source, from)? {
                Some(key) => key.clone_into(&mut head.0.0),
                None => _ = PeekMut::pop(head),
            }
        }
        // No row before the n-th least head can be in n lists.
        Ok(match self.n_needed {
            0 | 1 => self.heads.peek().map(|it| &it.0.0),
            n => {
                let mut keys: Vec<&Posting> = self.heads.iter().map(|it| &it.0.0).collect();
                (keys.len() >= n).then(|| *keys.select_nth_unstable(n - 1).1)
            }
        })
    }
}

/// The row keys that satisfy all clauses, in order.
pub(crate) struct RowKeys {
    source: Source,
    clauses: Vec<Matches>,
    /// The unread ranges, the first one last. An end of `None` is the end of the table.
    ranges: Vec<(Posting, Option<Posting>)>,
    from: Posting,
}

impl RowKeys {
    fn read_next(&mut self) -> Result<Option<Bytes>, ShardError> {
        let RowKeys { source, clauses, ranges, from } = self;
        while let Some((start, end)) = ranges.last() {
            if start > from {
                start.clone_into(from);
            }
            while end.as_ref().is_none_or(|end| *from < *end) {
                let mut is_match = true;
                for clause in &mut *clauses {
                    let Some(key) = clause.seek(source, from)? else { return Ok(None) };
                    if key != from {
                        (*from, is_match) = (key.clone(), false);
                    }
                }
                if is_match {
                    let found = from.to_key(&storage_prefix(source.table.storage));
                    from.advance();
                    return Ok(Some(found));
                }
            }
            ranges.pop();
        }
        Ok(None)
    }
}

impl Iterator for RowKeys {
    type Item = Result<Bytes, ShardError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().transpose()
    }
}

/// True if a clause has a prefix. `row_keys` may skip such a clause, so the search cannot be exact.
pub(super) fn has_prefix(clauses: &[Clause]) -> bool {
    clauses.iter().flat_map(|it| &it.terms).any(|it| it.is_prefix)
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
    let n_terms: usize = clauses.iter().map(|it| it.terms.len()).sum();
    let chunk_keys_max = CHUNK_KEYS_MAX.min(ALL_CHUNKS_KEYS_MAX.div_ceil(n_terms.max(1)));
    let (source, mut budget, mut usable) = (
        Source { view: view.clone(), table: table.clone(), index, shard, chunk_keys_max },
        SORTED_BYTES_MAX,
        Vec::new(),
    );
    for Clause { terms, n_needed } in clauses {
        let lists = terms
            .iter()
            .map(|it| Postings::open(&source, it, &mut budget).transpose())
            .collect::<Option<Result<Vec<_>, _>>>();
        let Some(lists) = lists.transpose()? else { continue };
        let heads = (0..lists.len()).map(|number| Reverse((Posting::default(), number))).collect();
        usable.push(Matches { lists, heads, n_needed: *n_needed });
    }
    let prefix = storage_prefix(table.storage);
    // `None` is beyond the table's keys.
    let bound = |key: &[u8]| match key.starts_with(&prefix) {
        true => Some(Posting::new(key, STORAGE_LEN)),
        false => (*key < prefix[..]).then(Posting::default),
    };
    let ranges = ranges.iter().rev().filter_map(|(start, end)| Some((bound(start)?, bound(end))));
    Ok((!usable.is_empty()).then(|| RowKeys {
        source,
        clauses: usable,
        ranges: ranges.collect(),
        from: Posting::default(),
    }))
}
