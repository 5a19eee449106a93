//! One vector index of a shard: its contents, its pending changes, and the state shared by searches
//! and its worker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use cortex_limits::budget::{Charge, Part};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, SqlType, StorageId, TableDescriptor,
    vector::{
        self, BuildPhase, VectorEngine, VectorIndexSpec, VectorIndexStatus, VectorMetric,
        VectorProblem,
    },
};
use cortex_vector_index::{Element, Engine, Metric, Options, Quantization};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{contents::Contents, delta::Delta, turn::Turn};
use crate::storage::{StorageError, storage_error};

/// An index counts as in use for this long after a search.
const IN_USE: Duration = Duration::from_secs(60);

/// Identifies an index by both storages. TRUNCATE and rewrites change the table's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct IndexId {
    pub table: StorageId,
    pub index: StorageId,
}

/// The built index that searches use.
pub(super) struct Built {
    pub contents: Contents,
    /// Readers of earlier log indexes must not use these contents: they would get wrong results.
    pub since: LogIndex,
    /// The entries that the build has still to link. Later entries make it negative.
    pub n_initial: AtomicI64,
    /// Entries linked since the graph settled.
    pub n_unsettled: AtomicU64,
    /// True once the entries of the build are linked and settled.
    pub is_complete: AtomicBool,
    pub begun: Instant,
}

impl Built {
    pub(super) fn new(contents: Contents, since: LogIndex) -> Built {
        let n_initial = AtomicI64::new(contents.engine.n_unlinked() as i64);
        let (n_unsettled, is_complete) = Default::default();
        Built { contents, since, n_initial, n_unsettled, is_complete, begun: Instant::now() }
    }
}

/// Progress of a build.
#[derive(Default)]
pub(super) struct Progress {
    /// Rows that a build has read, and rows linked since the shard was opened.
    pub rows_done: AtomicU64,
    pub rows_linked: AtomicU64,
    /// `rows_linked` at the last save.
    pub rows_saved: AtomicU64,
}

pub(super) struct Index {
    pub id: IndexId,
    pub shard: ShardId,
    pub spec: Arc<VectorIndexSpec>,
    /// The newest version of the table that any request has supplied.
    pub table: ArcSwap<TableDescriptor>,
    /// A supplied descriptor that contradicts `table`, until a worker adopts it.
    pub rival_table: ArcSwapOption<TableDescriptor>,
    /// The descriptor that the last rival has replaced.
    pub discarded_table: ArcSwapOption<TableDescriptor>,
    pub options: Options,
    /// The table version that stored rows were written with, if no request has supplied it yet. The
    /// index waits for that version.
    pub table_needed: AtomicU32,
    pub delta: Delta,
    pub built: ArcSwapOption<Built>,
    /// Follows the changes like `built`, and takes its place once it is complete.
    pub replacement: ArcSwapOption<Built>,
    /// The callers of `rebuild_vector_index` that wait for the start of a replacement.
    pub rebuilds: Mutex<Vec<oneshot::Sender<Result<(), ShardError>>>>,
    pub failed_at: Mutex<Option<Instant>>,
    pub searched_at: Mutex<Option<Instant>>,
    /// The time of the last search that compared all rows although it had asked for the index.
    pub scanned_at: Mutex<Option<Instant>>,
    /// Until then, a build expects the centroids of another shard.
    pub trains_after: Mutex<Option<tokio::time::Instant>>,
    pub progress: Progress,
    /// The reason why the index cannot be built. Searches are exact in that case.
    pub failure: Mutex<Option<ShardError>>,
    /// True while indexing is paused for lack of memory.
    pub is_held: AtomicBool,
    /// The memory that must be available before the next attempt.
    pub bytes_wanted: AtomicUsize,
    pub charge: Charge,
    is_gone: AtomicBool,
    pub turn: Turn,
    /// Entries that ended up to this log index have been garbage-collected.
    pub collected: AtomicU64,
    /// The number of changes indexed since the index was last saved.
    pub unsaved: AtomicU64,
    pub saved_at: Mutex<Option<Instant>>,
}

impl Index {
    pub(super) fn new(
        shard: ShardId,
        table: Arc<TableDescriptor>,
        id: IndexId,
        spec: Arc<VectorIndexSpec>,
    ) -> Index {
        Index {
            id,
            shard,
            options: options(&spec),
            spec,
            table: ArcSwap::new(table),
            rival_table: ArcSwapOption::empty(),
            discarded_table: ArcSwapOption::empty(),
            table_needed: AtomicU32::new(0),
            delta: Delta::default(),
            built: ArcSwapOption::empty(),
            replacement: ArcSwapOption::empty(),
            rebuilds: Mutex::default(),
            failed_at: Mutex::default(),
            searched_at: Mutex::default(),
            scanned_at: Mutex::default(),
            trains_after: Mutex::default(),
            progress: Progress::default(),
            failure: Mutex::default(),
            is_held: AtomicBool::new(false),
            bytes_wanted: AtomicUsize::new(0),
            charge: Charge::new(Part::VectorIndexes),
            is_gone: AtomicBool::new(false),
            turn: Turn::default(),
            collected: AtomicU64::new(0),
            unsaved: AtomicU64::new(0),
            saved_at: Mutex::default(),
        }
    }

