//! A snapshot of all keyspaces.

use std::sync::Arc;

use bytes::Bytes;

use crate::storage::{
    Entries, KEY_BYTES_MAX, KeyRange, Keyspace, StorageError, StorageSnapshot, Visitor,
    gaps::{Batches, Gaps, Skipping, Span},
    sources::Sources,
};

static ABOVE_ALL_KEYS: [u8; KEY_BYTES_MAX + 1] = [u8::MAX; KEY_BYTES_MAX + 1];

pub(super) struct DiskSnapshot {
    pub sources: Arc<[Sources; 4]>,
    pub gaps: Arc<Gaps>,
    pub batches: Batches,
}

/// Returns `None` for an empty range.
fn span_of(range: KeyRange) -> Option<Span> {
    let end = range.end.unwrap_or(Bytes::from_static(&ABOVE_ALL_KEYS));
    (range.start < end).then_some((range.start, end))
}

impl StorageSnapshot for DiskSnapshot {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.sources[keyspace.position()].get(key)
    }

    fn get_many(
        &self,
        keyspace: Keyspace,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        self.sources[keyspace.position()].get_many(keys)
    }

    fn range(&self, keyspace: Keyspace, range: KeyRange, reverse: bool) -> Entries {
        let Some(span) = span_of(range) else { return Box::new(std::iter::empty()) };
        let sources = self.sources.clone();
        let open = move |span: Span| sources[keyspace.position()].entries(span, reverse);
        Box::new(Skipping::new(self.gaps.clone(), (keyspace, self.batches), (span, reverse), open))
    }

    fn visit(
        &self,
        keyspace: Keyspace,
        range: KeyRange,
        visitor: Visitor<'_>,
    ) -> Result<(), StorageError> {
        let sources = &self.sources[keyspace.position()];
        span_of(range).map_or(Ok(()), |span| sources.entries(span, false).visit(visitor))
    }
}
