//! The contents of a vector index: numbered row versions, and the vectors under these numbers.

use std::sync::Arc;

use cortex_shard_api::{LogIndex, TableDescriptor, client::StoredRow, descriptor::Placement};
use cortex_vector_index::Result;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    delta::Span,
    engine::Engine,
    null_vectors::NullVectors,
    rows::{Added, RowVersions},
    selection::Lookups,
};

/// From this many row numbers on, the share of deleted rows is checked. Tests use a small value.
const NUMBERS_MIN: usize = if cfg!(test) { 100 } else { 10_000 };

/// Numbers are never reused, and they take memory. Beyond this many per row, the rows are
/// renumbered.
const NUMBERS_PER_ROW_MAX: usize = 3;

pub(super) struct Contents {
    pub rows: RowVersions,
    pub engine: Engine,
    pub lookups: Lookups,
    pub null_vectors: NullVectors,
}

/// Returns true if the table's row versions are indexes of this shard's log. Rows of reference
/// tables carry the versions of their primary copy.
pub(super) fn is_numbered_here(table: &TableDescriptor) -> bool {
    !matches!(table.placement, Placement::Reference(_))
}

/// Returns the log index from which readers see a row version that was stored by an entry up to
/// `at`.
pub(super) fn since(table: &TableDescriptor, stored: &StoredRow, at: LogIndex) -> LogIndex {
    if is_numbered_here(table) { stored.version } else { at }
}

/// Returns the identifier of a row version across restarts. A row versioned by another log is
/// identified by its contents, because a copy may have rows from several logs.
pub(super) fn name_of(table: &TableDescriptor, stored: &StoredRow) -> LogIndex {
    if is_numbered_here(table) {
        return stored.version;
    }
    // The file format uses one bit.
    LogIndex(xxh3_64(&stored.value) >> 1)
}

impl Contents {
    /// Numbers a row version that readers see from `since` on, and ends the previous version.
    /// Returns `None` if it already has a number.
    pub(super) fn add(
        &self,
        table: &Arc<TableDescriptor>,
        stored: &StoredRow,
        since: LogIndex,
    ) -> Result<Option<u64>> {
        match self.rows.add(table, &stored.key, since, &stored.value) {
            Added::New { number, ended } => {
                if let Some(ended) = ended {
                    self.engine.remove(ended, since.0)?;
                }
                Ok(Some(number))
            }
            Added::Known(_) => Ok(None),
        }
    }

    /// Ends the indexed version of a changed row for later readers.
    pub(super) fn end(&self, key: &[u8], span: Span) -> Result<()> {
        // A full read may have indexed a version from between the changes. It ends with the last
        // change.
        for at in [span.first, span.last] {
            if let Some(number) = self.rows.end(key, at) {
                self.engine.remove(number, at.0)?;
            }
        }
        Ok(())
    }

    /// Whether this very version of the row is there already.
    pub(super) fn has(&self, table: &TableDescriptor, stored: &StoredRow) -> bool {
        let number = self.rows.number_of(&stored.key).filter(|_| is_numbered_here(table));
        let row = number.and_then(|number| self.rows.row_of(number));
        row.is_some_and(|(_, version)| version == stored.version)
    }

    /// Returns true if most numbers belong to rows that no longer exist.
    pub(super) fn is_worn(&self) -> bool {
        let counts = self.rows.counts();
        counts.ended > NUMBERS_MIN + (NUMBERS_PER_ROW_MAX - 1) * counts.open
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.engine.memory_bytes() + self.rows.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use cortex_vector_index::{Metric, Options, Vector};

    use super::*;
    use crate::{index::vector::rows::Refill, tests::table};

    #[test]
    fn a_row_read_between_its_changes_ends_with_the_last() {
        let table = Arc::new(table(100));
        let (rows, _) = Refill::new(&table).finish();
        let graph =
            cortex_vector_index::create(&Options::new(2, Metric::L2)).expect("a graph").into();
        let contents = Contents {
            rows,
            engine: Engine::Graph(graph),
            lookups: Lookups::default(),
            null_vectors: NullVectors::default(),
        };
        let key = crate::tests::key_of(&table, 1);
        // All rows were read at 10; the row came at 8, was there before 5, and was deleted at 15.
        let stored =
            StoredRow { key: key.clone(), value: Default::default(), version: LogIndex(8) };
        let number = contents.add(&table, &stored, stored.version).expect("a number");
        contents
            .engine
            .append(number.expect("new"), 8, Vector::Dense(&[1.0, 0.0]), None)
            .expect("linked");
        contents.end(&key, Span { first: LogIndex(5), last: LogIndex(15) }).expect("ends");
        assert_eq!(contents.rows.counts().open, 0);
        assert_eq!(contents.engine.counts().n_open, 0);
    }
}
