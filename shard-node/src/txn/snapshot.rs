//! A reader's view: a published state, overlaid with the transaction's own writes.
//!
//! The sequencer creates a `Published` after each group. `Readers` tracks which states are still
//! read. `ReadView` is one statement's view, and merges the state and the write set in key order.
//! SQL scans are in `scan`, and leases are in `shard`.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::{Buf, Bytes};
use cortex_shard_api::{
    LogIndex, Oid, ShardError, TableDescriptor,
    client::StoredRow,
    ids::Lsn,
    key,
    rekeys::RekeyCheck,
    replica::Place,
    row::apart::{self, SkippedColumns},
};
use parking_lot::{Mutex, RwLock};

use super::{
    read_set::{ReadSet, TrackedScan},
    recent::Recent,
    write_set::{NEWEST, Visibility, WriteCursor, WriteSet},
};
use crate::{
    expiry::{Expiry, has_expired},
    large_values::ValueReader,
    now_micros,
    rekeys::SeenRekeys,
    storage::{Entries, KeyRange, Keyspace, StorageError, StorageSnapshot, Visitor, after},
};

/// Fewer keys are looked up one by one.
const SCANNED_KEYS_MIN: usize = 32;

/// A scan passes this many rows in the time of one lookup.
const SCANNED_ROWS_PER_KEY: usize = 8;

/// The state after an applied group.
#[derive(Clone)]
pub(crate) struct Published {
    pub snapshot: Arc<dyn StorageSnapshot>,
    pub applied: LogIndex,
    /// The LSN after that entry.
    pub lsn: Lsn,
    pub rekeys: SeenRekeys,
}

impl Published {
    pub(crate) fn place(&self) -> Place {
        Place { index: self.applied, lsn: self.lsn }
    }
}

/// The states in use: the newest, and older ones that readers still hold.
pub(crate) struct Readers {
    newest: ArcSwap<Published>,
    states: Mutex<States>,
    recent: Mutex<Recent<Arc<Published>>>,
}

struct State {
    applied: LogIndex,
    published_micros: i64,
    state: Weak<Published>,
}

#[derive(Default)]
struct States {
    /// Oldest first. May include states that are no longer read.
    all: VecDeque<State>,
    /// The length at which unread states are pruned.
    n_max: usize,
}

impl Readers {
    pub(crate) fn new(published: Published) -> Readers {
        let published = Arc::new(published);
        let recent = Mutex::new(Recent::new(published.clone()));
        let readers = Readers { newest: ArcSwap::new(published), states: Mutex::default(), recent };
        readers.states.lock().note(&readers.newest.load_full());
        readers
    }

    pub(crate) fn load(&self) -> arc_swap::Guard<Arc<Published>> {
        self.newest.load()
    }

    pub(crate) fn load_full(&self) -> Arc<Published> {
        self.newest.load_full()
    }

    /// Publishes the state that new snapshots read.
    pub(crate) fn store(&self, published: Arc<Published>) {
        self.states.lock().note(&published);
        let mut recent = self.recent.lock();
        self.newest.store(published.clone());
        recent.push(published);
    }

    /// Returns the state for `open_recent`, and its age.
    pub(crate) fn recent(&self, tenure: u64, age: Duration) -> (Arc<Published>, Duration) {
        let mut recent = self.recent.lock();
        let (state, age) = recent.at(tenure, age);
        (state.clone(), age)
    }

    /// Returns the states that the leader has kept, the oldest first.
    pub(crate) fn all_recent(&self, tenure: u64) -> Vec<Arc<Published>> {
        self.recent.lock().all(tenure).cloned().collect()
    }

    /// Releases the recent states of a shard that publishes no more.
    pub(crate) fn trim_recent(&self) {
        self.recent.lock().trim();
    }

    /// Returns an index such that no current or future reader uses an earlier state.
    pub(crate) fn oldest(&self) -> LogIndex {
        self.states.lock().forget_unread().front().map_or(LogIndex(0), |state| state.applied)
    }

