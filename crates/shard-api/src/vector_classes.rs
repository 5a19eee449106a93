//! pgvector's access methods and their operator classes.

use crate::{
    SqlType,
    vector::{VectorEngine, VectorIndexSpec, VectorMetric},
};

/// The access method that an index was created with. Both use the same graph (docs/adr/0011).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VectorMethod {
    Hnsw,
    Ivfflat,
}

/// An operator class: the indexed type and the distance metric.
#[derive(Debug)]
pub struct VectorClass {
    pub name: &'static str,
    pub ty: SqlType,
    pub metric: VectorMetric,
    /// True if ivfflat supports the class. hnsw supports all classes.
    is_ivfflats: bool,
}

const fn class(
    name: &'static str,
    ty: SqlType,
    metric: VectorMetric,
    is_ivfflats: bool,
) -> VectorClass {
    VectorClass { name, ty, metric, is_ivfflats }
}

/// All operator classes. The order must not change, because it determines their OIDs.
pub const CLASSES: &[VectorClass] = &[
    class("vector_l2_ops", SqlType::Vector, VectorMetric::L2, true),
    class("vector_ip_ops", SqlType::Vector, VectorMetric::InnerProduct, true),
    class("vector_cosine_ops", SqlType::Vector, VectorMetric::Cosine, true),
    class("vector_l1_ops", SqlType::Vector, VectorMetric::L1, false),
    class("halfvec_l2_ops", SqlType::Halfvec, VectorMetric::L2, true),
    class("halfvec_ip_ops", SqlType::Halfvec, VectorMetric::InnerProduct, true),
    class("halfvec_cosine_ops", SqlType::Halfvec, VectorMetric::Cosine, true),
    class("halfvec_l1_ops", SqlType::Halfvec, VectorMetric::L1, false),
    class("sparsevec_l2_ops", SqlType::Sparsevec, VectorMetric::L2, false),
    class("sparsevec_ip_ops", SqlType::Sparsevec, VectorMetric::InnerProduct, false),
    class("sparsevec_cosine_ops", SqlType::Sparsevec, VectorMetric::Cosine, false),
    class("sparsevec_l1_ops", SqlType::Sparsevec, VectorMetric::L1, false),
    class("bit_hamming_ops", SqlType::Bit, VectorMetric::Hamming, true),
    class("bit_jaccard_ops", SqlType::Bit, VectorMetric::Jaccard, false),
];

impl VectorMethod {
    /// The method that an index was made with.
    pub fn of(spec: &VectorIndexSpec) -> VectorMethod {
        VectorMethod::of_engine(spec.engine)
    }

    pub fn of_engine(engine: VectorEngine) -> VectorMethod {
        match engine {
            VectorEngine::Graph | VectorEngine::HnswRs => VectorMethod::Hnsw,
            VectorEngine::Ivfflat { .. } => VectorMethod::Ivfflat,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            VectorMethod::Hnsw => "hnsw",
            VectorMethod::Ivfflat => "ivfflat",
        }
    }

    pub fn has(self, class: &VectorClass) -> bool {
        self == VectorMethod::Hnsw || class.is_ivfflats
    }

    /// Returns the default operator class of a type.
    pub fn default_class(self, ty: SqlType) -> Option<&'static str> {
        let is_there = (self, ty) == (VectorMethod::Ivfflat, SqlType::Vector);
        is_there.then_some("vector_l2_ops")
    }
}

/// The class that a vector index was made with.
pub fn class_of(spec: &VectorIndexSpec) -> &'static str {
    let ty = spec.vector.ty().ty;
    let is_its = |class: &&VectorClass| class.ty == ty && class.metric == spec.metric;
    CLASSES.iter().find(is_its).map_or("", |class| class.name)
}
