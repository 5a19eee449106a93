//! Plans that are compiled with statistics, beside the fixed plan of a statement.
//!
//! The fixed plan runs until the statistics of all tables have arrived, and remains the fallback.
//! A statement keeps one costed plan for each class of parameter values, because a rare and a
//! common value need different plans.

use std::sync::Arc;

use cortex_planner::{
    explain::{Detail, Observed, explain_rows},
    rows::{Block, Estimator, RowPlan, Sensitivity},
    statistics::{LARGE_TABLE_ROWS, Statistics},
};
use cortex_shard_api::Datum;

use super::compiled::{Cached, Costed, CostedPlans};
use crate::session::{environment::Environment, shared::Gateway};

/// Classes of parameter values for which a statement keeps a plan.
const CLASSES_MAX: usize = 16;

/// Returns the plan for these parameter values, or `None` if the fixed plan must be used.
pub(super) fn costed_plan(
    env: &Environment<'_>,
    plans: &CostedPlans,
    fixed: &RowPlan,
    parameters: &[Datum],
) -> Option<Arc<Costed>> {
    // Shards cannot sample tables whose definitions are not committed.
    if !fixed.wants_statistics || env.reads.ddl.is_some() {
        return None;
    }
    let cached = &mut *plans.cached.lock();
    follow_statistics(env.gateway, env.reads.statement_micros, cached, fixed);
    let statistics = cached.statistics.as_ref()?;
    let class_by = |sensitivity: &Sensitivity| match sensitivity.is_empty() {
        true => Vec::new(),
        false => sensitivity.class(parameters, &env.eval_context()),
    };
    let class = cached.sensitivity.as_ref().map(class_by);
    if let Some((_, plan)) = cached.plans.iter().find(|(it, _)| Some(it) == class.as_ref()) {
        return Some(plan.clone());
    }
    let estimator = Estimator::new(statistics.clone(), parameters, env.eval_context());
    let (plan, sensitivity) = fixed.recompile(&plans.shape, estimator)?;
    let class = class.unwrap_or_else(|| class_by(cached.sensitivity.insert(sensitivity)));
    let costed = Arc::new(Costed { fallbacks: fallbacks(&plan, fixed), compiled: plan.into() });
    if cached.plans.len() == CLASSES_MAX {
        cached.plans.remove(0);
    }
    cached.plans.push((class, costed.clone()));
    Some(costed)
}

/// Drops the cached plans if the statistics of a table have changed.
fn follow_statistics(
    gateway: &Gateway,
    statement_micros: i64,
    cached: &mut Cached,
    fixed: &RowPlan,
) {
    let cache = &gateway.statistics;
    if cached.entries.is_empty() {
        cached.entries = fixed.tables.iter().map(|table| cache.entry(table)).collect();
    }
    let tables = || fixed.tables.iter().zip(&cached.entries);
    tables().for_each(|(table, entry)| cache.check(entry, table, statement_micros));
    let generation = cached.entries.iter().map(|entry| entry.generation()).sum();
    if generation == cached.generation {
        return;
    }
    // An empty table is often about to be filled, so its statistics do not count.
    let statistics = tables()
        .map(|(table, entry)| Some((table.storage, entry.planned().filter(|it| it.n_rows > 0.0)?)));
    let is_large = |all: &Statistics| all.values().any(|it| it.n_rows >= LARGE_TABLE_ROWS);
    let statistics = statistics.collect::<Option<Statistics>>().filter(is_large);
    let entries = std::mem::take(&mut cached.entries);
    *cached = Cached { entries, generation, statistics, ..Cached::default() };
}

pub(super) fn fallbacks(costed: &RowPlan, fixed: &RowPlan) -> Vec<usize> {
    let outline = |block: &Block| explain_rows(block, &Observed::default()).text(Detail::default());
    let chosen = costed.variants.first().map(outline);
    let variants = fixed.variants.iter().enumerate().filter(|_| fixed.is_promising);
    variants.filter(|(_, block)| Some(outline(block)) != chosen).map(|(at, _)| at).collect()
}
