//! Cache of key ranges that contain only tombstones, so that scans seek past them.
//!
//! A job queue deletes at its head. Until a compaction reaches the last level, each search for the
//! next job would read the tombstones of all earlier jobs. The LSM tree hides tombstones, so a scan
//! detects them by the time that one step takes. Timing only decides which gaps are cached.
//!
//! A scan reads an old snapshot, and a key may have been inserted since. So the first slow scan
//! only registers a *suspect*, which the writer shrinks with each insert from then on. A second slow
//! scan of a snapshot that is newer than the registration turns the suspect into a gap.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::RwLock;

use super::{Keyspace, Op, StorageError, after};

/// A step that takes this long has passed about 200 tombstones.
const SLOW: Duration = Duration::from_micros(if cfg!(debug_assertions) { 1_000 } else { 20 });

/// Steps of a scan that are timed. Reading the clock would slow down a long scan.
const TIMED_STEPS: u32 = 16;

/// A map that exceeds its limit is cleared, and scans fill it again.
const GAPS_MAX: usize = 1_024;
const SUSPECTS_MAX: usize = 64;

/// The keys `[start, end)`.
pub(super) type Span = (Bytes, Bytes);

/// The write batches that a snapshot contains: at least `oldest`, and at most `newest`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batches {
    oldest: u64,
    newest: u64,
}

/// The gaps of all keyspaces of one storage.
pub(super) struct Gaps {
    state: RwLock<State>,
    n_begun: AtomicU64,
    n_applied: AtomicU64,
    slow: Duration,
}

#[derive(Default)]
struct State {
    gaps: [Spans; 4],
    suspects: [Spans; 4],
    /// Snapshots without this batch prove nothing; see `Gaps::forget`.
    valid_from: u64,
}

/// Disjoint spans by their start. No batch after `Entry::batch` has inserted a key into a span.
#[derive(Default)]
struct Spans(BTreeMap<Bytes, Entry>);

struct Entry {
    end: Bytes,
    batch: u64,
    keeps: SurvivingParts,
}

/// The parts that survive an insert. A span splits only once, or inserts would shred it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SurvivingParts {
    Both,
    Lower,
    Upper,
}

impl Spans {
    /// Returns the first span that overlaps `[start, end)`, or the last one.
    fn overlapping(&self, (start, end): &Span, is_last: bool) -> Option<(&Bytes, &Entry)> {
        let reaches = |(_, entry): &(&Bytes, &Entry)| entry.end > *start;
        if is_last {
            return self.0.range::<Bytes, _>(..end).next_back().filter(reaches);
        }
        let around = self.0.range::<Bytes, _>(..=start).next_back().filter(reaches);
        around.or_else(|| self.0.range::<Bytes, _>(start..end).next())
    }

    /// Removes a key from the span that contains it.
    fn exclude(&mut self, key: &[u8]) {
        let below = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        let start = below.filter(|(_, entry)| *key < *entry.end).map(|(start, _)| start.clone());
        let Some((start, entry)) = start.and_then(|start| self.0.remove_entry(&start)) else {
            return;
        };
        let Entry { end, batch, keeps } = entry;
        let lower = (start, Bytes::copy_from_slice(key), SurvivingParts::Lower);
        for (start, end, part) in [lower, (after(key), end, SurvivingParts::Upper)] {
            if start < end && (keeps == SurvivingParts::Both || keeps == part) {
                self.0.insert(start, Entry { end, batch, keeps: part });
            }
        }
    }

    /// Adds a span. With `merges`, it absorbs the spans that it overlaps; otherwise they are lost.
    fn add(&mut self, mut span: Span, mut batch: u64, merges: bool, n_max: usize) {
        while let Some(start) = self.overlapping(&span, false).map(|(start, _)| start.clone()) {
            if let Some(old) = self.0.remove(&start).filter(|_| merges) {
                (span, batch) = ((span.0.min(start), span.1.max(old.end)), batch.max(old.batch));
            }
        }
        if self.0.len() >= n_max {
            self.0.clear();
        }
        self.0.insert(span.0, Entry { end: span.1, batch, keeps: SurvivingParts::Both });
    }
}

impl Default for Gaps {
    fn default() -> Gaps {
        let (n_begun, n_applied) = Default::default();
        Gaps { state: RwLock::default(), n_begun, n_applied, slow: SLOW }
    }
}

impl Gaps {
    /// Removes the inserted keys from all spans, and then runs `write`. One thread writes.
    pub(super) fn apply<T>(&self, ops: Vec<Op>, write: impl FnOnce(Vec<Op>) -> T) -> T {
        let mut state = self.state.write();
        let batch = self.n_begun.fetch_add(1, Ordering::SeqCst) + 1;
        for op in ops.iter().filter(|op| op.value.is_some()) {
            state.gaps[op.keyspace.position()].exclude(&op.key);
            state.suspects[op.keyspace.position()].exclude(&op.key);
        }
        drop(state);
        let written = write(ops);
        self.n_applied.store(batch, Ordering::SeqCst);
        written
    }

