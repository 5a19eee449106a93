//! The trait that every engine implements, with its request and result types.

use std::io::Write;

use crate::{
    error::{Error, Result},
    key_set::KeySet,
    options::{Metric, Options},
    vector::Vector,
};

/// The log index of a reader that sees every entry that has not ended.
pub const LATEST: u64 = u64::MAX - 1;

/// Maximum number of candidates that a search keeps. It exceeds pgvector's 1,000, because a batch
/// or a large k may need more.
pub const EF_MAX: usize = 100_000;

/// Which points a search may return.
#[derive(Clone, Copy)]
pub enum Filter<'a> {
    /// All points.
    All,
    /// Points that pass a test.
    ///
    /// The test runs while the index is locked against growing, so it must not call the index.
    Test {
        /// Whether a point matches.
        test: &'a (dyn Fn(u64) -> bool + Sync),
        /// The estimated number of matching points, if known.
        n_estimated: Option<usize>,
    },
    /// Points with these keys, in ascending order. Meant for few keys.
    Keys(&'a [u64]),
    /// Points whose key is in a set. This is the cheapest filter to test, and its size is known.
    Set(&'a KeySet),
}

/// One search.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The number of points to return.
    pub k: usize,
    /// Size of the candidate list (`hnsw.ef_search`). Raised to `k` if it is smaller.
    pub ef: usize,
    /// The log index of the reader's snapshot.
    pub at: u64,
    /// The points that may be returned.
    pub filter: Filter<'a>,
    /// With fewer live entries than this, all entries are compared, which is exact and faster.
    pub exact_below: usize,
    /// Optional limit on the entries visited (`hnsw.max_scan_tuples`). The entries needed to find
    /// `ef` candidates without a filter are always visited. If the limit truncates an answer, its
    /// statistics report that.
    pub visits_max: Option<usize>,
}

impl<'a> Request<'a> {
    /// Whether its filter can be used.
    pub(crate) fn validate(&self) -> Result<()> {
        match self.filter {
            Filter::Keys(keys) if !keys.is_sorted() => Err(Error::KeysNotAscending),
            Filter::All | Filter::Test { .. } | Filter::Keys(_) | Filter::Set(_) => Ok(()),
        }
    }

    /// Creates a request for the `k` nearest of all current points, with default settings.
    #[must_use]
    pub fn nearest(k: usize) -> Self {
        Self {
            k,
            ef: 40,
            at: LATEST,
            filter: Filter::All,
            exact_below: crate::options::EXACT_BELOW_DEFAULT,
            visits_max: None,
        }
    }

    /// Returns this request with a filter.
    #[must_use]
    pub fn filtered(self, filter: Filter<'a>) -> Self {
        Self { filter, ..self }
    }
}

/// A point that a search found.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Hit {
    /// The point's key.
    pub key: u64,
    /// The user-visible distance. NaN if the metric is undefined for the point; NaN sorts last.
    pub distance: f64,
}

impl Hit {
    /// Orders hits by (distance, key), NaN last. Also used to merge the answers of several indexes.
    #[must_use]
    pub fn order(&self, other: &Self) -> std::cmp::Ordering {
        self.distance.total_cmp(&other.distance).then_with(|| self.key.cmp(&other.key))
    }
}

/// The strategy of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Strategy {
    /// Every entry was compared.
    #[default]
    ExactAll,
    /// Every matching entry was compared.
    ExactMatching,
    /// Graph traversal without a filter.
    Traversal,
    /// Graph traversal that keeps only the matching results.
    PostFilter,
    /// Traversal of the matching nodes, passing through non-matching nodes to reach them.
    InFilter,
}

impl Strategy {
    /// Returns true if every matching entry was compared.
    #[must_use]
    pub fn is_exact(self) -> bool {
        matches!(self, Self::ExactAll | Self::ExactMatching)
    }

    /// Returns the name shown in EXPLAIN.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ExactAll => "exact",
            Self::ExactMatching => "exact over matching rows",
            Self::Traversal => "graph",
            Self::PostFilter => "graph, then filter",
            Self::InFilter => "filter inside graph",
        }
    }
}

/// Work counters of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Statistics {
    /// The strategy that produced the answer.
    pub strategy: Strategy,
    /// The strategy that was tried first and found too few points.
    pub gave_up: Option<Strategy>,
    /// Entries visited.
    pub n_candidates: usize,
    /// Entries that passed the filter.
    pub n_passed: usize,
    /// Filter evaluations.
    pub n_tested: usize,
    /// Distances computed during the search, from codes if the index has them.
    pub n_distances: usize,
    /// Distances computed from full vectors.
    pub n_rescored: usize,
    /// True if `visits_max` ended the search. There may be nearer points, and more points than the
    /// answer has.
    pub is_cut_short: bool,
}

/// The nearest points, by (distance, key).
#[derive(Debug, Clone, Default)]
pub struct Answer {
    /// At most `k`; fewer only if no more points match, or [`Statistics::is_cut_short`].
    /// [`VectorIndex::candidates`] may return more.
    pub hits: Vec<Hit>,
    /// Work counters of the search.
    pub statistics: Statistics,
}

/// The outcome of an insert or removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The event changed the index.
    Done,
    /// The index already had this event or a newer one.
    Repeated,
}

