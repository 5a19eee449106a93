//! Connects DataFusion's memory pool, temporary files and tasks to a statement's monitor.

use std::{
    any::Any,
    fmt,
    io::{self, BufWriter, Write},
    pin::Pin,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use cortex_limits::{
    Interrupt, Monitor, process,
    spill::{Space, TempFile},
};
use cortex_shard_api::ValueError;
use datafusion::{
    common::{
        resources_err,
        runtime::{JoinSetTracer, set_join_set_tracer},
    },
    error::{DataFusionError, Result},
    execution::{
        TaskContext,
        config::SessionConfig,
        disk_manager::DiskManagerBuilder,
        memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation},
        runtime_env::RuntimeEnv,
        spill_file::{SpillFile, SpillWriter, TempFileFactory},
    },
};
use futures::{FutureExt, Stream, future::BoxFuture};
use parking_lot::RwLock;

use super::rows_for;
use crate::lower::external;

/// Every operator gets this much, so that it progresses under any budget.
const GRANTED_BYTES_MIN: usize = 256 << 10;

/// An operator that must hold a few batches at a time always gets this much.
const FEW_BATCHES_BYTES: usize = 16 << 20;

/// An operator spills beyond this while the process is short of memory.
const SHORT_BYTES_MAX: usize = 4 << 20;

/// Sorted runs that are merged at a time. Each has a batch and a read buffer in memory.
const MERGE_WIDTH_MAX: usize = 32;

const IO_BYTES: usize = 64 << 10;

/// The runtime whose pool has no limit. Its caches of files are never used.
static UNLIMITED: LazyLock<Arc<RuntimeEnv>> = LazyLock::new(|| {
    // Only this module sets the tracer.
    let _ = set_join_set_tracer(&InheritMonitor);
    Arc::default()
});

fn interrupted(reason: Interrupt) -> DataFusionError {
    external(reason.into())
}

/// Fails if the running statement must end.
#[inline]
pub fn check() -> Result<()> {
    cortex_limits::check().map_err(interrupted)
}

/// Runs a computation under `cortex_limits::guard`.
#[inline]
pub fn guard<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    cortex_limits::guard(work).map_err(interrupted)?
}

/// Returns a runtime whose operators share the monitor's budget and one temporary file.
pub fn runtime(monitor: Arc<Monitor>) -> Result<Arc<RuntimeEnv>> {
    let space = Arc::<Space>::default();
    let files = DiskManagerBuilder::default()
        .with_temp_file_factory(Arc::new(Files(space.clone())))
        .with_max_spill_merge_fan_in(MERGE_WIDTH_MAX);
    Ok(Arc::new(RuntimeEnv {
        memory_pool: Arc::new(Pool { monitor, space }),
        disk_manager: Arc::new(files.build()?),
        ..RuntimeEnv::clone(&UNLIMITED)
    }))
}

/// Returns the most rows of a batch under a budget. A merge holds a batch of every input and cannot
/// spill them.
pub fn batch_rows_max(budget: usize) -> usize {
    const MEMORY_PER_BATCH_ROW: usize = 4096;
    const BATCH_ROWS_MIN: usize = 64;
    budget.div_ceil(MEMORY_PER_BATCH_ROW).max(BATCH_ROWS_MIN)
}

/// Limits the memory that a sort sets aside for its merge. DataFusion's 10 MB would leave nothing
/// of a small budget.
pub fn limit_merge_reserve(config: &mut SessionConfig, budget: usize) {
    let reserve = &mut config.options_mut().execution.sort_spill_reservation_bytes;
    *reserve = (*reserve).min(budget / 8);
}

/// Returns a context for a join whose memory its wrapper has reserved. The join may copy a build
/// row of `row_bytes` into every row of a batch.
pub(super) fn unlimited(context: &TaskContext, row_bytes: usize) -> Arc<TaskContext> {
    with_batch_rows(context, rows_for(row_bytes), UNLIMITED.clone())
}

/// Returns a context whose batches have at most `n_rows` rows.
pub(super) fn with_batch_rows(
    context: &TaskContext,
    n_rows: usize,
    runtime: Arc<RuntimeEnv>,
) -> Arc<TaskContext> {
    let mut config = context.session_config().clone();
    if n_rows < config.batch_size() {
        config = config.with_batch_size(n_rows);
    }
    Arc::new(TaskContext::new(
        None,
        String::new(),
        config,
        Default::default(),
        Default::default(),
        Default::default(),
        Default::default(),
        runtime,
    ))
}

/// Returns the disk space of a query.
pub(super) fn space(context: &TaskContext) -> Arc<Space> {
    let pool: &dyn Any = &**context.memory_pool();
    pool.downcast_ref::<Pool>().map(|pool| pool.space.clone()).unwrap_or_default()
}

pub(super) fn spillable(name: &'static str, context: &TaskContext) -> MemoryReservation {
    MemoryConsumer::new(name).with_can_spill(true).register(context.memory_pool())
}

