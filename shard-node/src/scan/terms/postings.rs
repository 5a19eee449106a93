//! The rows of one term, in the order of their keys.

use std::{ops::ControlFlow, sync::Arc};

use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor, ValueError,
    key::{self, STORAGE_LEN, terms::Term},
};

use crate::{
    storage::{KeyRange, key_order::Sought, storage_error},
    txn::snapshot::ReadView,
};

/// A seek in storage costs about as much as reading this many entries.
const STEPS_PER_SEEK: usize = 32;
/// A search can have thousands of terms, each with a chunk in memory.
const CHUNK_BYTES_MAX: usize = 8 << 10;

/// What all lists of one search read.
pub(super) struct Source {
    pub view: ReadView,
    pub table: Arc<TableDescriptor>,
    pub index: usize,
    pub shard: ShardId,
}

/// Row keys without their storage prefix. They are read in chunks, which grow while the search
/// stays in them and shrink when it jumps.
#[derive(Default)]
pub(super) struct Postings {
    /// `None` if no entry follows the chunk.
    term: Option<Term>,
    bytes: Vec<u8>,
    /// The start and the end of each key in `bytes`.
    spans: Vec<(u32, u32)>,
    at: usize,
    /// Seeks that the chunk has answered.
    n_hits: usize,
}

pub(super) fn tail(row_key: &[u8]) -> &[u8] {
    row_key.get(STORAGE_LEN..).unwrap_or_default()
}

impl Postings {
    /// Returns `None` if the rows of a prefix exceed what is left of `budget`.
    pub fn open(
        source: &Source,
        term: &Term,
        budget: &mut usize,
    ) -> Result<Option<Postings>, ShardError> {
        let mut list = Postings::default();
        if !term.is_prefix {
            return Ok(Some(Postings { term: Some(term.clone()), ..list }));
        }
        let Source { view, table, index, shard } = source;
        for entry in view.index_entries(KeyRange::prefix(&term.start), false) {
            let entry = entry.map_err(|error| storage_error(*shard, error))?;
            let key =
                key::row_key_of_entry(table, &table.indexes[*index], &entry.key, &entry.value)?;
            let Some(left) = budget.checked_sub(key.len() + size_of::<(u32, u32)>()) else {
                return Ok(None);
            };
            *budget = left;
            list.push(tail(&key));
        }
        let mut spans = std::mem::take(&mut list.spans);
        spans.sort_unstable_by_key(|span| list.key(*span));
        Ok(Some(Postings { spans, ..list }))
    }

    #[inline]
    fn key(&self, (start, end): (u32, u32)) -> &[u8] {
        &self.bytes[start as usize..end as usize]
    }

    #[inline]
    fn push(&mut self, key: &[u8]) {
        self.spans.push((self.bytes.len() as u32, (self.bytes.len() + key.len()) as u32));
        self.bytes.extend_from_slice(key);
    }

    /// Advances to the first key that is at least `from`.
    #[inline]
    pub fn seek(&mut self, source: &Source, from: &[u8]) -> Result<Option<&[u8]>, ShardError> {
        let sought = Sought::new(from);
        let is_before = |span: &&(u32, u32)| sought.order_of(self.key(**span)).is_lt();
        self.at += self.spans[self.at..].iter().take_while(is_before).count();
        if self.at == self.spans.len() {
            self.read_chunk(source, from)?;
        }
        self.n_hits += 1;
        Ok(self.spans.get(self.at).map(|span| self.key(*span)))
    }

    fn read_chunk(&mut self, source: &Source, from: &[u8]) -> Result<(), ShardError> {
        cortex_limits::check().map_err(ValueError::from)?;
        let Some(term) = self.term.take() else { return Ok(()) };
        let n_keys = STEPS_PER_SEEK * self.n_hits.max(1);
        self.bytes.clear();
        self.spans.clear();
        (self.at, self.n_hits) = (0, 0);
        let range = KeyRange {
            start: [&term.start, from].concat().into(),
            end: key::prefix_end(&term.start),
        };
        let mut is_full = false;
        let read = source.view.visit_entries(range, &mut |entry, _| {
            self.push(&entry[term.start.len()..]);
            is_full = self.spans.len() == n_keys || self.bytes.len() >= CHUNK_BYTES_MAX;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        self.term = is_full.then_some(term);
        read.map_err(|error| storage_error(source.shard, error))
    }
}
