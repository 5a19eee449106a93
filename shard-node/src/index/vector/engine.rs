//! The structure that holds the vectors of an index: a graph in memory, or lists on disk.

use std::{
    io::{Read, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use cortex_vector_index::{
    Collected, Counts, Result, Vector, VectorIndex,
    ivf::{self, Ivf},
};

use super::{index::Index, saved::Segments};
use crate::core::Core;

#[derive(Clone)]
pub(super) enum Engine {
    Graph(Arc<dyn VectorIndex>),
    Lists(Arc<Lists>),
}

pub(super) struct Lists {
    pub ivf: Ivf,
    /// True after a segment could not be read.
    pub is_damaged: AtomicBool,
    /// True if the last search was too slow for a thread that also serves other requests.
    pub is_slow: AtomicBool,
}

impl Lists {
    pub(super) fn checked<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|it| _ = self.is_damaged.fetch_or(it.is_rebuild_needed(), Relaxed))
    }
}

impl Engine {
    pub(super) fn new(core: &Core, index: &Index) -> Result<Engine> {
        let options = &index.options;
        Ok(match index.spec.has_lists() {
            true => {
                Engine::of_lists(Ivf::new(options.dim, options.metric, Segments::new(core, index)))
            }
            false => Engine::Graph(cortex_vector_index::create(options)?.into()),
        })
    }

    /// The snapshot decides, so an ivfflat index of an earlier release stays a graph.
    pub(super) fn open(core: &Core, index: &Index, from: &mut impl Read) -> Result<Engine> {
        let (options, mut magic) = (&index.options, [0; ivf::MAGIC.len()]);
        from.read_exact(&mut magic)?;
        let from = &mut magic.as_slice().chain(from);
        Ok(match &magic == ivf::MAGIC {
            true => Engine::of_lists(Ivf::open(
                options.dim,
                options.metric,
                Segments::new(core, index),
                from,
            )?),
            false => Engine::Graph(cortex_vector_index::open_from(options, from)?.0.into()),
        })
    }

    fn of_lists(ivf: Ivf) -> Engine {
        Engine::Lists(Arc::new(Lists { ivf, is_damaged: false.into(), is_slow: true.into() }))
    }

    pub(super) fn lists(&self) -> Option<&Lists> {
        match self {
            Engine::Graph(_) => None,
            Engine::Lists(lists) => Some(lists),
        }
    }

    pub(super) fn snapshot(&self, applied: u64, to: &mut dyn Write) -> Result<()> {
        match self {
            Engine::Graph(graph) => graph.snapshot(applied, to),
            Engine::Lists(lists) => lists.ivf.snapshot(to),
        }
    }

    pub(super) fn append(
        &self,
        number: u64,
        at: u64,
        vector: Vector<'_>,
        previous: Option<u64>,
    ) -> Result<()> {
        match self {
            Engine::Graph(graph) => graph.append(number, at, vector, previous).map(drop),
            Engine::Lists(lists) => lists.checked(lists.ivf.append(number, at, vector, previous)),
        }
    }

    pub(super) fn remove(&self, number: u64, at: u64) -> Result<()> {
        match self {
            Engine::Graph(graph) => _ = graph.remove(number, at)?,
            Engine::Lists(lists) => lists.ivf.remove(number, at),
        }
        Ok(())
    }

    pub(super) fn reclaim(&self, oldest: u64) {
        if let Engine::Graph(graph) = self {
            graph.reclaim(oldest);
        }
    }

    pub(super) fn collect(&self, oldest: u64) -> Result<Collected> {
        match self {
            Engine::Graph(graph) => graph.collect(oldest),
            Engine::Lists(lists) => {
                let n_entries = lists.ivf.collect(oldest);
                Ok(Collected { n_entries, n_mended: n_entries, is_rebuild_advised: false })
            }
        }
    }

    /// Returns the number of entries that every search compares until the worker has placed them.
    pub(super) fn n_unlinked(&self) -> usize {
        match self {
            Engine::Graph(graph) => graph.n_unlinked(),
            Engine::Lists(lists) => lists.ivf.n_unlisted(),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.lists().map_or_else(|| self.n_unlinked() > 0, |it| it.ivf.has_work())
    }

    pub(super) fn counts(&self) -> Counts {
        match self {
            Engine::Graph(graph) => graph.counts(),
            Engine::Lists(lists) => lists.ivf.counts(),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Engine::Graph(graph) => graph.memory_bytes(),
            Engine::Lists(lists) => lists.ivf.memory_bytes(),
        }
    }
}
