//! Index options: metric, element type, quantization and graph parameters.

use crate::error::{Error, Result};

/// Maximum dimensions of a dense vector, as in pgvector's type.
pub const DIM_MAX: usize = 16_000;

/// Maximum dimensions of a sparse vector, as in pgvector's type.
pub const SPARSE_DIM_MAX: usize = 1_000_000_000;

/// Maximum length of a bit vector, as in pgvector's indexes.
pub const BITS_MAX: usize = 64_000;

/// Minimum of `m`, as in pgvector.
pub const M_MIN: usize = 2;
/// Maximum of `m`, as in pgvector.
pub const M_MAX: usize = 100;

/// Minimum of `ef_construction`, as in pgvector.
pub const EF_CONSTRUCTION_MIN: usize = 4;
/// Maximum of `ef_construction`, as in pgvector.
pub const EF_CONSTRUCTION_MAX: usize = 1_000;

/// Below this number of entries, a scan is faster than a traversal, and exact.
pub const EXACT_BELOW_DEFAULT: usize = 5_000;

/// The distance function that orders results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// Euclidean distance.
    L2,
    /// Negative inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
    /// Sum of the absolute differences.
    L1,
    /// Number of bits that differ.
    Hamming,
    /// One minus the ratio of bits set in both vectors to bits set in either.
    Jaccard,
}

impl Metric {
    /// Converts an internal rank (squared distance, negative product, negative cosine) to the
    /// user-visible distance.
    #[must_use]
    pub fn distance(self, rank: f64) -> f64 {
        match self {
            Self::L2 => rank.max(0.0).sqrt(),
            Self::InnerProduct | Self::L1 | Self::Hamming | Self::Jaccard => rank,
            Self::Cosine => 1.0 + rank,
        }
    }

    /// Whether a vector of zeros is as far from itself as from all others, or has no distance at
    /// all.
    pub(crate) fn has_no_zeros(self) -> bool {
        matches!(self, Self::Cosine | Self::Jaccard)
    }
}

/// The element type of the stored vectors, which determine the final order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Element {
    /// `vector`: four bytes per dimension.
    F32,
    /// `halfvec`: two bytes per dimension.
    F16,
    /// `sparsevec`: eight bytes for each value other than zero.
    Sparse,
    /// `bit`: eight dimensions in a byte.
    Bit,
}

/// The representation that the traversal compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantization {
    /// The vectors themselves.
    None,
    /// Codes of one byte per dimension. The full vectors rerank the results.
    Int8,
    /// Codes of four bits per dimension, for the built-in graph. The full vectors are not stored, so
    /// the caller rescores [`crate::VectorIndex::candidates`].
    Int4,
}

/// The engine that finds candidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// The built-in graph.
    Graph,
    /// The `hnsw_rs` library.
    HnswRs,
}

/// Options of an index. They are stored in its snapshots, and different options mean a different
/// index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Dimensions of every vector.
    pub dim: usize,
    /// Distance.
    pub metric: Metric,
    /// Element type.
    pub element: Element,
    /// The representation that the traversal compares.
    pub quantization: Quantization,
    /// The engine that finds candidates.
    pub engine: Engine,
    /// Links of a node in upper layers; twice as many in the lowest.
    pub m: usize,
    /// Candidates considered when a node is linked.
    pub ef_construction: usize,
}

impl Options {
    /// Returns pgvector's defaults (`m = 16`, `ef_construction = 64`) with the built-in graph and
    /// int8 codes.
    #[must_use]
    pub fn new(dim: usize, metric: Metric) -> Self {
        Self {
            dim,
            metric,
            element: Element::F32,
            quantization: Quantization::Int8,
            engine: Engine::Graph,
            m: 16,
            ef_construction: 64,
        }
    }

    /// Whether vectors are compared as they are, on the way too: see `direct`.
    pub(crate) fn is_direct(&self) -> bool {
        self.metric == Metric::L1 || matches!(self.element, Element::Sparse | Element::Bit)
    }

    /// Whether such vectors have such distances, and can be kept so.
    fn fits_together(&self) -> bool {
        let is_of_bits = matches!(self.metric, Metric::Hamming | Metric::Jaccard);
        let is_plain = self.quantization == Quantization::None
            && self.engine == Engine::Graph
            && self.element != Element::F16;
        let has_engine = self.quantization != Quantization::Int4 || self.engine == Engine::Graph;
        has_engine
            && is_of_bits == (self.element == Element::Bit)
            && (is_plain || !self.is_direct())
    }

    /// Checks every limit once, so that later code need not.
    pub fn validate(&self) -> Result<()> {
        let dim_max = match self.element {
            Element::F32 | Element::F16 => DIM_MAX,
            Element::Sparse => SPARSE_DIM_MAX,
            Element::Bit => BITS_MAX,
        };
        within("dim", self.dim, 1, dim_max)?;
        if !self.fits_together() {
            return Err(Error::OptionsDisagree);
        }
        within("m", self.m, M_MIN, M_MAX)?;
        within(
            "ef_construction",
            self.ef_construction,
            EF_CONSTRUCTION_MIN.max(2 * self.m),
            EF_CONSTRUCTION_MAX,
        )
    }
}

fn within(option: &'static str, value: usize, least: usize, most: usize) -> Result<()> {
    if (least..=most).contains(&value) {
        Ok(())
    } else {
        Err(Error::BadOption { option, value, least, most })
    }
}