/// Grants memory until the budget is used. An operator that can spill also gets a fair share,
/// so the operators that came first cannot force it to write tiny files.
#[derive(Debug)]
struct Pool {
    monitor: Arc<Monitor>,
    space: Arc<Space>,
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a budget of {} bytes", self.monitor.budget())
    }
}

fn holds_few_batches(consumer: &MemoryConsumer) -> bool {
    ["Merge", "TopK", "window frame"].iter().any(|name| consumer.name().contains(name))
}

/// Returns true for an operator that can do with less. A merge reads fewer runs at a time.
fn is_elastic(consumer: &MemoryConsumer) -> bool {
    consumer.can_spill() || consumer.name().contains("Merge")
}

impl Pool {
    fn grants(&self, reservation: &MemoryReservation, more: usize) -> bool {
        let (budget, own) = (self.monitor.budget(), reservation.size() + more);
        let consumer = reservation.consumer();
        if own <= GRANTED_BYTES_MIN
            || (holds_few_batches(consumer) && own <= FEW_BATCHES_BYTES.max(budget / 2))
        {
            return true;
        }
        if !is_elastic(consumer) {
            return self.monitor.reserved().unspillable + more <= budget;
        }
        let reserved = self.monitor.reserved();
        let fits = reserved.spillable + reserved.unspillable + more <= budget
            || own <= budget / (2 * reserved.n_spillers.max(1));
        drop(reserved);
        // A sort fails if it cannot hold even one batch, which is in memory anyway.
        let is_first_batch = reservation.size() == 0 && consumer.name().contains("Sorter");
        is_first_batch || (fits && (own <= SHORT_BYTES_MAX || !process::is_short()))
    }
}

impl MemoryPool for Pool {
    fn name(&self) -> &str {
        "statement"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.monitor.reserved().n_spillers += usize::from(consumer.can_spill());
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.monitor.reserved().n_spillers -= usize::from(consumer.can_spill());
    }

    fn grow(&self, reservation: &MemoryReservation, more: usize) {
        match is_elastic(reservation.consumer()) {
            true => self.monitor.reserved().spillable += more,
            false => self.monitor.reserved().unspillable += more,
        }
    }

    fn shrink(&self, reservation: &MemoryReservation, less: usize) {
        match is_elastic(reservation.consumer()) {
            true => self.monitor.reserved().spillable -= less,
            false => self.monitor.reserved().unspillable -= less,
        }
    }

    fn try_grow(&self, reservation: &MemoryReservation, more: usize) -> Result<()> {
        check()?;
        if !self.grants(reservation, more) {
            let (name, bytes) = (reservation.consumer().name(), reservation.size() + more);
            return resources_err!("The operator \"{name}\" needs {bytes} bytes of {self}.");
        }
        self.grow(reservation, more);
        Ok(())
    }

    fn reserved(&self) -> usize {
        let reserved = self.monitor.reserved();
        reserved.spillable + reserved.unspillable
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.monitor.budget())
    }
}

/// Creates the files of DataFusion's sorts and aggregates.
struct Files(Arc<Space>);

impl TempFileFactory for Files {
    fn create_temp_file(&self, _description: &str) -> Result<Arc<dyn SpillFile>> {
        Ok(Arc::new(File(Arc::new(RwLock::new(TempFile::new(self.0.clone()))))))
    }
}

#[derive(Clone)]
struct File(Arc<RwLock<TempFile>>);

impl SpillFile for File {
    fn size(&self) -> Option<u64> {
        Some(self.0.read().size())
    }

    fn read_stream(&self) -> Result<Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>> {
        let (file, mut at) = (self.clone(), 0);
        let mut next = move || {
            check()?;
            let bytes = file.0.read().read(at..at + IO_BYTES as u64);
            let bytes = bytes.map_err(|error| external(ValueError::temporary_file(&error)))?;
            at += bytes.len() as u64;
            Ok(Some(Bytes::from(bytes)).filter(|bytes| !bytes.is_empty()))
        };
        Ok(Box::pin(futures::stream::iter(std::iter::from_fn(move || next().transpose()))))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(Writer(BufWriter::with_capacity(IO_BYTES, self.clone()))))
    }
}

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        cortex_limits::check().map_err(|reason| io::Error::other(ValueError::from(reason)))?;
        let written = self.0.write().append(bytes);
        written.map_err(|error| io::Error::other(ValueError::temporary_file(&error)))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Writer(BufWriter<File>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SpillWriter for Writer {
    fn finish(&mut self) -> Result<()> {
        Ok(self.0.flush()?)
    }
}

/// Runs each task that an operator spawns under the monitor of the spawning task.
struct InheritMonitor;

type Output = Box<dyn Any + Send>;

impl JoinSetTracer for InheritMonitor {
    fn trace_future(&self, future: BoxFuture<'static, Output>) -> BoxFuture<'static, Output> {
        match Monitor::current() {
            Some(monitor) => monitor.over(future).boxed(),
            None => future,
        }
    }

    fn trace_block(
        &self,
        work: Box<dyn FnOnce() -> Output + Send>,
    ) -> Box<dyn FnOnce() -> Output + Send> {
        work
    }
}
