//! Vector index definitions, nearest-neighbor requests and index status.
//!
//! A vector index is derived entirely from its rows, so it is not logged. Each shard builds and
//! maintains its own index, and uses exact search until the index is ready. Distances are in crate
//! `functions`, and the graph is in crate `vector-index`.

use std::{borrow::Cow, cmp::Ordering, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    bm25::CorpusCounts,
    centroids::RankedLists,
    client::{RequestContext, StoredRow},
    descriptor::TableDescriptor,
    expr::ScalarExpr,
    types::SqlType,
    value::Datum,
    version::{Since, VERSION_UNSAID},
};

/// Maximum number of rows that one search returns. An in-memory sort is better for larger results.
pub const NEAREST_ROWS_MAX: usize = 10_000;

/// Maximum number of query vectors per request. A caller with more sends several requests.
pub const NEAREST_QUERIES_MAX: usize = 1_000;

/// Definition and parameters of a vector index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VectorIndexSpec {
    /// The indexed expression, of type `vector`, `halfvec`, `sparsevec` or `bit`, with the
    /// dimensions as its modifier. Rows where it is NULL are not indexed.
    pub vector: ScalarExpr,
    /// Predicate of a partial index, over the row. `None` indexes all rows.
    pub predicate: Option<ScalarExpr>,
    pub metric: VectorMetric,
    /// Number of dimensions. 0 for sparse vectors, whose dimensions may not fit in this field: see
    /// `dimensions`.
    pub dim: u16,
    pub m: u16,
    pub ef_construction: u16,
    pub quantization: Quantization,
    pub engine: VectorEngine,
}

/// Distance metric. A smaller distance is nearer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorMetric {
    /// `<->`, `vector_l2_ops`
    L2,
    /// `<#>`, the inner product times -1, `vector_ip_ops`
    InnerProduct,
    /// `<=>`, `vector_cosine_ops`
    Cosine,
    /// `<+>`, `vector_l1_ops`
    L1,
    /// `<~>`, `bit_hamming_ops`
    Hamming,
    /// `<%>`, `bit_jaccard_ops`
    Jaccard,
}

/// Representation of the vectors that an index uses during traversal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quantization {
    None,
    Int8,
    /// Four bits per dimension, rescored from the rows. Since protocol version 13.
    Int4,
}

/// Implementation of a vector index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorEngine {
    /// The graph of the crate `vector-index`.
    Graph,
    /// The library `hnsw_rs`.
    HnswRs,
    /// Created with `USING ivfflat` and this number of lists: see `VectorIndexSpec::has_lists`.
    /// `ivfflat.probes` sets the search effort.
    Ivfflat { lists: u16 },
}

/// Requests the nearest of a shard's own rows for each query vector.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NearestRequest {
    pub context: RequestContext,
    pub table: Arc<TableDescriptor>,
    pub search: NearestSearch,
}

/// Parameters of a nearest-neighbor search.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NearestSearch {
    /// Position in `TableDescriptor::indexes`, of a vector or BM25 index.
    pub index: usize,
    /// Filter over the row and each query's parameters. It must imply the index predicate.
    pub filter: Option<ScalarExpr>,
    /// At most `NEAREST_QUERIES_MAX`.
    pub queries: Vec<NearestQuery>,
    pub effort: SearchEffort,
    /// The partitions to search in place of the table. The answer has the nearest of all their
    /// rows.
    #[serde(with = "Since::<14>")]
    pub partitions: Vec<SearchedPartition>,
}

/// The part of a search that differs between the partitions of a table.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchedPartition {
    pub table: Arc<TableDescriptor>,
    pub index: usize,
    pub filter: Option<ScalarExpr>,
    /// `NearestQuery::ranked` of the first query.
    pub ranked: Option<RankedLists>,
}

