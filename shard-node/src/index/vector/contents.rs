//! The contents of a vector index: numbered row versions, and the graph over these numbers.

use std::sync::{Arc, atomic::AtomicBool};

use cortex_shard_api::{LogIndex, TableDescriptor, client::StoredRow, descriptor::Placement};
use cortex_vector_index::{Result, VectorIndex};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    delta::Span,
    rows::{Added, RowVersions},
};

/// From so many numbers on it is looked how many of them are of rows that are gone. Tests have few.
const NUMBERS_MIN: usize = if cfg!(test) { 100 } else { 10_000 };

/// A number is never used again, and takes memory: past so many for each row they are given anew.
const NUMBERS_PER_ROW_MAX: usize = 3;

pub(super) struct Contents {
    pub rows: RowVersions,
    pub graph: Arc<dyn VectorIndex>,
    /// True if a row that belongs in the index was ever seen without a vector.
    pub lacks_vectors: AtomicBool,
}

/// Whether rows of the table carry indexes of this shard's log. Those of reference tables carry what their primary copy gave them.
pub(super) fn is_numbered_here(table: &TableDescriptor) -> bool {
    !matches!(table.placement, Placement::Reference(_))
}

/// From when on readers see a row version that was stored with an entry up to `at`.
pub(super) fn since(table: &TableDescriptor, stored: &StoredRow, at: LogIndex) -> LogIndex {
    if is_numbered_here(table) { stored.version } else { at }
}

/// By what a row version is known again after a restart. What another log has numbered is known by what it says: a copy may have had
/// its rows from several.
pub(super) fn name_of(table: &TableDescriptor, stored: &StoredRow) -> LogIndex {
    if is_numbered_here(table) {
        return stored.version;
    }
    // A bit is used in files.
    LogIndex(xxh3_64(&stored.value) >> 1)
}

impl Contents {
    /// Names a row version that readers see from `since` on, and ends the one before it. `None` if it has a name.
    pub(super) fn add(
        &self,
        table: &Arc<TableDescriptor>,
        stored: &StoredRow,
        since: LogIndex,
    ) -> Result<Option<u64>> {
        match self.rows.add(table, &stored.key, since, &stored.value) {
            Added::New { number, ended } => {
                if let Some(ended) = ended {
                    self.graph.remove(ended, since.0)?;
                }
                Ok(Some(number))
            }
            Added::Known(_) => Ok(None),
        }
    }

    /// A row has changed: readers behind that do not see what is known of it.
    pub(super) fn end(&self, key: &[u8], span: Span) -> Result<()> {
        // A version from between the changes is there if all rows were read then. It ends with the last.
        for at in [span.first, span.last] {
            if let Some(number) = self.rows.end(key, at) {
                self.graph.remove(number, at.0)?;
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

    /// Whether most of what it knows is of rows that are gone.
    pub(super) fn is_worn(&self) -> bool {
        let counts = self.rows.counts();
        counts.ended > NUMBERS_MIN + (NUMBERS_PER_ROW_MAX - 1) * counts.open
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.graph.memory_bytes() + self.rows.memory_bytes()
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
        let contents = Contents { rows, graph, lacks_vectors: AtomicBool::new(false) };
        let key = crate::tests::key_of(&table, 1);
        // All rows were read at 10; the row came at 8, was there before 5, and was deleted at 15.
        let stored =
            StoredRow { key: key.clone(), value: Default::default(), version: LogIndex(8) };
        let number = contents.add(&table, &stored, stored.version).expect("a number");
        contents.graph.insert(number.expect("new"), 8, Vector::Dense(&[1.0, 0.0])).expect("linked");
        contents.end(&key, Span { first: LogIndex(5), last: LogIndex(15) }).expect("ends");
        assert_eq!(contents.rows.counts().open, 0);
        assert_eq!(contents.graph.counts().n_open, 0);
    }
}
