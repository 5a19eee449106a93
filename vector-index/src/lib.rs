//! Vector indexes for a shard: nearest-neighbour search, as of any log index, over points that are
//! inserted, updated and deleted.
//!
//! This crate has the engines that implement [`VectorIndex`], and their kernels, strategies and
//! snapshots. The shard handles rows, SQL and the log, and decides when to collect and save. The
//! rows are authoritative, and an index can always be rebuilt from them.

/// What can go wrong.
mod error;

/// What an index is made with.
mod options;

/// Vectors as callers have them.
mod vector;

/// The trait, requests and answers.
mod index;

/// Sets of keys.
mod key_set;

/// Distances, by the fastest instructions there are.
mod kernels;

/// Codes and how far they may be off.
mod quantize;

/// Vectors that are compared without codes.
mod direct;

/// Slots, keys and versions.
mod store;

/// Exact search.
mod flat;

/// Which way a search goes.
mod plan;

/// Our engine.
mod graph;

/// The library's engine.
#[cfg(feature = "hnsw_rs")]
mod library;

/// Bytes.
mod snapshot;

/// Work on all cores.
mod parallel;

/// Making and opening indexes.
mod make;

pub use error::{Error, Result};
pub use index::{
    Answer, Applied, Collected, Cost, Counts, Cursor, EF_MAX, Filter, Hit, LATEST, Request,
    Statistics, Strategy, VectorIndex,
};
pub use kernels::kernel_name;
pub use key_set::KeySet;
pub use make::{Point, build, create, distance, open};
pub use options::{
    BITS_MAX, DIM_MAX, EF_CONSTRUCTION_MAX, EF_CONSTRUCTION_MIN, EXACT_BELOW_DEFAULT, Element,
    Engine, M_MAX, M_MIN, Metric, Options, Quantization, SPARSE_DIM_MAX,
};
pub use plan::ef_per_shard;
pub use vector::Vector;