impl NearestRequest {
    /// Returns the table and its searched partitions.
    #[doc(hidden)]
    pub fn tables(&self) -> Cow<'_, [Arc<TableDescriptor>]> {
        match &self.search.partitions[..] {
            [] => Cow::Borrowed(std::slice::from_ref(&self.table)),
            partitions => {
                partitions.iter().map(|it| &it.table).chain([&self.table]).cloned().collect()
            }
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NearestQuery {
    /// The query vector, with the dimensions of the index. Empty if `other` is the query.
    pub vector: Arc<[f32]>,
    /// Rows wanted, at most `NEAREST_ROWS_MAX`.
    pub k: usize,
    /// Values of `ScalarExpr::Parameter` in the filter.
    pub parameters: Arc<[Datum]>,
    /// Maximum distance of a returned row.
    pub distance_max: Option<f64>,
    /// The query value for an index on `sparsevec` or `bit`, or the text of a BM25 query. NULL
    /// otherwise.
    #[serde(with = "Since::<10>")]
    pub other: Datum,
    /// Spares an IVF index the ranking of its centroids.
    #[serde(with = "Since::<14>")]
    pub ranked: Option<RankedLists>,
}

/// Settings that trade search time for recall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchEffort {
    /// Size of the candidate list: this shard's share of `hnsw.ef_search`.
    pub ef: usize,
    /// An index with fewer rows than this uses exact search (`cortex.vector_exact_below`).
    pub exact_below: usize,
    /// `hnsw.max_scan_tuples`, if the user set it. The search may stop early after this many rows,
    /// and reports that. `None` is unlimited.
    pub tuples_max: Option<u64>,
    /// Forces an exact search of all matching rows, which is the baseline of `measure_recall`.
    pub exact: bool,
}

impl SearchEffort {
    /// Returns the effort of a search in lists, as a multiple of the default.
    #[doc(hidden)]
    pub fn of_default(self) -> f32 {
        self.ef as f32 / SearchEffort::default().ef as f32
    }
}

impl Default for SearchEffort {
    /// Returns pgvector's default `ef_search` without a row limit.
    fn default() -> SearchEffort {
        SearchEffort { ef: 40, exact_below: 5_000, tuples_max: None, exact: false }
    }
}

/// The rows found for one query vector.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NearestRows {
    /// Nearest first; rows at the same distance by their keys. Fewer than `k` only if no more match, or if `statistics` says that the
    /// search was cut short.
    pub rows: Vec<Neighbor>,
    pub statistics: SearchStatistics,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Neighbor {
    pub row: StoredRow,
    /// The result of the metric's operator for this row. NaN sorts last.
    pub distance: f64,
}

/// Statistics of a search, for EXPLAIN ANALYZE and notices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchStatistics {
    /// Name of the strategy, such as `graph` or `exact over matching rows`.
    pub strategy: String,
    /// Rows examined.
    pub candidates: u64,
    /// Rows among them that passed the filter.
    pub passed: u64,
    pub nanos: u64,
    /// True if the search stopped at `SearchEffort::tuples_max` with fewer rows than requested.
    pub is_cut_short: bool,
    /// True if every matching row has a vector, so no rows without a distance follow the results.
    /// If false (unknown) and the result is short, the gateway sorts all rows.
    pub is_complete: bool,
    /// The shard's statistics for a BM25 query that asks for no rows.
    #[serde(with = "Since::<13>")]
    pub corpus: Option<CorpusCounts>,
    /// True if the search used `NearestQuery::ranked`.
    #[serde(with = "Since::<14>")]
    pub shares_centroids: bool,
}

/// First protocol version with `ShardClient::rebuild_vector_index`.
#[doc(hidden)]
pub const REBUILD_SINCE: u32 = 14;

/// Build status of a vector index on a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VectorIndexStatus {
    pub phase: BuildPhase,
    /// Rows indexed so far, and total rows that the build must process.
    pub rows_done: u64,
    pub rows_total: u64,
    /// Entries of deleted rows that have not been removed yet.
    pub rows_dead: u64,
    /// Bytes in memory, and in the segments of an IVF index.
    pub bytes: u64,
}

