//! Buffers the rows for each shard into requests of bounded size.

use cortex_shard_api::{
    Datum, LogIndex,
    client::{Key, Row, RowUpdate},
    row,
};

/// Rows in one request to a shard: large enough to amortize the call, small enough to be held a few
/// times in memory.
const ROWS_PER_REQUEST: usize = 4_096;

/// Documents and long vectors fill a request with fewer rows.
pub(super) const BYTES_PER_REQUEST: usize = 8 << 20;

/// A row that DELETE returns counts as a large one.
const DELETED_ROW_BYTES: usize = 32 << 10;

/// The buffered rows for one shard, which one request sends.
pub(super) struct Batch<T> {
    /// By ascending position in `Family::members`. That of a plain table is 0. An entry remains
    /// after its rows are sent, because a table with several requests may need a final one.
    pub tables: Vec<(usize, Outgoing<T>)>,
    pub bytes: usize,
    is_full: bool,
}

/// The buffered rows for one table on one shard.
pub(super) struct Outgoing<T> {
    pub items: Vec<T>,
    /// For each row, the values of joined tables that RETURNING needs.
    pub joined: Vec<Vec<Datum>>,
    /// Each row's position in the statement, for ordering the RETURNING rows.
    pub places: Vec<usize>,
    pub bytes: usize,
}

/// The data that a request carries for one row.
pub(super) trait Item: Send {
    /// Returns the approximate number of bytes that the item adds to the request or the response.
    fn size(&self, returning: bool) -> usize;

    /// Returns the key, if the item refers to an existing row.
    fn key(&self) -> Option<&Key> {
        None
    }
}

impl Item for Row {
    fn size(&self, _returning: bool) -> usize {
        row::estimated_size(self)
    }
}

impl Item for RowUpdate {
    fn key(&self) -> Option<&Key> {
        Some(&self.key)
    }

    fn size(&self, _returning: bool) -> usize {
        row::estimated_size(&self.row)
    }
}

impl Item for (Key, LogIndex) {
    fn key(&self) -> Option<&Key> {
        Some(&self.0)
    }

    /// Only the shard has the size of the returned row, so assume a large one.
    fn size(&self, returning: bool) -> usize {
        if returning { DELETED_ROW_BYTES } else { self.0.len() }
    }
}

impl<T: Item> Outgoing<T> {
    pub fn push(&mut self, item: T, returning: bool) {
        self.bytes += item.size(returning);
        self.items.push(item);
    }

    /// Sorts by key, so that the order of returned rows does not depend on the access path.
    pub fn sort_by_key(&mut self) {
        let joined = std::mem::take(&mut self.joined).into_iter().map(Some);
        let joined = joined.chain(std::iter::repeat_with(|| None));
        let mut rows: Vec<_> = std::mem::take(&mut self.items).into_iter().zip(joined).collect();
        rows.sort_by(|(left, _), (right, _)| left.key().cmp(&right.key()));
        for (item, joined) in rows {
            self.items.push(item);
            self.joined.extend(joined);
        }
    }

    pub fn is_full(&self) -> bool {
        self.items.len() >= ROWS_PER_REQUEST || self.bytes >= BYTES_PER_REQUEST
    }
}

impl<T> Default for Outgoing<T> {
    fn default() -> Outgoing<T> {
        Outgoing { items: Vec::new(), joined: Vec::new(), places: Vec::new(), bytes: 0 }
    }
}

impl<T: Item> Batch<T> {
    /// Adds a row, and returns the buffer of its table.
    pub fn push(&mut self, member: usize, item: T, returning: bool) -> &mut Outgoing<T> {
        let at = self.tables.binary_search_by_key(&member, |it| it.0).unwrap_or_else(|at| {
            self.tables.insert(at, (member, Outgoing::default()));
            at
        });
        let rows = &mut self.tables[at].1;
        self.bytes -= rows.bytes;
        rows.push(item, returning);
        self.bytes += rows.bytes;
        self.is_full |= rows.is_full() || self.bytes >= BYTES_PER_REQUEST;
        rows
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Removes and returns the rows.
    pub fn take(&mut self) -> Batch<T> {
        let filled = self.tables.iter_mut().filter(|it| !it.1.items.is_empty());
        let tables = filled.map(|(member, rows)| (*member, std::mem::take(rows))).collect();
        self.is_full = false;
        Batch { tables, bytes: std::mem::take(&mut self.bytes), is_full: false }
    }
}

impl<T> Default for Batch<T> {
    fn default() -> Batch<T> {
        Batch { tables: Vec::new(), bytes: 0, is_full: false }
    }
}
