//! Counts statements and plans, so that tests can verify that the fast path is used.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the gateway started. Only tests depend on them.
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

    /// Returns the number of statements that took the fast path.
    pub fn fast_statements(&self) -> u64 {
        self.fast_statements.load(Ordering::Relaxed)
    }

    /// Returns the number of physical plans that DataFusion created.
    pub fn analytic_plans(&self) -> u64 {
        self.analytic_plans.load(Ordering::Relaxed)
    }

    /// Returns the number of statements that reused a cached plan.
    pub fn reused_plans(&self) -> u64 {
        self.reused_plans.load(Ordering::Relaxed)
    }
}