    /// Returns the time at which the oldest state in use was superseded, in microseconds
    /// since 1970. Returns `None` if only the newest state is in use.
    pub(crate) fn read_since(&self) -> Option<i64> {
        let kept_from = self.recent.lock().oldest().applied;
        let is_unread =
            |it: &&State| it.state.strong_count() <= usize::from(it.applied >= kept_from);
        let mut states = self.states.lock();
        states.forget_unread().iter().skip_while(is_unread).nth(1).map(|it| it.published_micros)
    }
}

impl States {
    fn note(&mut self, published: &Arc<Published>) {
        if self.all.len() >= self.n_max {
            self.all.retain(|state| state.state.strong_count() > 0);
            self.n_max = 2 * self.all.len() + 64;
        }
        let (applied, state) = (published.applied, Arc::downgrade(published));
        self.all.push_back(State { applied, published_micros: now_micros(), state });
    }

    /// Removes the states before the oldest one in use.
    fn forget_unread(&mut self) -> &VecDeque<State> {
        while self.all.front().is_some_and(|state| state.state.strong_count() == 0) {
            self.all.pop_front();
        }
        &self.all
    }
}

/// One consistent view. It is immutable, even while the transaction whose writes it shows continues
/// writing.
///
/// Reads that take a table omit its expired rows. Maintenance code that needs all stored rows uses
/// the methods with `stored` or `committed` in their names.
#[derive(Clone)]
pub(crate) struct ReadView {
    published: Arc<Published>,
    own: Option<(Arc<RwLock<WriteSet>>, Visibility)>,
    /// Rows that have expired by this time are invisible. Microseconds since 1970.
    at_micros: i64,
    /// Receives the reads of a SERIALIZABLE transaction.
    reads: Option<Arc<ReadSet>>,
    /// Tables whose indexes or rows in the write set do not match this state.
    excluded: Option<Arc<[Oid]>>,
    /// Rows lack the large values of these columns.
    skipped: SkippedColumns,
    rekey_check: Option<RekeyCheck>,
}

impl ReadView {
    /// Creates a view of the committed state and the transaction's writes so far.
    pub(crate) fn pin(
        published: Arc<Published>,
        writes: Option<&Arc<RwLock<WriteSet>>>,
        at_micros: i64,
    ) -> ReadView {
        let own = writes.map(|writes| (writes.clone(), writes.write().pin()));
        ReadView { own, at_micros, ..ReadView::of_state(published) }
    }

    /// Creates a view of the committed state in which no row has expired, for maintenance.
    pub(crate) fn of_state(published: Arc<Published>) -> ReadView {
        ReadView {
            published,
            own: None,
            at_micros: i64::MIN,
            reads: None,
            excluded: None,
            skipped: SkippedColumns::NONE,
            rekey_check: None,
        }
    }

    /// Creates a writer's view: the committed state, and the transaction's writes as of each read.
    pub(crate) fn live(
        published: Arc<Published>,
        writes: &Arc<RwLock<WriteSet>>,
        at_micros: i64,
    ) -> ReadView {
        ReadView { at_micros, ..ReadView::of_state(published) }.with_live_writes(writes)
    }

    /// Replaces the view's own writes with those of a transaction so far.
    pub(crate) fn with_writes_so_far(self, writes: Option<&Arc<RwLock<WriteSet>>>) -> ReadView {
        ReadView { own: writes.map(|writes| (writes.clone(), writes.write().pin())), ..self }
    }

    /// Replaces the view's own writes with those of a transaction as of each read.
    pub(crate) fn with_live_writes(self, writes: &Arc<RwLock<WriteSet>>) -> ReadView {
        ReadView { own: Some((writes.clone(), NEWEST)), ..self }
    }

    /// Hides the transaction's writes from this command number on.
    pub(crate) fn before(self, command: Option<u32>) -> ReadView {
        ReadView {
            own: self.own.map(|(set, visibility)| (set, visibility.before(command))),
            ..self
        }
    }

