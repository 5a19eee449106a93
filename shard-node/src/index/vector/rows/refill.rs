//! Saves and restores the numbers of row versions, alongside a snapshot of the graph.
//!
//! Only keys and versions are saved, because the rows are read again when a shard starts. Format:
//! docs/format/row-numbers.md.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use cortex_shard_api::{LogIndex, TableDescriptor};
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Added, CHUNK_ROWS, RowVersions, State,
    columns::{Columns, ColumnsBuilder},
    key_of,
    keys::Since,
};
use crate::entry::{EntryError, get_bytes, get_varint, put_bytes, put_varint};

const FORMAT: u8 = 1;

/// Bytes of the checksum at the end.
const CHECKSUM: usize = 4;

/// Why a saved numbering cannot be used. The index is made from its rows then.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NumberingError {
    #[error("the checksum is wrong")]
    Checksum,
    #[error("its format is {0}, this program reads {FORMAT}")]
    Format(u8),
    #[error("it belongs to another storage: {0}")]
    Storage(u32),
    #[error(transparent)]
    Malformed(#[from] EntryError),
}

/// Matches saved numbers with rows that arrive in any order.
#[derive(Debug)]
pub(crate) struct Refill {
    state: State,
    /// Columns in the order in which rows came.
    parts: Vec<Columns>,
    coming: ColumnsBuilder,
    n_coming: usize,
    /// The part and offset for each number, or `None` if its row has not arrived.
    places: Vec<Option<(usize, usize)>>,
    /// The likely number of the next row: a build numbers rows in the order in which they arrive.
    /// `None` if a saved version has replaced another, which would still match its row.
    next: Option<usize>,
}

impl RowVersions {
    /// Serializes every number with its key and version, for `Refill::open`.
    pub fn numbering(&self) -> Vec<u8> {
        self.numbering_by(|_, version| Some(version))
    }

    /// Like `numbering`, but `name` replaces each version that has not ended, given its row key. A
    /// version for which `name` returns `None` is lost.
    pub fn numbering_by(&self, name: impl Fn(Bytes, LogIndex) -> Option<LogIndex>) -> Vec<u8> {
        let view = self.view(u64::MAX);
        let mut bytes = vec![FORMAT];
        bytes.put_slice(&self.prefix);
        put_varint(&mut bytes, view.len() as u64);
        let mut put = |number: usize, key: &[u8], since: u64| {
            let is_open = view.visible.contains(number as u64);
            let name = || name([&self.prefix, key].concat().into(), LogIndex(since));
            let name = if is_open { name() } else { None };
            put_varint(&mut bytes, name.map_or(1, |name| name.0 << 1));
            put_bytes(&mut bytes, key);
        };
        for (n, chunk) in view.chunks.iter().enumerate() {
            for row in 0..CHUNK_ROWS {
                put(n * CHUNK_ROWS + row, chunk.keys.get(row), chunk.since.get(row));
            }
        }
        // The writer waits for the last chunk alone.
        let state = self.state.read();
        for number in view.chunks.len() * CHUNK_ROWS..view.len() {
            put(number, state.key(number), state.since(number));
        }
        drop(state);
        let checksum = crc32fast::hash(&bytes);
        bytes.put_u32(checksum);
        bytes
    }
}

impl Refill {
    /// Creates a refill without saved numbers.
    pub fn new(table: &Arc<TableDescriptor>) -> Refill {
        Refill {
            state: State::new(table),
            parts: Vec::new(),
            coming: ColumnsBuilder::new(table),
            n_coming: 0,
            places: Vec::new(),
            next: Some(0),
        }
    }

    /// Whether there are no numbers yet.
    pub fn is_empty(&self) -> bool {
        self.state.len() == 0
    }

    /// Creates a refill from the output of `RowVersions::numbering`.
    pub fn open(table: &Arc<TableDescriptor>, numbering: &Bytes) -> Result<Refill, NumberingError> {
        let Some((content, checksum)) = numbering.split_last_chunk::<CHECKSUM>() else {
            return Err(NumberingError::Checksum);
        };
        if crc32fast::hash(content) != u32::from_be_bytes(*checksum) {
            return Err(NumberingError::Checksum);
        }
        let mut rest = numbering.slice(..content.len());
        let format = rest.try_get_u8().unwrap_or_default();
        if format != FORMAT {
            return Err(NumberingError::Format(format));
        }
        let storage = rest.try_get_u32().unwrap_or_default();
        if storage != table.storage.0 {
            return Err(NumberingError::Storage(storage));
        }
        let mut refill = Refill::new(table);
        let n_numbers = get_varint(&mut rest)? as usize;
        // A growing table would read all keys again, in random order.
        refill.state.open = HashTable::with_capacity(n_numbers.min(rest.len()));
        for number in 0..n_numbers {
            let since = get_varint(&mut rest)?;
            let key = get_bytes(&mut rest)?;
            match refill.place(&key, since >> 1) {
                Added::Known(_) => {
                    return Err(EntryError::Malformed("a version with two numbers").into());
                }
                Added::New { ended: Some(_), .. } => refill.next = None,
                Added::New { .. } => {}
            }
            refill.places.push(None);
            if since & 1 == 1 {
                refill.state.end(number, &key, 0);
            }
        }
        let State { chunks, tail, open, .. } = &mut refill.state;
        open.shrink_to_fit(|it| xxh3_64(key_of(chunks, tail, *it as usize)));
        Ok(refill)
    }