/// Entry counts of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Entries that have not ended.
    pub n_open: usize,
    /// Entries that have ended and were not collected.
    pub n_ended: usize,
    /// Slots free for new entries.
    pub n_free: usize,
}

/// The result of a garbage collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Collected {
    /// Entries removed.
    pub n_entries: usize,
    /// Nodes whose links were repaired.
    pub n_mended: usize,
    /// True if so many entries were removed that a rebuild gives a better graph.
    pub is_rebuild_advised: bool,
}

/// The estimated cost of a search, in distance computations. A planner multiplies it by its own
/// constants.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cost {
    /// The strategy that the search would use.
    pub strategy: Strategy,
    /// Distances.
    pub n_distances: f64,
    /// Filter tests.
    pub n_tests: f64,
}

/// A search that can be continued.
pub trait Cursor {
    /// Returns the next `n` points, ordered by (distance, key) within a call and approximately
    /// across calls. Each visible matching point is returned exactly once. Fewer than `n` points
    /// means that none remain, or [`Statistics::is_cut_short`].
    fn next(&mut self, n: usize) -> Result<Vec<Hit>>;

    /// Returns the work counters so far.
    fn statistics(&self) -> Statistics;
}

/// An index over points with u64 keys. Each version of a point is visible in a range of log
/// indexes.
///
/// All methods may be called concurrently, except that the events of one key (`insert`, `remove`)
/// must arrive sequentially in log order. A search at log index `s` is complete once all events up
/// to `s` have returned.
pub trait VectorIndex: Send + Sync {
    /// Returns the options that the index was created with.
    fn options(&self) -> &Options;

    /// Sets the vector of `key` from log index `at` on, and ends the previous version.
    fn insert(&self, key: u64, at: u64, vector: Vector<'_>) -> Result<Applied>;

    /// Like `insert`, but may leave the linking to [`VectorIndex::link_next`]. Until then, every
    /// search compares the entry. It needs no linking if the key `previous` has the same vector.
    #[doc(hidden)]
    fn append(
        &self,
        key: u64,
        at: u64,
        vector: Vector<'_>,
        _previous: Option<u64>,
    ) -> Result<Applied> {
        self.insert(key, at, vector)
    }

    /// Links one of the oldest appended entries. Returns false if there is none.
    #[doc(hidden)]
    fn link_next(&self) -> Result<bool> {
        Ok(false)
    }

    /// Returns the number of appended entries that are not linked yet.
    #[doc(hidden)]
    fn n_unlinked(&self) -> usize {
        0
    }

    /// The cheap part of `collect`: frees entries that were appended again with the same vector.
    #[doc(hidden)]
    fn reclaim(&self, _oldest: u64) {}

    /// Ends the entry of `key` at log index `at`.
    fn remove(&self, key: u64, at: u64) -> Result<Applied>;

    /// Returns the nearest points. With int4 codes, distances and order are estimates, also in a
    /// cursor.
    fn search(&self, query: Vector<'_>, request: &Request<'_>) -> Result<Answer>;

    /// Returns candidates for a caller that has the full vectors. Without int4 codes, these are the
    /// results of [`VectorIndex::search`].
    ///
    /// With int4 codes, each distance is a lower bound, in ascending order. The caller computes real
    /// distances until the next bound exceeds the k-th smallest real distance.
    ///
    /// - An exact strategy returns every matching point, and its bounds always hold.
    /// - A traversal returns its candidate list. Its bounds are tighter and hold with high
    ///   probability.
    fn candidates(&self, query: Vector<'_>, request: &Request<'_>) -> Result<Answer> {
        self.search(query, request)
    }

    /// Returns a cursor that yields the nearest points incrementally. The request's `k` is ignored.
    /// While a cursor exists, slots of collected entries are not reused.
    fn cursor<'a>(
        &'a self,
        query: Vector<'_>,
        request: &Request<'a>,
    ) -> Result<Box<dyn Cursor + Send + 'a>>;

    /// Estimates the cost of [`VectorIndex::search`].
    fn cost(&self, request: &Request<'_>) -> Cost;

    /// Removes entries that ended at or before `oldest`, the log index of the oldest current or
    /// future reader. Searches and inserts continue meanwhile.
    fn collect(&self, oldest: u64) -> Result<Collected>;

    /// Checks that a search for each point finds it, and links the points that are not found. Call
    /// it after a bulk insert. It runs one search per point, so it stops early when `is_stopping`
    /// returns true. Returns true if it finished.
    fn settle(&self, is_stopping: &(dyn Fn() -> bool + Sync)) -> bool {
        !is_stopping()
    }

    /// Builds a new index without the entries that ended at or before `oldest`. Concurrent events
    /// may be missing from it, so the caller must apply them again.
    fn rebuilt(&self, oldest: u64) -> Result<Box<dyn VectorIndex>>;

    /// Writes a snapshot that holds everything up to log index `applied`, and possibly later
    /// events. After opening it, replay the log from `applied` (`docs/format/vector-index.md`).
    /// Searches and inserts continue meanwhile.
    fn snapshot(&self, applied: u64, to: &mut dyn Write) -> Result<()>;

    /// Returns the entry counts.
    fn counts(&self) -> Counts;

    /// Bytes held in memory.
    fn memory_bytes(&self) -> usize;

    /// Returns the metric, for callers that merge answers.
    fn metric(&self) -> Metric {
        self.options().metric
    }
}
