//! One vector index of a shard: its contents, its pending changes, and the state shared by searches
//! and its worker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Instant,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use cortex_limits::budget::{Charge, Part};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, SqlType, StorageId, TableDescriptor,
    vector::{self, BuildPhase, VectorEngine, VectorIndexSpec, VectorIndexStatus, VectorMetric},
};
use cortex_vector_index::{Element, Engine, Metric, Options, Quantization};

use parking_lot::Mutex;

use super::{contents::Contents, delta::Delta, turn::Turn};
use crate::storage::{StorageError, storage_error};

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
}

/// Progress of a build.
#[derive(Default)]
pub(super) struct Progress {
    pub is_linking: AtomicBool,
    /// Rows that a build has processed, and rows linked since the shard was opened.
    pub rows_done: AtomicU64,
    pub rows_linked: AtomicU64,
    /// Rows linked since the graph settled.
    pub rows_unsettled: AtomicU64,
}

pub(super) struct Index {
    pub id: IndexId,
    pub shard: ShardId,
    pub spec: Arc<VectorIndexSpec>,
    /// The newest version of the table that any request has supplied.
    pub table: ArcSwap<TableDescriptor>,
    pub options: Options,
    /// The table version that stored rows were written with, if no request has supplied it yet. The
    /// index waits for that version.
    pub table_needed: AtomicU32,
    pub delta: Delta,
    pub built: ArcSwapOption<Built>,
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
            table_needed: AtomicU32::new(0),
            delta: Delta::default(),
            built: ArcSwapOption::empty(),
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
        self.built.store(None);
        self.delta.clear();
    }

    pub(super) fn storage_error(&self, error: StorageError) -> ShardError {
        storage_error(self.shard, error)
    }

    pub(super) fn graph_error(&self, error: cortex_vector_index::Error) -> ShardError {
        graph_error(self.shard, &error)
    }

    /// Records a table version: a schema change keeps the index, and may add columns that later
    /// rows have. Returns true if the version is new.
    pub(super) fn learn(&self, table: &Arc<TableDescriptor>) -> bool {
        let is_newer = table.version > self.table.load().version;
        if is_newer {
            self.table.store(table.clone());
        }
        is_newer
    }

    pub(super) fn status(&self, rows_total: u64) -> Result<VectorIndexStatus, ShardError> {
        if let Some(error) = &*self.failure.lock() {
            return Err(error.clone());
        }
        let Some(built) = self.built.load_full() else {
            let is_linking = self.progress.is_linking.load(Ordering::Relaxed);
            return Ok(VectorIndexStatus {
                phase: if is_linking { BuildPhase::Building } else { BuildPhase::Loading },
                rows_done: self.progress.rows_done.load(Ordering::Relaxed),
                rows_total,
                ..VectorIndexStatus::default()
            });
        };
        let counts = built.contents.graph.counts();
        let is_behind = self.is_behind(&built);
        Ok(VectorIndexStatus {
            phase: if is_behind { BuildPhase::Building } else { BuildPhase::Ready },
            rows_done: counts.n_open as u64,
            rows_total,
            rows_dead: counts.n_ended as u64,
            bytes: built.contents.memory_bytes() as u64,
        })
    }
}

/// Converts an error of the vector index crate to a shard error.
pub(super) fn graph_error(shard: ShardId, error: &cortex_vector_index::Error) -> ShardError {
    ShardError::Internal { shard, what: format!("vector index: {error}") }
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