    /// Records the reads of this view and of all views that are derived from it.
    pub(crate) fn tracked_in(self, reads: ReadSet) -> ReadView {
        ReadView { reads: Some(Arc::new(reads)), ..self }
    }

    /// Returns the same view without recording its reads.
    pub(crate) fn untracked(&self) -> ReadView {
        ReadView { reads: None, ..self.clone() }
    }

    /// Makes `begin_reading` fail for these tables.
    pub(crate) fn excluding(self, tables: Vec<Oid>) -> ReadView {
        ReadView { excluded: (!tables.is_empty()).then(|| tables.into()), ..self }
    }

    pub(crate) fn skipping(self, skipped: SkippedColumns) -> ReadView {
        ReadView { skipped, ..self }
    }

    pub(crate) fn skipped(&self) -> SkippedColumns {
        self.skipped
    }

    pub(crate) fn reads(&self) -> Option<&ReadSet> {
        self.reads.as_deref()
    }

    pub(crate) fn checking(self, rekey_check: Option<RekeyCheck>) -> ReadView {
        ReadView { rekey_check, ..self }
    }

    pub(crate) fn check_rekeys(&self, table: &TableDescriptor) -> Result<(), ShardError> {
        self.rekey_check.map_or(Ok(()), |check| self.published.rekeys.check(check, table.oid))
    }

    /// Called before a request reads a table.
    pub(crate) fn begin_reading(&self, table: &Arc<TableDescriptor>) -> Result<(), ShardError> {
        if self.excluded.as_ref().is_some_and(|tables| tables.contains(&table.oid)) {
            let reason = format!(
                "a concurrent update of table \"{}\", which this transaction has altered",
                table.name
            );
            return Err(ShardError::Conflict { reason });
        }
        self.reads().inspect(|reads| reads.add_table(table));
        self.check_rekeys(table)
    }

    /// Records a range that is read in another way than through this view.
    pub(crate) fn note_range(&self, range: impl FnOnce() -> KeyRange) {
        self.reads().inspect(|reads| reads.add_range(range()));
    }

    /// Like `note_range`, for all rows of a table.
    pub(crate) fn note_table(&self, table: &TableDescriptor) {
        self.note_range(|| KeyRange::prefix(&key::storage_prefix(table.storage)));
    }

    /// The last entry that it shows.
    pub(crate) fn applied(&self) -> LogIndex {
        self.published.applied
    }

    /// Returns the time that decides expiry in this view, in microseconds since 1970.
    pub(crate) fn at_micros(&self) -> i64 {
        self.at_micros
    }

    /// Returns the committed state, without the transaction's writes.
    pub(crate) fn committed(&self) -> &dyn StorageSnapshot {
        &*self.published.snapshot
    }

    /// A row of a table.
    pub(crate) fn row(
        &self,
        table: &TableDescriptor,
        key: &Bytes,
    ) -> Result<Option<StoredRow>, StorageError> {
        match self.stored_row(key)? {
            Some(row) if self.has_expired(table, &row)? => Ok(None),
            row => Ok(row),
        }
    }

    /// Returns true if a stored row has expired for this reader.
    pub(crate) fn has_expired(
        &self,
        table: &TableDescriptor,
        row: &StoredRow,
    ) -> Result<bool, StorageError> {
        has_expired(table, &row.value, self.at_micros)
    }

    /// A row as it is stored, expired or not.
    pub(crate) fn stored_row(&self, key: &Bytes) -> Result<Option<StoredRow>, StorageError> {
        if let Some((set, visibility)) = &self.own
            && let Some(own) = set.read().get(Keyspace::Rows, key, *visibility)?
        {
            let row = |value| StoredRow { key: key.clone(), value, version: LogIndex(0) };
            return own.map(|value| self.with_values(row(value))).transpose();
        }
        self.committed_row(key)
    }

