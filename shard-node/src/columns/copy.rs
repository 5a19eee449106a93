//! The column cache of one table: contiguous segments from the table's first key up to an end that
//! scans advance.

use std::{
    collections::BTreeSet,
    mem, slice,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, StorageId, TableDescriptor, columns::ColumnCopyStatus, key};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    Budget, IDLE_MIN, Reserved,
    admission::Admission,
    changes::{Change, Changes},
    delta::{Delta, Span},
    saved::Saved,
    segment::Segment,
};
use crate::{now_micros, storage::after};

/// Maximum changes after the cache's end that are tracked for scans that extend it.
const BEHIND_MAX: usize = 1 << 16;

/// The properties that determine a table's columns and the shard's share of its keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    version: u32,
    epoch: u64,
    /// After a rollback, the same version number can be reused with other columns.
    columns: Vec<u8>,
}

impl Shape {
    pub(super) fn of(table: &TableDescriptor) -> Option<Shape> {
        let columns = postcard::to_vec(&table.columns).ok()?;
        Some(Shape { version: table.version, epoch: table.epoch(), columns })
    }

    fn is_older_than(&self, other: &Shape) -> bool {
        self.version < other.version || self.epoch < other.epoch
    }
}

/// A segment with its range, which begins where the previous segment's range ends.
struct CachedSegment {
    segment: Arc<Segment>,
    /// The range's end, exclusive.
    end: Bytes,
    delta: Delta,
    memory: Reserved,
}

impl CachedSegment {
    fn new(segment: Arc<Segment>, end: Bytes, memory: Reserved) -> CachedSegment {
        CachedSegment { segment, end, delta: Delta::default(), memory }
    }

    fn note(&mut self, key: Bytes, span: Span) {
        if let Some(span) = span.behind(self.segment.as_of) {
            self.delta.note(key, span);
        }
    }

    /// Returns true if the segment has exactly the rows of this state.
    fn is_of(&self, as_of: LogIndex) -> bool {
        self.segment.as_of <= as_of && self.delta.is_later_than(as_of)
    }
}

#[derive(Default)]
struct State {
    shape: Option<Shape>,
    table: Option<Arc<TableDescriptor>>,
    /// The cache saved at shutdown. The first scan loads it.
    saved: Option<Saved>,
    /// Positions of the columns that scans have asked for, ascending.
    columns: Arc<[usize]>,
    held: Vec<CachedSegment>,
    /// Changes after the cache's end.
    behind: BTreeSet<Change>,
    scanned: Option<Instant>,
    /// `ScanDemand::memory_bytes`
    memory_bytes: usize,
    /// `ScanDemand::rest_since`
    rest_since: Option<Instant>,
    /// Whether whole rows were scanned for a read, and for a write.
    had_bulk_read: [bool; 2],
}

/// The demands that scans have placed on a cache.
pub(super) struct ScanDemand {
    pub table: Arc<TableDescriptor>,
    pub shape: Shape,
    pub columns: Arc<[usize]>,
    /// The start time of the last scan.
    pub scanned: Instant,
    /// The memory limit that the last scan set for all caches.
    pub memory_bytes: usize,
    /// The time at which a scan last requested the rows after the cache's end.
    pub rest_since: Option<Instant>,
}

/// The cache's contents at the key that a scan has reached.
pub(super) enum Found {
    /// All rows up to `end`.
    UpToDate { segment: Arc<Segment>, end: Bytes },
    /// The rows from `start` to `end` as they were before these keys changed (`None`: any), perhaps without some of the columns.
    Behind { segment: Arc<Segment>, start: Bytes, end: Bytes, changed: Option<Vec<Bytes>> },
    /// Rows up to `end` of a later state.
    TooNew { end: Bytes },
    /// There is nothing from here on.
    Nothing,
}

/// The column cache of one table.
pub(super) struct ColumnCopy {
    pub storage: StorageId,
    /// The start of the table's key range.
    pub start: Bytes,
    /// Lock order: after `state`. The sequencer waits for this lock, so it is never held for long.
    pub changes: Mutex<Changes>,
    state: Mutex<State>,
}

impl ColumnCopy {
    /// All changes after `applied` will be reported.
    pub(super) fn new(storage: StorageId, applied: LogIndex) -> ColumnCopy {
        let start = Bytes::copy_from_slice(&key::storage_prefix(storage));
        let changes = Mutex::new(Changes::new(start.clone(), applied));
        ColumnCopy { storage, start, changes, state: Mutex::default() }
    }

