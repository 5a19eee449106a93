//! The rows of one term, in the order of their keys.

use std::{ops::ControlFlow, sync::Arc};

use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor, ValueError,
    key::{self, STORAGE_LEN, terms::Term},
};

use super::posting::Posting;
use crate::{
    storage::{KeyRange, storage_error},
    txn::snapshot::ReadView,
};

/// A seek in storage costs about as much as reading this many entries.
const STEPS_PER_SEEK: usize = 32;

/// What all lists of one search read.
pub(super) struct Source {
    pub view: ReadView,
    pub table: Arc<TableDescriptor>,
    pub index: usize,
    pub shard: ShardId,
    /// At least 1.
    pub chunk_keys_max: usize,
}

/// Row keys without their storage prefix. They are read in chunks, which grow while the search
/// stays in them and shrink when it jumps.
#[derive(Default)]
pub(super) struct Postings {
    /// `None` if no entry follows the chunk.
    term: Option<Term>,
    chunk: Vec<Posting>,
    /// The size at which the chunk is full. Long keys reduce it.
    n_keys_max: usize,
    at: usize,
    /// Seeks that the chunk has answered.
    n_hits: usize,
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
        let Source { view, table, index, shard, .. } = source;
        for entry in view.index_entries(KeyRange::prefix(&term.start), false) {
            let entry = entry.map_err(|error| storage_error(*shard, error))?;
            let key =
                key::row_key_of_entry(table, &table.indexes[*index], &entry.key, &entry.value)?;
            let posting = Posting::new(&key, STORAGE_LEN);
            let Some(left) = budget.checked_sub(posting.memory()) else { return Ok(None) };
            *budget = left;
            list.chunk.push(posting);
        }
        list.chunk.sort_unstable();
        Ok(Some(list))
    }

    /// Advances to the first key that is at least `from`.
    #[inline(always)]
    pub fn seek(
        &mut self,
        source: &Source,
        from: &Posting,
    ) -> Result<Option<&Posting>, ShardError> {
        self.at += self.chunk[self.at..].iter().take_while(|it| *it < from).count();
        if self.at == self.chunk.len() {
            self.read_chunk(source, from)?;
        }
        self.n_hits += 1;
        Ok(self.chunk.get(self.at))
    }

    fn is_full(&self) -> bool {
        self.chunk.len() >= self.n_keys_max
    }

    /// Adds a key of any length. Inlining it would slow down the loop over short keys.
    #[inline(never)]
    fn push(&mut self, entry: &[u8], at: usize) {
        let posting = Posting::new(entry, at);
        self.n_keys_max =
            self.n_keys_max.saturating_sub(posting.memory() / size_of::<Posting>() - 1);
        self.chunk.push(posting);
    }

    fn read_chunk(&mut self, source: &Source, from: &Posting) -> Result<(), ShardError> {
        cortex_limits::check().map_err(ValueError::from)?;
        let Some(term) = self.term.take() else { return Ok(()) };
        self.n_keys_max = (STEPS_PER_SEEK * self.n_hits.max(1)).min(source.chunk_keys_max);
        self.chunk.clear();
        (self.at, self.n_hits) = (0, 0);
        let range = KeyRange { start: from.to_key(&term.start), end: key::prefix_end(&term.start) };
        let (list, at) = (&mut *self, term.start.len());
        let read = source.view.visit_entries(range, &mut move |entry, _| {
            match Posting::short(entry, at) {
                Some(posting) if list.chunk.len() < list.chunk.capacity() => {
                    list.chunk.push(posting)
                }
                _ => list.push(entry, at),
            }
            if list.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        self.term = self.is_full().then_some(term);
        read.map_err(|error| storage_error(source.shard, error))
    }
}