    /// Like `stored_row`, for several keys.
    pub(crate) fn stored_rows_at(
        &self,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Option<StoredRow>>, StorageError> {
        if self.own.is_some() || self.reads.is_some() {
            return keys.iter().map(|key| self.stored_row(key)).collect();
        }
        let values = self.published.snapshot.get_many(Keyspace::Rows, &keys)?;
        let rows = keys
            .into_iter()
            .zip(values)
            .map(|(key, value)| value.map(|it| split(key, it)).transpose());
        self.all_with_values(rows.collect::<Result<_, _>>()?)
    }

    /// The committed row, whatever the transaction did to it.
    pub(crate) fn committed_row(&self, key: &Bytes) -> Result<Option<StoredRow>, StorageError> {
        self.reads().inspect(|reads| reads.add_key(key));
        let stored = self.published.snapshot.get(Keyspace::Rows, key)?;
        stored.map(|stored| self.with_values(split(key.clone(), stored)?)).transpose()
    }

    /// Whether the transaction itself wrote a row under a key (`true`) or deleted it (`false`).
    pub(crate) fn own_row(&self, key: &Bytes) -> Result<Option<bool>, StorageError> {
        let Some((set, visibility)) = &self.own else { return Ok(None) };
        Ok(set.read().get(Keyspace::Rows, key, *visibility)?.map(|value| value.is_some()))
    }

    /// Returns the transaction's own writes in a range of row keys, in key order. A deleted row is
    /// `None`, and the others lack their large values.
    pub(crate) fn own_rows(&self, range: KeyRange) -> Written {
        self.written(Keyspace::Rows, range)
    }

    /// Like `own_rows`, for index entries.
    pub(crate) fn own_entries(&self, range: KeyRange) -> Written {
        self.written(Keyspace::Index, range)
    }

    fn written(&self, keyspace: Keyspace, range: KeyRange) -> Written {
        let own = self.own.as_ref();
        Written(own.map(|(set, visibility)| {
            WriteCursor::new(set.clone(), *visibility, keyspace, range, false)
        }))
    }

    /// Keys in a range that the transaction itself wrote or deleted. `None`: more than `n_max`.
    pub(crate) fn own_keys(
        &self,
        range: KeyRange,
        n_max: usize,
    ) -> Result<Option<Vec<Bytes>>, StorageError> {
        let Some((set, visibility)) = &self.own else { return Ok(Some(Vec::new())) };
        let mut cursor = WriteCursor::new(set.clone(), *visibility, Keyspace::Rows, range, false);
        let mut keys = Vec::new();
        while cursor.peek()?.is_some() {
            if keys.len() == n_max {
                return Ok(None);
            }
            keys.extend(cursor.take().map(|(key, _)| key));
        }
        Ok(Some(keys))
    }

    /// True if no key from `first` to `last`, both included, is committed.
    pub(crate) fn is_free_of_committed(
        &self,
        keyspace: Keyspace,
        first: &Bytes,
        last: &Bytes,
    ) -> Result<bool, StorageError> {
        let range = KeyRange { start: first.clone(), end: Some(after(last)) };
        let mut rows = self.published.snapshot.range(keyspace, range, false);
        Ok(rows.next().transpose()?.is_none())
    }

    /// True if the transaction has written no key from `first` to `last`. False if that is unknown.
    pub(crate) fn is_free_of_own(&self, keyspace: Keyspace, first: &Bytes, last: &Bytes) -> bool {
        self.own.as_ref().is_none_or(|(set, _)| set.read().is_free(keyspace, first, last))
    }

    /// Returns the rows of the first keys, until they reach `bytes_max`. Many ascending keys are
    /// read by a scan while they are dense.
    pub(crate) fn rows_at(
        &self,
        table: &Arc<TableDescriptor>,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<Vec<Option<StoredRow>>, StorageError> {
        let (mut found, mut n_bytes) = (Vec::with_capacity(keys.len()), 0);
        if let [first, .., last] = keys
            && keys.len() >= SCANNED_KEYS_MIN
            && keys.is_sorted_by(|left, right| left < right)
        {
            let range = KeyRange { start: first.clone(), end: Some(after(last)) };
            for (n_read, row) in self.rows(table, range, false).enumerate() {
                let row = row?;
                while keys[found.len()] < row.key {
                    found.push(None);
                }
                if keys[found.len()] == row.key {
                    n_bytes += apart::whole_len(&row.value);
                    found.push(Some(row));
                }
                if n_bytes >= bytes_max
                    || n_read > SCANNED_KEYS_MIN + found.len() * SCANNED_ROWS_PER_KEY
                {
                    break;
                }
            }
        }
        while let Some(key) = keys.get(found.len()).filter(|_| n_bytes < bytes_max) {
            let row = self.row(table, key)?;
            n_bytes += row.as_ref().map_or(0, |row| apart::whole_len(&row.value));
            found.push(row);
        }
        Ok(found)
    }

    /// Returns the transaction's own write of an index entry. `Some(None)` is a delete.
    pub(crate) fn own_entry(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StorageError> {
        let Some((set, visibility)) = &self.own else { return Ok(None) };
        set.read().get(Keyspace::Index, key, *visibility)
    }

    /// The value of an index entry.
    pub(crate) fn index_entry(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if let Some(own) = self.own_entry(key)? {
            return Ok(own);
        }
        self.reads().inspect(|reads| reads.add_key(key));
        self.published.snapshot.get(Keyspace::Index, key)
    }

    /// Rows of a table in a key range.
    pub(crate) fn rows(
        &self,
        table: &Arc<TableDescriptor>,
        range: KeyRange,
        reverse: bool,
    ) -> RowIterator {
        RowIterator {
            expiry: Expiry::of(table, self.at_micros),
            ..self.stored_rows(range, reverse)
        }
    }

    /// All that is stored in a range of row keys, expired or not.
    pub(crate) fn stored_rows(&self, range: KeyRange, reverse: bool) -> RowIterator {
        RowIterator {
            stored: self.merged(Keyspace::Rows, range, reverse),
            expiry: None,
            view: self.clone(),
            values: ValueReader::new(self.skipped, !reverse),
        }
    }

    /// Index entries of a key range.
    pub(crate) fn index_entries(&self, range: KeyRange, reverse: bool) -> Merged {
        self.merged(Keyspace::Index, range, reverse)
    }

    /// Passes the stored keys of a range to a visitor. The values of rows are in no fixed form.
    pub(crate) fn visit(
        &self,
        keyspace: Keyspace,
        range: KeyRange,
        reverse: bool,
        visitor: Visitor<'_>,
    ) -> Result<(), StorageError> {
        let mut entries = self.merged(keyspace, range, reverse);
        while let Some(entry) = entries.read_next()?
            && visitor(&entry.key, &entry.value).is_continue()
        {}
        Ok(())
    }

    /// Like `visit`, forward over index entries. It copies no entry, but passes every tombstone.
    pub(crate) fn visit_entries(
        &self,
        range: KeyRange,
        visitor: Visitor<'_>,
    ) -> Result<(), StorageError> {
        match (&self.own, &self.reads) {
            (None, None) => self.committed().visit(Keyspace::Index, range, visitor),
            _ => self.visit(Keyspace::Index, range, false, visitor),
        }
    }

    fn merged(&self, keyspace: Keyspace, range: KeyRange, reverse: bool) -> Merged {
        let own = self.own.as_ref().map(|(set, visibility)| {
            WriteCursor::new(set.clone(), *visibility, keyspace, range.clone(), reverse)
        });
        let tracked = self.reads.as_ref().map(|it| Box::new(it.begin_scan(range.clone(), reverse)));
        let committed = self.published.snapshot.range(keyspace, range, reverse);
        Merged { committed, next_committed: None, own, reverse, tracked }
    }
}

/// Takes `[commit index][row]` apart.
pub(crate) fn version_and_row(stored: &[u8]) -> Result<(LogIndex, &[u8]), StorageError> {
    let (version, row) = stored.split_first_chunk().ok_or_else(|| {
        StorageError::Corrupt("a stored row is shorter than its index".to_owned())
    })?;
    Ok((LogIndex(u64::from_be_bytes(*version)), row))
}

pub(crate) fn split(key: Bytes, mut stored: Bytes) -> Result<StoredRow, StorageError> {
    let (version, row) = version_and_row(&stored)?;
    stored.advance(stored.len() - row.len());
    Ok(StoredRow { key, value: stored, version })
}

/// Rows of a transaction alone, by key.
pub(crate) struct Written(Option<WriteCursor>);

impl Iterator for Written {
    type Item = Result<(Bytes, Option<Bytes>), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let cursor = self.0.as_mut()?;
        match cursor.peek() {
            Ok(Some(_)) => cursor.take().map(Ok),
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        }
    }
}

/// One key of a merged read.
pub(crate) struct MergedEntry {
    pub key: Bytes,
    pub value: Bytes,
    /// Written by the transaction itself.
    pub is_own: bool,
}

/// Committed entries with the transaction's own changes, in key order.
pub(crate) struct Merged {
    committed: Entries,
    next_committed: Option<(Bytes, Bytes)>,
    own: Option<WriteCursor>,
    reverse: bool,
    tracked: Option<Box<TrackedScan>>,
}

impl Merged {
    #[inline]
    fn read_next(&mut self) -> Result<Option<MergedEntry>, StorageError> {
        let next = self.merge_next();
        if let (Some(tracked), Ok(next)) = (&mut self.tracked, &next) {
            tracked.advance(next.as_ref().map(|entry| &entry.key));
        }
        next
    }

    #[inline]
    fn merge_next(&mut self) -> Result<Option<MergedEntry>, StorageError> {
        let Some(own) = &mut self.own else {
            let next = self.committed.next().transpose()?;
            return Ok(next.map(|(key, value)| MergedEntry { key, value, is_own: false }));
        };
        loop {
            if self.next_committed.is_none() {
                self.next_committed = self.committed.next().transpose()?;
            }
            let own_key = own.peek()?.map(|(key, _)| key);
            let is_own_next = match (own_key, &self.next_committed) {
                (None, _) => false,
                (Some(_), None) => true,
                (Some(own_key), Some((key, _))) if own_key == key => {
                    // Ours replaces or deletes it.
                    self.next_committed = None;
                    true
                }
                (Some(own_key), Some((key, _))) => (own_key < key) != self.reverse,
            };
            if !is_own_next {
                let next = self.next_committed.take();
                return Ok(next.map(|(key, value)| MergedEntry { key, value, is_own: false }));
            }
            if let Some((key, Some(value))) = own.take() {
                return Ok(Some(MergedEntry { key, value, is_own: true }));
            }
        }
    }
}

impl Iterator for Merged {
    type Item = Result<MergedEntry, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().transpose()
    }
}

/// Rows in key order.
pub(crate) struct RowIterator {
    stored: Merged,
    /// The filter for expired rows, if any.
    expiry: Option<Expiry>,
    view: ReadView,
    values: ValueReader,
}

impl RowIterator {
    fn read_next(&mut self) -> Result<Option<StoredRow>, StorageError> {
        while let Some(entry) = self.stored.read_next()? {
            let mut row = if entry.is_own {
                StoredRow { key: entry.key, value: entry.value, version: LogIndex(0) }
            } else {
                split(entry.key, entry.value)?
            };
            if let Some(expiry) = &self.expiry
                && expiry.has_passed(&row.value)?
            {
                continue;
            }
            if let Some(whole) =
                self.values.attach(&self.view, (&row.key, row.version), &row.value)?
            {
                row.value = whole;
            }
            return Ok(Some(row));
        }
        Ok(None)
    }
}

impl Iterator for RowIterator {
    type Item = Result<StoredRow, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().transpose()
    }
}