    /// Creates a cache from the data saved at shutdown, in the state `applied`.
    pub(super) fn reopened(storage: StorageId, applied: LogIndex, saved: Saved) -> ColumnCopy {
        let copy = ColumnCopy::new(storage, applied);
        let shape = Some(saved.shape.clone());
        let columns = saved.columns.clone();
        *copy.state.lock() = State { shape, columns, saved: Some(saved), ..State::default() };
        copy
    }

    /// Records a scan of whole rows. Returns true if an earlier such scan had the same purpose.
    pub(super) fn repeats_bulk_read(&self, is_for_write: bool) -> bool {
        std::mem::replace(&mut self.state.lock().had_bulk_read[usize::from(is_for_write)], true)
    }

    /// Returns the cached columns for a shape, and whether a scan has used them recently.
    pub(super) fn columns(&self, shape: &Shape) -> (Arc<[usize]>, bool) {
        let state = self.state.lock();
        match state.shape.as_ref() == Some(shape) {
            true => (state.columns.clone(), state.is_in_use()),
            false => (Arc::default(), false),
        }
    }

    /// Returns the columns that segments should have, which now include this scan's. Returns `None`
    /// if the scan cannot use the cache.
    pub(super) fn begin_scan(
        &self,
        table: &Arc<TableDescriptor>,
        shape: &Shape,
        (columns, admission): (&[usize], Admission),
        budget: &Budget,
    ) -> Option<Arc<[usize]>> {
        let mut state = self.state.lock();
        if state.is_in_use() && state.shape.as_ref().is_some_and(|known| shape.is_older_than(known))
        {
            return None;
        }
        if state.shape.as_ref() != Some(shape) || admission == Admission::Replace {
            self.changes.lock().restart(self.start.clone());
            *state = State { shape: Some(shape.clone()), ..State::default() };
        }
        state.table = Some(table.clone());
        state.scanned = Some(Instant::now());
        state.memory_bytes = budget.memory_bytes;
        if let Some(saved) = state.saved.take() {
            self.load(&mut state, saved, budget);
        }
        if columns.iter().any(|column| state.columns.binary_search(column).is_err()) {
            let all: BTreeSet<usize> = state.columns.iter().chain(columns).copied().collect();
            state.columns = all.into_iter().collect();
        }
        Some(state.columns.clone())
    }

    /// Returns the cached data from a key on, for a reader of the state `as_of`.
    pub(super) fn find(
        &self,
        shape: &Shape,
        from: &Bytes,
        as_of: LogIndex,
        columns: &[usize],
    ) -> Found {
        let mut state = self.state.lock();
        // Another scan may have reset the cache for other columns or other owned keys.
        if state.shape.as_ref() != Some(shape) {
            return Found::Nothing;
        }
        self.hear(&mut state);
        let place = state.held.partition_point(|held| held.end <= *from);
        let Some(held) = state.held.get(place) else { return Found::Nothing };
        let (segment, end) = (held.segment.clone(), held.end.clone());
        if segment.as_of > as_of {
            return Found::TooNew { end };
        }
        let changed = held.delta.keys(as_of);
        if changed.as_ref().is_some_and(Vec::is_empty) && segment.has_columns(columns) {
            return Found::UpToDate { segment, end };
        }
        Found::Behind { segment, start: self.start_of(&state, place), end, changed }
    }

    /// Replaces a segment with newer segments. Does nothing if another scan replaced it first.
    pub(super) fn replace(
        &self,
        old: &Arc<Segment>,
        new: &[(Arc<Segment>, Bytes)],
        budget: &Budget,
    ) {
        let mut state = self.state.lock();
        self.hear(&mut state);
        let is_old = |held: &CachedSegment| Arc::ptr_eq(&held.segment, old);
        let Some(place) = state.held.iter().position(is_old) else { return };
        // Release its memory for the replacements. Otherwise a full cache could never be refreshed.
        state.held[place].memory.resize(0);
        let reserve = |(segment, end): &(Arc<Segment>, Bytes)| {
            let memory = budget.reserve(segment.bytes(), self)?;
            Some(CachedSegment::new(segment.clone(), end.clone(), memory))
        };
        let Some(held) = new.iter().map(reserve).collect::<Option<Vec<CachedSegment>>>() else {
            self.cut(&mut state, place);
            return;
        };
        let n_new = held.len();
        let old: Vec<CachedSegment> = state.held.splice(place..=place, held).collect();
        for old in old {
            inherit(&mut state.held[place..place + n_new], old.delta);
        }
    }

