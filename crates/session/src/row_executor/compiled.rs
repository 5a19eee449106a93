//! The row executor's plans for a query, as a prepared statement caches them.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU32, Ordering},
};

use bytes::Bytes;
use cortex_planner::{
    rows::{RowPlan, Sensitivity, Shape},
    statistics::Statistics,
};
use cortex_system_catalog::statistics::Entry;
use parking_lot::Mutex;

/// A compiled plan, with the outcome of its recent executions.
#[derive(Debug)]
pub(crate) struct Compiled {
    pub plan: RowPlan,
    /// One for each variant of the plan.
    pub(super) backoffs: Vec<Backoff>,
    pub(super) programs: Vec<Program>,
    /// The next executions that open snapshots, because they may send a shard several requests.
    pub(super) n_with_snapshots: AtomicU32,
}

impl Compiled {
    pub fn new(shape: &Shape) -> Option<Compiled> {
        RowPlan::compile(shape).map(Compiled::from)
    }
}

impl From<RowPlan> for Compiled {
    fn from(plan: RowPlan) -> Compiled {
        let backoffs = plan.variants.iter().map(|_| Backoff::default()).collect();
        let n_with_snapshots = AtomicU32::new(if plan.is_one_lookup { 0 } else { SNAPSHOT_RUNS });
        let programs = plan.variants.iter().map(|_| Program::default()).collect();
        Compiled { plan, backoffs, programs, n_with_snapshots }
    }
}

/// The costed plans of a statement.
#[derive(Debug)]
pub(crate) struct CostedPlans {
    pub(super) shape: Arc<Shape>,
    pub(super) cached: Mutex<Cached>,
}

#[derive(Debug, Default)]
pub(super) struct Cached {
    /// One for each of `RowPlan::tables`.
    pub(super) entries: Vec<Arc<Entry>>,
    /// Sum of the entries' generations when `statistics` was taken.
    pub(super) generation: u64,
    /// `None` unless all tables have statistics and one of them is large.
    pub(super) statistics: Option<Statistics>,
    /// Recorded by the first compilation with these statistics.
    pub(super) sensitivity: Option<Sensitivity>,
    /// By class, the oldest first.
    pub(super) plans: Vec<(Vec<u8>, Arc<Costed>)>,
}

/// The plan for one class of parameter values.
#[derive(Debug)]
pub(super) struct Costed {
    pub compiled: Compiled,
    /// The variants of the fixed plan that differ from this plan.
    pub fallbacks: Vec<usize>,
}

impl CostedPlans {
    pub fn new(shape: Arc<Shape>) -> CostedPlans {
        CostedPlans { shape, cached: Mutex::default() }
    }

    pub fn shape(&self) -> Arc<Shape> {
        self.shape.clone()
    }
}

/// A plan that keeps reaching the work limit is tried once in 2 to the power of this executions.
const FAILURES_MAX: u32 = 6;

/// After this many executions that did not need their snapshots, the next one opens none. A
/// snapshot in another process costs one more message.
pub(super) const SNAPSHOT_RUNS: u32 = 4;

/// Skips a variant for exponentially more executions while it reaches the work limit.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    pub(super) n_failures: AtomicU32,
    pub(super) n_to_skip: AtomicU32,
}

impl Backoff {
    pub(crate) fn is_due(&self) -> bool {
        let skip = |left: u32| left.checked_sub(1);
        self.n_to_skip.try_update(Ordering::Relaxed, Ordering::Relaxed, skip).is_err()
    }

    pub(crate) fn record(&self, is_too_large: bool) {
        let before = self.n_failures.load(Ordering::Relaxed);
        let now = if is_too_large { FAILURES_MAX.min(before + 1) } else { 0 };
        self.n_failures.store(now, Ordering::Relaxed);
        if is_too_large {
            self.n_to_skip.store((1 << before) - 1, Ordering::Relaxed);
        }
    }
}

/// One variant of a plan as shards receive it.
#[derive(Debug, Default)]
pub(super) struct Program {
    /// `None` if the plan cannot be serialized.
    pub(super) bytes: OnceLock<Option<Bytes>>,
    /// A plan that shards keep declining is sent less often.
    pub(super) backoff: Backoff,
}
