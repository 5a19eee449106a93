//! Searches in an inverted index. The entries of a term are in the order of their row keys, so the
//! clauses are intersected by seeking each to the greatest row key that another has reached.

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

use self::postings::{Postings, Source, tail};
use super::usable_index;
use crate::{storage::key_order::Sought, txn::snapshot::ReadView};

/// The row keys of prefixes are sorted in memory. A clause that needs more is not used.
const SORTED_BYTES_MAX: usize = 16 << 20;

/// The rows that satisfy one clause.
struct Matches {
    lists: Vec<Postings>,
    /// The current key of each list that has one, with the list's number. It is empty at first.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
    n_needed: usize,
}

impl Matches {
    /// Returns `from` if enough of the lists have it, and otherwise a later key before which no
    /// row matches.
    #[inline]
    fn seek(&mut self, source: &Source, from: &[u8]) -> Result<Option<&[u8]>, ShardError> {
        if self.lists.len() == 1 && self.n_needed <= 1 {
            return self.lists[0].seek(source, from);
        }
        cortex_limits::check().map_err(cortex_shard_api::ValueError::from)?;
        while let Some(mut head) =
            self.heads.peek_mut().filter(|it| it.0.0.is_empty() || *it.0.0 < *from)
        {
            match self.lists[head.0.1].seek(source, from)? {
                Some(key) => key.clone_into(&mut head.0.0),
                None => _ = PeekMut::pop(head),
            }
        }
        // No row before the n-th least head can be in n lists.
        Ok(match self.n_needed {
            0 | 1 => self.heads.peek().map(|it| &*it.0.0),
            n => {
                let mut keys: Vec<&[u8]> = self.heads.iter().map(|it| &*it.0.0).collect();
                (keys.len() >= n).then(|| *keys.select_nth_unstable(n - 1).1)
            }
        })
    }
}

/// The row keys that satisfy all clauses, in order.
pub(crate) struct RowKeys {
    source: Source,
    clauses: Vec<Matches>,
    ranges: Vec<(Bytes, Bytes)>,
    from: Vec<u8>,
}

impl RowKeys {
    fn read_next(&mut self) -> Result<Option<Bytes>, ShardError> {
        let RowKeys { source, clauses, ranges, from } = self;
        while let Some((start, end)) = ranges.get(ranges.partition_point(|it| it.1 <= **from)) {
            if *start > **from {
                start[..].clone_into(from);
            }
            let end = Sought::new(end);
            while end.order_of(from).is_lt() {
                let mut is_match = true;
                for clause in &mut *clauses {
                    let Some(key) = clause.seek(source, tail(from))? else { return Ok(None) };
                    if Sought::new(key).order_of(tail(from)).is_ne() {
                        from.truncate(STORAGE_LEN);
                        from.extend_from_slice(key);
                        is_match = false;
                    }
                }
                if is_match {
                    let found = Bytes::copy_from_slice(from);
                    from.push(0);
                    return Ok(Some(found));
                }
            }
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
            .map(|it| Postings::open(&source, it, &mut budget).transpose())
            .collect::<Option<Result<Vec<_>, _>>>();
        let Some(lists) = lists.transpose()? else { continue };
        let heads = (0..lists.len()).map(|number| Reverse((Vec::new(), number))).collect();
        usable.push(Matches { lists, heads, n_needed: *n_needed });
    }
    Ok((!usable.is_empty()).then(|| RowKeys {
        source,
        clauses: usable,
        ranges: ranges.to_vec(),
        from: storage_prefix(table.storage).to_vec(),
    }))
}