    /// Extends the cache with `segment`, which has all rows from `start` to `end`. Returns false if
    /// the cache rejects it.
    pub(super) fn append(
        &self,
        shape: &Shape,
        start: &Bytes,
        segment: Arc<Segment>,
        end: Bytes,
        budget: &Budget,
    ) -> bool {
        let mut state = self.state.lock();
        state.shape.as_ref() == Some(shape) && self.take_in(&mut state, start, segment, end, budget)
    }

    /// Loads the segments saved at shutdown.
    fn load(&self, state: &mut State, saved: Saved, budget: &Budget) {
        let mut start = self.start.clone();
        for segment in saved.segments() {
            let end = after(segment.last_key());
            if !self.take_in(state, &start, Arc::new(segment), end.clone(), budget) {
                break;
            }
            start = end;
        }
    }

    fn take_in(
        &self,
        state: &mut State,
        start: &Bytes,
        segment: Arc<Segment>,
        end: Bytes,
        budget: &Budget,
    ) -> bool {
        // Reserve before locking `changes`: reserving may evict other caches.
        let Some(memory) = budget.reserve_more(segment.bytes(), self) else { return false };
        self.hear(state);
        let mut changes = self.changes.lock();
        if changes.is_lost || *start != changes.end || segment.as_of < changes.known_since {
            return false;
        }
        state.sort_in(changes.take(), start);
        // From now on, changes up to `end` belong to this segment.
        changes.end = end.clone();
        drop(changes);
        let later = state.behind.split_off(&(end.clone(), LogIndex(0)));
        let changed = mem::replace(&mut state.behind, later);
        // The arrays no longer belong to the statement that read them.
        cortex_limits::count_bytes(-segment.bytes().cast_signed());
        let mut held = CachedSegment::new(segment, end, memory);
        changed.into_iter().for_each(|(key, at)| held.note(key, Span::at(at)));
        state.held.push(held);
        state.join_last();
        true
    }

    /// Requests that the rows after the cache's end be cached too, including later rows.
    pub(super) fn want_rest(&self) {
        self.state.lock().rest_since = Some(Instant::now());
    }

    /// Returns `None` if the cache is empty and should stay empty.
    pub(super) fn wanted(&self) -> Option<ScanDemand> {
        let state = self.state.lock();
        if state.held.is_empty() && state.rest_since.is_none() {
            return None;
        }
        Some(ScanDemand {
            table: state.table.clone()?,
            shape: state.shape.clone()?,
            columns: state.columns.clone(),
            scanned: state.scanned?,
            memory_bytes: state.memory_bytes,
            rest_since: state.rest_since,
        })
    }

    /// Returns the leading segments that are up to date for this state.
    pub(super) fn up_to_date(&self, as_of: LogIndex) -> Option<(Shape, Vec<Arc<Segment>>)> {
        let mut state = self.state.lock();
        self.hear(&mut state);
        let right = state.held.iter().take_while(|held| held.is_of(as_of));
        Some((state.shape.clone()?, right.map(|held| held.segment.clone()).collect()))
    }

    /// Returns the user-visible status of this cache alone.
    pub(super) fn status(&self) -> ColumnCopyStatus {
        let mut state = self.state.lock();
        if state.shape.is_some() {
            self.hear(&mut state);
        }
        let changed = |held: &CachedSegment| {
            held.delta.n_keys().unwrap_or(usize::MAX).min(held.segment.len())
        };
        let micros = |since: Duration| i64::try_from(since.as_micros()).unwrap_or(i64::MAX);
        ColumnCopyStatus {
            storage: self.storage,
            columns: state.columns.to_vec(),
            rows: state.held.iter().map(|held| held.segment.len() as u64).sum(),
            rows_total: 0,
            rows_changed: state.held.iter().map(|held| changed(held) as u64).sum(),
            bytes: state.held.iter().map(|held| held.segment.bytes() as u64).sum(),
            scanned_micros: state.scanned.map(|at| now_micros() - micros(at.elapsed())),
        }
    }

