//! Links the appended entries of an index on all cores, while the worker keeps appending new rows.

use std::{
    num::NonZero,
    panic::resume_unwind,
    sync::{LazyLock, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use cortex_shard_api::ShardError;
use cortex_vector_index::VectorIndex;
use crossbeam_channel::{RecvTimeoutError, bounded};
use tokio::sync::Semaphore;

use super::{
    engine::{Engine, Lists},
    index::{Built, Index},
};
use crate::{blocking::IS_SIMULATED, core::Core};

/// Entries that are linked with one permit. Fewer need neither a permit nor a thread.
const ENTRIES_PER_PERMIT: usize = 32;

/// After this time, the other indexes of the shard get their turn.
pub(super) const TURN: Duration = Duration::from_millis(500);

/// Searches read a changed row directly for about this long.
const POLL: Duration = Duration::from_millis(5);

/// A graph settles when this part of its rows has been linked since it last did.
const SETTLED_SHARE: usize = 4;

static N_CORES: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get));

/// All shards of a process together keep every core busy, and no more. Waiters are served in order.
static LINKERS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*N_CORES));

impl Index {
    /// Links entries for one turn, and completes the build once its entries are linked.
    pub(super) fn link(&self, core: &Core, built: &Built) -> Result<(), ShardError> {
        let (graph, begun) = match &built.contents.engine {
            Engine::Graph(graph) => (&**graph, Instant::now()),
            Engine::Lists(lists) => return self.maintain(core, built, lists),
        };
        match (graph.n_unlinked() / ENTRIES_PER_PERMIT).min(*N_CORES) {
            0 => _ = self.link_some(built, graph)?,
            n_threads => self.beside_changes(core, n_threads, &|| {
                while begun.elapsed() < TURN && !self.is_stopping(core) {
                    let _permit = futures::executor::block_on(LINKERS.acquire());
                    if !self.link_some(built, graph)? {
                        break;
                    }
                }
                Ok(())
            })?,
        }
        let is_build_linked =
            !built.is_complete.load(Relaxed) && built.n_initial.load(Relaxed) <= 0;
        if is_build_linked || graph.n_unlinked() == 0 {
            self.settle(core, built, graph)?;
            built.is_complete.store(true, Relaxed);
        }
        Ok(())
    }

    fn maintain(&self, core: &Core, built: &Built, lists: &Lists) -> Result<(), ShardError> {
        let (ivf, begun) = (&lists.ivf, Instant::now());
        if self.can_link(built) {
            let n_shards = self.table.load().written_shards().len();
            self.beside_changes(core, 1, &|| {
                while ivf.has_work() && begun.elapsed() < TURN && !self.is_stopping(core) {
                    let (n_before, set) = (ivf.n_listed(), ivf.centroid_set());
                    let done = lists.checked(ivf.maintain(n_shards, &|| self.is_stopping(core)));
                    done.map_err(|error| self.graph_error(error))?;
                    let n_new = ivf.n_listed().saturating_sub(n_before);
                    built.n_initial.fetch_sub(n_new as i64, Relaxed);
                    self.progress.rows_linked.fetch_add(n_new as u64, Relaxed);
                    if ivf.centroid_set() != set {
                        self.unsaved.fetch_add(n_before as u64, Relaxed);
                    }
                }
                Ok(())
            })?;
        }
        built.is_complete.fetch_or(built.n_initial.load(Relaxed) <= 0, Relaxed);
        Ok(())
    }

    /// Returns false if no entry is left.
    fn link_some(&self, built: &Built, graph: &dyn VectorIndex) -> Result<bool, ShardError> {
        for _ in 0..ENTRIES_PER_PERMIT {
            if !graph.link_next().map_err(|error| self.graph_error(error))? {
                return Ok(false);
            }
            built.n_initial.fetch_sub(1, Relaxed);
            built.n_unsettled.fetch_add(1, Relaxed);
            self.progress.rows_linked.fetch_add(1, Relaxed);
        }
        Ok(true)
    }

    /// After many inserts, makes the graph check that each vector can be found, which takes one
    /// search per vector. If shutdown interrupts the check, it runs after the next start.
    fn settle(
        &self,
        core: &Core,
        built: &Built,
        graph: &dyn VectorIndex,
    ) -> Result<(), ShardError> {
        if built.n_unsettled.load(Relaxed)
            <= (built.contents.rows.counts().open / SETTLED_SHARE) as u64
        {
            return Ok(());
        }
        self.beside_changes(core, 1, &|| {
            if graph.settle(&|| self.is_stopping(core)) {
                built.n_unsettled.store(0, Relaxed);
            }
            Ok(())
        })
    }

    /// Runs `work` on each of some threads, and appends changed rows until they have ended.
    fn beside_changes(
        &self,
        core: &Core,
        n_threads: usize,
        work: &(dyn Fn() -> Result<(), ShardError> + Sync),
    ) -> Result<(), ShardError> {
        if IS_SIMULATED.get() {
            return work();
        }
        thread::scope(|scope| {
            let (running, ended) = bounded::<()>(0);
            let start = |running| {
                scope.spawn(move || {
                    let _running = running;
                    work()
                })
            };
            let threads = Vec::from_iter(std::iter::repeat_n(running, n_threads).map(start));
            let mut pause = POLL;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let can_append =
                    self.delta.len() > 0 && !self.is_table_missing() && self.has_room(core);
                let has_more = can_append && self.catch_up(core)?;
                pause = if has_more { Duration::ZERO } else { POLL };
            }
            threads
                .into_iter()
                .try_for_each(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }
}