    pub(super) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// Frees the memory once running searches have finished.
    pub(super) fn give_up(&self) {
        self.is_gone.store(true, Ordering::Release);
        self.withdraw();
        self.delta.clear();
        self.answer_rebuilds(&Ok(()));
    }

    /// Makes searches scan all rows.
    pub(super) fn withdraw(&self) {
        self.built.store(None);
        self.replacement.store(None);
    }

    /// Returns the memory of the index and its replacement.
    pub(super) fn memory_bytes(&self) -> usize {
        [&self.built, &self.replacement]
            .iter()
            .filter_map(|it| it.load_full())
            .map(|it| it.contents.memory_bytes())
            .sum()
    }

    /// True if a search has recently asked for the index.
    pub(super) fn is_in_use(&self) -> bool {
        self.searched_at.lock().is_some_and(|it| it.elapsed() < IN_USE)
    }

    pub(super) fn problem(&self) -> Option<VectorProblem> {
        let scanned =
            || Some(VectorProblem::Scanned(self.scanned_at.lock().as_ref()?.elapsed().as_secs()));
        self.obstacle().map(VectorProblem::Bypassed).or_else(scanned)
    }

    /// Returns why searches cannot use the whole index.
    fn obstacle(&self) -> Option<String> {
        if let Some(error) = &*self.failure.lock() {
            return Some(format!("is unusable, so searches scan all rows: {error}"));
        }
        let problem = match self.built.load().as_deref() {
            _ if self.is_held.load(Ordering::Relaxed) => {
                "lacks memory for new rows, so searches read them one by one"
            }
            _ if !self.is_in_use() => return None,
            None => "is still being loaded, so searches scan all rows",
            Some(built) if self.is_behind(built) => {
                "lags after a large write, so searches scan all rows"
            }
            Some(_) => return None,
        };
        Some(problem.to_owned())
    }

    pub(super) fn storage_error(&self, error: StorageError) -> ShardError {
        storage_error(self.shard, error)
    }

    pub(super) fn graph_error(&self, error: cortex_vector_index::Error) -> ShardError {
        graph_error(self.shard, &error)
    }

    pub(super) fn status(&self, rows_total: u64) -> Result<VectorIndexStatus, ShardError> {
        let is_outdated = self.rival_table.load().is_some();
        if let Some(error) = self.failure.lock().as_ref().filter(|_| !is_outdated) {
            return Err(error.clone());
        }
        let built = self.replacement.load_full().or_else(|| self.built.load_full());
        let Some(built) = built.filter(|_| !is_outdated) else {
            return Ok(VectorIndexStatus {
                phase: BuildPhase::Loading,
                rows_done: self.progress.rows_done.load(Ordering::Relaxed),
                rows_total,
                ..VectorIndexStatus::default()
            });
        };
        let counts = built.contents.engine.counts();
        let n_unlinked = built.contents.engine.n_unlinked();
        let is_behind = !built.is_complete.load(Ordering::Relaxed)
            || self.replacement.load().is_some()
            || self.is_behind(&built)
            || n_unlinked > Index::unseen_max(&built);
        Ok(VectorIndexStatus {
            phase: if is_behind { BuildPhase::Building } else { BuildPhase::Ready },
            rows_done: counts.n_open.saturating_sub(n_unlinked) as u64,
            rows_total,
            rows_dead: counts.n_ended as u64,
            bytes: self.memory_bytes() as u64
                + built.contents.engine.lists().map_or(0, |it| it.ivf.disk_bytes()),
        })
    }
}

/// Converts an error of the vector index crate to a shard error.
pub(super) fn graph_error(shard: ShardId, error: &cortex_vector_index::Error) -> ShardError {
    match error {
        cortex_vector_index::Error::Io(error) => ShardError::Io {
            shard,
            context: "accessing a vector index".to_owned(),
            error: error.to_string(),
        },
        _ => ShardError::Internal { shard, what: format!("vector index: {error}") },
    }
}

fn options(spec: &VectorIndexSpec) -> Options {
    Options {
        dim: spec.dimensions(),
        metric: match spec.metric {
            VectorMetric::L2 => Metric::L2,
            VectorMetric::InnerProduct => Metric::InnerProduct,
            VectorMetric::Cosine => Metric::Cosine,
            VectorMetric::L1 => Metric::L1,
            VectorMetric::Hamming => Metric::Hamming,
            VectorMetric::Jaccard => Metric::Jaccard,
        },
        element: match spec.vector.ty().ty {
            // The distance has no form for halves, which f32 have exactly.
            SqlType::Halfvec if spec.metric != VectorMetric::L1 => Element::F16,
            SqlType::Sparsevec => Element::Sparse,
            SqlType::Bit => Element::Bit,
            _ => Element::F32,
        },
        quantization: match spec.quantization {
            vector::Quantization::None => Quantization::None,
            vector::Quantization::Int8 => Quantization::Int8,
            vector::Quantization::Int4 => Quantization::Int4,
        },
        engine: match spec.engine {
            VectorEngine::Graph | VectorEngine::Ivfflat { .. } => Engine::Graph,
            VectorEngine::HnswRs => Engine::HnswRs,
        },
        m: usize::from(spec.m),
        ef_construction: usize::from(spec.ef_construction),
    }
}