    /// Returns the time of the last scan, or `None` if the cache is empty.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        // A locked cache is not idle.
        let state = self.state.try_lock()?;
        if state.held.is_empty() { None } else { state.scanned }
    }

    /// Clears the cache. Returns false if it is in use.
    pub(super) fn try_clear(&self) -> bool {
        self.state.try_lock().is_some_and(|mut state| {
            // No changes are tracked until the next scan.
            self.changes.lock().lose();
            state.clear();
            state.rest_since = None;
            true
        })
    }

    /// Drops the last segments, unless the cache is locked. Returns the bytes dropped.
    pub(super) fn shorten(&self, bytes: usize) -> usize {
        let Some(mut state) = self.state.try_lock().filter(|_| bytes > 0) else { return 0 };
        let (mut place, mut freed) = (state.held.len(), 0);
        while freed < bytes && place > 0 {
            place -= 1;
            freed += state.held[place].segment.bytes();
        }
        self.cut(&mut state, place);
        // Only a scan extends the cache again, because it reads those rows anyway.
        state.rest_since = None;
        freed
    }

    /// Drops a segment and all later segments.
    pub(super) fn cut_at(&self, segment: &Arc<Segment>) {
        let mut state = self.state.lock();
        if let Some(place) = state.held.iter().position(|it| Arc::ptr_eq(&it.segment, segment)) {
            self.cut(&mut state, place);
        }
    }

    /// Where a segment's range begins.
    fn start_of(&self, state: &State, place: usize) -> Bytes {
        let before = place.checked_sub(1).and_then(|before| state.held.get(before));
        before.map_or_else(|| self.start.clone(), |before| before.end.clone())
    }

    /// Drops the segments from `place` on.
    fn cut(&self, state: &mut State, place: usize) {
        let end = self.start_of(state, place);
        let mut changes = self.changes.lock();
        let last = changes.end.clone();
        state.sort_in(changes.take(), &last);
        changes.end = end;
        changes.forget_behind();
        drop(changes);
        state.held.truncate(place);
        state.behind.clear();
    }

    /// Processes the changes that the sequencer has reported since the last call.
    fn hear(&self, state: &mut State) {
        let mut changes = self.changes.lock();
        if changes.is_lost {
            changes.restart(self.start.clone());
            drop(changes);
            state.clear();
            return;
        }
        let (changed, end) = (changes.take(), changes.end.clone());
        if state.behind.len() > BEHIND_MAX {
            // The newer half is enough for the next scans.
            let mut ats: Vec<LogIndex> = state.behind.iter().map(|(_, at)| *at).collect();
            let middle = ats.len() / 2;
            let known_since = *ats.select_nth_unstable(middle).1;
            changes.known_since = changes.known_since.max(known_since);
            drop(changes);
            state.behind.retain(|(_, at)| *at > known_since);
        } else {
            drop(changes);
        }
        state.sort_in(changed, &end);
    }
}

impl State {
    fn is_in_use(&self) -> bool {
        self.scanned.is_some_and(|at| at.elapsed() < IDLE_MIN)
    }

    /// Assigns each change to its segment, or to the range after the cache's end.
    fn sort_in(&mut self, changes: Vec<Change>, end: &Bytes) {
        for change in changes {
            if change.0 < *end {
                note(&mut self.held, change.0, Span::at(change.1));
            } else {
                self.behind.insert(change);
            }
        }
    }

    /// Drops all rows, but remembers the scans' demands.
    fn clear(&mut self) {
        self.held = Vec::new();
        self.behind = BTreeSet::new();
    }

    /// Merges the last segments, so that rows appended one by one do not each keep a segment.
    fn join_last(&mut self) {
        let [.., before, last] = &self.held[..] else { return };
        if !before.is_of(last.segment.as_of) || !before.segment.can_join(&last.segment) {
            return;
        }
        let Ok(joined) = before.segment.joined(&last.segment) else { return };
        let Some(last) = self.held.pop() else { return };
        if let Some(before) = self.held.last_mut() {
            before.memory.resize(joined.bytes());
            before.segment = Arc::new(joined);
            before.end = last.end;
            inherit(slice::from_mut(before), last.delta);
        }
    }
}

/// Notes a change in its segment.
fn note(held: &mut [CachedSegment], key: Bytes, span: Span) {
    let place = held.partition_point(|held| held.end <= key);
    if let Some(held) = held.get_mut(place) {
        held.note(key, span);
    }
}

/// Passes a replaced segment's changes to the replacements that lack them.
fn inherit(heirs: &mut [CachedSegment], delta: Delta) {
    let (noted, unnoted) = delta.into_parts();
    noted.into_iter().for_each(|(key, span)| note(heirs, key, span));
    for heir in heirs {
        if let Some(span) = unnoted.and_then(|span| span.behind(heir.segment.as_of)) {
            heir.delta.note_any(span);
        }
    }
}