/// A reason to report a vector index of a shard.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorProblem {
    /// Searches cannot fully use the index. The text continues a sentence about the index.
    Bypassed(String),
    /// A search compared all rows this many seconds ago.
    Scanned(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuildPhase {
    /// Reading rows.
    #[default]
    Loading,
    /// Linking the rows into the graph.
    Building,
    /// Searches use it.
    Ready,
}

impl Neighbor {
    /// Compares results by distance, then primary key, also across shards. `header` is the length
    /// of the key before the primary key (`key::row_key_header`).
    pub fn order(&self, other: &Neighbor, header: usize) -> Ordering {
        Neighbor::order_of(self.distance, other.distance)
            .then_with(|| self.row.key.get(header..).cmp(&other.row.key.get(header..)))
    }

    /// Compares distances like `ORDER BY`: 0 equals -0, and NaN sorts last.
    pub fn order_of(left: f64, right: f64) -> Ordering {
        left.partial_cmp(&right).unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
    }
}

impl SearchStatistics {
    /// Adds the counts of another search. The strategy and `is_complete` stay.
    #[doc(hidden)]
    pub fn add(&mut self, other: &SearchStatistics) {
        self.candidates += other.candidates;
        self.passed += other.passed;
        self.nanos += other.nanos;
        self.shares_centroids |= other.shares_centroids;
        self.is_cut_short |= other.is_cut_short;
        if let Some(corpus) = &other.corpus {
            self.corpus.get_or_insert_default().add(corpus);
        }
    }
}

impl BuildPhase {
    /// Returns the name in `pg_stat_progress_create_index.phase`.
    pub const fn name(self) -> &'static str {
        match self {
            BuildPhase::Loading => "building index: loading tuples",
            BuildPhase::Building => "building index: linking tuples",
            BuildPhase::Ready => "ready",
        }
    }
}

/// First protocol version that supports every pgvector operator class and access method.
const SINCE_ALL_CLASSES: u32 = 10;

/// First protocol version that supports `Quantization::Int4`.
const SINCE_INT4: u32 = 13;

impl VectorIndexSpec {
    /// Returns the first protocol version that supports this index.
    pub fn since(&self) -> u32 {
        if self.quantization == Quantization::Int4 {
            return SINCE_INT4;
        }
        let is_first = matches!(self.vector.ty().ty, SqlType::Vector | SqlType::Halfvec)
            && matches!(
                self.metric,
                VectorMetric::L2 | VectorMetric::InnerProduct | VectorMetric::Cosine
            )
            && matches!(self.engine, VectorEngine::Graph | VectorEngine::HnswRs);
        if is_first { VERSION_UNSAID } else { SINCE_ALL_CLASSES }
    }

    /// True if shards build lists on disk for this index. They keep a graph of an earlier release.
    #[doc(hidden)]
    pub fn has_lists(&self) -> bool {
        matches!(self.engine, VectorEngine::Ivfflat { .. }) && self.vector.ty().ty != SqlType::Bit
    }

    /// Returns the number of dimensions.
    pub fn dimensions(&self) -> usize {
        match self.dim {
            0 => usize::try_from(self.vector.ty().typmod).unwrap_or_default(),
            dim => dim.into(),
        }
    }

    /// Returns true if a query's `vector` and `other` match the type and dimensions of the index.
    pub fn fits(&self, vector: &[f32], other: &Datum) -> bool {
        let dimensions = match (self.vector.ty().ty, other) {
            (SqlType::Sparsevec, Datum::Sparsevec(sparse)) => sparse.dimensions() as usize,
            (SqlType::Bit, Datum::Bit(bits)) => bits.len() as usize,
            (SqlType::Vector | SqlType::Halfvec, Datum::Null) => vector.len(),
            _ => return false,
        };
        dimensions == self.dimensions()
    }
}

impl VectorEngine {
    /// Returns the engine of the table's vector index at this position.
    pub fn of(table: &TableDescriptor, index: usize) -> VectorEngine {
        let spec = table.indexes.get(index).and_then(|index| index.vector());
        spec.map_or(VectorEngine::Graph, |spec| spec.engine)
    }
}

impl VectorMetric {
    /// The operator whose order an index of this metric gives.
    pub const fn operator(self) -> &'static str {
        match self {
            VectorMetric::L2 => "<->",
            VectorMetric::InnerProduct => "<#>",
            VectorMetric::Cosine => "<=>",
            VectorMetric::L1 => "<+>",
            VectorMetric::Hamming => "<~>",
            VectorMetric::Jaccard => "<%>",
        }
    }

    /// Returns the name in EXPLAIN output.
    pub const fn name(self) -> &'static str {
        match self {
            VectorMetric::L2 => "l2",
            VectorMetric::InnerProduct => "ip",
            VectorMetric::Cosine => "cosine",
            VectorMetric::L1 => "l1",
            VectorMetric::Hamming => "hamming",
            VectorMetric::Jaccard => "jaccard",
        }
    }
}

impl fmt::Display for VectorEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            VectorEngine::Graph => "graph",
            VectorEngine::Ivfflat { .. } => "ivfflat",
            VectorEngine::HnswRs => "hnsw_rs",
        })
    }
}
