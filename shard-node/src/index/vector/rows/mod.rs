//! The rows of a vector index: each row version's number, key, visibility range and small columns.
//!
//! ```text
//! number      0 ............ 8191   8192 ........ 16383   16384 ...
//!           ┌──────────────────────┬─────────────────────┬───────────┐
//! keys      │ slot, primary key    │                     │           │   key ──hash──► number
//! since     │ log index            │                     │   grows   │   visible from here ..
//! ended     │ (row, log index) ... │                     │           │   .. to here
//! columns   │ Arrow, immutable     │                     │           │   filters run over these
//!           └──────────────────────┴─────────────────────┴───────────┘
//! ```
//!
//! A row version is immutable, so the data stored under its number stays valid, and filters are
//! evaluated on thousands of rows at a time. `matching` returns the matching rows and their count
//! before the graph is searched. The stored row remains authoritative: a condition that the columns
//! cannot decide must be tested on it. The graph handles vectors and distances, and the caller
//! handles a transaction's own writes.
//!
//! There is one writer and many readers. Readers take the chunks and release the lock before they
//! evaluate anything.
//!
//! A row with a bigint key and five small columns takes 55 bytes in total. Comparing a column of
//! 100,000 rows with a constant takes about 40 µs for integers and 15 µs for texts and numerics, on
//! one core (`tests/figures.rs`).

use cortex_shard_api::{
    Datum, LogIndex, Oid, ScalarExpr, ShardId, TableDescriptor,
    key::{self, is_owned},
};
use std::sync::Arc;

use bytes::Bytes;
use cortex_vector_index::KeySet;
use hashbrown::HashTable;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use xxhash_rust::xxh3::xxh3_64;

mod chunk;

mod codes;

mod columns;

mod filter;

mod keys;

mod numbers;

mod refill;

#[cfg(test)]
mod tests;

use chunk::{Chunk, Tail};
use columns::Columns;
use filter::RecentFilters;
pub(super) use filter::listed;
use numbers::NumberSet;
pub(crate) use refill::{NumberingError, Refill};

/// Rows per chunk: enough to amortize per-chunk work, few enough that its columns stay in a core's
/// cache. Below 65,536, because rows have 16-bit offsets within a chunk.
const CHUNK_ROWS: usize = 8192;

/// Row versions by number.
#[derive(Debug)]
pub(crate) struct RowVersions {
    /// The storage id, with which all keys begin.
    prefix: [u8; 4],
    state: RwLock<State>,
    foreign: Mutex<Foreign>,
    filters: RecentFilters,
}

#[derive(Debug)]
struct State {
    /// The newest version of the table that rows came with.
    table: Arc<TableDescriptor>,
    chunks: Arc<Vec<Arc<Chunk>>>,
    tail: Tail,
    /// Numbers of versions that have not ended, by their keys.
    open: HashTable<u32>,
}

/// Rows that the shard has and does not own: on their way to or from another shard. Found once for each placement of the table.
#[derive(Debug, Default)]
struct Foreign {
    placement: Option<(Oid, u64, ShardId)>,
    /// Numbers below this were checked.
    end: usize,
    numbers: Arc<Vec<u32>>,
}

/// The data that a query reads without a lock.
struct View {
    chunks: Arc<Vec<Arc<Chunk>>>,
    /// Columns of the rows after the full chunks.
    tail: Vec<Columns>,
    visible: NumberSet,
}

/// The result of adding a row version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Added {
    /// It has this number now, and the version before it, if there was one, has ended.
    New { number: u64, ended: Option<u64> },
    /// This version or a newer one is there.
    Known(u64),
}

/// How many numbers there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counts {
    pub open: usize,
    pub ended: usize,
}

/// Which row versions a query may return.
#[derive(Debug)]
pub(crate) struct Matching {
    pub set: KeySet,
    /// True if all rows certainly match. Otherwise the columns could not decide some rows, which
    /// must be tested.
    pub is_decided: bool,
}

/// The result of `RowVersions::numbered`.
pub(crate) struct Numbered {
    pub numbers: Vec<u32>,
    /// The keys whose newest version is missing, or too new for the reader.
    pub others: Vec<Bytes>,
    /// The next number, and the newest version before it.
    pub end: usize,
    pub newest: LogIndex,
}

impl View {
    /// How many numbers there were.
    fn len(&self) -> usize {
        self.chunks.len() * CHUNK_ROWS + self.tail.iter().map(Columns::len).sum::<usize>()
    }
}

impl RowVersions {
    fn with(state: State) -> RowVersions {
        RowVersions {
            prefix: state.prefix(),
            state: RwLock::new(state),
            foreign: Mutex::default(),
            filters: RecentFilters::default(),
        }
    }