    /// Adds a row of the newest state. Returns `Known` if the row has a saved number and the graph
    /// has its vector. Each row is added once.
    pub fn add(&mut self, key: &[u8], version: LogIndex, row: &[u8]) -> Added {
        let key = key.get(self.state.prefix().len()..).unwrap_or_default();
        let other = self.state.find(key).filter(|number| self.state.since(*number) != version.0);
        if let Some(other) = other {
            // No reader of the result sees the other version, whichever is newer. The numbering may
            // come from a lost state, and a version's identifier may not be a log index.
            self.state.end(other, key, 0);
        }
        let added = self.place(key, version.0);
        let (Added::New { number, .. } | Added::Known(number)) = added;
        self.places.resize(self.state.len(), None);
        self.push_columns(number as usize, row);
        match added {
            Added::New { .. } => Added::New { number, ended: other.map(|it| it as u64) },
            known => known,
        }
    }

    /// Like `add`, but returns false and adds nothing unless the result would be `Known`.
    pub fn add_known(&mut self, key: &[u8], version: LogIndex, row: &[u8]) -> bool {
        let (state, key) = (&self.state, key.get(self.state.prefix().len()..).unwrap_or_default());
        // An ended version is saved as version 0.
        let is_open =
            |it: &usize| *it < state.len() && state.since(*it) > 0 && state.key(*it) == key;
        let number = self.next.filter(is_open).or_else(|| state.find(key));
        let number = number.filter(|it| self.state.since(*it) == version.0);
        number.inspect(|it| self.push_columns(*it, row)).is_some()
    }

    fn push_columns(&mut self, number: usize, row: &[u8]) {
        self.places[number] = Some((self.parts.len(), self.n_coming));
        self.next = self.next.and(Some(number + 1));
        self.coming.push(row);
        self.n_coming += 1;
        if self.n_coming == CHUNK_ROWS {
            self.cut();
        }
    }

    /// Makes all rows visible from `at` on, regardless of their recorded versions.
    pub fn see_since(&mut self, at: LogIndex) {
        let chunks = Arc::make_mut(&mut self.state.chunks).iter_mut();
        for chunk in chunks.filter_map(Arc::get_mut) {
            chunk.since = Since::new(&[at.0; CHUNK_ROWS]);
        }
        self.state.tail.since.fill(at.0);
        self.state.tail.newest = at.0;
    }

    /// Returns the row versions, and the numbers whose rows were not added. No reader will see
    /// those numbers.
    pub fn finish(mut self) -> (RowVersions, Vec<u64>) {
        self.cut();
        let gone = (0..self.places.len()).filter(|number| self.places[*number].is_none());
        let gone = gone.collect::<Vec<_>>();
        for number in &gone {
            let key = self.state.key(*number).to_vec();
            if self.state.find(&key) == Some(*number) {
                self.state.end(*number, &key, 0);
            }
        }
        let mut places = self.places.chunks(CHUNK_ROWS);
        for chunk in Arc::make_mut(&mut self.state.chunks) {
            if let (Some(chunk), Some(places)) = (Arc::get_mut(chunk), places.next()) {
                chunk.columns = Columns::arranged(&self.parts, places).encoded();
            }
        }
        self.state.tail.columns = ColumnsBuilder::new(&self.state.table);
        if let Some(places) = places.next() {
            self.state.tail.columns.start_with(Columns::arranged(&self.parts, places));
        }
        let gone = gone.into_iter().map(|number| number as u64).collect();
        (RowVersions::with(self.state), gone)
    }

    /// Gives a row its number, its columns to follow.
    fn place(&mut self, key: &[u8], since: u64) -> Added {
        let added = self.state.place(key, since);
        if let Added::New { .. } = added {
            self.state.tail.columns.push_unknown();
            self.state.cut();
        }
        added
    }

    fn cut(&mut self) {
        self.parts.push(self.coming.finish());
        self.n_coming = 0;
    }
}
