//! Creates an index: empty, from points in parallel, or from a snapshot.

use std::io::Read;

use crate::{
    error::Result,
    graph::Graph,
    index::{Applied, VectorIndex},
    kernels,
    options::{Engine, Options},
    parallel::{cores, in_parallel},
    quantize::{Probe, fixed_rank, nan_last, rank_of},
    store::{
        Store,
        slots::{Kind, OPEN},
    },
    vector::Vector,
};

/// An input point of a build.
#[derive(Debug, Clone, Copy)]
pub struct Point<'a> {
    /// The point's key, which must be unique.
    pub key: u64,
    /// The log index from which the point is visible.
    pub from: u64,
    /// The point's vector.
    pub vector: Vector<'a>,
}

/// Creates an empty index.
pub fn create(options: &Options) -> Result<Box<dyn VectorIndex>> {
    Ok(match options.engine {
        Engine::Graph => Box::new(Graph::new(*options)?),
        #[cfg(feature = "hnsw_rs")]
        Engine::HnswRs => Box::new(crate::library::Library::new(*options)?),
        #[cfg(not(feature = "hnsw_rs"))]
        Engine::HnswRs => return Err(crate::Error::EngineMissing),
    })
}

/// Builds an index of the given points on the given number of threads (all cores for `None`).
/// Afterwards a search finds every point.
pub fn build<'a>(
    options: &Options,
    n_points: usize,
    point: &(dyn Fn(usize) -> Point<'a> + Sync),
    n_threads: Option<usize>,
) -> Result<Box<dyn VectorIndex>> {
    let index = create(options)?;
    in_parallel(n_points, n_threads.unwrap_or_else(cores), &|i| {
        let Point { key, from, vector } = point(i);
        index.insert(key, from, vector).map(|_| ())
    })?;
    index.settle(&|| false);
    Ok(index)
}

/// Opens a snapshot. Returns the index and the log index up to which it is complete.
///
/// If [`crate::Error::is_rebuild_needed`] is true for the error, build the index from the rows
/// instead.
pub fn open(options: &Options, mut bytes: &[u8]) -> Result<(Box<dyn VectorIndex>, u64)> {
    open_from(options, &mut bytes)
}

/// Opens a snapshot as [`open`] does, without holding all of its bytes in memory.
pub fn open_from(options: &Options, from: &mut dyn Read) -> Result<(Box<dyn VectorIndex>, u64)> {
    Ok(match options.engine {
        Engine::Graph => {
            let (index, applied) = Graph::open(*options, from)?;
            (Box::new(index), applied)
        }
        #[cfg(feature = "hnsw_rs")]
        Engine::HnswRs => {
            let (index, applied) = crate::library::Library::open(*options, from)?;
            (Box::new(index), applied)
        }
        #[cfg(not(feature = "hnsw_rs"))]
        Engine::HnswRs => return Err(crate::Error::EngineMissing),
    })
}

/// Computes the distance between a query and a vector as an index with these options would. Used
/// for rows that are not indexed yet. With int4, the result is the distance after rescoring.
pub fn distance(options: &Options, query: Vector<'_>, vector: Vector<'_>) -> Result<f64> {
    let (a, b) = (Probe::new(options, query)?, Probe::new(options, vector)?);
    let rank = if options.is_direct() {
        let (to, factor) = (a.direct(options.element), a.factor * b.factor);
        nan_last(b.direct(options.element).rank(to, options.metric, factor).into())
    } else if b.rests.is_empty() {
        let kernels = kernels::best();
        let dot = || kernels.dot_f32(&b.values, &a.values);
        rank_of(options.metric, &a, b.norm2, dot, || kernels.l2_f32(&b.values, &a.values))
    } else {
        let n = a.values.len();
        fixed_rank(options.metric, &a, &b.codes[..n], &b.rests[..n], b.factor, b.norm2)
    };
    Ok(options.metric.distance(rank + 0.0))
}

/// Puts every entry that has not ended at or before `oldest` into another index, where `insert` takes it as it is stored.
pub(crate) fn copy_entries(
    store: &Store,
    oldest: u64,
    to: &dyn VectorIndex,
    insert: &(dyn Fn(u64, u64, &Probe) -> Result<Applied> + Sync),
) -> Result<()> {
    let mut entries: Vec<(u64, u64, u32)> = {
        let slots = store.slots.read();
        (0..store.n_slots())
            .filter(|&id| slots.kind(id) != Kind::Empty && slots.to(id) > oldest)
            .map(|id| (slots.key(id), slots.from(id), id))
            .collect()
    };
    entries.sort_unstable();
    // One thread takes all versions of a key, in their order, as `insert` wants it.
    let keys: Vec<&[(u64, u64, u32)]> = entries.chunk_by(|a, b| a.0 == b.0).collect();
    in_parallel(keys.len(), cores(), &|i| {
        for &(key, from, id) in keys[i] {
            let (probe, end) = {
                let slots = store.slots.read();
                // The slot may have been reused since. In that case the entry had ended.
                if (slots.key(id), slots.from(id)) != (key, from) {
                    continue;
                }
                (slots.stored(id, store.options.dim).probe(&store.options)?, slots.to(id))
            };
            insert(key, from, &probe)?;
            if end != OPEN {
                to.remove(key, end)?;
            }
        }
        Ok(())
    })
}
