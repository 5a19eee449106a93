//! The memory limits that the shards of a process share (docs/adr/0034).
//!
//! Only its owner can write a memtable or a write set to disk. So each owner reports its size, and
//! learns whether it must do that now.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use cortex_limits::{
    Monitor,
    budget::{Charge, Part},
    process,
};
use cortex_shard_api::TableDescriptor;

/// All write sets together, and all active memtables, take these parts of the process's memory.
const WRITE_SETS_PART: usize = 8;
const ACTIVE_MEMTABLES_PART: usize = 16;

/// Writers wait for each flush while all memtables together take more than this part.
const ALL_MEMTABLES_PART: usize = 8;

/// While memory is short, a memtable is flushed at this part.
const SHORT_MEMTABLE_PART: usize = 256;

/// A write set spills from this size on for its statement's budget, or while memory is short.
const EARLY_SPILL_BYTES: usize = 4 << 20;

/// A smaller buffer is not worth a file.
const FILE_BYTES_MIN: usize = 1 << 20;

/// Sizes are counted in these steps, so that small transactions change no shared counter.
const STEP_BYTES: usize = 64 << 10;

static WRITE_SETS: Pool = Pool::new();
static ACTIVE_MEMTABLES: Pool = Pool::new();

/// Rounds a size down to the steps in which it is counted.
pub(crate) fn in_steps(bytes: usize) -> usize {
    bytes - bytes % STEP_BYTES
}

/// Returns one shard's share of `1 / part` of the process's memory, for a cache of this table.
pub(crate) fn share_of_shard(table: &TableDescriptor, part: usize) -> usize {
    // Every open shard has one column cache.
    let n_shards = table.written_shards().len().min(Part::ColumnCache.n_caches());
    process::share(part * n_shards.max(1))
}

/// Returns true if flushes lag so far that no further memtable may be sealed.
pub(crate) fn are_memtables_full() -> bool {
    Part::Memtables.bytes() > process::share(ALL_MEMTABLES_PART)
}

/// Lets caches shrink during long work outside of a statement. `total` includes `added`.
#[inline]
pub(crate) fn note_progress(total: u64, added: usize) {
    if total as usize % STEP_BYTES < added {
        process::balance();
    }
}

/// The total of the buffers that share a limit.
struct Pool {
    bytes: AtomicUsize,
    n_buffers: AtomicUsize,
}

impl Pool {
    const fn new() -> Pool {
        Pool { bytes: AtomicUsize::new(0), n_buffers: AtomicUsize::new(0) }
    }
}

/// One buffer of a pool.
struct Buffer {
    pool: &'static Pool,
    bytes: usize,
}

impl Buffer {
    fn resize(&mut self, bytes: usize) {
        let (old, new) = (self.bytes, in_steps(bytes));
        if old != new {
            self.bytes = new;
            self.pool.bytes.fetch_add(new.wrapping_sub(old), Relaxed);
            let change = usize::from(new > 0).wrapping_sub(usize::from(old > 0));
            self.pool.n_buffers.fetch_add(change, Relaxed);
        }
    }

    /// A buffer may always use half of an equal share. Otherwise an idle transaction could force
    /// the other transactions to write tiny files.
    fn exceeds(&self, pool_bytes_max: usize) -> bool {
        self.bytes >= FILE_BYTES_MIN
            && self.pool.bytes.load(Relaxed) > pool_bytes_max
            && self.bytes * 2 * self.pool.n_buffers.load(Relaxed) >= pool_bytes_max
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The account of one write set.
pub(crate) struct WriteSetMemory(Buffer, Charge);

impl Default for WriteSetMemory {
    fn default() -> WriteSetMemory {
        WriteSetMemory(Buffer { pool: &WRITE_SETS, bytes: 0 }, Charge::new(Part::WriteSets))
    }
}

impl WriteSetMemory {
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.0.resize(bytes);
        self.1.set(self.0.bytes);
    }

    /// Records the set's size. Returns true if its statement or the process needs the memory.
    pub(crate) fn must_spill(&mut self, bytes: usize) -> bool {
        self.resize(bytes);
        self.0.exceeds(process::share(WRITE_SETS_PART))
            || bytes >= EARLY_SPILL_BYTES
                && (Monitor::current().is_some_and(|it| bytes >= it.budget())
                    || process::is_short())
    }
}

/// The account of one active memtable.
pub(crate) struct MemtableMemory(Buffer);

impl Default for MemtableMemory {
    fn default() -> MemtableMemory {
        MemtableMemory(Buffer { pool: &ACTIVE_MEMTABLES, bytes: 0 })
    }
}

impl MemtableMemory {
    /// Records the memtable's size. Returns true if the process needs the memory.
    pub(crate) fn must_flush(&mut self, bytes: u64) -> bool {
        self.0.resize(bytes as usize);
        self.0.exceeds(process::share(ACTIVE_MEMTABLES_PART))
            || self.0.bytes >= process::share(SHORT_MEMTABLE_PART) && process::is_short()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_share_one_limit_and_an_idle_buffer_starves_none() {
        static POOL: Pool = Pool::new();
        let buffer = |megabytes: usize| {
            let mut buffer = Buffer { pool: &POOL, bytes: 0 };
            buffer.resize(megabytes << 20);
            buffer
        };
        let spills_at = || (1..99).find(|megabytes| buffer(*megabytes).exceeds(64 << 20));
        let idle = buffer(30);
        assert_eq!(spills_at(), Some(35));
        let second = buffer(34);
        assert_eq!(spills_at(), Some(11));
        drop((idle, second));
        assert_eq!(spills_at(), Some(65));
    }
}