    /// Drops the spans of a keyspace in which keys have appeared without `apply`. New spans need a
    /// snapshot of a later batch.
    pub(super) fn forget(&self, keyspace: Keyspace) {
        let mut state = self.state.write();
        state.gaps[keyspace.position()].0.clear();
        state.suspects[keyspace.position()].0.clear();
        state.valid_from = self.n_begun.load(Ordering::SeqCst) + 1;
    }

    /// Takes a snapshot, and returns the batches that it contains.
    pub(super) fn snapshot<T>(&self, take: impl FnOnce() -> T) -> (T, Batches) {
        let oldest = self.n_applied.load(Ordering::SeqCst);
        let snapshot = take();
        (snapshot, Batches { oldest, newest: self.n_begun.load(Ordering::SeqCst) })
    }

    /// Splits a span at its first gap in scan order. Returns the parts before and after the gap.
    pub(super) fn split(
        &self,
        (keyspace, batches): (Keyspace, Batches),
        span: Span,
        reverse: bool,
    ) -> (Option<Span>, Option<Span>) {
        let state = self.state.read();
        let gap = state.gaps[keyspace.position()].overlapping(&span, reverse);
        let Some((start, gap)) = gap.filter(|(_, gap)| gap.batch <= batches.oldest) else {
            return (Some(span), None);
        };
        let [lower, upper] = [(span.0, start.clone()), (gap.end.clone(), span.1)]
            .map(|part| Some(part).filter(|(start, end)| start < end));
        if reverse { (upper, lower) } else { (lower, upper) }
    }

    /// Records a span that is empty in a snapshot and was slow to read.
    fn report(&self, (keyspace, batches): (Keyspace, Batches), span: Span) {
        let state = &mut *self.state.write();
        let suspects = &mut state.suspects[keyspace.position()];
        if let Some((start, suspect)) = suspects.overlapping(&span, false) {
            // Replacing it would keep concurrent scans from ever confirming a suspect.
            if suspect.batch > batches.oldest {
                return;
            }
            let both = (start.max(&span.0).clone(), (&suspect.end).min(&span.1).clone());
            state.gaps[keyspace.position()].add(both, batches.newest, true, GAPS_MAX);
        }
        let batch = self.n_begun.load(Ordering::SeqCst).max(state.valid_from);
        suspects.add(span, batch, false, SUSPECTS_MAX);
    }
}

type Item = Result<(Bytes, Bytes), StorageError>;

/// A scan that skips the cached gaps and reports new ones.
pub(super) struct Skipping<Open, Part> {
    gaps: Arc<Gaps>,
    source: (Keyspace, Batches),
    reverse: bool,
    /// Opens a plain scan of a span.
    open: Open,
    whole: Span,
    part: Option<Part>,
    /// The keys after `part`.
    rest: Option<Span>,
    previous: Option<Bytes>,
    n_timed: u32,
}

impl<Open: Fn(Span) -> Part, Part: Iterator<Item = Item>> Skipping<Open, Part> {
    /// `span` must not be empty.
    pub(super) fn new(
        gaps: Arc<Gaps>,
        source: (Keyspace, Batches),
        (span, reverse): (Span, bool),
        open: Open,
    ) -> Self {
        let (whole, rest) = (span.clone(), Some(span));
        Skipping {
            gaps,
            source,
            reverse,
            open,
            whole,
            part: None,
            rest,
            previous: None,
            n_timed: 0,
        }
    }

    fn read(&mut self) -> Option<Item> {
        loop {
            if let Some(item) = self.part.as_mut().and_then(Iterator::next) {
                return Some(item);
            }
            let (part, rest) = self.gaps.split(self.source, self.rest.take()?, self.reverse);
            (self.part, self.rest) = (part.map(&self.open), rest);
        }
    }

    /// Reports the keys between the previous entry and `next`, which is `None` at the end.
    fn report(&self, next: Option<&Bytes>) {
        let previous = self.previous.as_ref();
        let (lower, upper) = if self.reverse { (next, previous) } else { (previous, next) };
        let start = lower.map_or_else(|| Bytes::copy_from_slice(&self.whole.0), |key| after(key));
        // A key that was read is a slice of its block, which the cache must not keep.
        let end = Bytes::copy_from_slice(upper.unwrap_or(&self.whole.1));
        if start < end {
            self.gaps.report(self.source, (start, end));
        }
    }
}

