//! What statements cost in plans, counted: the proof that the fast path is one.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts since the gateway was opened. Tests compare them; nothing else depends on them.
#[derive(Debug, Default)]
pub struct Counters {
    fast_statements: AtomicU64,
    analytic_plans: AtomicU64,
    reused_plans: AtomicU64,
}

impl Counters {
    pub(crate) fn count_fast_statement(&self) {
        self.fast_statements.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_analytic_plan(&self) {
        self.analytic_plans.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_reused_plan(&self) {
        self.reused_plans.fetch_add(1, Ordering::Relaxed);
    }

    /// Statements that took the fast path.
    pub fn fast_statements(&self) -> u64 {
        self.fast_statements.load(Ordering::Relaxed)
    }

    /// Physical plans that DataFusion made.
    pub fn analytic_plans(&self) -> u64 {
        self.analytic_plans.load(Ordering::Relaxed)
    }

    /// Statements whose text had been sent before, and whose plan was still there.
    pub fn reused_plans(&self) -> u64 {
        self.reused_plans.load(Ordering::Relaxed)
    }
}
