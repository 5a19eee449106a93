//! Vector indexes for a shard: nearest-neighbour search, as of any log index, over points that are
//! inserted, updated and deleted.
//!
//! This crate has the engines that implement [`VectorIndex`], and their kernels, strategies and
//! snapshots. The shard handles rows, SQL and the log, and decides when to collect and save. The
//! rows are authoritative, and an index can always be rebuilt from them.
//!
//! There are three engines: the crate's own `graph`, the library `hnsw_rs` (a cargo feature, on by
//! default) and exact scans. `kernels` has the SIMD code, `quantize` and `int4` the int8 and int4
//! codes, and `plan` chooses a strategy under filters. `docs/format/vector-index.md` describes
//! snapshots. Each point has a numeric ID and is visible in a range of log indexes.
//! `shard-node/src/index/vector/` connects points to rows.
//!
//! `ivf` keeps its vectors on disk, and has an interface of its own.

mod error;

mod options;

mod vector;

mod index;

mod key_set;

mod kernels;

mod quantize;

mod int4;

mod direct;

mod store;

mod flat;

mod plan;

mod graph;

/// The engine `hnsw_rs`.
#[cfg(feature = "hnsw_rs")]
mod library;

#[doc(hidden)]
pub mod ivf;

mod snapshot;

mod parallel;

mod make;

pub use error::{Error, Result};
pub use index::{
    Answer, Applied, Collected, Cost, Counts, Cursor, EF_MAX, Filter, Hit, LATEST, Request,
    Statistics, Strategy, VectorIndex,
};
pub use kernels::kernel_name;
pub use key_set::KeySet;
pub use make::{Point, build, create, distance, open, open_from};
pub use options::{
    BITS_MAX, DIM_MAX, EF_CONSTRUCTION_MAX, EF_CONSTRUCTION_MIN, EXACT_BELOW_DEFAULT, Element,
    Engine, M_MAX, M_MIN, Metric, Options, Quantization, SPARSE_DIM_MAX,
};
pub use plan::ef_per_shard;
pub use vector::Vector;