    /// Assigns the next number to a row version and ends the previous version. `table` must be at
    /// least as new as the row. A newer row is accepted, but must be read to decide whether it
    /// matches.
    ///
    /// Versions of one key must arrive in order. A repeated version changes nothing.
    pub fn add(
        &self,
        table: &Arc<TableDescriptor>,
        key: &[u8],
        version: LogIndex,
        row: &[u8],
    ) -> Added {
        let key = self.tail_of(key);
        let mut state = self.state.write();
        if table.version > state.table.version {
            state.tail.columns.alter(table);
            state.table = table.clone();
        }
        let added = state.place(key, version.0);
        if let Added::New { .. } = added {
            state.tail.columns.push(row);
            state.cut();
        }
        added
    }

    /// Ends the version of a deleted row, so that readers at `at` and later do not see it. Returns
    /// `None` if there is no version, or only a newer one.
    pub fn end(&self, key: &[u8], at: LogIndex) -> Option<u64> {
        let key = self.tail_of(key);
        let mut state = self.state.write();
        let number = state.find(key).filter(|number| state.since(*number) < at.0)?;
        state.end(number, key, at.0);
        Some(number as u64)
    }

    /// The number of a row's newest version, unless the row is deleted.
    pub fn number_of(&self, key: &[u8]) -> Option<u64> {
        self.state.read().find(self.tail_of(key)).map(|number| number as u64)
    }

    /// Looks up rows for a reader at `at`.
    pub fn numbered(&self, mut keys: Vec<Bytes>, at: LogIndex) -> Numbered {
        let (state, mut numbers) = (self.state.read(), Vec::new());
        keys.retain(|key| {
            let number = state.find(self.tail_of(key)).filter(|it| state.since(*it) <= at.0);
            number.inspect(|it| numbers.push(*it as u32)).is_none()
        });
        keys.shrink_to_fit();
        Numbered { numbers, others: keys, end: state.len(), newest: LogIndex(state.tail.newest) }
    }

    /// Returns the next number.
    pub fn len(&self) -> usize {
        self.state.read().len()
    }

    /// Returns the row key and the version for a number.
    pub fn row_of(&self, number: u64) -> Option<(Bytes, LogIndex)> {
        let state = self.state.read();
        let number = usize::try_from(number).ok().filter(|number| *number < state.len())?;
        let key = [&self.prefix, state.key(number)].concat();
        Some((key.into(), LogIndex(state.since(number))))
    }

    pub fn counts(&self) -> Counts {
        let state = self.state.read();
        Counts { open: state.open.len(), ended: state.len() - state.open.len() }
    }

    /// Bytes in memory.
    pub fn memory_bytes(&self) -> usize {
        let state = self.state.read();
        let chunks = state.chunks.iter().map(|chunk| chunk.memory_bytes()).sum::<usize>();
        chunks
            + state.tail.memory_bytes()
            + state.open.allocation_size()
            + self.filters.memory_bytes()
    }

    /// Returns true if the shard owns all rows, so that every visible row matches when there is no
    /// filter.
    pub fn is_all_owned(&self, table: &TableDescriptor, shard: ShardId) -> bool {
        self.foreign(&self.state.read(), table, shard).is_empty()
    }

    /// Returns the row versions that are visible at this log index, are owned by the shard
    /// according to `table`, and match the filter. Everything up to `at` must have been added. NULL
    /// does not match.
    pub fn matching(
        &self,
        table: &TableDescriptor,
        shard: ShardId,
        filter: Option<(&ScalarExpr, &[Datum])>,
        at: LogIndex,
    ) -> Matching {
        let View { chunks, tail, visible: mut set } = self.view(at.0);
        let foreign = self.foreign(&self.state.read(), table, shard);
        foreign.iter().for_each(|number| set.remove(*number as usize));
        let mut is_decided = true;
        if let Some((filter, parameters)) = filter {
            let filter = self.filters.compile(filter, parameters, table);
            is_decided = filter.retain_in_chunks(&chunks, &mut set);
            let mut start = chunks.len() * CHUNK_ROWS;
            for columns in &tail {
                let end = start + columns.len();
                // Words are shared between parts, so each gets those from its chunk's first on.
                let first = start - start % CHUNK_ROWS;
                is_decided &= filter.retain(columns, start - first, set.part(first, end - first));
                start = end;
            }
        }
        Matching { set: KeySet::from_words(set.into_words()), is_decided }
    }

