//! DataFusion's settings for statements of the gateway.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use cortex_limits::Monitor;
use datafusion::{
    error::Result,
    execution::{
        SessionState, SessionStateBuilder, TaskContext, config::SessionConfig,
        runtime_env::RuntimeEnv,
    },
    functions_aggregate::first_last::first_value_udaf,
};

use super::vector_top_k::query_planner;
use crate::{
    query::optimizer::{analyzer_rules, optimizer_rules},
    rules,
};

/// Returns the DataFusion settings of a statement.
///
/// - `target_partitions = 1`: the only partitions are shards. Scans still have one partition per
///   shard, so aggregates run in two steps (partial in the shards, final in the gateway). The build
///   side of a join is collected once, and the probe side stays spread over the shards' streams.
///   Nothing is repartitioned between gateway threads. At the sizes that reach the gateway, that
///   costs more than it saves, and it would separate a fragment from operators to push into it.
/// - No dynamic filters: they are state shared with the gateway, which a remote shard cannot see.
/// - Statistics are not collected, because none are available while planning.
pub fn session_config(batch_rows: usize, memory_bytes: usize) -> SessionConfig {
    static COMMON: LazyLock<SessionConfig> = LazyLock::new(common_config);
    let batch_rows = batch_rows.min(cortex_functions::bounded::batch_rows_max(memory_bytes)).max(1);
    let mut config = COMMON.clone().with_batch_size(batch_rows);
    cortex_functions::bounded::limit_merge_reserve(&mut config, memory_bytes);
    config
}

fn common_config() -> SessionConfig {
    let mut config = SessionConfig::new()
        .with_target_partitions(1)
        .with_round_robin_repartition(false)
        .with_repartition_joins(false)
        .with_repartition_windows(false)
        .with_collect_statistics(false)
        .with_information_schema(false)
        .with_create_default_catalog_and_schema(false);
    // The check compares the nullability of logical and physical columns, and would reject correct
    // plans with equal types.
    config.options_mut().execution.skip_physical_aggregate_schema_check = true;
    let optimizer = &mut config.options_mut().optimizer;
    optimizer.enable_dynamic_filter_pushdown = false;
    optimizer.enable_topk_dynamic_filter_pushdown = false;
    optimizer.enable_join_dynamic_filter_pushdown = false;
    optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    config
}

/// Returns a runtime with its own memory budget. Exceeding it is `Failure::OutOfMemory`.
pub fn runtime(memory_bytes: usize) -> Result<Arc<RuntimeEnv>> {
    cortex_functions::bounded::runtime(Monitor::new(memory_bytes))
}

/// Returns a state that plans distributed statements with our logical and physical rules. Its plans
/// run in a `task_context`.
///
/// Each execution needs a state, so the common parts are built once and limited to what planning
/// needs. The binder resolves function names; only DISTINCT ON looks up an aggregate by name.
pub fn session_state(config: SessionConfig) -> SessionState {
    static COMMON: LazyLock<SessionState> = LazyLock::new(|| {
        SessionStateBuilder::new()
            .with_config(common_config())
            .with_aggregate_functions(vec![first_value_udaf()])
            .with_analyzer_rules(analyzer_rules())
            .with_optimizer_rules(optimizer_rules())
            .with_physical_optimizer_rules(rules::physical_rules())
            .with_query_planner(query_planner())
            .build()
    });
    let mut state = COMMON.clone();
    *state.config_mut() = config;
    // Hands the configuration, and with it the session, to every function of the physical plan.
    state.mark_start_execution();
    state
}

/// Returns the state for a plan that reads only values and catalogs. It has only the rules that
/// such a plan needs to run, because the others would cost more than they save.
pub fn without_shards(state: &SessionState) -> SessionState {
    static COMMON: LazyLock<SessionState> = LazyLock::new(|| {
        SessionStateBuilder::new()
            .with_config(common_config())
            .with_aggregate_functions(vec![first_value_udaf()])
            .with_analyzer_rules(Vec::new())
            .with_optimizer_rules(Vec::new())
            .with_physical_optimizer_rules(rules::local_rules())
            .with_query_planner(query_planner())
            .build()
    });
    let mut local = COMMON.clone();
    *local.config_mut() = state.config().clone();
    local.mark_start_execution();
    local
}

/// Returns a state that also plans shuffles.
pub fn with_shuffles(state: &SessionState, shuffles: rules::Shuffles) -> SessionState {
    let mut all = state.physical_optimizers().to_vec();
    let broadcasts = all.iter().position(|rule| rule.name() == "BroadcastJoin");
    all.insert(broadcasts.unwrap_or(0), Arc::new(shuffles));
    let mut state = SessionStateBuilder::new_from_existing(state.clone())
        .with_physical_optimizer_rules(all)
        .build();
    state.mark_start_execution();
    state
}

/// Returns the context in which the state's plans run.
pub fn task_context(state: &SessionState, runtime: Arc<RuntimeEnv>) -> Arc<TaskContext> {
    Arc::new(TaskContext::new(
        None,
        String::new(),
        state.config().clone(),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        runtime,
    ))
}