impl<Open: Fn(Span) -> Part, Part: Iterator<Item = Item>> Iterator for Skipping<Open, Part> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        if self.n_timed == TIMED_STEPS {
            return self.read();
        }
        let started = Instant::now();
        let item = self.read();
        let key = item.as_ref().and_then(|item| item.as_ref().ok()).map(|(key, _)| key);
        if !matches!(item, Some(Err(_))) && started.elapsed() >= self.gaps.slow {
            self.report(key);
        }
        self.n_timed = if key.is_some() { self.n_timed + 1 } else { TIMED_STEPS };
        self.previous = key.cloned();
        item
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    /// Keys of a model tree; `false` is a tombstone.
    type Tree = BTreeMap<Bytes, bool>;

    /// A storage in which every step counts as slow.
    struct Model {
        gaps: Arc<Gaps>,
        tree: Tree,
    }

    fn key(n: u32) -> Bytes {
        Bytes::copy_from_slice(&n.to_be_bytes())
    }

    impl Model {
        fn new() -> Model {
            Model {
                gaps: Arc::new(Gaps { slow: Duration::ZERO, ..Gaps::default() }),
                tree: Tree::new(),
            }
        }

        fn write(&mut self, n: u32, is_put: bool) {
            let op = Op { keyspace: Keyspace::Rows, key: key(n), value: is_put.then(Bytes::new) };
            self.gaps.apply(vec![op], |_| self.tree.insert(key(n), is_put));
        }

        fn snapshot(&self) -> (Tree, Batches) {
            self.gaps.snapshot(|| self.tree.clone())
        }

        /// Returns the first live keys of a span, and the number of keys that were read for them.
        fn scan(
            &self,
            (tree, batches): &(Tree, Batches),
            (span, reverse): (Span, bool),
            limit: usize,
        ) -> (Vec<Bytes>, usize) {
            let n_read = &Cell::new(0);
            let open = |(start, end): Span| {
                let mut keys: Vec<_> = tree.range(start..end).collect();
                if reverse {
                    keys.reverse();
                }
                let read = keys.into_iter().inspect(move |_| n_read.set(n_read.get() + 1));
                read.filter(|(_, is_live)| **is_live)
                    .map(|(key, _)| Ok((key.clone(), Bytes::new())))
            };
            let scan =
                Skipping::new(self.gaps.clone(), (Keyspace::Rows, *batches), (span, reverse), open);
            (scan.take(limit).map(|item| item.expect("a key").0).collect(), n_read.get())
        }
    }

    #[test]
    fn queue_head_is_found_without_reading_old_tombstones() {
        let mut model = Model::new();
        // A stuck job stays before the tombstones.
        (0..10).for_each(|n| model.write(n, true));
        for n in 1..500 {
            let (found, n_read) = model.scan(&model.snapshot(), ((key(0), key(9999)), false), 2);
            assert_eq!(found, [key(0), key(n)]);
            assert!(n_read <= 5, "{n_read} keys were read for job {n}");
            model.write(n, false);
            model.write(n + 9, true);
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(u32, bool),
        Snapshot,
        Scan { age: usize, ends: (u32, u32), reverse: bool, limit: usize },
    }

    fn step() -> impl Strategy<Value = Step> {
        let scan = (0..4usize, (0..24u32, 0..24u32), any::<bool>(), 1..30usize);
        prop_oneof![
            3 => (0..24u32, any::<bool>()).prop_map(|(n, is_put)| Step::Write(n, is_put)),
            2 => Just(Step::Snapshot),
            4 => scan.prop_map(|(age, ends, reverse, limit)| Step::Scan { age, ends, reverse, limit }),
        ]
    }

    proptest! {
        #[test]
        fn scan_of_any_snapshot_returns_its_live_keys(steps in prop::collection::vec(step(), 0..200)) {
            let mut model = Model::new();
            let mut snapshots = vec![model.snapshot()];
            for step in steps {
                match step {
                    Step::Write(n, is_put) => model.write(n, is_put),
                    Step::Snapshot => snapshots.push(model.snapshot()),
                    Step::Scan { age, ends: (a, b), reverse, limit } => {
                        let snapshot = &snapshots[snapshots.len().saturating_sub(age + 1)];
                        let span = (key(a.min(b)), key(a.max(b) + 1));
                        let live = snapshot.0.range(span.0.clone()..span.1.clone()).filter(|it| *it.1);
                        let mut expected: Vec<Bytes> = live.map(|(key, _)| key.clone()).collect();
                        if reverse {
                            expected.reverse();
                        }
                        expected.truncate(limit);
                        prop_assert_eq!(model.scan(snapshot, (span, reverse), limit).0, expected);
                    }
                }
            }
        }
    }
}