    /// Strips the common prefix from a key.
    fn tail_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        debug_assert!(key.starts_with(&self.prefix), "a key of another storage");
        key.get(self.prefix.len()..).unwrap_or_default()
    }

    /// What a reader at this log index sees, with columns of all of it.
    fn view(&self, at: u64) -> View {
        let state = self.flushed();
        let (chunks, tail) = (state.chunks.clone(), state.tail.columns.parts().to_vec());
        let mut visible = NumberSet::with_room(state.len());
        let whole = chunks.len() * CHUNK_ROWS;
        state.tail.select_visible(at, visible.part(whole, state.len() - whole));
        drop(state);
        for (n, chunk) in chunks.iter().enumerate() {
            chunk.select_visible(at, visible.part(n * CHUNK_ROWS, CHUNK_ROWS));
        }
        View { chunks, tail, visible }
    }

    /// The state with columns of all rows.
    fn flushed(&self) -> RwLockReadGuard<'_, State> {
        let state = self.state.read();
        if !state.tail.columns.is_pending() {
            return state;
        }
        drop(state);
        let mut state = self.state.write();
        state.tail.columns.flush();
        RwLockWriteGuard::downgrade(state)
    }

    /// Rows of other shards.
    fn foreign(&self, state: &State, table: &TableDescriptor, shard: ShardId) -> Arc<Vec<u32>> {
        let placement = Some((table.placement_id(), table.epoch(), shard));
        let mut known = self.foreign.lock();
        if known.placement != placement {
            *known = Foreign { placement, ..Foreign::default() };
        }
        let mut key = self.prefix.to_vec();
        for number in known.end..state.len() {
            key.truncate(self.prefix.len());
            key.extend_from_slice(state.key(number));
            if !is_owned(table, &key, shard) {
                Arc::make_mut(&mut known.numbers).push(number as u32);
            }
        }
        known.end = known.end.max(state.len());
        known.numbers.clone()
    }
}

impl State {
    fn new(table: &Arc<TableDescriptor>) -> State {
        State {
            table: table.clone(),
            chunks: Arc::default(),
            tail: Tail::new(table),
            open: HashTable::new(),
        }
    }

    fn prefix(&self) -> [u8; 4] {
        key::storage_prefix(self.table.storage)
    }

    fn len(&self) -> usize {
        self.chunks.len() * CHUNK_ROWS + self.tail.keys.len()
    }

    fn key(&self, number: usize) -> &[u8] {
        key_of(&self.chunks, &self.tail, number)
    }

    fn since(&self, number: usize) -> u64 {
        match self.chunks.get(number / CHUNK_ROWS) {
            Some(chunk) => chunk.since.get(number % CHUNK_ROWS),
            None => self.tail.since[number % CHUNK_ROWS],
        }
    }

    fn find(&self, key: &[u8]) -> Option<usize> {
        let is_it = |number: &u32| self.key(*number as usize) == key;
        self.open.find(xxh3_64(key), is_it).map(|number| *number as usize)
    }

    fn end(&mut self, number: usize, key: &[u8], at: u64) {
        if let Ok(entry) = self.open.find_entry(xxh3_64(key), |it| *it as usize == number) {
            entry.remove();
        }
        match self.chunks.get(number / CHUNK_ROWS) {
            Some(chunk) => chunk.end(number % CHUNK_ROWS, at),
            None => self.tail.end(number % CHUNK_ROWS, at),
        }
    }

    /// Assigns the next number to a version, unless it has one. The caller then adds its columns
    /// and calls `cut`.
    fn place(&mut self, key: &[u8], since: u64) -> Added {
        let before = self.find(key);
        if let Some(before) = before {
            if self.since(before) >= since {
                return Added::Known(before as u64);
            }
            self.end(before, key, since);
        }
        let number = self.len();
        self.tail.keys.push(key);
        self.tail.since.push(since);
        self.tail.newest = self.tail.newest.max(since);
        let short = u32::try_from(number).expect("memory runs out before 32-bit numbers do");
        let State { chunks, tail, open, .. } = self;
        open.insert_unique(xxh3_64(key), short, |it| xxh3_64(key_of(chunks, tail, *it as usize)));
        Added::New { number: number as u64, ended: before.map(|before| before as u64) }
    }

    /// Makes a chunk of the tail if it is long enough.
    fn cut(&mut self) {
        if let Some(chunk) = self.tail.take_whole() {
            Arc::make_mut(&mut self.chunks).push(Arc::new(chunk));
        }
    }
}

fn key_of<'a>(chunks: &'a [Arc<Chunk>], tail: &'a Tail, number: usize) -> &'a [u8] {
    match chunks.get(number / CHUNK_ROWS) {
        Some(chunk) => chunk.keys.get(number % CHUNK_ROWS),
        None => tail.keys.get(number % CHUNK_ROWS),
    }
}
